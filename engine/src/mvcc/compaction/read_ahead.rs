//! Read-ahead for the slices of compaction, repacking and defragmentation.
//!
//! These slices run between requests and visit old history, whose pages must be read from the device.
//! After [`Store::require_read_ahead`], a slice only visits what a background thread has already read:
//!
//! ```text
//!  the writer's thread                                   a background thread
//!  compaction_read_ahead() -> ReadAhead  ------------->  ReadAhead::read(newest view)
//!  finish_read_ahead(ReadAhead)  <---------------------
//!  compact_slice() ... until compaction_awaits_read_ahead()
//! ```
//!
//! The read-ahead follows the same rules as the slices, on a view of nearly the same state. A page that it misses only
//! slows a slice down, and an unneeded read is harmless. It runs at most two ranges ahead of the slices. A slice still
//! verifies the checksums of what it reads, in memory. For compaction the read-ahead also lists the obsolete records
//! (`old_records.rs`), and prepares the changes (`prepared.rs`). The other reads are in `background_reads.rs`.

use std::collections::BTreeSet;

use super::DEAD_PERCENT;
use super::background_reads::MAX_LISTED;
use super::old_records::OldRecords;
use super::prepared::{ExtentChanges, Heads, Preparation, PreparedExtent, PreparedGroup, PreparedWork};
use super::summaries::SharedSummaries;
use crate::btree::DefragmentReadAhead;
use crate::error::Error;
use crate::mmap::SlotRange;
use crate::mvcc::{Revision, Store, View};

/// Limits the repacked extents of one read-ahead, which stay in memory.
const MAX_PREPARED_BYTES: usize = 4 << 20;

/// A request to read what the next slices will visit.
#[derive(Clone, Debug)]
pub struct ReadAhead {
    target: Target,
}

/// What to read. `round` is that of the [`ReadAheadWindow`]. `next` is where the read starts, and afterward where it has
/// ended.
#[derive(Clone, Debug)]
enum Target {
    /// Extends the list of old records.
    ListOld { round: u64, compact: i64, old: OldRecords, summaries: SharedSummaries },
    /// Prepares the dropping of the listed records.
    DropOld {
        round: u64,
        old: OldRecords,
        next: Revision,
        prepared: Vec<PreparedExtent>,
        summaries: SharedSummaries,
        heads: Heads,
    },
    /// Reads for a scan without a list.
    Scan { round: u64, compact: i64, next: Revision },
    /// Repacks the `listed` sparse extents. Without a list it looks for them.
    Sweep { round: u64, next: Revision, listed: Option<Vec<Revision>>, prepared: Vec<PreparedGroup> },
    /// Repacks extents for a defragmentation.
    Repack { round: u64, percent: u8, next: Revision, prepared: Vec<PreparedGroup> },
    /// Reads the pages that a defragmentation moves.
    Move(DefragmentReadAhead),
    /// Takes the page faults of free slots in the arena.
    Memory { free_slots: SlotRange },
}

/// The writer's state of compaction and repacking that is only in memory: the read-ahead progress for each kind of
/// slice that proceeds by revision, and the results that slices have yet to use.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Compactor {
    pub(super) old_records: OldRecords,
    /// The furthest position of an earlier scan. The records before it have no previous record left to drop.
    pub(super) scanned_to: Revision,
    pub(super) sparse: SparseExtents,
    pub(super) prepared: PreparedWork,
    pub(super) changes: ExtentChanges,
    pub(super) summaries: SharedSummaries,
    /// For dropping the listed old records.
    pub(super) old: ReadAheadWindow,
    /// For a compaction's scan without a list.
    pub(super) scan: ReadAheadWindow,
    /// For a compaction's sweep.
    pub(super) sweep: ReadAheadWindow,
    /// For [`Store::repack_slice`].
    pub(super) pack: ReadAheadWindow,
    /// The revision at which [`Store::repack_slice`] resumes.
    pub(super) repack_at: Revision,
    /// See [`Store::set_slices_may_wait`].
    slices_may_wait: bool,
    /// See [`Store::installs`].
    installs: u64,
}

