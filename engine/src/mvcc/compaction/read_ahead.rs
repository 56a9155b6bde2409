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
//! (`old_records.rs`), and prepares the changes (`prepared.rs`).

use std::ops::Range;
use std::sync::Arc;

use super::DEAD_PERCENT;
use super::old_records::OldRecords;
use super::prepared::{ExtentChanges, Preparation, PreparedExtent, PreparedGroup, PreparedWork};
use super::sparse_extents::SparseExtents;
use super::summaries::SharedSummaries;
use crate::btree::DefragmentReadAhead;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::layout::record::Record;
use crate::mvcc::{Contents, Revision, Store, View};

/// The extents that are read from the device together.
pub(super) const BATCH: usize = 32;
/// The most sparse extents that one read-ahead gets.
const MAX_LISTED: usize = 256;
/// Limits the repacked extents of one read-ahead, which stay in memory.
const MAX_PREPARED_BYTES: usize = 4 << 20;

/// A request to read what the next slices will visit.
#[derive(Clone, Debug)]
pub struct ReadAhead {
    target: Target,
}

#[derive(Clone, Debug)]
enum Target {
    ListOld {
        round: u64,
        compact: i64,
        old: OldRecords,
        summaries: SharedSummaries,
    },
    DropOld {
        round: u64,
        old: OldRecords,
        next: Revision,
        prepared: Vec<PreparedExtent>,
        summaries: SharedSummaries,
    },
    Scan {
        round: u64,
        compact: i64,
        next: Revision,
    },
    Sweep {
        round: u64,
        next: Revision,
        listed: Option<Vec<Revision>>,
        prepared: Vec<PreparedGroup>,
    },
    Repack {
        round: u64,
        percent: u8,
        next: Revision,
    },
    Move(DefragmentReadAhead),
    Memory {
        free_slots: Range<u32>,
    },
}

/// The read-ahead progress for each kind of slice that proceeds by revision.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct ReadAheadWindows {
    pub(in crate::mvcc) old_records: OldRecords,
    pub(in crate::mvcc) sparse: SparseExtents,
    pub(in crate::mvcc) prepared: PreparedWork,
    pub(in crate::mvcc) changes: ExtentChanges,
    pub(in crate::mvcc) summaries: SharedSummaries,
    pub(in crate::mvcc) old: ReadAheadWindow,
    pub(in crate::mvcc) scan: ReadAheadWindow,
    pub(in crate::mvcc) sweep: ReadAheadWindow,
    pub(in crate::mvcc) pack: ReadAheadWindow,
    /// See [`Store::installs`].
    installs: u64,
}

impl ReadAheadWindows {
    /// Replaces the list. All read-ahead for the previous one is ignored.
    pub(super) fn set_old_records(&mut self, old_records: OldRecords) {
        self.old_records = old_records;
        self.old.restart();
        self.prepared.extents = Default::default();
    }

    fn each(&mut self) -> [&mut ReadAheadWindow; 4] {
        [&mut self.old, &mut self.scan, &mut self.sweep, &mut self.pack]
    }
}

#[derive(Debug, Default)]
pub(in crate::mvcc) struct ReadAheadWindow {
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
    pub(in crate::mvcc) fn end(&self) -> Revision {
        if self.bounded { self.to } else { Revision::END }
    }

    pub(in crate::mvcc) fn restart(&mut self) {
        *self =
            ReadAheadWindow { bounded: self.bounded, round: self.round + 1, ..ReadAheadWindow::default() };
    }

    /// The round and the start of the next range to read, if the slices (now at `at`) have entered the last one.
    fn ahead(&self, at: Revision) -> Option<(u64, Revision)> {
        (self.bounded && at >= self.from && self.to != Revision::END).then(|| (self.round, self.to.max(at)))
    }

    /// Returns false if the read-ahead is outdated.
    fn extend(&mut self, round: u64, to: Revision) -> bool {
        let is_new = self.bounded && round == self.round && to > self.to;
        if is_new {
            self.from = std::mem::replace(&mut self.to, to);
        }
        is_new
    }
}

impl Store {
    /// From now on, slices of compaction, repacking and defragmentation only visit what was read ahead: see
    /// [`ReadAhead`].
    pub fn require_read_ahead(&mut self) {
        for window in self.read_ahead.each() {
            window.bounded = true;
        }
        self.tree.defragment_require_read_ahead();
    }

