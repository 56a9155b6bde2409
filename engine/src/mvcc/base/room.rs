//! The sweep on a full disk. A step needs free pages before it frees any, and the next checkpoint must still fit.
//!
//! - A segment is a small part of the data, so that the reserve holds its fold.
//! - A window is a part of the free pages, because its records exist twice until the rotation ends.
//! - Only folds free the space of deleted keys. They come first, where most is deleted.
//! - One step runs at a time. A result that does not fit is *refused*, and that kind of step waits for its pages.

use super::segment::Segment;
use super::step::{Output, Plan};
use super::{BaseShape, SweepPurpose};
use crate::btree::{Cursor, Direction, DiskState, NewValue, Skip, pages_of};
use crate::error::Error;
use crate::limits::{EXTENT_MAX_BYTES, PAGE_BYTES};
use crate::mvcc::Store;
use crate::mvcc::inconsistencies::malformed_head;
use crate::mvcc::layout::head::Newest;
use crate::schema;

/// The usual segment has at most this fraction of the data. With its deltas it can become three times as large.
const SEGMENT_DIVISOR: u64 = 64;
const MIN_SEGMENT_BYTES: u64 = 64 << 10;
/// What an entry counts at least toward the size of a smaller segment.
const ENTRY_BYTES: usize = 128;
/// A window takes this fraction of the free pages.
const WINDOW_DIVISOR: u64 = 4;
/// While the file has its reserve, a fold must remove this fraction of the entries.
const DEAD_DIVISOR: u64 = 8;
/// The leaves and branches that a step changes beside those of the heads.
const OTHER_PAGES: u64 = 16;

/// The pages that the last refused step of each purpose has needed.
#[derive(Default)]
pub(super) struct Refusals {
    pages: [u64; SweepPurpose::COUNT],
    /// After another compaction, a step may need less.
    compact_revision: i64,
}

impl Segment<'_> {
    /// The entries that a fold may remove, and all entries.
    fn count_dead(&self) -> (u64, u64) {
        let entries: u64 = self.runs().map(|run| u64::from(run.entries)).sum();
        let live: i64 = self.runs().map(|run| i64::from(run.weight) - i64::from(run.unknown)).sum();
        (entries.saturating_sub(live.max(0).cast_unsigned()), entries)
    }
}

/// Planning a step.
impl Store {
    /// The shape, with smaller segments in a small store.
    pub(super) fn fitted_shape(&self) -> BaseShape {
        let shape = self.sweep.shape;
        let data_bytes = self.tree.in_use_bytes() + self.tree.dirty_bytes() as u64;
        match usize::try_from((data_bytes / SEGMENT_DIVISOR).max(MIN_SEGMENT_BYTES)) {
            Ok(segment_bytes) if segment_bytes < shape.segment_bytes => {
                let segment_entries = shape.segment_entries.min(segment_bytes / ENTRY_BYTES);
                BaseShape { segment_bytes, segment_entries, ..shape }
            }
            _ => shape,
        }
    }

    pub(super) fn max_window_bytes(&self) -> u64 {
        if self.tree.disk_state().can_grow() {
            return u64::MAX;
        }
        (self.tree.free_bytes() + self.tree.replaced_bytes()) / WINDOW_DIVISOR
    }

    /// Lets a step on a full disk add a delta instead of a large fold, and write parts that fit into the holes.
    pub(super) fn fit_to_disk(&self, plan: &mut Plan) {
        if self.tree.disk_state().can_grow() {
            return;
        }
        let bytes: u64 = plan.segments.iter().map(|bytes| Plan::decode(bytes).stored_bytes()).sum();
        let pages = (bytes + plan.shape.segment_bytes as u64).div_ceil(PAGE_BYTES as u64);
        plan.defers_fold = pages > self.tree.deletion_room_pages();
        let longest = (EXTENT_MAX_BYTES / PAGE_BYTES) as u32;
        let mut lengths = (0..=longest.ilog2()).map(|halvings| longest >> halvings);
        let pages = pages.min(self.tree.deletion_room_pages() / 2);
        plan.writer.max_pages = lengths.find(|len| self.tree.fits_in_runs(pages, *len)).unwrap_or(1);
    }

    /// Whether folds should free space now, and if so the segment where one frees most.
    pub(super) fn segment_to_reclaim<'s>(
        &self,
        with_deltas: impl Iterator<Item = &'s Vec<u8>>,
    ) -> Result<Option<&'s Vec<u8>>, Error> {
        let state = self.tree.disk_state();
        if state.can_grow() && !self.sweep.reclaims_all {
            return Ok(None);
        }
        let takes_any = state == DiskState::Full || self.sweep.reclaims_all;
        let mut best: Option<(&Vec<u8>, u64, u64)> = None;
        for start in with_deltas {
            let (dead, entries) = self.contents().segment_of(start)?.count_dead();
            let is_worthwhile = dead > 0 && (takes_any || dead >= entries / DEAD_DIVISOR);
            if is_worthwhile && best.is_none_or(|(_, best_dead, of)| dead * of > best_dead * entries) {
                best = Some((start, dead, entries));
            }
        }
        Ok(best.map(|(start, ..)| start))
    }

    /// Lets maintenance fold each segment that has replaced or deleted entries, once the sweep is finished. Until then
    /// these count in [`Store::data_bytes`].
    pub fn reclaim_base(&mut self) {
        self.sweep.reclaims_all = self.has_base();
    }
}

