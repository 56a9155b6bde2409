//! The writer's knowledge of the sweep: which partition is next, how far a step goes, and how much history is unswept.
//!
//! A step reads its records at random, so they must be cached. If the unswept history is larger than that allows, a
//! rotation takes only a *window* of its oldest records. So a store of any size is swept, also one of an older release.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::atomic::Ordering;

use base::thresholds::crossed;
use rustix::io::Errno;

use super::partition::Partition;
use super::room::Shortage;
use super::step::{Plan, SpareBuffers, SweepStep};
use crate::btree::Weight;
use crate::error::Error;
use crate::mvcc::compression::Compressor;
use crate::mvcc::read::records::revision_of;
use crate::mvcc::reserve::LongestKeys;
use crate::mvcc::{Contents, Revision, View, Working};
use crate::schema;
use crate::thresholds::{
    JOIN_DIVISOR, LARGE_DELTAS_DIVISOR, MAX_DELTAS, MEASURED_EXTENTS, MIN_DELTA_BASE_BYTES, PARTITION_BYTES,
    PARTITION_ENTRIES, WINDOW_BYTES,
};

/// A window takes this fraction of the memory.
const WINDOW_DIVISOR: u64 = 3;
/// The runs bypass the page cache once the store has more than this fraction of the memory.
const CACHED_DIVISOR: u64 = 2;
/// The sizes of the history are known in steps of this fraction of a partition.
const MARKS_PER_PARTITION: usize = 4;
/// The most records that the plan of a background step looks up in the base.
pub(super) const SEARCHED_RECORDS: usize = 256;

/// The sizes in the base. They are those of the thresholds, unless a test needs exact ones.
#[derive(Clone, Copy, Debug)]
pub struct BaseShape {
    /// A partition is split at twice this size.
    pub partition_bytes: usize,
    /// The same in entries. It also bounds the heads that the writer removes at once.
    pub partition_entries: usize,
    /// The most deltas of a partition.
    pub max_deltas: usize,
    /// A smaller base run gets no deltas.
    pub min_delta_base_bytes: u64,
    /// The largest window.
    pub window_bytes: u64,
}

impl BaseShape {
    /// A few dozen keys fill several partitions, with deltas and windows.
    pub const TINY: BaseShape = BaseShape {
        partition_bytes: 6 << 10,
        partition_entries: 24,
        max_deltas: 2,
        min_delta_base_bytes: 0,
        window_bytes: 8 << 10,
    };
}

impl Default for BaseShape {
    fn default() -> BaseShape {
        BaseShape {
            partition_bytes: PARTITION_BYTES.get(),
            partition_entries: PARTITION_ENTRIES.get(),
            max_deltas: MAX_DELTAS.get(),
            min_delta_base_bytes: MIN_DELTA_BASE_BYTES.get(),
            window_bytes: WINDOW_BYTES.get(),
        }
    }
}

/// Why a step is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SweepPurpose {
    /// To move records from the partition that has waited longest.
    Rotation,
    /// To fold a partition with deltas, for its readers.
    Fold,
    /// To fold the partition with the most dead entries, for their space.
    Reclaim,
    /// For the passes of `rewrite.rs`.
    Erase,
    Recode,
}

impl SweepPurpose {
    pub(super) const COUNT: usize = 5;
    pub(super) const ALL: [SweepPurpose; Self::COUNT] =
        [Self::Rotation, Self::Fold, Self::Reclaim, Self::Erase, Self::Recode];
}

/// The writer's state of the sweep.
///
/// Its methods get the [`Working`] state, and some get the [`Compressor`]. The sweep asks the compressor which
/// partition it rewrites, and whether that may use the reserve. It also reports the extents and the references to
/// dictionaries that it changes.
#[derive(Default)]
pub(crate) struct Sweep {
    pub(crate) shape: BaseShape,
    pub(super) allows_blind_puts: bool,
    pub(in crate::mvcc) puts_blindly: bool,
    /// Read from the tree at its first use.
    partitions: Option<PartitionLists>,
    /// The keys of the partitions whose steps are running.
    pub(super) running: BTreeSet<Vec<u8>>,
    /// The result of a step from an earlier round is discarded.
    pub(super) round: u64,
    pub(crate) shortage: Shortage,
    /// More exact than the number in the state, if it is set.
    pub(in crate::mvcc) longest_keys: Option<LongestKeys>,
    /// See [`Store::reclaim_base`](crate::Store::reclaim_base).
    pub(super) reclaims_all: bool,
    /// The key at which an erasure continues.
    pub(super) erased_to: Option<Vec<u8>>,
    /// No step of an automatic erasure begins, nor a job of its rewrite.
    pub(crate) is_erasure_paused: bool,
    /// The size of the steps and jobs that have begun, until the erasure's rate limit takes it.
    pub(crate) erasure_bytes: u64,
    /// The last partition that was chosen for [`SweepPurpose::Fold`].
    folded: Vec<u8>,
    /// Set while the background steps follow writes, and nothing waits for their end.
    pub(crate) pace: Option<SweepPace>,
    /// From the oldest partition on, up to the limit of the sweep.
    marks: VecDeque<Mark>,
    pub(super) spare_buffers: SpareBuffers,
}