impl Compactor {
    /// Frees the summaries if they are too large for a store that uses `in_use_bytes` of its file.
    pub(in crate::mvcc) fn release_idle_memory(&mut self, in_use_bytes: u64) {
        // Summaries are much smaller than their extents. Above this size, most of them belong to deleted data.
        self.summaries.clear_if_above(in_use_bytes / 4);
    }

    /// Replaces the list. All read-ahead for the previous one is ignored.
    pub(super) fn set_old_records(&mut self, old_records: OldRecords) {
        self.old_records = old_records;
        self.old.restart();
        self.prepared.extents = Default::default();
    }

    fn windows(&mut self) -> [&mut ReadAheadWindow; 4] {
        [&mut self.old, &mut self.scan, &mut self.sweep, &mut self.pack]
    }
}

/// How far a background thread has read for one kind of slice.
#[derive(Debug, Default)]
pub(super) struct ReadAheadWindow {
    /// Whether slices must stop at `to`.
    bounded: bool,
    /// Counts restarts, so that read-ahead for an earlier round is ignored.
    round: u64,
    /// The start and the end of the last range that was read.
    from: Revision,
    to: Revision,
}

impl ReadAheadWindow {
    /// The revision at which slices must stop.
    pub(super) fn end(&self) -> Revision {
        if self.bounded { self.to } else { Revision::END }
    }

    pub(super) fn restart(&mut self) {
        self.restart_after(self.round);
    }

    /// Forgets what was read, and ignores the read-ahead of `round`.
    fn restart_after(&mut self, round: u64) {
        self.round = round + 1;
        self.from = Revision::default();
        self.to = Revision::default();
    }

    /// The round and the start of the next range to read, if the slices (now at `at`) have entered the last one.
    fn ahead(&self, at: Revision) -> Option<(u64, Revision)> {
        if !self.bounded || at < self.from || self.to == Revision::END {
            return None;
        }
        Some((self.round, self.to.max(at)))
    }

    /// Returns false if the read-ahead is outdated.
    fn extend(&mut self, round: u64, to: Revision) -> bool {
        let is_new = self.bounded && round == self.round && to > self.to;
        if is_new {
            self.from = self.to;
            self.to = to;
        }
        is_new
    }
}

impl Store {
    /// From now on, slices of compaction, repacking and defragmentation only visit what was read ahead: see
    /// [`ReadAhead`].
    pub fn require_read_ahead(&mut self) {
        for window in self.compactor.windows() {
            window.bounded = true;
        }
        self.tree.defragment_require_read_ahead();
    }

    /// While this is set, no request waits behind the slices. So the read-ahead leaves the heads of tombstones to them,
    /// unless it can overlap reads from the device.
    pub(crate) fn set_slices_may_wait(&mut self, may_wait: bool) {
        self.compactor.slices_may_wait = may_wait;
    }

    /// Lets compaction wait for the device again.
    pub(in crate::mvcc) fn compact_without_read_ahead(&mut self) {
        let Compactor { old, scan, sweep, .. } = &mut self.compactor;
        old.bounded = false;
        scan.bounded = false;
        sweep.bounded = false;
    }

    /// The next read-ahead for [`Store::compact_slice`], if one is due.
    pub fn compaction_read_ahead(&self) -> Option<ReadAhead> {
        let target =
            if self.state.scan_pending() { self.next_scan_target()? } else { self.next_sweep_target()? };
        Some(ReadAhead { target })
    }

    fn next_sweep_target(&self) -> Option<Target> {
        if self.state.sweep == Revision::END {
            return None;
        }
        let (round, next) = self.compactor.sweep.ahead(self.state.sweep)?;
        let listed = self.compactor.sparse.list(next, MAX_LISTED);
        Some(Target::Sweep { round, next, listed, prepared: Vec::new() })
    }

