//! Summaries of extents, with which a compaction drops their records without reading them.
//!
//! Dropping a record needs only its index and its size. But these may come only from a verified extent, and random puts
//! replace a few records in nearly every extent between two compactions. Without summaries, each of them would read the
//! whole file.
//!
//! A summary takes about three bytes for each record, and is only in memory. It is valid for the run that it was made
//! from, which a verified leaf identifies by page, length and checksum. So no change of the store has to invalidate it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::mutants::fault;

use crate::btree::{FileRun, Floor, RunRef, Value};
use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::extent::{AS_APPENDED, DIR_ENTRY_BYTES, Extent};
use crate::mvcc::layout::varint;
use crate::mvcc::read::contents::parse_record;
use crate::mvcc::read::records;
use crate::mvcc::{Contents, Revision};
use crate::schema;

/// The summaries take at most this fraction of the memory.
const MEMORY_DIVISOR: u64 = 256;
/// The memory of a summary besides its records, with the overhead of the map and of the allocator.
const ENTRY_BYTES: usize = 160;
/// For each new summary, this many others are checked, and removed if they are no longer valid.
const CHECKS_PER_SUMMARY: usize = 4;
/// The lowest bit of a record's first varint: see the field `Summary::records`.
const HAS_DETAILS: u64 = 1;

/// Identifies the contents of an extent in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunId(FileRun);

impl RunId {
    /// `None` if the extent is in its leaf or in memory.
    pub(super) fn of(found: Floor<'_>) -> Option<RunId> {
        let Value::Run(RunRef::File(run)) = found.value() else { return None };
        Some(RunId(run))
    }
}

impl Contents<'_> {
    /// The run of the last extent that starts at or before `revision`, if that is in the file.
    pub(super) fn run_of(&self, revision: Revision) -> Result<Option<RunId>, Error> {
        Ok(self.bucket(schema::REVISIONS).floor(revision.to_number())?.and_then(RunId::of))
    }
}

/// The size of a record with its directory entry, and the bytes that compression saves in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordSize {
    pub(super) stored: usize,
    pub(super) saved: usize,
}

/// What compaction needs to know about all records of an extent, dropped or not.
pub(super) struct Summary {
    run: RunId,
    pub(super) first: Revision,
    pub(super) last: Revision,
    pub(super) count: usize,
    /// Before compression, with the directory entries.
    pub(super) plain_bytes: u64,
    pub(super) has_tombstones: bool,
    /// For each record, as varints: twice the distance to the previous main revision, and the stored size. If the first
    /// is odd, the sub revision and the saved bytes follow.
    records: Box<[u8]>,
}

impl Summary {
    fn new(run: RunId, extent: &Extent<'_>, has_compressed: bool) -> Result<Summary, Error> {
        let first = extent.first;
        let count = extent.len();
        let mut last = first;
        let mut plain_bytes = 0;
        let mut has_tombstones = false;
        let mut encoded = Vec::with_capacity(4 * count);
        for index in 0..count {
            let (revision, bytes) = extent.record(index).ok_or_else(|| malformed_record(first))?;
            if index > 0 && revision <= last {
                return Err(malformed_record(first));
            }
            let record = parse_record(revision, bytes)?;
            let saved = if has_compressed { record.as_stored().saved_bytes()? } else { 0 };
            let stored = bytes.len() + DIR_ENTRY_BYTES;

            let distance = (revision.main - last.main) as u64;
            let has_details = revision.sub != 0 || saved != 0;
            let flag = if has_details { HAS_DETAILS } else { 0 };
            varint::put(&mut encoded, distance << 1 | flag);
            varint::put(&mut encoded, stored as u64);
            if has_details {
                varint::put(&mut encoded, revision.sub as u64);
                varint::put(&mut encoded, saved as u64);
            }

            last = revision;
            plain_bytes += (stored + saved) as u64;
            has_tombstones |= record.is_tombstone();
        }
        Ok(Summary { run, first, last, count, plain_bytes, has_tombstones, records: encoded[..].into() })
    }