    /// Lets compaction wait for the device again.
    pub(in crate::mvcc) fn compact_without_read_ahead(&mut self) {
        let ReadAheadWindows { old, scan, sweep, .. } = &mut self.read_ahead;
        old.bounded = false;
        scan.bounded = false;
        sweep.bounded = false;
    }

    /// The next read-ahead for [`Store::compact_slice`], if one is due.
    pub fn compaction_read_ahead(&self) -> Option<ReadAhead> {
        let state = &self.state;
        let target = if state.scan_pending() {
            self.next_scan_target()?
        } else {
            let (round, next) =
                self.read_ahead.sweep.ahead(state.sweep).filter(|_| state.sweep != Revision::END)?;
            let listed = self.read_ahead.sparse.list(next, MAX_LISTED);
            Target::Sweep { round, next, listed, prepared: Vec::new() }
        };
        Some(ReadAhead { target })
    }

    fn next_scan_target(&self) -> Option<Target> {
        let windows = &self.read_ahead;
        let scan = self.state.scan;
        let compact = self.state.compact;
        let old = &windows.old_records;
        let summaries = || windows.summaries.clone();
        if let Some(at) = old.next(scan) {
            let (round, next) = windows.old.ahead(at)?;
            return Some(Target::DropOld {
                round,
                old: old.clone(),
                next,
                prepared: Vec::new(),
                summaries: summaries(),
            });
        }
        let (round, next) = windows.scan.ahead(scan)?;
        // On a full disk, the order of the scan frees the extents of deleted keys soonest.
        let uses_list = self.tree.disk_state().can_grow() || self.contents().exceeds_memory();
        if old.is_listing() {
            Some(Target::ListOld {
                round: windows.old.round,
                compact,
                old: old.clone(),
                summaries: summaries(),
            })
        } else if next.main >= compact || !uses_list {
            Some(Target::Scan { round, compact, next })
        } else {
            // The next range starts when the scan has reached it.
            (scan >= next).then(|| Target::ListOld {
                round: windows.old.round,
                compact,
                old: OldRecords::starting_at(scan),
                summaries: summaries(),
            })
        }
    }

    /// Whether compaction must wait for more read-ahead.
    pub fn compaction_awaits_read_ahead(&self) -> bool {
        if let Some(next) = self.read_ahead.old_records.next(self.state.scan) {
            return next >= self.read_ahead.old.end();
        }
        match self.state.scan_pending() {
            true => self.state.scan >= self.read_ahead.scan.end(),
            false => self.state.sweep != Revision::END && self.state.sweep >= self.read_ahead.sweep.end(),
        }
    }

    /// The next read-ahead for [`Store::repack_slice`], if one is due.
    pub fn repack_read_ahead(&self, min_dead_percent: u8) -> Option<ReadAhead> {
        let (round, next) = self.read_ahead.pack.ahead(self.repack_at)?;
        Some(ReadAhead { target: Target::Repack { round, percent: min_dead_percent, next } })
    }

    /// Whether repacking must wait for more read-ahead.
    pub fn repack_awaits_read_ahead(&self) -> bool {
        self.repack_at >= self.read_ahead.pack.end()
    }

    /// The next read-ahead for [`Store::defragment_slice`], if one is due.
    pub fn defragment_read_ahead(&self) -> Option<ReadAhead> {
        self.tree.defragment_read_ahead().map(|ahead| ReadAhead { target: Target::Move(ahead) })
    }

    /// Whether defragmentation must wait for more read-ahead.
    pub fn defragment_awaits_read_ahead(&self) -> bool {
        self.tree.defragment_awaits_read_ahead()
    }

    /// The next read-ahead that saves later changes their page faults, if one is due.
    pub(crate) fn memory_read_ahead(&mut self) -> Option<ReadAhead> {
        self.tree.slots_to_populate().map(|free_slots| ReadAhead { target: Target::Memory { free_slots } })
    }

    /// Makes this store ignore read-ahead that was started for the store it replaces.
    pub(in crate::mvcc) fn ignore_read_ahead_of(&mut self, replaced: &Store) {
        let ReadAheadWindows { old, scan, sweep, pack, .. } = &replaced.read_ahead;
        for (window, old) in self.read_ahead.each().into_iter().zip([old, scan, sweep, pack]) {
            *window = ReadAheadWindow {
                bounded: window.bounded,
                round: old.round + 1,
                ..ReadAheadWindow::default()
            };
        }
        self.tree.defragment_ignore_read_ahead_of(&replaced.tree);
        self.read_ahead.installs = replaced.read_ahead.installs + 1;
    }

