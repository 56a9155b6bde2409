//! The sweep on a full disk. A step needs free pages before it frees any, and the next checkpoint must still fit.
//!
//! - A partition is a small part of the data, and the reserve has a part for the fold of the largest one.
//! - The reserve also has the long keys that the sweep will store a second time. Nothing else makes the data grow.
//! - A window is a part of the free pages, because its records exist twice until the rotation ends. So only a step that
//!   was planned for a full disk may use the reserve.
//! - Only folds free the space of deleted keys. They come first, where most is deleted. The sweep does not move the
//!   records *at* the compact revision, so a fold also takes the values from the entries that those hide.
//! - A step takes consecutive pages, and may free only single ones. So it must leave the gaps of the reserve.
//! - One step runs at a time. A result that does not fit is *refused*. The step is repeated after a checkpoint, and then
//!   in smaller forms. If the smallest is refused too, that kind of step is *stuck* until there is more room.
//! - If the checkpoint does not fit anyway, only the sweep can make it smaller, so no step is refused.

use base::thresholds::crossed;

use super::partition::Partition;
use super::step::{Output, Plan};
use super::{BaseShape, Numbers, Sweep, SweepPurpose};
use crate::btree::{Cursor, Direction, DiskState, EXTENT_PAGES, NewValue, Room, Skip, pages_of};
use crate::error::Error;
use crate::limits::{MAX_INLINE_BYTES, PAGE_BYTES};
use crate::mvcc::compression::Compressor;
use crate::mvcc::inconsistencies::{malformed_head, malformed_record};
use crate::mvcc::layout::head::Newest;
use crate::mvcc::layout::long_keys::MAX_SHORT_KEY_BYTES;
use crate::mvcc::{Revision, Working};
use crate::schema;
use crate::thresholds::{KEPT_RECORD_BYTES, MIN_PARTITION_BYTES};

/// The usual partition has at most this fraction of the data. With its deltas it can become three times as large.
const PARTITION_DIVISOR: u64 = 64;
/// On a full disk it also has at most this fraction of the free pages.
const FREE_PARTITION_DIVISOR: u64 = 16;
/// What an entry counts at least toward the size of a smaller partition.
const ENTRY_BYTES: usize = 128;
/// A window takes this fraction of the free pages.
const WINDOW_DIVISOR: u64 = 4;
/// While the file has its reserve, a fold must remove this fraction of the entries.
const DEAD_DIVISOR: u64 = 8;
/// The leaves and branches that a step changes beside those of the heads. A very small tree has fewer.
const OTHER_PAGES: u64 = 16;
const MIN_OTHER_PAGES: u64 = 4;
/// Of those, the leaves for the runs and for their kept records.
const RUN_BUCKET_PAGES: u64 = 2;
/// Each smaller form of a step has a quarter of the size.
const SMALLER_FORMS: u32 = 3;
const MIN_STEP_ENTRIES: usize = 8;

/// What the sweep knows about a full disk.
#[derive(Default)]
pub(crate) struct Shortage {
    /// By purpose, until a step is admitted.
    refusals: [Option<Refusal>; SweepPurpose::COUNT],
    /// The records at the compact revision below this one hide no value.
    pub(crate) blanked_to: Revision,
    /// The last checkpoint has found no space.
    pub(crate) is_overfull: bool,
    /// A step was refused because a background write had the free pages. So would the next one be, until that ends.
    pub(super) awaits_write: bool,
}

#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// After another compaction, a step may need less.
    compact_revision: i64,
    room_pages: u64,
    /// The attempts that were refused although a checkpoint would have freed nothing.
    attempts: u32,
    awaits_checkpoint: bool,
}

/// What the store grows by when the sweep moves a head with this `lease` and record. A long key whose record stays in its
/// extent is then stored twice.
pub(in crate::mvcc) fn copied_key_bytes(key: &[u8], is_deleted: bool, lease: i64, record_bytes: u32) -> u64 {
    let is_kept = !is_deleted && (lease != 0 || record_bytes as usize >= KEPT_RECORD_BYTES.real());
    if is_kept { key.len().saturating_sub(MAX_SHORT_KEY_BYTES) as u64 } else { 0 }
}

impl Partition<'_> {
    /// The entries that a fold may remove, and all entries.
    fn count_dead(&self) -> (u64, u64) {
        let entries: u64 = self.runs().map(|run| u64::from(run.entries)).sum();
        let live: i64 = self.runs().map(|run| i64::from(run.weight) - i64::from(run.unknown)).sum();
        (entries.saturating_sub(live.max(0).cast_unsigned()), entries)
    }
}