/// How far a step goes beside writes.
#[derive(Clone, Copy)]
pub(crate) struct SweepPace {
    /// It leaves this much of the newest compacted history where it is.
    pub(crate) lag_bytes: u64,
    /// The longest window. Its extents are freed only at the end of its rotation, and the file grows meanwhile.
    pub(crate) window_bytes: u64,
}

/// The partitions by their keys.
#[derive(Default)]
struct PartitionLists {
    by_age: BTreeSet<(Revision, Vec<u8>)>,
    with_deltas: BTreeSet<Vec<u8>>,
    with_large_deltas: BTreeSet<Vec<u8>>,
    by_size: BTreeSet<(u64, Vec<u8>)>,
}

/// The size of the extents that begin below a revision, counted from any start.
#[derive(Clone, Copy, Default)]
struct Mark {
    revision: Revision,
    bytes: u64,
}

impl Sweep {
    pub(super) fn note_partition(&mut self, partition: &Partition<'_>) {
        let Some(lists) = &mut self.partitions else { return };
        lists.by_age.insert((partition.swept, partition.start.to_vec()));
        lists.by_size.insert((partition.stored_bytes(), partition.start.to_vec()));
        if partition.has_deltas() {
            lists.with_deltas.insert(partition.start.to_vec());
        }
        let base_bytes = partition.runs().next().map_or(0, |base| u64::from(base.stored_bytes));
        if partition.stored_bytes() > base_bytes + base_bytes / LARGE_DELTAS_DIVISOR.get() {
            lists.with_large_deltas.insert(partition.start.to_vec());
        }
    }

    pub(super) fn forget_partition(&mut self, partition: &Partition<'_>) {
        let Some(lists) = &mut self.partitions else { return };
        lists.by_age.remove(&(partition.swept, partition.start.to_vec()));
        lists.with_deltas.remove(partition.start);
        lists.with_large_deltas.remove(partition.start);
        lists.by_size.remove(&(partition.stored_bytes(), partition.start.to_vec()));
    }

    /// Call it when the tree has returned to an earlier state.
    pub(in crate::mvcc) fn roll_back(&mut self) {
        self.partitions = None;
        self.longest_keys = None;
    }

    pub(in crate::mvcc) fn discard_running_steps(&mut self) {
        self.round += 1;
        self.running.clear();
    }

    pub(super) fn end_step(&mut self, plan: &Plan) {
        for bytes in &plan.partitions {
            self.running.remove(Plan::decode(bytes).start);
        }
    }

    /// The size of the history that the sweep may move, counted from any start.
    pub(crate) fn compacted_bytes(&self) -> u64 {
        self.marks.back().map_or(0, |mark| mark.bytes)
    }

    /// The part of [`Sweep::compacted_bytes`] that every partition has passed.
    pub(crate) fn swept_bytes(&self) -> u64 {
        self.marks.front().map_or(0, |mark| mark.bytes)
    }

    /// As of the last step of maintenance.
    pub(crate) fn has_large_deltas(&self) -> bool {
        self.partitions.as_ref().is_some_and(|lists| !lists.with_large_deltas.is_empty())
    }

    pub(crate) fn release_memory(&mut self) {
        self.spare_buffers = SpareBuffers::default();
    }

    pub(crate) fn choose_blind_puts(&mut self, working: &Working) {
        if self.allows_blind_puts {
            self.puts_blindly = working.base_exceeds_memory();
        }
    }

    fn partition_lists(&mut self, working: &Working) -> Result<&PartitionLists, Error> {
        if self.partitions.is_none() {
            let mut sweep = Sweep { partitions: Some(PartitionLists::default()), ..Sweep::default() };
            working.contents().visit_partitions(b"", None, |partition| {
                sweep.note_partition(&partition);
                Ok(())
            })?;
            self.partitions = sweep.partitions;
        }
        Ok(self.partitions.get_or_insert_default())
    }

