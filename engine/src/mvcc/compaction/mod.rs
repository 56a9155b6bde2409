//! Compaction: immediate for readers, incremental on disk.
//!
//! Compaction at C keeps each key's newest record at or below C, unless that is a tombstone older than C. All other
//! records at or below C are *obsolete*. If P is the previous compact revision, a scan of the records in (P, C] finds
//! them all:
//!
//! - the previous record of each scanned record is obsolete;
//! - a scanned tombstone below C is obsolete, and so is its key's head if the key has no later record;
//! - a tombstone exactly at P was kept by the previous compaction and is now older than C.
//!
//! The scan is in revision order, so of a key's older records only the direct predecessor can still exist. The scan
//! position is part of the state in the meta page. After a crash, the scan resumes from the last checkpoint, where it
//! matches the tree. Visiting a record again has no effect. With read-ahead, `old_records.rs` changes the order, and a
//! background thread does most of the work (`prepared.rs`).
//!
//! Dropping a record only marks it in its extent (`drops.rs`). After the scan, a *sweep* repacks the extents that are
//! more than half dropped (`repack.rs`). Its position is in the state too.

mod background_reads;
pub(super) mod defragment;
mod drops;
mod freed_bytes;
pub(super) mod old_records;
mod prepared;
pub(super) mod read_ahead;
pub(super) mod repack;
mod summaries;

use std::fmt;
use std::ops::Range;

use base::mutants::fault;

use self::old_records::OldRecords;
use super::{Revision, Store, StoreEvent};
use crate::btree::PREFETCHED_LEAVES;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::layout::record::Record;
use crate::mvcc::read::contents::decode_head;
use crate::schema;

/// Why a compaction is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactError {
    /// The revision is at or below the compact revision.
    Compacted,
    /// The revision is above the current revision.
    Future,
}

impl fmt::Display for CompactError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Compacted => "required revision has been compacted",
            Self::Future => "required revision is a future revision",
        })
    }
}

impl std::error::Error for CompactError {}

/// The result of one slice of compaction or repacking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slice {
    /// Records dropped.
    pub removed: usize,
    /// No work remains.
    pub done: bool,
}

/// An extent is repacked when more than this percentage was dropped. So repacking copies no more than was dropped.
pub(super) const DEAD_PERCENT: u8 = 50;
/// Scanning a record costs about as much as copying this many bytes.
const RECORD_BYTES: usize = 256;
/// The bytes copied per slice, plus at most one extent: about 100 us.
const MAX_SLICE_BYTES: usize = 256 << 10;
/// Installing a prepared group takes this fraction of the time of repacking it, at most.
const PREPARED_COST_DIVISOR: usize = 2;
/// The bytes of records scanned per slice, plus at most one record. Verifying them takes about 100 us.
const MAX_SCAN_BYTES: usize = 1 << 20;

/// The result of scanning one slice, which is applied to the tree afterwards.
#[derive(Default)]
struct ScanResult {
    visited: usize,
    /// The bytes of the visited records.
    bytes: usize,
    /// The bytes of the visited records that the state counts as recent.
    recent_bytes: u64,
    obsolete: Vec<Revision>,
    tombstones: Tombstones,
}

impl Store {
    /// Makes `revision` the oldest readable revision. [`Store::compact_slice`] drops the obsolete records.
    pub fn compact(&mut self, revision: i64) -> Result<(), CompactError> {
        if revision <= self.state.compact {
            return Err(CompactError::Compacted);
        }
        if revision > self.state.revision {
            return Err(CompactError::Future);
        }
        if let Some(base) = &mut self.state.base {
            base.history_from = revision;
            self.state.compact = revision;
            self.state.scan = Revision::new(revision + 1, 0);
            self.reporter.notify(StoreEvent::Compaction(revision));
            return Ok(());
        }
        if !self.state.compaction_pending() {
            self.compactor.sparse.start();
        }

        self.compactor.scanned_to = self.compactor.scanned_to.max(self.state.scan);
        // Tombstones exactly at the old compact revision were kept and must be scanned again.
        let kept_tombstones = Revision::new(self.state.compact.max(0), 0);
        fault!(EngineFault::SkipsKeptTombstones, let kept_tombstones = Revision::new(self.state.compact + 1, 0));
        self.state.scan = self.state.scan.min(kept_tombstones);
        // The sweep restarts when the scan has ended.
        self.state.sweep = Revision::END;
        self.state.compact = revision;
        self.reporter.notify(StoreEvent::Compaction(revision));

        // The read-ahead so far was for the old compact revision.
        self.compactor.scan.restart();
        self.compactor.sweep.restart();
        self.compactor.prepared.clear_groups();
        Ok(())
    }

