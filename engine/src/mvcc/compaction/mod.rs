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
//! matches the tree. Visiting a record again has no effect. `old_records.rs` changes the order for large files.

pub(super) mod defragment;
mod freed_bytes;
pub(super) mod old_records;
pub(super) mod read_ahead;
pub(super) mod repack;
mod sparse_extents;

use std::fmt;

use mutants::fault;

use self::old_records::OldRecords;
use super::compression::Usage;
use super::{Revision, Store, StoreEvent};
use crate::btree::Weight;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::layout::extent::{AS_APPENDED, HEAD_BYTES};
use crate::mvcc::read::contents::{decode_head, inconsistent};
use crate::mvcc::read::records;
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
/// The bytes of records scanned per slice, plus at most one record. Verifying them takes about 100 us.
const MAX_SCAN_BYTES: usize = 1 << 20;

/// The result of scanning one slice, which is applied to the tree afterwards.
#[derive(Default)]
struct ScanResult {
    visited: usize,
    /// The bytes of the visited records that the state counts as recent.
    recent_bytes: u64,
    obsolete: Vec<Revision>,
    /// The obsolete tombstones with their keys in the bucket `keys`, whose heads may be obsolete too.
    entries: Vec<(Revision, Vec<u8>)>,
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
        if !self.state.compaction_pending() {
            self.read_ahead.sparse.start();
        }
        // Tombstones exactly at the old compact revision were kept and must be scanned again.
        let kept_tombstones = Revision::new(self.state.compact.max(0), 0);
        fault!(EngineFault::SkipsKeptTombstones, let kept_tombstones = Revision::new(self.state.compact + 1, 0));
        self.state.scan = self.state.scan.min(kept_tombstones);
        // The sweep restarts when the scan has ended.
        self.state.sweep = Revision::END;
        self.state.compact = revision;
        self.notify(StoreEvent::Compaction(revision));
        self.read_ahead.scan.restart();
        self.read_ahead.sweep.restart();
        Ok(())
    }

    /// Call it for each extent that is removed, continued or gets dropped records.
    pub(in crate::mvcc) fn extent_changed(&mut self, first: Revision) {
        self.compressor.extent_changed(first);
    }

    /// Whether the last compaction still has records to drop or extents to repack.
    pub fn compaction_pending(&self) -> bool {
        self.state.compaction_pending()
    }

    /// Whether only the repacking of extents remains of the last compaction.
    pub fn compaction_is_repacking(&self) -> bool {
        !self.state.scan_pending() && self.state.compaction_pending()
    }

    /// Scans up to `max_records` records and drops the obsolete ones. After the scan, repacks the extents that are more
    /// than half empty.
    pub fn compact_slice(&mut self, max_records: usize) -> Result<Slice, Error> {
        if !self.read_ahead.old_records.remaining().is_empty() {
            return Ok(Slice { removed: self.drop_old_records(max_records)?, done: false });
        }
        let (mut removed, mut left) = (0, max_records);
        if self.state.scan_pending() {
            let mut found = ScanResult::default();
            let scan = self.visit(max_records, &mut found)?;
            left -= found.visited;
            let recent_bytes = found.recent_bytes;
            removed = self.drop_records(found)?;
            // Advance only now, so that a failed slice is scanned again.
            self.state.scan = scan;
            if self.state.compressed {
                self.state.recent.advance(scan, recent_bytes);
            }
            if !self.state.scan_pending() {
                self.state.sweep = Revision::default();
                self.read_ahead.old_records = OldRecords::default();
            }
        }
        if left > 0 && !self.state.scan_pending() && self.state.sweep != Revision::END {
            let (bytes, to) = ((left * RECORD_BYTES).min(MAX_SLICE_BYTES), self.read_ahead.sweep.end());
            self.sweep(to, bytes)?;
        }
        Ok(Slice { removed, done: !self.compaction_pending() })
    }

    /// Repacks the sparse extents that start before `to`, until about `max_bytes` are copied.
    fn sweep(&mut self, to: Revision, max_bytes: usize) -> Result<(), Error> {
        let Some(listed) =
            self.read_ahead.sparse.list(self.state.sweep, max_bytes.div_ceil(EXTENT_MAX_BYTES))
        else {
            (self.state.sweep, _) = self.repack_from(self.state.sweep, to, DEAD_PERCENT, max_bytes)?;
            return Ok(());
        };
        for first in listed.into_iter().take_while(|first| *first < to) {
            self.repack_from(first, Revision::new(first.main, first.sub + 1), DEAD_PERCENT, max_bytes)?;
            self.read_ahead.sparse.remove(first);
        }
        self.state.sweep = self.read_ahead.sparse.first().unwrap_or(Revision::END);
        Ok(())
    }

    fn drop_old_records(&mut self, max_records: usize) -> Result<usize, Error> {
        let (remaining, to) = (self.read_ahead.old_records.remaining(), self.read_ahead.old.end());
        let obsolete: Vec<_> =
            remaining.iter().copied().take(max_records).take_while(|old| *old < to).collect();
        let count = obsolete.len();
        let removed = self.drop_records(ScanResult { obsolete, ..ScanResult::default() })?;
        self.read_ahead.old_records.advance(count);
        Ok(removed)
    }

    /// Scans the next records and returns the new scan position.
    fn visit(&self, max_records: usize, found: &mut ScanResult) -> Result<Revision, Error> {
        let compact = self.state.compact;
        let contents = self.contents();
        let mut records = contents.records(self.state.scan);
        let mut scan = self.state.scan;
        let (to, mut bytes) = (self.read_ahead.scan.end(), 0);
        for _ in 0..max_records {
            if scan >= to || bytes >= MAX_SCAN_BYTES {
                break;
            }
            let Some(record) = records.try_next()?.filter(|record| record.revision.main <= compact) else {
                return Ok(Revision::new(compact + 1, 0));
            };
            let revision = record.revision;
            let malformed = || inconsistent(format_args!("the record of revision {revision:?} is malformed"));
            let previous = record.previous().transpose().map_err(|_| malformed())?;
            found
                .obsolete
                .extend(previous.filter(|old| !self.read_ahead.old_records.has_dropped(revision, *old)));
            let obsolete = revision.main < compact;
            fault!(EngineFault::DropsNewestTombstone, let obsolete = true);
            fault!(Mutant::TombstoneCompacted, let obsolete = true);
            if record.is_tombstone() && obsolete {
                let entry = contents.tree_key_of(record.key().ok_or_else(malformed)?)?;
                found.entries.extend(entry.map(|entry| (revision, entry)));
                found.obsolete.push(revision);
            }
            found.visited += 1;
            if let Some(recent) = contents.recent() {
                found.recent_bytes += recent.bytes_of(&record)?;
            }
            bytes += record.event().len();
            scan = Revision::new(revision.main, revision.sub + 1);
        }
        Ok(scan)
    }

    fn drop_records(&mut self, found: ScanResult) -> Result<usize, Error> {
        let mut obsolete = found.obsolete;
        // Sorting groups the records by extent.
        obsolete.sort_unstable();
        if let (Some(last), Some(tail)) = (obsolete.last(), self.tail)
            && *last >= tail.first
        {
            self.close_tail()?;
        }
        let (mut removed, mut rest) = (0, &obsolete[..]);
        while let Some(next) = rest.first() {
            let (dropped, done) = self.drop_in_extent(*next, rest)?;
            removed += dropped;
            rest = &rest[done..];
        }
        for (revision, entry) in found.entries {
            let head = match self.tree.get(schema::KEYS, &entry)? {
                Some(bytes) => Some(decode_head(&entry, bytes)?),
                None => None,
            };
            if head.is_some_and(|head| head.revision() == revision) {
                self.tree.delete(schema::KEYS, &entry)?;
            }
        }
        Ok(removed)
    }

    /// Drops the revisions in `obsolete` that share an extent with `next`, the first of them. Returns the number of
    /// records dropped and the number of revisions consumed. None of them is in the open extent.
    fn drop_in_extent(&mut self, next: Revision, obsolete: &[Revision]) -> Result<(usize, usize), Error> {
        let contents = self.contents();
        let bucket = contents.bucket(schema::REVISIONS);
        let Some(found) = bucket.floor(next.to_number())? else { return Ok((0, 1)) };
        let has_compressed = contents.has_compressed_values() && found.weight() != AS_APPENDED;
        if found.value().len() > EXTENT_MAX_BYTES && !has_compressed {
            // The extent is one plain record, so it need not be read and verified.
            let (first, bytes) = (records::first_of(found)?, found.value().len() - HEAD_BYTES);
            if first == next {
                self.compressor.extent_changed(first);
                self.state.history_bytes = self.state.history_bytes.saturating_sub(bytes as u64);
                self.tree.delete(schema::REVISIONS, &first.to_key())?;
            }
            return Ok((usize::from(first == next), 1));
        }
        let extent = records::extent(bucket, found)?;
        let first = extent.first;
        let last = extent.last().ok_or_else(|| inconsistent(format_args!("{first:?} is malformed")))?;
        let here = obsolete.partition_point(|revision| *revision <= last).max(1);
        let mut dropped = contents.dropped(first)?.unwrap_or_default();
        let before = dropped.clone();
        let (mut saved, mut usage) = (0, Usage::default());
        for revision in &obsolete[..here] {
            if let Some(index) = extent.find(*revision)
                && dropped.add(index, extent.record_bytes(index))
                && has_compressed
            {
                saved += records::record_in(&extent, index)?.as_stored().saved_bytes()? as u64;
            }
        }
        let (removed, all) = (dropped.records - before.records, dropped.records as usize == extent.len());
        if removed == 0 {
            return Ok((0, here));
        }
        let bytes = found.value().len().saturating_sub(HEAD_BYTES) as u64;
        let is_sparse = u64::from(dropped.bytes) * 100 > bytes * u64::from(DEAD_PERCENT);
        if all && has_compressed {
            usage.count_extent(&extent, -1)?;
        }
        self.compressor.extent_changed(first);
        self.state.saved_bytes = self.state.saved_bytes.saturating_sub(saved);
        self.state.history_bytes =
            self.state.history_bytes.saturating_sub(u64::from(dropped.bytes - before.bytes) + saved);
        if all {
            self.read_ahead.sparse.remove(first);
            self.update_references(&usage)?;
            self.state.update_dropped_bytes(first, before.bytes, 0)?;
            self.tree.delete(schema::REVISIONS, &first.to_key())?;
            self.tree.delete(schema::DROPPED, &first.to_key())?;
        } else {
            fault!(EngineFault::BitmapLost, return Ok((removed as usize, here)));
            if is_sparse {
                self.read_ahead.sparse.insert(first);
            }
            self.state.update_dropped_bytes(first, before.bytes, dropped.bytes)?;
            self.tree.put(schema::DROPPED, &first.to_key(), &dropped.encode(), Weight::Live)?;
        }
        Ok((removed as usize, here))
    }
}