    /// Lets the reserve hold the fold of the largest partition.
    pub(crate) fn reserve_for_fold(&mut self, working: &mut Working) -> Result<(), Error> {
        let bytes = self.partition_lists(working)?.by_size.last().map_or(0, |(bytes, _)| *bytes);
        let copied_key_bytes = working.state.base.copied_key_bytes.min(working.state.history_bytes);
        let reserve = working.tree.reserve_mut();
        (reserve.partition_bytes, reserve.copied_key_bytes) = (Some(bytes), copied_key_bytes);
        Ok(())
    }

    /// The revision that every partition has reached.
    pub(super) fn oldest_swept(&mut self, working: &Working) -> Result<Revision, Error> {
        Ok(self.partition_lists(working)?.by_age.first().expect("there is a partition").0)
    }

    /// About the steps of a rotation. New keys split their partitions.
    pub(crate) fn count_steps(&self, working: &Working) -> u64 {
        // Blind puts count as new keys.
        let new_bytes = if self.puts_blindly {
            0
        } else {
            working.estimate_new_key_bytes().min(self.unswept_bytes(working))
        };
        working.count_partitions() + new_bytes / self.fitted_shape(working).partition_bytes as u64
    }

    pub(super) fn unswept_bytes(&self, working: &Working) -> u64 {
        if working.compaction_pending() { self.compacted_bytes() - self.swept_bytes() } else { 0 }
    }

    pub(super) fn measure_unswept(&mut self, working: &Working) -> Result<(), Error> {
        let base = working.state.base;
        if base.is_swept() && self.marks.len() <= 1 {
            return Ok(());
        }
        let swept = self.oldest_swept(working)?;
        let mut marks = std::mem::take(&mut self.marks);
        while marks.get(1).is_some_and(|mark| mark.revision <= swept) {
            marks.pop_front();
        }
        if marks.is_empty() {
            marks.push_back(Mark { revision: swept, bytes: 0 });
        }
        let step_bytes = (self.fitted_shape(working).partition_bytes / MARKS_PER_PARTITION) as u64;
        let measured = working.contents().add_marks(&mut marks, base.limit(), step_bytes);
        self.marks = marks;
        measured
    }

    /// The revision up to which a step moves records. `None` until the history is measured that far.
    fn end_of_window(
        &self,
        working: &Working,
        limit: Revision,
        oldest: Revision,
        pace: Option<SweepPace>,
    ) -> Option<Revision> {
        let window_bytes =
            (working.tree.pager().process_memory() / WINDOW_DIVISOR).min(self.shape.window_bytes);
        let marks = &self.marks;
        let mut window_end =
            self.swept_bytes().saturating_add(window_bytes.min(self.max_window_bytes(working)));
        if let Some(SweepPace { lag_bytes, window_bytes }) = pace {
            window_end = window_end.min(self.swept_bytes() + window_bytes);
            if lag_bytes > 0 {
                window_end = window_end.min(self.compacted_bytes().saturating_sub(lag_bytes));
            }
        }
        match marks.get(marks.partition_point(|mark| mark.bytes < window_end || mark.revision <= oldest)) {
            Some(mark) => Some(mark.revision),
            None => (oldest >= limit || marks.back()?.revision >= limit).then_some(limit),
        }
    }