    /// Leaves the rest of a compaction to the sweep of the base.
    pub(in crate::mvcc) fn abandon_dropping(&mut self) {
        self.state.scan = Revision::new(self.state.compact + 1, 0);
        self.state.sweep = Revision::END;
        self.compactor.set_old_records(OldRecords::default());
        self.compactor.scan.restart();
        self.compactor.sweep.restart();
        self.compactor.prepared.clear_groups();
    }

    /// Call it for each extent that is removed, continued or gets dropped records.
    pub(in crate::mvcc) fn extent_changed(&mut self, first: Revision) {
        self.compressor.extent_changed(first);
        self.compactor.changes.record(first, self.tree.epoch());
    }

    /// Whether the last compaction still has records to drop or extents to repack.
    pub fn compaction_pending(&self) -> bool {
        self.state.compaction_pending() || self.state.base.is_some_and(|base| !base.is_swept())
    }

    /// The revisions that the scan has yet to pass.
    pub(crate) fn revisions_to_compact(&self) -> i64 {
        (self.state.compact - self.state.scan.main).max(0)
    }

    /// The bytes of all records as they are stored, including the dropped ones that still occupy their extents.
    pub(crate) fn extent_bytes(&self) -> u64 {
        let state = &self.state;
        state.history_bytes.saturating_sub(state.saved_bytes).saturating_add(state.dropped_bytes)
    }

    /// Whether only the repacking of extents remains of the last compaction.
    pub(crate) fn compaction_is_repacking(&self) -> bool {
        !self.state.scan_pending() && self.state.compaction_pending()
    }

    /// Whether the next slice continues with a list of old records. Its read-ahead needs no newer view until then.
    pub(crate) fn compaction_is_within_list(&self) -> bool {
        self.compactor.old_records.next(self.state.scan).is_some()
    }

    /// Scans up to `max_records` records and drops the obsolete ones. After the scan, repacks the extents that are more
    /// than half empty.
    pub fn compact_slice(&mut self, max_records: usize) -> Result<Slice, Error> {
        if self.has_base() {
            return self.sweep_slice(max_records);
        }
        if self.compactor.old_records.next(self.state.scan).is_some() {
            return Ok(Slice { removed: self.drop_old_records(max_records)?, done: false });
        }

        let mut removed = 0;
        let mut left = max_records;
        if self.state.scan_pending() {
            let mut found = ScanResult::default();
            removed = self.scan(self.compactor.scan.end(), max_records, &mut found)?;
            left -= found.visited;
        }

        // The sweep gets what the scan has left of this slice.
        if left > 0 && self.compaction_is_repacking() {
            let bytes = (left * RECORD_BYTES).min(MAX_SLICE_BYTES);
            let to = self.compactor.sweep.end();
            self.sweep(to, bytes)?;
        }
        Ok(Slice { removed, done: !self.compaction_pending() })
    }