    /// All records, in order.
    pub(super) fn records(&self) -> impl Iterator<Item = (Revision, RecordSize)> {
        let mut rest = &self.records[..];
        let mut main = self.first.main;
        std::iter::from_fn(move || {
            let distance_and_flag = varint::take(&mut rest)?;
            let stored = varint::take(&mut rest)? as usize;
            let mut sub = 0;
            let mut saved = 0;
            if distance_and_flag & HAS_DETAILS != 0 {
                sub = varint::take(&mut rest)? as i64;
                saved = varint::take(&mut rest)? as usize;
            }
            main += (distance_and_flag >> 1) as i64;
            Some((Revision::new(main, sub), RecordSize { stored, saved }))
        })
    }

    fn memory_bytes(&self) -> usize {
        ENTRY_BYTES + self.records.len()
    }
}

/// The summaries of a store. Only its read-ahead waits for the lock, so the writer never waits for that thread.
#[derive(Clone, Default)]
pub(in crate::mvcc) struct SharedSummaries(Arc<Mutex<Summaries>>);

impl SharedSummaries {
    pub(in crate::mvcc) fn clear_if_above(&self, bytes: u64) {
        let Ok(mut summaries) = self.0.try_lock() else { return };
        if summaries.bytes as u64 > bytes {
            *summaries = Summaries::default();
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Summaries> {
        let mut summaries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        summaries.max_bytes = (crate::memory::last_process_memory() / MEMORY_DIVISOR) as usize;
        summaries
    }
}

#[cfg(test)]
impl crate::Store {
    pub(crate) fn summary_bytes(&self) -> usize {
        self.compactor.summaries.lock().bytes
    }
}

impl fmt::Debug for SharedSummaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSummaries").finish_non_exhaustive()
    }
}

/// At the limit no summary is added. Compactions visit the extents in the same order, so evicting one would gain nothing.
#[derive(Default)]
pub(super) struct Summaries {
    by_first: BTreeMap<Revision, Summary>,
    bytes: usize,
    max_bytes: usize,
    /// The next summary to check.
    check_from: Revision,
}

impl Summaries {
    pub(super) fn get(&self, found: Floor<'_>) -> Option<&Summary> {
        let first = Revision::from_number(found.number()?)?;
        let summary = self.by_first.get(&first)?;
        fault!(CompactionFault::StaleSummaryUsed, return Some(summary));
        (Some(summary.run) == RunId::of(found)).then_some(summary)
    }

    /// Reads an extent and adds its summary, unless it has one or none can be kept. `contents` must verify its reads.
    pub(super) fn add(&mut self, contents: &Contents<'_>, found: Floor<'_>) -> Result<(), Error> {
        let Some(run) = RunId::of(found) else { return Ok(()) };
        if self.get(found).is_some() {
            return Ok(());
        }
        // A summary under the same key is that of an earlier run.
        self.remove(records::first_of(found)?);
        self.remove_some_invalid(contents)?;
        if self.bytes < self.max_bytes {
            let extent = records::extent(contents.bucket(schema::REVISIONS), found)?;
            let has_compressed = contents.has_compressed_values() && found.weight() != AS_APPENDED;
            let summary = Summary::new(run, &extent, has_compressed)?;
            self.bytes += summary.memory_bytes();
            self.by_first.insert(summary.first, summary);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, first: Revision) {
        if let Some(summary) = self.by_first.remove(&first) {
            self.bytes -= summary.memory_bytes();
        }
    }

    fn remove_some_invalid(&mut self, contents: &Contents<'_>) -> Result<(), Error> {
        // At the limit, this runs for most extents of every compaction.
        let checks = if self.bytes < self.max_bytes { CHECKS_PER_SUMMARY } else { 1 };
        for _ in 0..checks {
            let Some((&first, summary)) = self.by_first.range(self.check_from..).next() else {
                self.check_from = Revision::default();
                break;
            };
            if contents.run_of(first)? != Some(summary.run) {
                self.remove(first);
            }
            self.check_from = first.successor();
        }
        Ok(())
    }
}
