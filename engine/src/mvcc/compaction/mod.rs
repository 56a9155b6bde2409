//! Compaction: immediate for readers, incremental on disk.
//!
//! With a base, a compaction only raises the limit of the sweep (`base/mod.rs`). The rest of this module is for a store
//! that has no base yet, such as that of a member during a rolling upgrade. It is simple rather than fast: its slices
//! read their pages themselves, and no write waits for them.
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
//! matches the tree. Visiting a record again has no effect.
//!
//! Dropping a record only marks it in the bucket `dropped`, and an extent goes with its last record. After the scan, the
//! extents that are more than half dropped are repacked (`repack.rs`). That position is in the state too.

pub(super) mod defragment;
mod freed_bytes;
pub(super) mod repack;

use base::mutants::fault;

use super::{Contents, Revision, Store, StoreEvent};
use crate::btree::Weight;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::compression::Usage;
use crate::mvcc::inconsistencies::{malformed_extent, malformed_record};
use crate::mvcc::layout::extent::{AS_APPENDED, Dropped, EXTENT_HEADER_BYTES};
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::read::contents::decode_head;
use crate::mvcc::read::records;
use crate::schema;

/// Why a compaction is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The revision is at or below the compact revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above the current revision.
    #[error("required revision is a future revision")]
    Future,
}

/// The result of one slice of compaction or repacking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slice {
    /// Records dropped.
    pub removed: usize,
    /// No work remains.
    pub done: bool,
}