/// Refusing a step.
impl Store {
    fn refused_pages(&self, purpose: SweepPurpose) -> u64 {
        let Refusals { pages, compact_revision } = &self.sweep.refusals;
        let is_current = *compact_revision == self.state.compact && !self.tree.disk_state().can_grow();
        if is_current { pages[purpose as usize] } else { 0 }
    }

    /// Whether the disk allows a step to begin in the background.
    pub(super) fn has_room_to_begin(&self, purpose: SweepPurpose) -> bool {
        self.tree.disk_state().can_grow()
            || (self.sweep.running.is_empty()
                && !self.tree.is_writing()
                && self.refused_pages(purpose) <= self.tree.deletion_room_pages())
    }

    /// Whether a refused step would fit after a checkpoint.
    pub(crate) fn sweep_needs_checkpoint(&self) -> bool {
        let room = self.tree.deletion_room_pages();
        let later = room + self.tree.replaced_bytes() / PAGE_BYTES as u64;
        SweepPurpose::ALL.into_iter().any(|purpose| (room + 1..=later).contains(&self.refused_pages(purpose)))
    }

    /// Whether a refused step would not even fit after a checkpoint and the end of all views.
    pub(crate) fn is_sweep_stuck(&self, purpose: SweepPurpose) -> bool {
        let is_quiet = self.sweep.running.is_empty() && !self.tree.is_writing();
        is_quiet && self.refused_pages(purpose) > self.tree.deletion_room_pages() + self.tree.retired_pages()
    }

    /// Whether the next checkpoint fits with the result of a step. If not, the step counts as refused.
    pub(super) fn admit_step(&mut self, plan: &Plan, output: &Output) -> Result<bool, Error> {
        if self.sweep.refusals.compact_revision != self.state.compact {
            self.sweep.refusals = Refusals { compact_revision: self.state.compact, ..Refusals::default() };
        }
        self.sweep.refusals.pages[plan.purpose as usize] = 0;

        let runs = output.segments.iter().filter_map(|(_, run)| run.as_ref());
        let in_memory = |(_, part): &(usize, NewValue)| match part {
            NewValue::InMemory(bytes) => pages_of(bytes.len()),
            NewValue::Written(_) => 0,
        };
        let run_pages: usize =
            runs.map(|run| pages_of(run.index.len()) + run.parts.iter().map(in_memory).sum::<usize>()).sum();
        let pages = run_pages as u64 + OTHER_PAGES;
        // The heads of a step take less than a segment.
        let at_most = pages + (plan.shape.segment_bytes / PAGE_BYTES) as u64;
        let tree = &self.tree;
        if tree.has_room_to_add(at_most) || tree.ample_pages() >= at_most {
            return Ok(true);
        }

        let pages = pages + self.count_changed_leaves(plan, output)?;
        let may_use_reserve = plan.purpose != SweepPurpose::Recode || self.compressor.may_use_reserve();
        if tree.secure_reserve(pages)? || (may_use_reserve && pages <= tree.deletion_room_pages()) {
            return Ok(true);
        }
        self.sweep.refusals.pages[plan.purpose as usize] = pages;
        Ok(false)
    }

    /// The leaves that lose some of their heads, and keep others.
    fn count_changed_leaves(&self, plan: &Plan, output: &Output) -> Result<u64, Error> {
        let contents = self.contents();
        let (start, end) = plan.span();
        let heads = contents.heads_between(start, output.cut.as_deref().or(end))?;
        let (start, end) = (&heads.start, heads.end_key());
        let mut cursor = Cursor::over_leaves(contents.bucket(schema::KEYS));
        cursor.seek(start)?;
        let mut leaves = 0;
        while let Some((leaf, first)) = cursor.leaf() {
            let indexes = first..end.map_or(leaf.len(), |end| leaf.lower_bound(end));
            let mut removed = 0;
            for index in indexes.clone() {
                let head = Newest::decode(contents.value(leaf.value(index))?);
                let (newest, _) = head.ok_or_else(|| malformed_head(leaf.suffix(index)))?;
                removed += usize::from(newest.head.revision() < plan.swept);
            }
            leaves += u64::from((1..leaf.len()).contains(&removed));
            if indexes.end < leaf.len() {
                break;
            }
            cursor.next_leaf(Direction::Forward, Skip::Nothing)?;
        }
        Ok(leaves)
    }
}