    /// How often [`Store::install`] has replaced the contents.
    pub(crate) fn installs(&self) -> u64 {
        self.read_ahead.installs
    }

    /// Records a completed read-ahead. One for an earlier round is ignored.
    pub fn finish_read_ahead(&mut self, ahead: ReadAhead) {
        match ahead.target {
            Target::ListOld { round, old, .. } => {
                if round == self.read_ahead.old.round && self.state.scan_pending() {
                    self.read_ahead.set_old_records(old);
                }
            }
            Target::DropOld { round, next, prepared, .. } => {
                if self.read_ahead.old.extend(round, next) {
                    self.read_ahead.prepared.extents.extend(prepared);
                }
            }
            Target::Scan { round, next, .. } => _ = self.read_ahead.scan.extend(round, next),
            Target::Sweep { round, next, prepared, .. } => {
                if self.read_ahead.sweep.extend(round, next) && self.compaction_is_repacking() {
                    self.read_ahead.prepared.groups.extend(prepared);
                }
            }
            Target::Repack { round, next, .. } => _ = self.read_ahead.pack.extend(round, next),
            Target::Move(ahead) => self.tree.defragment_finish_read_ahead(ahead),
            Target::Memory { .. } => {}
        }
    }
}

impl ReadAhead {
    /// Whether [`Store::compaction_read_ahead`] has returned it.
    #[doc(hidden)]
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
        let shared = &view.txn().view.shared;
        if matches!(self.target, Target::Repack { .. } | Target::Move(_)) {
            shared.expect_moves();
        }
        // Two ranges, and the copies of two more, must stay cached.
        let max_bytes = shared.max_scan_bytes().map_or(max_bytes, |limit| max_bytes.min(limit as usize / 4));
        match &mut self.target {
            Target::ListOld { compact, old, summaries, .. } => {
                old.list(view, *compact, max_bytes, &mut summaries.lock())?
            }
            Target::DropOld { old, next, prepared, summaries, .. } => {
                (*prepared, *next) = Preparation::run(view, old, &mut summaries.lock(), *next, max_bytes)?
            }
            Target::Scan { compact, next, .. } => *next = view.read_ahead_scan(*next, *compact, max_bytes)?,
            Target::Sweep { next, listed: Some(listed), prepared, .. } => {
                *next = view.repack_listed(listed, max_bytes.min(MAX_PREPARED_BYTES), prepared)?
            }
            Target::Sweep { next, .. } => *next = view.read_ahead_repack(*next, DEAD_PERCENT, max_bytes)?,
            Target::Repack { percent, next, .. } => {
                *next = view.read_ahead_repack(*next, *percent, max_bytes)?
            }
            Target::Move(ahead) => view.txn().read_ahead_moves(ahead, max_bytes)?,
            Target::Memory { free_slots } => shared.arena().populate(free_slots.clone()),
        }
        Ok(())
    }
}

impl View {
    /// Reads what a compaction scan visits from `from` on: the records, and the extents and heads that they make
    /// obsolete. Returns the start of the next range.
    fn read_ahead_scan(&self, from: Revision, compact: i64, max_bytes: usize) -> Result<Revision, Error> {
        let contents = self.contents();
        let is_visited = |record: &Record<'_>| record.revision.main <= compact;
        let mut records = contents.records(from);
        let mut bytes = 0;
        let mut next = from;
        let mut last = None;
        loop {
            let mut batch = Vec::with_capacity(BATCH);
            let mut batch_bytes = bytes;
            while batch.len() < BATCH
                && batch_bytes < max_bytes
                && let Some(record) = records.try_next()?.filter(is_visited)
            {
                batch_bytes += record.event().len();
                batch.push(record);
            }
            let is_last = batch.len() < BATCH && batch_bytes < max_bytes;
            // The replaced records lie anywhere in the file.
            if contents.is_cold() {
                contents.fetch_each(batch.iter().collect(), |contents, record| {
                    contents.read_obsolete(record, &mut None).map(drop)
                });
            }
            for record in &batch {
                if bytes >= max_bytes {
                    return Ok(next);
                }
                bytes += record.event().len() + contents.read_obsolete(record, &mut last)?;
                next = Revision::new(record.revision.main, record.revision.sub + 1);
            }
            if bytes >= max_bytes {
                return Ok(next);
            }
            if is_last {
                return Ok(Revision::END);
            }
        }
    }