    /// The next step. One on this thread may take a partition whose step is running, which is then in vain.
    fn plan_step(
        &mut self,
        working: &mut Working,
        compressor: &Compressor,
        purpose: SweepPurpose,
        skips_running: bool,
    ) -> Result<Option<Plan>, Error> {
        let base = working.state.base;
        self.measure_unswept(working)?;
        let oldest = self.oldest_swept(working)?;
        // Only the first two purposes move records.
        let pace = self.pace.filter(|_| skips_running);
        let window_end = match purpose {
            SweepPurpose::Rotation | SweepPurpose::Fold => {
                self.end_of_window(working, base.limit(), oldest, pace)
            }
            _ => Some(oldest),
        };
        let Some(window_end) = window_end else { return Ok(None) };
        if oldest < window_end && window_end < base.limit() {
            crossed!(WINDOW_BYTES, working.state.base.floor = window_end);
        }
        let mut hidden_key = None;
        if purpose == SweepPurpose::Reclaim {
            hidden_key =
                self.hidden_key(working, if skips_running { SEARCHED_RECORDS } else { usize::MAX })?;
            // Another fold could restore the reserve, which would end the search.
            if hidden_key.is_none() && self.is_searching_hidden_keys(working) {
                return Ok(None);
            }
        }

        let Sweep { partitions, running, folded, erased_to, .. } = &*self;
        let lists = partitions.as_ref().expect("the lists were just read");
        let recoded = compressor.busy_partition(working);
        let is_free = |start: &[u8]| !skips_running || !(running.contains(start) || recoded == Some(start));
        let contents = working.contents();
        let start = match purpose {
            SweepPurpose::Rotation => {
                // While the oldest partitions are busy, one that has just had its step would only get a tiny delta.
                let middle = oldest.main.midpoint(window_end.main);
                let behind =
                    lists.by_age.iter().take_while(|(swept, _)| *swept < window_end && swept.main <= middle);
                behind.map(|(_, start)| start).find(|start| is_free(start))
            }
            SweepPurpose::Fold => {
                let list = if lists.with_large_deltas.is_empty() {
                    &lists.with_deltas
                } else {
                    crossed!(LARGE_DELTAS_DIVISOR);
                    &lists.with_large_deltas
                };
                let after = list.range::<[u8], _>((Bound::Excluded(&folded[..]), Bound::Unbounded));
                after.chain(list).find(|start| is_free(start))
            }
            SweepPurpose::Reclaim if hidden_key.is_some() => hidden_key.as_ref(),
            SweepPurpose::Reclaim => {
                self.partition_to_reclaim(working, lists.with_deltas.iter().filter(|start| is_free(start)))?
            }
            SweepPurpose::Erase => erased_to.as_ref(),
            SweepPurpose::Recode => None,
        };
        let first = start.map(|key| contents.partition_of(key)).transpose()?;
        let Some(first) = first.filter(|first| is_free(first.start)) else { return Ok(None) };

        let mut partitions = vec![first];
        let may_join = matches!(purpose, SweepPurpose::Rotation | SweepPurpose::Fold)
            && working.tree.disk_state().can_grow();
        if let Some(next) = first.end.filter(|next| may_join && is_free(next)) {
            let next = contents.partition_of(next)?;
            if contents.should_join(&first, &next, &self.fitted_shape(working))? {
                partitions.push(next);
            }
        }
        let swept = partitions.iter().map(|partition| partition.swept).fold(window_end, Revision::max);
        let plan = self.new_plan(
            working,
            partitions.iter().map(|partition| partition.bytes.to_vec()).collect(),
            swept,
            purpose,
        );
        if purpose == SweepPurpose::Fold {
            self.folded = plan.bounds().0.to_vec();
        }
        Ok(Some(plan))
    }

    pub(super) fn new_plan(
        &self,
        working: &Working,
        partitions: Vec<Vec<u8>>,
        swept: Revision,
        purpose: SweepPurpose,
    ) -> Plan {
        let writer = working.tree.value_writer(working.base_exceeds_memory());
        let (round, shape, must_fold) =
            (self.round, self.fitted_shape(working), purpose != SweepPurpose::Rotation);
        let table_memory = working.tables.memory_for_step(Plan::decode(&partitions[0]).start);
        let mut plan = Plan {
            partitions,
            swept,
            purpose,
            round,
            must_fold,
            defers_fold: false,
            is_fitted: false,
            shape,
            writer,
            table_memory,
        };
        self.fit_to_disk(working, &mut plan);
        plan
    }

    /// Plans a step for a background thread, and marks its partitions as running.
    pub(super) fn begin_step(
        &mut self,
        working: &mut Working,
        compressor: &Compressor,
        purpose: SweepPurpose,
    ) -> Result<Option<Plan>, Error> {
        if !self.has_room_to_begin(working, purpose) {
            return Ok(None);
        }
        self.shortage.awaits_write = false;
        let Some(plan) = self.plan_step(working, compressor, purpose, true)? else { return Ok(None) };
        self.running.extend(plan.partitions.iter().map(|bytes| Plan::decode(bytes).start.to_vec()));
        Ok(Some(plan))
    }

    /// `view` must show the state for which the plan was made.
    pub(super) fn step_of(&self, plan: Plan, view: View) -> SweepStep {
        SweepStep { plan, view, spare_buffers: self.spare_buffers.clone() }
    }

    pub(crate) fn count_erasure_step(&mut self) {
        self.erasure_bytes += self.shape.partition_bytes as u64;
    }

    pub(super) fn has_deltas(&mut self, working: &Working) -> Result<bool, Error> {
        Ok(!self.partition_lists(working)?.with_deltas.is_empty())
    }