    /// Repacks the sparse extents that start before `to`, until about `max_bytes` are copied.
    fn sweep(&mut self, to: Revision, max_bytes: usize) -> Result<(), Error> {
        if !self.compactor.sparse.is_complete() {
            // Without the list, the sweep checks every extent that has dropped records.
            let (next, _removed) = self.repack_from(self.state.sweep, to, DEAD_PERCENT, max_bytes)?;
            self.state.sweep = next;
            return Ok(());
        }

        let mut spent = 0;
        while spent < max_bytes
            && let Some(first) = self.compactor.sparse.first()
            && first < to
        {
            if let Some(group) = self.take_prepared_group(first)? {
                spent += group.cost() / PREPARED_COST_DIVISOR;
                self.replace(&group)?;
            } else {
                spent += EXTENT_MAX_BYTES;
                self.repack_from(first, first.successor(), DEAD_PERCENT, max_bytes)?;
            }
            self.compactor.sparse.remove(first);
        }

        self.state.sweep = self.compactor.sparse.first().unwrap_or(Revision::END);
        if self.state.sweep == Revision::END {
            self.compactor.prepared.clear_groups();
        }
        Ok(())
    }

    /// Drops and scans within the range of the list of old records. A prepared extent counts as one record.
    fn drop_old_records(&mut self, max_records: usize) -> Result<usize, Error> {
        let mut removed = 0;
        let mut left = max_records;
        let to = self.compactor.old.end();
        let mut bytes = 0;
        while left > 0
            && bytes < MAX_SCAN_BYTES
            && self.compactor.old_records.next(self.state.scan).is_some_and(|next| next < to)
        {
            if let Some(prepared) = self.take_prepared_extent() {
                removed += self.install_extent(prepared)?;
                left -= 1;
                continue;
            }

            // Nothing is prepared for this position, so work on the working state, up to the next prepared extent.
            let obsolete = self.droppable_old_records(to, left);
            if obsolete.is_empty() {
                let mut found = ScanResult::default();
                removed += self.scan(self.end_of_unprepared_scan(to), left, &mut found)?;
                left -= found.visited.max(1);
                bytes += found.bytes;
            } else {
                removed += self.drop_sorted(&obsolete)?;
                self.compactor.old_records.advance(obsolete.len());
                left -= obsolete.len();
            }
        }

        if self.compactor.old_records.next(self.state.scan).is_none() {
            self.compactor.set_old_records(OldRecords::default());
        }
        Ok(removed)
    }

    /// Up to `max_records` of the next listed records before `to`, which the scan has passed and no prepared extent has.
    fn droppable_old_records(&self, to: Revision, max_records: usize) -> Vec<Revision> {
        let old = &self.compactor.old_records;
        let count = match self.compactor.prepared.extents.front() {
            Some(prepared) => max_records.min(prepared.listed.start - old.position()),
            None => max_records,
        };
        let end = self.state.scan.min(to);
        old.remaining().take(count).take_while(|revision| *revision < end).collect()
    }

    /// Where a scan on the working state stops: at the next prepared extent or else at `to`, within the list's range.
    fn end_of_unprepared_scan(&self, to: Revision) -> Revision {
        let mut end = to;
        if let Some(prepared) = self.compactor.prepared.extents.front()
            && let Some(scanned) = &prepared.scanned
            && scanned.range.start > self.state.scan
        {
            end = scanned.range.start;
        }
        end.min(self.compactor.old_records.range().end)
    }

    /// Scans up to `max_records` records before `to`. Returns the number of records dropped.
    fn scan(&mut self, to: Revision, max_records: usize, found: &mut ScanResult) -> Result<usize, Error> {
        let scan = self.visit(to, max_records, found)?;
        let removed = self.drop_records(found)?;
        // Advance only now, so that a failed slice is scanned again.
        self.advance_scan(scan, found.recent_bytes);
        Ok(removed)
    }

    fn advance_scan(&mut self, to: Revision, recent_bytes: u64) {
        self.state.scan = to;
        if self.state.compressed {
            self.state.recent.advance(to, recent_bytes);
        }
        if !self.state.scan_pending() {
            // The scan has ended, so the sweep starts at the first extent.
            self.state.sweep = Revision::default();
            self.compactor.set_old_records(OldRecords::default());
        }
    }

