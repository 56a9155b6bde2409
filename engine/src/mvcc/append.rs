//! Appending records to the open extent.

use base::mutants::fault;

use super::inconsistencies::{inconsistent, malformed_extent};
use super::layout::extent::{self, AS_APPENDED, DIR_ENTRY_BYTES, EXTENT_HEADER_BYTES, Length, Location};
use super::layout::record::NewRecord;
use super::read::records;
use super::{Revision, Store, Working};
use crate::btree::{CopyingCursor, Tree};
use crate::error::Error;
use crate::limits::{EXTENT_MAX_BYTES, EXTENT_MAX_RECORDS, PAGE_BYTES};
use crate::schema;
use crate::thresholds::KEPT_RECORD_BYTES;

/// The size in pages of the span of an open extent: the largest extent, a second copy of its directory, and one page
/// for rounding. Only written pages use memory.
const TAIL_PAGES: usize =
    EXTENT_MAX_BYTES / PAGE_BYTES + (EXTENT_MAX_RECORDS * DIR_ENTRY_BYTES).div_ceil(PAGE_BYTES) + 1;

/// The end of the history, where the writer appends records.
#[derive(Default)]
pub(super) struct Appender {
    /// The open extent.
    tail: Option<Tail>,
    appended: Appended,
    /// The open extent has one record of [`KEPT_RECORD_BYTES`], and takes no other.
    has_kept_record: bool,
}

/// The records that were appended since the store was opened.
#[derive(Clone, Copy, Default)]
pub(super) struct Appended {
    pub(super) records: u64,
    pub(super) bytes: u64,
}

/// The writer's summary of the open extent. The bytes are in the tree's open value.
#[derive(Clone, Copy, Debug)]
struct Tail {
    first: Revision,
    last: Revision,
    /// The number of records.
    count: usize,
    /// The bytes of the records, without the directory.
    bytes: usize,
}

impl Tail {
    /// Whether the next record belongs in this extent. If so, its directory entry can be encoded.
    #[inline]
    fn accepts(&self, revision: Revision, bytes: usize, length: Length) -> bool {
        !length.closes_before(self.count, self.bytes, bytes)
            && extent::dir_entry(self.first, revision, self.bytes).is_some()
    }
}

impl Appender {
    /// The first revision of the open extent, if there is one.
    pub(super) fn open_extent(&self) -> Option<Revision> {
        self.tail.map(|tail| tail.first)
    }

    pub(super) fn appended(&self) -> Appended {
        self.appended
    }

    /// Forgets the open extent, and all records after those of `appended`. The caller undoes them in the tree.
    pub(super) fn roll_back(&mut self, appended: Appended) {
        self.tail = None;
        self.appended = appended;
    }

    #[inline]
    fn accepts(&self, revision: Revision, bytes: usize, length: Length) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.accepts(revision, bytes, length))
    }

    /// The open extent must accept the record, whose length is `bytes`.
    #[inline(always)]
    fn append(
        &mut self,
        tree: &mut Tree,
        revision: Revision,
        record: &NewRecord<'_>,
        bytes: usize,
    ) -> Result<Location, Error> {
        let tail = self.tail.as_mut().expect("an extent is open");
        let entry =
            extent::dir_entry(tail.first, revision, tail.bytes).expect("the extent accepts the record");
        tree.extend_open(record.parts(), &entry.to_le_bytes())?;

        let offset = u16::try_from(tail.bytes).expect("the offset fits a directory entry");
        let len = u32::try_from(bytes).expect("records are below 4 GiB");
        tail.count += 1;
        tail.bytes += bytes;
        tail.last = revision;
        self.appended.records += 1;
        self.appended.bytes += bytes as u64;
        Ok(Location { offset, len, checksum: None })
    }

    fn close(&mut self, tree: &mut Tree) -> Result<(), Error> {
        let Some(tail) = self.tail.take() else { return Ok(()) };
        let span = u32::try_from(tail.last.main - tail.first.main).expect("the span fits a directory entry");
        tree.close_open(schema::REVISIONS, &extent::header(tail.count, span))
    }
}

impl Working {
    /// Puts the open extent into the tree. If it continues a shorter extent, it replaces that one.
    pub(super) fn close_tail(&mut self) -> Result<(), Error> {
        self.appender.close(&mut self.tree)
    }

    pub(super) fn close_tail_or_poison(&mut self) -> Result<(), Error> {
        // The extent's records may be missing from the tree after an error.
        self.close_tail().inspect_err(|_| self.tree.poison())
    }

    /// Of the records since the store was opened.
    pub(crate) fn average_record_bytes(&self) -> Option<u64> {
        self.appender.appended.bytes.checked_div(self.appender.appended.records)
    }
}