    fn next_scan_target(&self) -> Option<Target> {
        let compactor = &self.compactor;
        let scan = self.state.scan;
        let compact = self.state.compact;
        let old = &compactor.old_records;
        let summaries = || compactor.summaries.clone();
        if let Some(at) = old.next(scan) {
            let (round, next) = compactor.old.ahead(at)?;
            return Some(Target::DropOld {
                round,
                old: old.clone(),
                next,
                prepared: Vec::new(),
                summaries: summaries(),
                heads: if compactor.slices_may_wait { Heads::ReadIfCold } else { Heads::Read },
            });
        }

        let (round, next) = compactor.scan.ahead(scan)?;
        let list = |old| Target::ListOld { round: compactor.old.round, compact, old, summaries: summaries() };
        if old.is_listing() {
            return Some(list(old.clone()));
        }
        // On a full disk, the order of the scan frees the extents of deleted keys soonest.
        let uses_list = self.tree.disk_state().can_grow() || self.contents().exceeds_memory();
        if next.main >= compact || !uses_list {
            return Some(Target::Scan { round, compact, next });
        }
        // The next range starts when the scan has reached it.
        if scan < next {
            return None;
        }
        Some(list(OldRecords::starting_at(scan, compactor.scanned_to)))
    }

    /// Whether compaction must wait for more read-ahead.
    pub fn compaction_awaits_read_ahead(&self) -> bool {
        if let Some(next) = self.compactor.old_records.next(self.state.scan) {
            return next >= self.compactor.old.end();
        }
        if self.state.scan_pending() {
            return self.state.scan >= self.compactor.scan.end();
        }
        self.state.sweep != Revision::END && self.state.sweep >= self.compactor.sweep.end()
    }

    /// The next read-ahead for [`Store::repack_slice`], if one is due.
    pub fn repack_read_ahead(&self, min_dead_percent: u8) -> Option<ReadAhead> {
        let (round, next) = self.compactor.pack.ahead(self.compactor.repack_at)?;
        let target = Target::Repack { round, percent: min_dead_percent, next, prepared: Vec::new() };
        Some(ReadAhead { target })
    }

    /// Whether repacking must wait for more read-ahead.
    pub(crate) fn repack_awaits_read_ahead(&self) -> bool {
        self.compactor.repack_at >= self.compactor.pack.end()
    }

    /// The next read-ahead for [`Store::defragment_slice`], if one is due.
    pub fn defragment_read_ahead(&self) -> Option<ReadAhead> {
        self.tree.defragment_read_ahead().map(|ahead| ReadAhead { target: Target::Move(ahead) })
    }

    /// Whether defragmentation must wait for more read-ahead.
    pub(crate) fn defragment_awaits_read_ahead(&self) -> bool {
        self.tree.defragment_awaits_read_ahead()
    }

    /// The next read-ahead that saves later changes their page faults, if one is due.
    pub(crate) fn memory_read_ahead(&mut self) -> Option<ReadAhead> {
        self.tree.slots_to_populate().map(|free_slots| ReadAhead { target: Target::Memory { free_slots } })
    }

    /// Makes this store ignore read-ahead that was started for the store it replaces.
    pub(in crate::mvcc) fn ignore_read_ahead_of(&mut self, replaced: &Store) {
        let Compactor { old, scan, sweep, pack, .. } = &replaced.compactor;
        for (window, old) in self.compactor.windows().into_iter().zip([old, scan, sweep, pack]) {
            window.restart_after(old.round);
        }
        self.tree.defragment_ignore_read_ahead_of(&replaced.tree);
        self.compactor.installs = replaced.compactor.installs + 1;
    }

    /// How often [`Store::install`] has replaced the contents.
    pub(crate) fn installs(&self) -> u64 {
        self.compactor.installs
    }

    /// Records a completed read-ahead. One for an earlier round is ignored.
    pub fn finish_read_ahead(&mut self, ahead: ReadAhead) {
        match ahead.target {
            Target::ListOld { round, old, .. } => {
                if round == self.compactor.old.round && self.state.scan_pending() {
                    self.compactor.set_old_records(old);
                }
            }
            Target::DropOld { round, next, prepared, .. } => {
                if self.compactor.old.extend(round, next) {
                    self.compactor.prepared.extents.extend(prepared);
                }
            }
            Target::Scan { round, next, .. } => {
                self.compactor.scan.extend(round, next);
            }
            Target::Sweep { round, next, prepared, .. } => {
                if self.compactor.sweep.extend(round, next) && self.compaction_is_repacking() {
                    self.compactor.prepared.add_groups(prepared);
                }
            }
            Target::Repack { round, next, prepared, .. } => {
                if self.compactor.pack.extend(round, next) {
                    self.compactor.prepared.add_groups(prepared);
                }
            }
            Target::Move(ahead) => self.tree.defragment_finish_read_ahead(ahead),
            Target::Memory { .. } => {}
        }
    }
}