    /// Runs a step on this thread. Returns whether there was one.
    pub(super) fn sweep_here(
        &mut self,
        working: &mut Working,
        compressor: &mut Compressor,
        purpose: SweepPurpose,
    ) -> Result<bool, Error> {
        while let Some(mut plan) = self.plan_step(working, compressor, purpose, false)? {
            let mut buffers = self.spare_buffers.take();
            let output = plan.sweep(&working.contents(), &mut buffers)?;
            self.spare_buffers.keep(buffers);
            if self.admit_step(working, compressor, &plan, &output)? {
                self.install_step(working, compressor, &plan, output)?;
                return Ok(true);
            }
            if !self.can_repeat(working, &plan) {
                let name = working.tree.pager().name();
                return Err(Error::growing(name, 0, plan.shape.partition_bytes as u64, Errno::NOSPC.into()));
            }
        }
        Ok(false)
    }
}

impl Working {
    pub(super) fn base_exceeds_memory(&self) -> bool {
        let pager = self.tree.pager();
        // In a file that exceeds the memory, the kernel does not read ahead, so the cache would fill a page at a time.
        pager.exceeds_memory() || self.tree.in_use_bytes() > pager.process_memory() / CACHED_DIVISOR
    }

    pub(crate) fn count_partitions(&self) -> u64 {
        self.tree.bucket(schema::PARTITIONS).root.count.max(1)
    }

    /// About the size of the keys that only the young layer has, with their values.
    fn estimate_new_key_bytes(&self) -> u64 {
        let (live, shadowing) = Weight::split(self.tree.bucket(schema::KEYS).root.count);
        let bytes = live.saturating_sub(shadowing).saturating_mul(self.average_record_bytes().unwrap_or(0));
        bytes.min(self.state.history_bytes)
    }

    /// About the size of the keys that exist, with their values.
    pub(crate) fn estimate_live_bytes(&self) -> u64 {
        let base_bytes = self.state.base.data_bytes;
        // A fifth of the base is replaced entries.
        self.estimate_new_key_bytes() + base_bytes - base_bytes / 5
    }

    /// What deltas have cost the readers since the last call, in bytes.
    pub(crate) fn take_delta_read_bytes(&self) -> u64 {
        let bytes = &self.tree.pager().scattered_read_bytes;
        if bytes.load(Ordering::Relaxed) == 0 { 0 } else { bytes.swap(0, Ordering::Relaxed) }
    }
}

impl Contents<'_> {
    /// Adds marks for the extents that begin after the last one, and below `limit`.
    fn add_marks(&self, marks: &mut VecDeque<Mark>, limit: Revision, step_bytes: u64) -> Result<(), Error> {
        let mut last = *marks.back().expect("the first mark is set");
        if last.revision >= limit {
            return Ok(());
        }
        let mut bytes = last.bytes;
        let mut cursor = self.cursor(schema::REVISIONS);
        let mut found = cursor.seek(&last.revision.to_key())?;
        let mut extents = 0;
        while found && let Some(first) = Some(revision_of(cursor.key())?).filter(|first| *first < limit) {
            if bytes - last.bytes >= step_bytes {
                last = Mark { revision: first, bytes };
                marks.push_back(last);
                if extents >= MEASURED_EXTENTS.get() {
                    crossed!(MEASURED_EXTENTS);
                    return Ok(());
                }
            }
            bytes += cursor.value_len() as u64;
            extents += 1;
            found = cursor.next()?;
        }
        marks.push_back(Mark { revision: limit, bytes });
        Ok(())
    }

    /// Whether two neighbors together, with their heads, are so small that one partition should replace them.
    fn should_join(
        &self,
        first: &Partition<'_>,
        second: &Partition<'_>,
        shape: &BaseShape,
    ) -> Result<bool, Error> {
        let entries: usize = first.runs().chain(second.runs()).map(|run| run.entries as usize).sum();
        let bytes = (first.stored_bytes() + second.stored_bytes()) as usize;
        let max_entries = shape.partition_entries / JOIN_DIVISOR.get();
        if bytes > shape.partition_bytes / JOIN_DIVISOR.get() || entries > max_entries {
            return Ok(false);
        }
        let heads = self.heads_between(first.start, second.end)?;
        let (from, to) = heads.bounds();
        let (live_heads, _) = Weight::split(self.bucket(schema::KEYS).count(from, to)?);
        Ok(live_heads as usize <= max_entries)
    }
}