    /// Scans the next records and returns the new scan position.
    fn visit(&self, to: Revision, max_records: usize, found: &mut ScanResult) -> Result<Revision, Error> {
        let compact = self.state.compact;
        let contents = self.contents();
        let mut records = contents.records(self.state.scan);
        let mut scan = self.state.scan;
        for _ in 0..max_records {
            if scan >= to || found.bytes >= MAX_SCAN_BYTES {
                break;
            }
            let record = match records.try_next()? {
                Some(record) if record.revision.main <= compact => record,
                _ => return Ok(Revision::new(compact + 1, 0)),
            };
            let revision = record.revision;
            if revision >= to {
                return Ok(to);
            }

            if let Some(previous) = previous_of(&record)?
                && !self.compactor.old_records.has_dropped(revision, previous)
            {
                found.obsolete.push(previous);
            }

            // A tombstone exactly at the compact revision stays, because a watch from that revision returns it.
            let is_before_compact = revision.main < compact;
            fault!(EngineFault::DropsNewestTombstone, let is_before_compact = true);
            fault!(Mutant::TombstoneCompacted, let is_before_compact = true);
            if record.is_tombstone() && is_before_compact {
                let key = record.key().ok_or_else(|| malformed_record(revision))?;
                if !is_long(key) {
                    found.tombstones.push(revision, key);
                } else if let Some(tree_key) = contents.tree_key_of(key)? {
                    found.tombstones.push(revision, &tree_key);
                }
                found.obsolete.push(revision);
            }

            found.visited += 1;
            if let Some(recent) = contents.recent() {
                found.recent_bytes += recent.bytes_of(&record)?;
            }
            found.bytes += record.event().len();
            scan = revision.successor();
        }
        Ok(scan)
    }

    /// Drops the obsolete records that a scan has found, and the heads of its tombstones.
    fn drop_records(&mut self, found: &mut ScanResult) -> Result<usize, Error> {
        // Sorting groups the records by extent.
        found.obsolete.sort_unstable();
        let removed = self.drop_sorted(&found.obsolete)?;
        self.remove_heads(&found.tombstones)?;
        Ok(removed)
    }
}

fn previous_of(record: &Record<'_>) -> Result<Option<Revision>, Error> {
    record.previous().transpose().map_err(|_| malformed_record(record.revision))
}

/// Removing the heads of the tombstones that a scan drops.
///
/// Obsolete tombstones with their keys in the bucket `keys`, whose heads may be obsolete too.
#[derive(Default)]
struct Tombstones {
    /// Each has the place of its key in `keys`.
    list: Vec<(Revision, Range<usize>)>,
    keys: Vec<u8>,
}

impl Tombstones {
    fn push(&mut self, revision: Revision, tree_key: &[u8]) {
        let start = self.keys.len();
        self.keys.extend_from_slice(tree_key);
        self.list.push((revision, start..self.keys.len()));
    }

    fn by_key(&self) -> (Vec<&[u8]>, Vec<Revision>) {
        let with_keys = self.list.iter().map(|(revision, place)| (&self.keys[place.clone()], *revision));
        let mut sorted: Vec<_> = with_keys.collect();
        sorted.sort_unstable();
        sorted.into_iter().unzip()
    }
}

impl Store {
    /// Removes the heads in the order of their keys, so that neighbors share one change of their leaf.
    fn remove_heads(&mut self, tombstones: &Tombstones) -> Result<(), Error> {
        let (keys, revisions) = tombstones.by_key();
        let mut next = 0;
        while next < keys.len() {
            self.tree.bucket(schema::KEYS).prefetch_leaves(keys[next..].iter().copied())?;
            for _ in 0..PREFETCHED_LEAVES {
                let keys = &keys[next..];
                let revisions = &revisions[next..];
                // The head of a key that was put again points to a later record, and stays.
                next += self.tree.delete_dead_in_leaf(schema::KEYS, keys, |position, head| {
                    Ok(decode_head(keys[position], head)?.revision() == revisions[position])
                })?;
            }
        }
        Ok(())
    }
}