impl Store {
    /// Appends a record to the history and returns its location in its extent. `revision` must be the highest so far.
    #[inline]
    pub(super) fn append_record(
        &mut self,
        revision: Revision,
        record: &NewRecord<'_>,
    ) -> Result<Location, Error> {
        let bytes = record.len();
        // Deletions continue on a full disk, so their extents must fit into single free pages there.
        let needs_single_page = record.is_tombstone() && self.working.tree.is_short_of_spans();
        let length = if needs_single_page { Length::Shortest } else { Length::Normal };
        // A record that the base will keep gets an extent of its own.
        let is_kept = bytes >= KEPT_RECORD_BYTES.real();
        if is_kept
            || !self.working.appender.accepts(revision, bytes, length)
            || self.working.appender.has_kept_record
        {
            self.working.close_tail()?;
            self.working.appender.tail = Some(self.open_tail(revision, bytes, length, is_kept)?);
            self.working.appender.has_kept_record = is_kept;
        }

        let location = self.working.appender.append(&mut self.working.tree, revision, record, bytes)?;
        self.count_appended_record(bytes);
        Ok(Location { checksum: self.checksum_of_appended(location), ..location })
    }

    /// The checksum of the record that was just appended, if the sweep will copy it.
    #[inline]
    fn checksum_of_appended(&self, location: Location) -> Option<u32> {
        if location.len as usize >= KEPT_RECORD_BYTES.real() {
            return None;
        }
        Some(crc32fast::hash(self.working.tree.open_value()?.front.get(location.in_records())?))
    }

    /// Adds a new record of `bytes` bytes to the store's totals.
    #[inline(always)]
    fn count_appended_record(&mut self, bytes: usize) {
        let stored_bytes = (bytes + DIR_ENTRY_BYTES) as u64;
        self.working.state.history_bytes = self.working.state.history_bytes.saturating_add(stored_bytes);
        if self.working.state.compressed {
            self.working.state.recent.bytes = self.working.state.recent.bytes.saturating_add(stored_bytes);
        }
    }

    /// The bytes of all records since the store was opened.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.working.appender.appended.bytes
    }

    /// Opens an extent for a record: a copy of the last extent if that is small, otherwise a new one.
    #[inline(never)]
    fn open_tail(
        &mut self,
        revision: Revision,
        bytes: usize,
        length: Length,
        is_kept: bool,
    ) -> Result<Tail, Error> {
        if !is_kept && let Some(tail) = self.continue_last(revision, bytes, length)? {
            return Ok(tail);
        }
        // A large record needs more than `TAIL_PAGES`: itself, two copies of its directory entry, and rounding.
        let needed_bytes = extent::span_bytes(1, bytes) + DIR_ENTRY_BYTES + PAGE_BYTES;
        let pages = needed_bytes.div_ceil(PAGE_BYTES).max(TAIL_PAGES);
        let pages = u32::try_from(pages).expect("records are below 4 GiB");
        self.working.tree.open_at(revision.to_key(), pages, EXTENT_HEADER_BYTES, AS_APPENDED)?;
        Ok(Tail { first: revision, last: revision, count: 0, bytes: 0 })
    }

    /// Opens a copy of the last extent, if that is small and can take the record. Every checkpoint closes the open
    /// extent, so a light load would otherwise leave many small extents.
    fn continue_last(
        &mut self,
        revision: Revision,
        bytes: usize,
        length: Length,
    ) -> Result<Option<Tail>, Error> {
        let bucket = self.working.tree.bucket(schema::REVISIONS);
        let Some(found) = bucket.floor(revision.to_number())? else { return Ok(None) };
        if found.value().len() >= length.min_bytes() {
            return Ok(None);
        }

        // These bytes are stored again under a new checksum, so they come from a verified copy.
        let first = records::first_of(found)?;
        let weight = found.weight();
        let mut copy = CopyingCursor::new(bucket);
        copy.seek(&first.to_key())?;
        copy.load()?;
        let extent = records::parse_extent(first, copy.value())?;
        let last = extent.last().ok_or_else(|| malformed_extent(first))?;
        if last >= revision {
            return Err(inconsistent(format_args!("{revision:?} is not after the last record {last:?}")));
        }

        let tail = Tail { first, last, count: extent.len(), bytes: extent.encoded_records().len() };
        // The extent's entry in `dropped` would not match the longer extent.
        let has_dropped_records = self.working.tree.get(schema::DROPPED, &first.to_key())?.is_some();
        // A rewrite skips the open extent, whose records would keep their old dictionary.
        let awaits_rewrite = weight != AS_APPENDED && self.is_rewriting_values();
        if has_dropped_records || awaits_rewrite || !tail.accepts(revision, bytes, length) {
            return Ok(None);
        }

        let records = extent.encoded_records().to_vec();
        let directory = extent.encoded_directory().to_vec();
        fault!(EngineFault::ContinuedAsAppended, let weight = AS_APPENDED);
        self.compressor.extent_changed(first);
        // The old records keep their offsets, so the extent keeps its weight.
        self.working.tree.open_at(first.to_key(), TAIL_PAGES as u32, EXTENT_HEADER_BYTES, weight)?;
        self.working.tree.extend_open([&records], &directory)?;
        Ok(Some(tail))
    }
}