/// Planning a step.
impl Sweep {
    /// The shape, with smaller partitions in a small store.
    pub(super) fn fitted_shape(&self, working: &Working) -> BaseShape {
        let shape = self.shape;
        let data_bytes = working.tree.in_use_bytes() + working.tree.dirty_bytes() as u64;
        let by_room = self.later_free_bytes(working) / FREE_PARTITION_DIVISOR;
        match usize::try_from((data_bytes / PARTITION_DIVISOR).min(by_room).max(MIN_PARTITION_BYTES.get())) {
            Ok(partition_bytes) if partition_bytes < shape.partition_bytes => {
                crossed!(MIN_PARTITION_BYTES);
                let partition_entries = shape.partition_entries.min(partition_bytes / ENTRY_BYTES);
                BaseShape { partition_bytes, partition_entries, ..shape }
            }
            _ => shape,
        }
    }

    /// Whether the free pages limit a step.
    fn is_short_of_room(&self, working: &Working) -> bool {
        !working.tree.disk_state().can_grow() && !self.shortage.is_overfull
    }

    /// About the free pages after the next checkpoint, if they limit a step.
    fn later_free_bytes(&self, working: &Working) -> u64 {
        if self.is_short_of_room(working) {
            working.tree.free_bytes() + working.tree.replaced_bytes()
        } else {
            u64::MAX
        }
    }

    pub(super) fn max_window_bytes(&self, working: &Working) -> u64 {
        self.later_free_bytes(working) / WINDOW_DIVISOR
    }

    /// Lets a step on a full disk add a delta instead of a large fold, and write parts that fit into the holes.
    pub(super) fn fit_to_disk(&self, working: &Working, plan: &mut Plan) {
        if working.tree.disk_state().can_grow() {
            // A disk that does not report its space may be full already, and the gaps of the reserve hold only extents.
            if working.tree.available_pages().is_none() {
                plan.writer.max_pages = EXTENT_PAGES;
            }
            return;
        }
        plan.is_fitted = true;
        let attempts =
            self.refusal(working, plan.purpose).map_or(0, |refusal| refusal.attempts.min(SMALLER_FORMS));
        let shape = &mut plan.shape;
        shape.partition_bytes = (shape.partition_bytes >> (2 * attempts)).max(PAGE_BYTES);
        shape.partition_entries = (shape.partition_entries >> (2 * attempts)).max(MIN_STEP_ENTRIES);

        let bytes: u64 = plan.partitions.iter().map(|bytes| Plan::decode(bytes).stored_bytes()).sum();
        let pages = (bytes + plan.shape.partition_bytes as u64).div_ceil(PAGE_BYTES as u64);
        let room = working.tree.deletion_room_pages();
        // A delta would make the partition's fold larger still, so it is only for one that no checkpoint makes room for.
        plan.defers_fold = attempts > 0 || pages > self.later_free_bytes(working) / PAGE_BYTES as u64;
        let longest = (EXTENT_PAGES >> (2 * attempts)).max(1);
        let mut lengths = (0..=longest.ilog2()).map(|halvings| longest >> halvings);
        let pages = pages.min(room / 2) + working.tree.gap_pages_for_deletions();
        plan.writer.max_pages = lengths.find(|len| working.tree.fits_in_spans(pages, *len)).unwrap_or(1);
    }

    fn wants_space(&self, working: &Working) -> bool {
        !working.tree.disk_state().can_grow() || self.reclaims_all
    }

    /// Whether folds should free space now, and if so the partition where one frees most.
    pub(super) fn partition_to_reclaim<'s>(
        &self,
        working: &Working,
        with_deltas: impl Iterator<Item = &'s Vec<u8>>,
    ) -> Result<Option<&'s Vec<u8>>, Error> {
        if !self.wants_space(working) {
            return Ok(None);
        }
        // Otherwise each window would be followed by the folds of all partitions.
        let takes_any = (working.tree.disk_state() == DiskState::Full || self.reclaims_all)
            && self.is_rotation_at_end(working);
        let mut best: Option<(&Vec<u8>, u64, u64)> = None;
        for start in with_deltas {
            let (dead, entries) = working.contents().partition_of(start)?.count_dead();
            let is_worthwhile = dead > 0 && (takes_any || dead >= entries / DEAD_DIVISOR);
            if is_worthwhile && best.is_none_or(|(_, best_dead, of)| dead * of > best_dead * entries) {
                best = Some((start, dead, entries));
            }
        }
        Ok(best.map(|(start, ..)| start))
    }

    fn is_rotation_at_end(&self, working: &Working) -> bool {
        !working.compaction_pending() || self.is_stuck(working, SweepPurpose::Rotation)
    }

    /// Whether folds should free space now, and [`Sweep::hidden_key`] has records left to visit.
    pub(super) fn is_searching_hidden_keys(&self, working: &Working) -> bool {
        self.shortage.blanked_to.main.max(0) <= working.state.compact
            && self.wants_space(working)
            && self.is_rotation_at_end(working)
    }

    /// A key whose value in the base is hidden by one of the next `max_records` records at the compact revision.
    pub(super) fn hidden_key(
        &mut self,
        working: &Working,
        max_records: usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        if !self.is_searching_hidden_keys(working) {
            return Ok(None);
        }
        let compact = working.state.compact;
        let contents = working.contents();
        let mut records = contents.records(self.shortage.blanked_to.max(Revision::new(compact, 0)));
        let (mut next, mut key) = (Revision::new(compact + 1, 0), None);
        let mut visited = 0;
        while let Some(record) = records.try_next()?.filter(|record| record.revision.main == compact) {
            if visited == max_records {
                next = record.revision;
                break;
            }
            visited += 1;
            let record_key = record.key().ok_or_else(|| malformed_record(record.revision))?;
            if let Some(entry) = contents.base_entry(record_key, Numbers::Unused)?
                && entry.has_value()
                && entry.head()?.revision() < record.revision
            {
                (next, key) = (record.revision, Some(record_key.to_vec()));
                break;
            }
        }
        drop(records);
        self.shortage.blanked_to = next;
        // The first fold may restore the reserve, and the others must still follow.
        self.reclaims_all |= key.is_some();
        Ok(key)
    }
}