impl ReadAhead {
    /// Whether [`Store::compaction_read_ahead`] has returned it.
    pub fn is_for_compaction(&self) -> bool {
        matches!(
            self.target,
            Target::ListOld { .. } | Target::DropOld { .. } | Target::Scan { .. } | Target::Sweep { .. }
        )
    }

    /// Reads and verifies about `max_bytes` bytes. `view` must not be older than the request. Pass the result to
    /// [`Store::finish_read_ahead`]. This blocks on I/O, so call it on a background thread.
    pub fn read(mut self, view: &View, max_bytes: usize) -> Result<ReadAhead, Error> {
        let mut view = view.clone();
        view.mode.is_scan = true;
        self.advance(&view, max_bytes)?;
        Ok(self)
    }

    fn advance(&mut self, view: &View, max_bytes: usize) -> Result<(), Error> {
        let pager = &view.txn().view.pager;
        if matches!(self.target, Target::Repack { .. } | Target::Move(_)) {
            pager.expect_moves();
        }
        // Two ranges, and the copies of two more, must stay cached.
        let max_bytes = match pager.max_scan_bytes() {
            Some(limit) => max_bytes.min(limit as usize / 4),
            None => max_bytes,
        };
        let max_repacked_bytes = max_bytes.min(MAX_PREPARED_BYTES);

        match &mut self.target {
            Target::ListOld { compact, old, summaries, .. } => {
                old.list(view, *compact, max_bytes, &mut summaries.lock())?
            }
            Target::DropOld { old, next, prepared, summaries, heads, .. } => {
                let summaries = &mut summaries.lock();
                let (extents, end) = Preparation::run(view, old, summaries, *heads, *next, max_bytes)?;
                *prepared = extents;
                *next = end;
            }
            Target::Scan { compact, next, .. } => *next = view.read_ahead_scan(*next, *compact, max_bytes)?,
            Target::Sweep { next, listed: Some(listed), prepared, .. } => {
                *next = view.repack_listed(listed, max_repacked_bytes, prepared)?
            }
            Target::Sweep { next, prepared, .. } => {
                *next = view.repack_from(*next, DEAD_PERCENT, max_repacked_bytes, prepared)?
            }
            Target::Repack { percent, next, prepared, .. } => {
                *next = view.repack_from(*next, *percent, max_repacked_bytes, prepared)?
            }
            Target::Move(ahead) => view.txn().read_ahead_moves(ahead, max_bytes)?,
            Target::Memory { free_slots } => pager.arena().populate(*free_slots),
        }
        Ok(())
    }
}

/// Limits the list to about 16 MiB. A compaction that exceeds this has read several gigabytes.
const MAX_EXTENTS: usize = 1 << 19;

/// The extents that a compaction has left more than half empty.
///
/// With this list, the sweep that repacks them reads nothing about other extents. The list is only in memory. If a
/// compaction continues after a restart, its sweep checks every extent that has dropped records.
///
/// The keys of the extents; `None` if some may be missing. A listed extent may have been replaced since.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct SparseExtents(Option<BTreeSet<Revision>>);

impl SparseExtents {
    /// Call this when no extent is sparse.
    pub(super) fn start(&mut self) {
        self.0 = Some(BTreeSet::new());
    }

    /// Gives up the list if it is full.
    pub(super) fn insert(&mut self, first: Revision) {
        let Some(extents) = &mut self.0 else { return };
        if extents.len() >= MAX_EXTENTS {
            self.0 = None;
        } else {
            extents.insert(first);
        }
    }

    pub(super) fn remove(&mut self, first: Revision) {
        if let Some(extents) = &mut self.0 {
            extents.remove(&first);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn first(&self) -> Option<Revision> {
        self.0.as_ref()?.first().copied()
    }

    /// Up to `count` extents from `from` on; `None` if the list is incomplete.
    pub(super) fn list(&self, from: Revision, count: usize) -> Option<Vec<Revision>> {
        Some(self.0.as_ref()?.range(from..).take(count).copied().collect())
    }
}