    /// Repacks the next [`MAX_LISTED`] sparse extents, or the last ones. Returns the start of the next range.
    fn repack_listed(
        &self,
        listed: &[Revision],
        max_bytes: usize,
        prepared: &mut Vec<PreparedGroup>,
    ) -> Result<Revision, Error> {
        let contents = self.contents().verifying();
        let epoch = self.txn().view.epoch;
        let mut bytes = 0;
        let mut next = Revision::default();
        for batch in listed.chunks(BATCH) {
            if contents.is_cold() {
                contents.fetch_each(batch.to_vec(), |contents, first| contents.extent_of(*first).map(drop));
            }
            for first in batch {
                if *first < next {
                    continue;
                }
                next = Revision::new(first.main, first.sub + 1);
                if contents.next_dropped(*first, DEAD_PERCENT)? == Some((*first, true)) {
                    let group = contents.gather(*first, crate::mvcc::layout::extent::Length::Normal)?;
                    bytes = bytes + group.cost();
                    next = next.max(group.end());
                    if let Some(group) = group.finish() {
                        let runs = group.old_extents().map(|(first, _)| contents.run_of(first));
                        let runs = runs.collect::<Result<_, _>>()?;
                        prepared.push(PreparedGroup { first: *first, epoch, runs, group: Arc::new(group) });
                    }
                }
                if bytes >= max_bytes {
                    return Ok(next);
                }
            }
        }
        Ok(if listed.len() < MAX_LISTED { Revision::END } else { next })
    }

    /// Reads what repacking visits from `from` on: extents that are more than `percent` percent dropped, and the
    /// neighbors that are repacked with them. Returns the start of the next range.
    fn read_ahead_repack(&self, from: Revision, percent: u8, max_bytes: usize) -> Result<Revision, Error> {
        let contents = self.contents();
        let mut bytes = 0;
        let mut next = from;
        let mut fetched_to = from;
        while bytes < max_bytes {
            if next >= fetched_to && contents.is_cold() {
                fetched_to = contents.fetch_sparse_extents(next, percent)?;
            }
            let Some((first, sparse)) = contents.next_dropped(next, percent)? else {
                return Ok(Revision::END);
            };
            bytes += PAGE_BYTES / 8;
            next = Revision::new(first.main, first.sub + 1);
            if sparse {
                let group = contents.gather(first, crate::mvcc::layout::extent::Length::Normal)?;
                bytes = bytes + group.cost();
                next = group.end();
            }
        }
        Ok(next)
    }
}

impl Contents<'_> {
    /// Reads the next few extents that repacking visits together. Returns the revision after them.
    pub(in crate::mvcc) fn fetch_sparse_extents(
        &self,
        from: Revision,
        percent: u8,
    ) -> Result<Revision, Error> {
        let mut extents = Vec::new();
        let mut next = from;
        for _ in 0..BATCH {
            let Some((first, is_sparse)) = self.next_dropped(next, percent)? else { break };
            extents.extend(is_sparse.then_some(first));
            next = Revision::new(first.main, first.sub + 1);
        }
        self.fetch_each(extents, |contents, first| contents.extent_of(*first).map(drop));
        Ok(next)
    }

    /// Reads what compaction changes because of `record`, and returns the cost in bytes. `last` is the last extent read.
    fn read_obsolete(&self, record: &Record<'_>, last: &mut Option<Revision>) -> Result<usize, Error> {
        threads::pace_item(0);
        let mut bytes = 0;
        // The slice reports a bad link.
        let before = record.previous().and_then(Result::ok);
        for revision in before.into_iter().chain(record.is_tombstone().then_some(record.revision)) {
            bytes += self.read_to_drop(revision, last)?;
        }
        if record.is_tombstone() {
            self.head(record.key().unwrap_or_default())?;
            bytes += PAGE_BYTES;
        }
        Ok(bytes)
    }

    /// Like [`Contents::read_obsolete`], for dropping one record.
    pub(super) fn read_to_drop(
        &self,
        revision: Revision,
        last: &mut Option<Revision>,
    ) -> Result<usize, Error> {
        let Some(extent) = self.extent_of(revision)? else { return Ok(0) };
        extent.find(revision);
        self.dropped(extent.first)?;
        if last.replace(extent.first) == Some(extent.first) {
            return Ok(0);
        }
        Ok(if self.is_cold() { extent.bytes().max(PAGE_BYTES) } else { PAGE_BYTES })
    }
}