/// Refusing a step.
impl Sweep {
    /// The last one, unless there is a reason to start again.
    fn refusal(&self, working: &Working, purpose: SweepPurpose) -> Option<Refusal> {
        self.shortage.refusals[purpose as usize].filter(|refusal| {
            let has_more_room =
                !refusal.awaits_checkpoint && working.tree.deletion_room_pages() > refusal.room_pages;
            self.is_short_of_room(working)
                && refusal.compact_revision == working.state.compact
                && !has_more_room
        })
    }

    fn awaits_checkpoint(&self, working: &Working, purpose: SweepPurpose) -> bool {
        self.refusal(working, purpose).is_some() && working.would_checkpoint_make_room()
    }

    fn has_tried_all_forms(&self, working: &Working, purpose: SweepPurpose) -> bool {
        self.refusal(working, purpose).is_some_and(|refusal| refusal.attempts > SMALLER_FORMS)
    }

    /// Whether a step that was just refused has another form to try at once.
    pub(super) fn can_repeat(&self, working: &Working, plan: &Plan) -> bool {
        let purpose = plan.purpose;
        let may_differ = self.refusal(working, purpose).is_some()
            || (!plan.is_fitted && !working.tree.disk_state().can_grow());
        may_differ
            && !working.tree.is_writing()
            && !self.awaits_checkpoint(working, purpose)
            && !self.has_tried_all_forms(working, purpose)
    }

    /// Whether the disk allows a step to begin in the background.
    pub(super) fn has_room_to_begin(&self, working: &Working, purpose: SweepPurpose) -> bool {
        if working.tree.disk_state().can_grow() {
            return !self.shortage.awaits_write || !working.tree.is_writing();
        }
        self.is_quiet(working)
            && !self.awaits_checkpoint(working, purpose)
            && !self.has_tried_all_forms(working, purpose)
    }

    fn is_quiet(&self, working: &Working) -> bool {
        self.running.is_empty() && !working.tree.is_writing()
    }

    /// Whether a refused step may fit after a checkpoint.
    pub(crate) fn needs_checkpoint(&self, working: &Working) -> bool {
        SweepPurpose::ALL.into_iter().any(|purpose| self.awaits_checkpoint(working, purpose))
    }

    /// Whether such a step needs more free space, or the end of a view.
    pub(crate) fn is_stuck(&self, working: &Working, purpose: SweepPurpose) -> bool {
        self.has_tried_all_forms(working, purpose)
            && self.is_quiet(working)
            && !working.would_checkpoint_make_room()
            && !working.tree.is_reclaiming()
    }

    /// Whether the next checkpoint fits with the result of a step.
    pub(super) fn admit_step(
        &mut self,
        working: &mut Working,
        compressor: &Compressor,
        plan: &Plan,
        output: &Output,
    ) -> Result<bool, Error> {
        let purpose = plan.purpose;
        let fits = self.room_for_step(working, compressor, plan, output)?;
        match fits {
            Room::Found => self.shortage.refusals[purpose as usize] = None,
            // The rewrite of values suspends itself.
            Room::Lacking if purpose != SweepPurpose::Recode => {
                let awaits_checkpoint = working.would_checkpoint_make_room();
                let attempts = self.refusal(working, purpose).map_or(0, |refusal| refusal.attempts);
                self.shortage.refusals[purpose as usize] = Some(Refusal {
                    compact_revision: working.state.compact,
                    room_pages: working.tree.deletion_room_pages(),
                    attempts: attempts + u32::from(!awaits_checkpoint),
                    awaits_checkpoint,
                });
            }
            Room::Lacking => {}
            Room::Unknown => self.shortage.awaits_write = true,
        }
        Ok(fits == Room::Found)
    }