/// An extent is repacked when more than this percentage was dropped. So repacking copies no more than was dropped.
const DEAD_PERCENT: u8 = 50;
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
    /// The bytes of the visited records.
    bytes: usize,
    /// The bytes of the visited records that the state counts as recent.
    recent_bytes: u64,
    obsolete: Vec<Revision>,
    /// The obsolete tombstones with their keys in the bucket `keys`, whose heads may be obsolete too.
    tombstones: Vec<(Revision, Vec<u8>)>,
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
            self.state.scan = Revision::new(revision + 1, 0);
        } else {
            // Tombstones exactly at the old compact revision were kept and must be scanned again.
            let kept_tombstones = Revision::new(self.state.compact.max(0), 0);
            fault!(EngineFault::SkipsKeptTombstones, let kept_tombstones = Revision::new(self.state.compact + 1, 0));
            self.state.scan = self.state.scan.min(kept_tombstones);
            // The repacking starts again when the scan has ended.
            self.state.repack = Revision::END;
        }
        self.state.compact = revision;
        self.reporter.notify(StoreEvent::Compaction(revision));
        Ok(())
    }

    /// Leaves the rest of a compaction to the sweep of the base.
    pub(in crate::mvcc) fn abandon_dropping(&mut self) {
        self.state.scan = Revision::new(self.state.compact + 1, 0);
        self.state.repack = Revision::END;
    }

    /// Call it for each extent that is removed, continued or gets dropped records.
    pub(in crate::mvcc) fn extent_changed(&mut self, first: Revision) {
        self.compressor.extent_changed(first);
    }

    /// Whether the last compaction still has records to drop or extents to repack.
    pub fn compaction_pending(&self) -> bool {
        self.state.compaction_pending() || self.state.base.is_some_and(|base| !base.is_swept())
    }

    /// Whether only the repacking of extents remains of the last compaction.
    pub(crate) fn compaction_is_repacking(&self) -> bool {
        !self.state.scan_pending() && self.state.compaction_pending()
    }

    /// Scans up to `max_records` records and drops the obsolete ones. After the scan, repacks the extents that are more
    /// than half empty.
    pub fn compact_slice(&mut self, max_records: usize) -> Result<Slice, Error> {
        if self.has_base() {
            return self.sweep_slice(max_records);
        }

        let mut found = ScanResult::default();
        let removed = if self.state.scan_pending() { self.scan(max_records, &mut found)? } else { 0 };

        // The repacking gets what the scan has left of this slice.
        let left = max_records - found.visited;
        if left > 0 && self.compaction_is_repacking() {
            let bytes = left.saturating_mul(RECORD_BYTES).min(MAX_SLICE_BYTES);
            (self.state.repack, _) = self.repack_from(self.state.repack, DEAD_PERCENT, bytes)?;
        }
        Ok(Slice { removed, done: !self.compaction_pending() })
    }

    /// Scans up to `max_records` records. Returns the number of records dropped.
    fn scan(&mut self, max_records: usize, found: &mut ScanResult) -> Result<usize, Error> {
        let scan = self.visit(max_records, found)?;
        // Sorting groups the records by extent.
        found.obsolete.sort_unstable();
        let removed = self.drop_sorted(&found.obsolete)?;
        for (revision, key) in &found.tombstones {
            // The head of a key that was put again points to a later record, and stays.
            if let Some(head) = self.tree.get(schema::KEYS, key)?
                && decode_head(key, head)?.revision() == *revision
            {
                self.tree.delete(schema::KEYS, key)?;
            }
        }

        // Advance only now, so that a failed slice is scanned again.
        self.state.scan = scan;
        if self.state.compressed {
            self.state.recent.advance(scan, found.recent_bytes);
        }
        if !self.state.scan_pending() {
            self.state.repack = Revision::default();
        }
        Ok(removed)
    }

    /// Visits the next records and returns the new scan position.
    fn visit(&self, max_records: usize, found: &mut ScanResult) -> Result<Revision, Error> {
        let compact = self.state.compact;
        let contents = self.contents();
        let mut records = contents.records(self.state.scan);
        let mut scan = self.state.scan;
        for _ in 0..max_records {
            if found.bytes >= MAX_SCAN_BYTES {
                break;
            }
            let record = match records.try_next()? {
                Some(record) if record.revision.main <= compact => record,
                _ => return Ok(Revision::new(compact + 1, 0)),
            };
            let revision = record.revision;
            found.obsolete.extend(record.previous().transpose().map_err(|_| malformed_record(revision))?);

            // A tombstone exactly at the compact revision stays, because a watch from that revision returns it.
            let is_before_compact = revision.main < compact;
            fault!(EngineFault::DropsNewestTombstone, let is_before_compact = true);
            fault!(Mutant::TombstoneCompacted, let is_before_compact = true);
            if record.is_tombstone() && is_before_compact {
                let key = record.key().ok_or_else(|| malformed_record(revision))?;
                if !is_long(key) {
                    found.tombstones.push((revision, key.to_vec()));
                } else if let Some(tree_key) = contents.tree_key_of(key)? {
                    found.tombstones.push((revision, tree_key.to_vec()));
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
}

/// What dropping some of its records changes about an extent.
#[derive(Default)]
struct ExtentDrop {
    first: Revision,
    records: usize,
    /// The bytes of these records as they are stored, and the bytes that compression saves in them.
    bytes: u32,
    saved_bytes: u64,
    /// The bytes that were dropped earlier.
    bytes_before: u32,
    /// All dropped records of the extent. `None` if no record remains.
    dropped: Option<Dropped>,
    /// How the references to dictionaries change if no record remains.
    usage: Usage,
}

impl Contents<'_> {
    /// Finds the change that drops those of the sorted `obsolete` revisions that share an extent with the first of them,
    /// which is not in the open extent. Also returns their number.
    fn plan_drop(&self, obsolete: &[Revision]) -> Result<(ExtentDrop, usize), Error> {
        let bucket = self.bucket(schema::REVISIONS);
        let mut change = ExtentDrop::default();
        let Some(found) = bucket.floor(obsolete[0].to_number())? else { return Ok((change, 1)) };
        change.first = records::first_of(found)?;
        let has_compressed = self.has_compressed_values() && found.weight() != AS_APPENDED;

        if found.value().len() > EXTENT_MAX_BYTES && !has_compressed {
            // The extent is one plain record, so it need not be read and verified.
            change.records = usize::from(change.first == obsolete[0]);
            let bytes = found.value().len() - EXTENT_HEADER_BYTES;
            change.bytes = u32::try_from(bytes).expect("values are below 4 GiB");
            return Ok((change, 1));
        }

        let extent = records::extent(bucket, found)?;
        let last = extent.last().ok_or_else(|| malformed_extent(change.first))?;
        let count = obsolete.partition_point(|revision| *revision <= last).max(1);
        let mut dropped = self.dropped(change.first)?.unwrap_or_default();
        change.bytes_before = dropped.bytes;
        for index in obsolete[..count].iter().filter_map(|revision| extent.find(*revision)) {
            if !dropped.add(index, extent.record_bytes(index)) {
                continue;
            }
            change.records += 1;
            if has_compressed {
                change.saved_bytes += records::record_in(&extent, index)?.as_stored().saved_bytes()? as u64;
            }
        }
        change.bytes = dropped.bytes - change.bytes_before;

        if dropped.records as usize != extent.len() {
            change.dropped = Some(dropped);
        } else if has_compressed {
            change.usage.count_extent(&extent, -1)?;
        }
        Ok((change, count))
    }
}

impl Store {
    /// Drops the records of the sorted revisions, unless that was done. Returns the number of records dropped.
    fn drop_sorted(&mut self, mut obsolete: &[Revision]) -> Result<usize, Error> {
        // Only an extent in the tree can have dropped records.
        if let Some(last) = obsolete.last()
            && let Some(open) = self.appender.open_extent()
            && *last >= open
        {
            self.close_tail()?;
        }

        let mut removed = 0;
        while !obsolete.is_empty() {
            let (change, count) = self.contents().plan_drop(obsolete)?;
            if change.records > 0 {
                self.apply_drop(&change)?;
                removed += change.records;
            }
            obsolete = &obsolete[count..];
        }
        Ok(removed)
    }

    fn apply_drop(&mut self, change: &ExtentDrop) -> Result<(), Error> {
        let ExtentDrop { first, bytes, saved_bytes, bytes_before, .. } = *change;
        self.extent_changed(first);
        self.state.saved_bytes = self.state.saved_bytes.saturating_sub(saved_bytes);
        self.state.history_bytes = self.state.history_bytes.saturating_sub(u64::from(bytes) + saved_bytes);

        if let Some(dropped) = &change.dropped {
            fault!(EngineFault::BitmapLost, return Ok(()));
            self.state.update_dropped_bytes(first, bytes_before, dropped.bytes)?;
            return self.tree.put(schema::DROPPED, &first.to_key(), &dropped.encode(), Weight::Live);
        }
        self.update_references(&change.usage)?;
        self.state.update_dropped_bytes(first, bytes_before, 0)?;
        self.tree.delete(schema::REVISIONS, &first.to_key())?;
        if bytes_before > 0 {
            self.tree.delete(schema::DROPPED, &first.to_key())?;
        }
        Ok(())
    }
}