    fn room_for_step(
        &self,
        working: &mut Working,
        compressor: &Compressor,
        plan: &Plan,
        output: &Output,
    ) -> Result<Room, Error> {
        let mut lengths = Vec::new();
        for run in output.partitions.iter().filter_map(|(_, run)| run.as_ref()) {
            lengths.push(run.index.len());
            lengths.extend(run.parts.iter().filter_map(|(_, part)| match part {
                NewValue::InMemory(bytes) => Some(bytes.len()),
                NewValue::Written(_) => None,
            }));
        }
        let changes_runs = !lengths.is_empty() || !output.replaced_runs.is_empty();
        // Short values share leaves, which are at least half full.
        let short = lengths.extract_if(.., |len| *len + size_of::<u128>() <= MAX_INLINE_BYTES);
        let mut values = vec![1; short.sum::<usize>() / (PAGE_BYTES / 2)];
        values.extend(lengths.into_iter().map(|len| pages_of(len) as u64));
        let value_pages: u64 = values.iter().sum();
        let other_pages =
            OTHER_PAGES.min(MIN_OTHER_PAGES + working.tree.in_use_bytes() / PAGE_BYTES as u64 / OTHER_PAGES);
        let other_pages = if changes_runs { other_pages } else { other_pages - RUN_BUCKET_PAGES };
        // The heads of a step take less than a partition.
        let at_most = value_pages + other_pages + (plan.shape.partition_bytes / PAGE_BYTES) as u64;
        if working.tree.ample_pages() >= at_most {
            return Ok(Room::Found);
        }
        let longest = values.iter().copied().max().unwrap_or(0);
        let can_grow =
            working.tree.disk_state().can_grow() && working.tree.secure_gaps(value_pages, longest)?;
        if can_grow && working.tree.has_room_to_add(at_most) {
            return Ok(Room::Found);
        }

        let single_pages = other_pages + working.count_changed_leaves(plan, output)?;
        let has_kept_reserve = working.tree.secure_reserve(value_pages + single_pages)?;
        if has_kept_reserve && can_grow {
            return Ok(Room::Found);
        }
        if !plan.is_fitted {
            return Ok(Room::Unknown);
        }
        let is_recoding = plan.purpose == SweepPurpose::Recode;
        if is_recoding && !has_kept_reserve && !compressor.may_use_reserve() {
            return Ok(Room::Lacking);
        }
        let frees_memory = matches!(plan.purpose, SweepPurpose::Rotation | SweepPurpose::Reclaim);
        if self.shortage.is_overfull && frees_memory {
            return Ok(Room::Found);
        }
        let room = working.tree.room_for_values(single_pages, &values);
        // The disk may have space again, or enough for this step but not for the reserve.
        let pages =
            working.tree.bytes_to_write() / PAGE_BYTES as u64 + single_pages + value_pages + other_pages;
        if room == Room::Lacking && !is_recoding && working.tree.make_span(pages)? {
            return Ok(working.tree.room_for_values(single_pages, &values));
        }
        Ok(room)
    }
}

impl Working {
    fn would_checkpoint_make_room(&self) -> bool {
        self.tree.bytes_to_write() > 0 || self.tree.replaced_bytes() > 0
    }

    /// The leaves that lose or change some of their heads, and keep others.
    fn count_changed_leaves(&self, plan: &Plan, output: &Output) -> Result<u64, Error> {
        let contents = self.contents();
        let (start, end) = plan.bounds();
        let heads = contents.heads_between(start, output.cut.as_deref().or(end))?;
        let (start, end) = (&heads.start, heads.end_key());
        let mut cursor = Cursor::over_leaves(contents.bucket(schema::KEYS));
        cursor.seek(start)?;
        let mut leaves = 0;
        let mut changeable = output.changed_keys.len();
        while let Some((leaf, first)) = cursor.leaf() {
            let indexes = first..end.map_or(leaf.len(), |end| leaf.lower_bound(end));
            let (mut removed, mut may_change) = (0, false);
            for index in indexes.clone() {
                let head = Newest::decode(contents.value(leaf.value(index))?);
                let (newest, rest) = head.ok_or_else(|| malformed_head(leaf.suffix(index)))?;
                removed += usize::from(newest.head.revision() < plan.swept);
                may_change |= newest.head.revision() >= plan.swept && !Newest::is_only_record(rest);
            }
            leaves += u64::from((1..leaf.len()).contains(&removed) || (may_change && changeable > 0));
            changeable = changeable.saturating_sub(usize::from(may_change));
            if indexes.end < leaf.len() {
                break;
            }
            cursor.next_leaf(Direction::Forward, Skip::Nothing)?;
        }
        Ok(leaves)
    }
}
