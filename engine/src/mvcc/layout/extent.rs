//! Extents, the values of the bucket `revisions`: consecutive records of the history, packed together.
//!
//! ```text
//! count u32       records in here
//! width u32       main revision of the last record - that of the first
//! records         back to back (record.rs)
//! directory       for every record 8 bytes, the last record's first: one number, little endian, of
//!                 main revision - the first record's   32 bits
//!                 sub revision                         16 bits; of the first main revision: - the first record's
//!                 offset of the record                 16 bits, from the first record's first byte
//! ```
//!
//! An extent's key is the revision of its first record. The directory is in reverse order, so that it can grow from the
//! end of the open extent while the records grow from the start (`btree::tail`). On close it is moved, unchanged, to
//! just after the records. Directory entries ascend with their records, so a search compares plain numbers. Main
//! revisions are nearly dense, so the search starts at an interpolated position, which is usually correct.
//!
//! An extent is closed where it fills its pages best. From 16 KiB on, it is closed when the next record would start
//! another page and at most 1% would stay empty. Records of 8 KiB and more seldom end that well, and a member's read from the
//! device loads the whole extent, so for them a 16th may stay empty. An extent never exceeds 64 KiB, unless it is a
//! single larger record. An extent below 16 KiB that a checkpoint has closed is continued in a copy. Extents are shorter
//! for deletions and repacking on a full disk ([`Length`]).
//!
//! Worked example: records of 5, 7 and 6 bytes at revisions 10.3, 10.4 and 12.0. The key is that of 10.3:
//!
//! ```text
//!  0  03 00 00 00 | 02 00 00 00                  three records, 12 - 10
//!  8  5 bytes, 7 bytes, 6 bytes                  the records, at offsets 0, 5 and 12
//! 26  0c 00 | 00 00 | 02 00 00 00                12.0 at 12
//! 34  05 00 | 01 00 | 00 00 00 00                10.4 at 5
//! 42  00 00 | 00 00 | 00 00 00 00                10.3 at 0
//! ```
//!
//! A head stores the [`Location`] at which its record was appended, so a read can skip the extent's header and
//! directory. The location is valid in an extent that was never repacked, and in its continuation. Such an extent has
//! the weight `Live`. A repacked extent has the weight `Dead`, so the same view shows that the locations are invalid.
//!
//! The records that an earlier release has dropped stay in place until the extent is freed or repacked
//! (`base/upgrade.rs`). For an extent with such records, the bucket `dropped` has this value under the same key:
//!
//! ```text
//! records u32     how many were dropped
//! bytes u32       their total size, including their directory entries
//! bits            bit i % 8 of byte i / 8 is set when record i was dropped
//! ```

use std::ops::Range;

use base::mutants::fault;

use crate::btree::Weight;
use crate::limits::{EXTENT_MAX_BYTES, EXTENT_MAX_RECORDS, EXTENT_MIN_BYTES, PAGE_BYTES};
use crate::mvcc::Revision;

/// Bytes of an extent before its records.
pub(crate) const EXTENT_HEADER_BYTES: usize = 8;
// The fields of that header.
const COUNT: Range<usize> = 0..4;
const WIDTH: Range<usize> = 4..EXTENT_HEADER_BYTES;

pub(crate) const DIR_ENTRY_BYTES: usize = 8;
// The fields of a directory entry. The record's offset is in the lowest bits.
const MAIN_SHIFT: u32 = 32;
const SUB_SHIFT: u32 = 16;

/// Bytes that the tree puts before a value in a span.
const SPAN_HEADER_BYTES: usize = 16;

/// An extent may be closed if at most this fraction of its bytes stays empty in its last page.
const MAX_EMPTY_DIVISOR: usize = 100;
/// The same, if its records have [`LARGE_RECORD_BYTES`] on average.
const MAX_EMPTY_DIVISOR_OF_LARGE: usize = 16;
/// The same, for [`Length::Short`].
const MAX_EMPTY_DIVISOR_OF_SHORT: usize = 5;
const LARGE_RECORD_BYTES: usize = 8 << 10;

/// The weight of an extent whose records are still at their original locations.
pub(crate) const AS_APPENDED: Weight = Weight::Live;
pub(crate) const REPACKED: Weight = Weight::Dead;

/// The location in its extent at which a record was appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Location {
    /// Counted from the start of the first record.
    pub(crate) offset: u16,
    pub(crate) len: u32,
    /// Of the record's bytes. With it, neither a read nor the sweep has to verify the whole extent.
    pub(crate) checksum: Option<u32>,
}

impl Location {
    /// Whether `record` has the checksum.
    #[inline]
    pub(crate) fn is_of(self, record: &[u8]) -> bool {
        self.checksum == Some(crc32fast::hash(record))
    }

    /// Whether the two records touch each other, if they are in the same extent.
    #[inline]
    pub(crate) fn is_beside(self, other: Location) -> bool {
        let (own, other) = (self.in_records(), other.in_records());
        own.end == other.start || other.end == own.start
    }

    /// The byte range within the extent's records.
    #[inline]
    pub(crate) fn in_records(self) -> Range<usize> {
        let start = usize::from(self.offset);
        start..start + self.len as usize
    }

    /// The byte range within the whole extent.
    #[inline]
    pub(crate) fn in_extent(self) -> Range<usize> {
        let Range { start, end } = self.in_records();
        EXTENT_HEADER_BYTES + start..EXTENT_HEADER_BYTES + end
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Extent<'v> {
    pub(crate) first: Revision,
    /// The last record's main revision minus the first record's.
    width: u32,
    records: &'v [u8],
    directory: &'v [u8],
}

impl<'v> Extent<'v> {
    /// `None` if the header is malformed. The directory's contents are not validated.
    #[inline]
    pub(crate) fn parse(first: Revision, bytes: &'v [u8]) -> Option<Extent<'v>> {
        let (header, rest) = bytes.split_first_chunk::<EXTENT_HEADER_BYTES>()?;
        let count = u32::from_le_bytes(header[COUNT].try_into().expect("four bytes"));
        let width = u32::from_le_bytes(header[WIDTH].try_into().expect("four bytes"));
        if count == 0 {
            return None;
        }
        let directory_bytes = (count as usize).checked_mul(DIR_ENTRY_BYTES)?;
        let record_bytes = rest.len().checked_sub(directory_bytes)?;
        let (records, directory) = rest.split_at(record_bytes);
        Some(Extent { first, width, records, directory })
    }

    /// The open extent, which must not be empty.
    #[inline]
    pub(crate) fn open(first: Revision, records: &'v [u8], directory: &'v [u8]) -> Extent<'v> {
        // The directory is in reverse order.
        let last_entry = directory.first_chunk().map_or(0, |entry| u64::from_le_bytes(*entry));
        Extent { first, width: main_distance(last_entry), records, directory }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.directory.len() / DIR_ENTRY_BYTES
    }

    pub(crate) fn encoded_records(&self) -> &'v [u8] {
        self.records
    }

    pub(crate) fn encoded_directory(&self) -> &'v [u8] {
        self.directory
    }

    /// The size of the extent without its header.
    pub(crate) fn bytes(&self) -> usize {
        self.records.len() + self.directory.len()
    }

    /// The size of one record and its directory entry; 0 if the directory is malformed.
    pub(crate) fn record_bytes(&self, index: usize) -> usize {
        self.record(index).map_or(0, |(_, bytes)| bytes.len() + DIR_ENTRY_BYTES)
    }

    #[inline]
    fn entry_at(&self, index: usize) -> u64 {
        let at = self.directory.len() - DIR_ENTRY_BYTES * (index + 1);
        u64::from_le_bytes(*self.directory[at..].first_chunk().expect("eight bytes"))
    }

    /// The record at `index`, which must be below [`Extent::len`]; `None` if the directory is malformed.
    #[inline]
    pub(crate) fn record(&self, index: usize) -> Option<(Revision, &'v [u8])> {
        let entry = self.entry_at(index);
        // A record ends where the next one starts.
        let end =
            if index + 1 < self.len() { record_offset(self.entry_at(index + 1)) } else { self.records.len() };
        let bytes = self.records.get(record_offset(entry)..end)?;
        Some((self.revision(entry)?, bytes))
    }

    /// The last record's revision; `None` if the directory is malformed.
    pub(crate) fn last(&self) -> Option<Revision> {
        self.revision(self.entry_at(self.len() - 1))
    }

    fn revision(&self, entry: u64) -> Option<Revision> {
        let distance = main_distance(entry);
        let sub_base = if distance == 0 { self.first.sub } else { 0 };
        let main = self.first.main.checked_add(distance.into())?;
        let sub = sub_base.checked_add(sub_distance(entry).into())?;
        Some(Revision::new(main, sub))
    }

    /// The index of the record of `revision`.
    #[inline]
    pub(crate) fn find(&self, revision: Revision) -> Option<usize> {
        let wanted = dir_entry(self.first, revision, 0)?;
        let guess = self.guess(wanted);
        if has_same_revision(self.entry_at(guess), wanted) {
            return Some(guess);
        }
        let index = self.lower_bound(wanted);
        let is_found = index < self.len() && has_same_revision(self.entry_at(index), wanted);
        is_found.then_some(index)
    }

    /// The first record at or after `revision`; [`Extent::len`] when there is none.
    pub(crate) fn at_or_after(&self, revision: Revision) -> usize {
        if revision <= self.first {
            return 0;
        }
        if let Some(wanted) = dir_entry(self.first, revision, 0) {
            return self.lower_bound(wanted);
        }
        let start_of_main = Revision::new(revision.main, 0).max(self.first);
        let Some(entry) = dir_entry(self.first, start_of_main, 0) else {
            // The main revision is too large for a directory entry, so all records are before it.
            return self.len();
        };
        // Only the sub revision is too large for a directory entry, so continue at the next main revision.
        let next_distance = main_distance(entry).saturating_add(1);
        self.lower_bound(u64::from(next_distance) << MAIN_SHIFT)
    }

    /// The interpolated index of `wanted`, assuming evenly distributed main revisions.
    #[inline]
    fn guess(&self, wanted: u64) -> usize {
        let distance = u64::from(main_distance(wanted));
        let width = u64::from(self.width);
        let last_index = self.len() as u64 - 1;
        let guess = if distance == 0 {
            // The extents of a large write have only one main revision.
            u64::from(sub_distance(wanted))
        } else if last_index == width {
            // With one record for each main revision, the guess needs no division.
            distance
        } else {
            distance * last_index / width.max(1)
        };
        guess.min(last_index) as usize
    }

    /// The first record whose directory entry is not below `wanted`.
    #[inline]
    fn lower_bound(&self, wanted: u64) -> usize {
        let below = |index: usize| self.entry_at(index) < wanted;
        let guess = self.guess(wanted);

        // Steps of doubling length away from the guess narrow the result down to `low..=high`.
        let mut low = guess;
        let mut high = guess;
        let mut step = 1;
        if below(guess) {
            loop {
                low = high + 1;
                high = (high + step).min(self.len());
                if high == self.len() || !below(high) {
                    break;
                }
                step *= 2;
            }
        } else {
            loop {
                if low == 0 || below(low - 1) {
                    high = low;
                    break;
                }
                high = low - 1;
                low = low.saturating_sub(step);
                if below(low) {
                    low += 1;
                    break;
                }
                step *= 2;
            }
        }

        // A binary search finds it there.
        while low < high {
            let middle = low.midpoint(high);
            if below(middle) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        fault!(EngineFault::SearchOffByOne, return low - usize::from(low > guess));
        low
    }

    /// The bytes that [`Extent::find`] reads first, for prefetching.
    #[inline]
    pub(crate) fn first_probe(&self, revision: Revision) -> &'v [u8] {
        let guess = dir_entry(self.first, revision, 0).map_or(0, |wanted| self.guess(wanted));
        let end = self.directory.len() - DIR_ENTRY_BYTES * guess;
        &self.directory[end.saturating_sub(2 * DIR_ENTRY_BYTES)..end]
    }

    /// Like [`Extent::first_probe`], without reading the header of the extent's `bytes`. It assumes that no revision
    /// is missing, and that all records have the same main revision or each has its own.
    #[inline]
    pub(crate) fn likely_entries(first: Revision, bytes: &[u8], revision: Revision) -> &[u8] {
        let wanted = dir_entry(first, revision, 0).unwrap_or(0);
        let index = main_distance(wanted).max(sub_distance(wanted).into()) as usize;
        let end = bytes.len().saturating_sub(index.saturating_mul(DIR_ENTRY_BYTES));
        &bytes[end.saturating_sub(2 * DIR_ENTRY_BYTES)..end]
    }

    /// Validates the directory and every record.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut before = None;
        for index in 0..self.len() {
            let Some((revision, bytes)) = self.record(index) else {
                return Err(format!("record {index} of the extent lies outside of it"));
            };
            let is_in_order = match before {
                None => revision == self.first,
                Some(before) => before < revision,
            };
            if !is_in_order {
                return Err(format!("record {index} of the extent of {:?} is {revision:?}", self.first));
            }
            if super::record::Record::parse(revision, bytes).is_none() {
                return Err(format!("the record of revision {revision:?} is malformed"));
            }
            before = Some(revision);
        }

        let first_entry = self.entry_at(0);
        let last_entry = self.entry_at(self.len() - 1);
        if self.width != main_distance(last_entry) || record_offset(first_entry) != 0 {
            return Err(format!("the extent of {:?} has a wrong width or first offset", self.first));
        }
        Ok(())
    }
}

/// Encodes a record's directory entry in the extent that starts at `first`; `None` if a field overflows.
#[inline]
pub(crate) fn dir_entry(first: Revision, revision: Revision, offset: usize) -> Option<u64> {
    let main = u64::from(u32::try_from(revision.main - first.main).ok()?);
    let sub_base = if main == 0 { first.sub } else { 0 };
    let sub = u64::from(u16::try_from(revision.sub - sub_base).ok()?);
    let offset = u64::from(u16::try_from(offset).ok()?);
    Some(main << MAIN_SHIFT | sub << SUB_SHIFT | offset)
}

/// The main revision of a directory entry, minus that of the first record.
#[inline(always)]
fn main_distance(entry: u64) -> u32 {
    (entry >> MAIN_SHIFT) as u32
}

/// The sub revision of a directory entry. In the first main revision it counts from that of the first record.
#[inline(always)]
fn sub_distance(entry: u64) -> u16 {
    (entry >> SUB_SHIFT) as u16
}

#[inline(always)]
fn record_offset(entry: u64) -> usize {
    usize::from(entry as u16)
}

/// Whether two directory entries differ at most in their offsets.
#[inline(always)]
fn has_same_revision(entry: u64, other: u64) -> bool {
    entry >> SUB_SHIFT == other >> SUB_SHIFT
}

/// Encodes the header of an extent.
pub(crate) fn header(count: usize, width: u32) -> [u8; EXTENT_HEADER_BYTES] {
    let count = u32::try_from(count).expect("extents have few records");
    let mut header = [0; EXTENT_HEADER_BYTES];
    header[COUNT].copy_from_slice(&count.to_le_bytes());
    header[WIDTH].copy_from_slice(&width.to_le_bytes());
    header
}

/// The bytes that an extent of `count` records with `records` bytes takes in its span of pages.
pub(crate) fn span_bytes(count: usize, records: usize) -> usize {
    SPAN_HEADER_BYTES + EXTENT_HEADER_BYTES + records + count * DIR_ENTRY_BYTES
}

/// Whether an extent of `count` records and `bytes` bytes is closed before a record of `next` bytes.
fn closes_before(count: usize, bytes: usize, next: usize) -> bool {
    let before = span_bytes(count, bytes);
    let after = span_bytes(count + 1, bytes + next);
    if after > EXTENT_MAX_BYTES || count == EXTENT_MAX_RECORDS {
        return true;
    }
    let pages = |bytes: usize| bytes.div_ceil(PAGE_BYTES);
    let empty = pages(before) * PAGE_BYTES - before;
    let has_large_records = bytes >= count * LARGE_RECORD_BYTES;
    let max_empty =
        if has_large_records { before / MAX_EMPTY_DIVISOR_OF_LARGE } else { before / MAX_EMPTY_DIVISOR };
    let starts_another_page = pages(after) > pages(before);
    before >= EXTENT_MIN_BYTES && starts_another_page && empty <= max_empty
}

/// How long new extents are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Length {
    #[default]
    Normal,
    /// One page, unless more than a fifth of it would stay empty. The free pages of a file that cannot grow may all be
    /// single ones, because scattered deletions replace single leaves.
    Short,
    /// One page, unless a single record is longer. For the deletions in such a file, which cannot wait for a longer gap.
    Shortest,
}

impl Length {
    /// An extent below this length is continued, or joined with its neighbor.
    pub(crate) fn min_bytes(self) -> usize {
        match self {
            Length::Normal => EXTENT_MIN_BYTES,
            Length::Short | Length::Shortest => PAGE_BYTES,
        }
    }

    /// Like [`closes_before`].
    pub(crate) fn closes_before(self, count: usize, bytes: usize, next: usize) -> bool {
        if closes_before(count, bytes, next) {
            return true;
        }
        let max_empty_divisor = match self {
            Length::Normal => return false,
            Length::Short => MAX_EMPTY_DIVISOR_OF_SHORT,
            Length::Shortest => 1,
        };
        let before = span_bytes(count, bytes);
        let after = span_bytes(count + 1, bytes + next);
        let page_end = before.next_multiple_of(PAGE_BYTES);
        after > page_end && page_end - before <= page_end / max_empty_divisor
    }
}

/// Builds a closed extent, for repacking and compression.
#[derive(Default)]
pub(crate) struct ExtentBuilder {
    pub(crate) length: Length,
    pub(crate) first: Revision,
    records: Vec<u8>,
    entries: Vec<u64>,
}

impl ExtentBuilder {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the record belongs in this extent: it fits, and its directory entry can be encoded.
    pub(crate) fn accepts(&self, revision: Revision, bytes: &[u8]) -> bool {
        self.entries.is_empty()
            || (!self.length.closes_before(self.entries.len(), self.records.len(), bytes.len())
                && dir_entry(self.first, revision, self.records.len()).is_some())
    }

    /// Adds a record that [`ExtentBuilder::accepts`].
    pub(crate) fn push(&mut self, revision: Revision, bytes: &[u8]) {
        if self.entries.is_empty() {
            self.first = revision;
        }
        let entry = dir_entry(self.first, revision, self.records.len());
        self.entries.push(entry.expect("the caller has checked that it fits"));
        self.records.extend_from_slice(bytes);
    }

    /// Returns the encoded extent and resets the builder.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        let last = self.entries.last().copied().unwrap_or(0);
        let mut bytes = Vec::with_capacity(
            EXTENT_HEADER_BYTES + self.records.len() + self.entries.len() * DIR_ENTRY_BYTES,
        );
        bytes.extend_from_slice(&header(self.entries.len(), main_distance(last)));
        bytes.append(&mut self.records);
        for entry in self.entries.drain(..).rev() {
            bytes.extend_from_slice(&entry.to_le_bytes());
        }
        bytes
    }
}

/// An extent's entry in the bucket `dropped`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dropped {
    pub(crate) records: u32,
    pub(crate) bytes: u32,
    bits: Vec<u8>,
}

impl Dropped {
    /// `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Dropped> {
        let (records, rest) = bytes.split_first_chunk()?;
        let (bytes, bits) = rest.split_first_chunk()?;
        let records = u32::from_le_bytes(*records);
        let bytes = u32::from_le_bytes(*bytes);
        let set_bits: u32 = bits.iter().map(|byte| byte.count_ones()).sum();
        // An extent without dropped records has no entry.
        if records == 0 || records != set_bits {
            return None;
        }
        Some(Dropped { records, bytes, bits: bits.to_vec() })
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.records.to_le_bytes()[..], &self.bytes.to_le_bytes(), &self.bits].concat()
    }

    pub(crate) fn has(&self, index: usize) -> bool {
        self.bits.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1)
    }

    /// Whether the counts are those of the marked records of `extent`, and at least one of its records remains.
    pub(crate) fn matches(&self, extent: &Extent<'_>) -> bool {
        let mut count = 0;
        let mut bytes = 0;
        for index in 0..extent.len() {
            if self.has(index) {
                count += 1;
                bytes += extent.record_bytes(index);
            }
        }
        count == self.records as usize && bytes == self.bytes as usize && count < extent.len()
    }

    /// Marks a record of `bytes` bytes as dropped.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn add(&mut self, index: usize, bytes: usize) {
        self.bits.resize(self.bits.len().max(index / 8 + 1), 0);
        self.bits[index / 8] |= 1 << (index % 8);
        self.records += 1;
        self.bytes += bytes as u32;
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn matches_the_documented_example() {
        let mut builder = ExtentBuilder::default();
        for (main, sub, bytes) in [(10, 3, &b"fiver"[..]), (10, 4, b"seven b"), (12, 0, b"six by")] {
            assert!(builder.accepts(Revision::new(main, sub), bytes));
            builder.push(Revision::new(main, sub), bytes);
        }
        let bytes = builder.take();
        assert_eq!(bytes[..8], [3, 0, 0, 0, 2, 0, 0, 0]);
        assert_eq!(&bytes[8..26], b"fiverseven bsix by");
        assert_eq!(bytes[26..34], [12, 0, 0, 0, 2, 0, 0, 0]);
        assert_eq!(bytes[34..42], [5, 0, 1, 0, 0, 0, 0, 0]);
        assert_eq!(bytes[42..], [0; 8]);
        let extent = Extent::parse(Revision::new(10, 3), &bytes).unwrap();
        assert_eq!(extent.record(1), Some((Revision::new(10, 4), &b"seven b"[..])));
        assert_eq!(extent.last(), Some(Revision::new(12, 0)));
    }

    #[test]
    fn every_revision_is_found_and_no_other() {
        for seed in harness::test_size::seeds(0..300) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut builder = ExtentBuilder::default();
            let mut all = Vec::new();
            let mut at = Revision::new(rng.random_range(1..5), rng.random_range(0..3));
            let gap = [1, 2, 9, 1000][rng.random_range(0..4)];
            let subs = [0.0, 0.1, 0.9][rng.random_range(0..3)];
            for _ in 0..rng.random_range(1..200) {
                builder.push(at, &[7; 3]);
                all.push(at);
                at = if rng.random_bool(subs) {
                    Revision::new(at.main, at.sub + rng.random_range(1..4))
                } else {
                    Revision::new(at.main + rng.random_range(1..=gap), rng.random_range(0..2))
                };
            }
            let bytes = builder.take();
            let extent = Extent::parse(all[0], &bytes).unwrap();
            for main in all[0].main..=at.main.min(all[0].main + 3000) {
                for sub in [0, 1, 2, 3, 70_000] {
                    let revision = Revision::new(main, sub);
                    assert_eq!(
                        extent.find(revision),
                        all.binary_search(&revision).ok(),
                        "seed {seed} {revision:?}"
                    );
                    let after = all.partition_point(|other| *other < revision);
                    assert_eq!(extent.at_or_after(revision), after, "seed {seed} {revision:?}");
                }
            }
            for (index, revision) in all.iter().enumerate() {
                assert_eq!(extent.find(*revision), Some(index), "seed {seed} {revision:?}");
            }
        }
    }

    #[test]
    fn the_first_guess_finds_each_record_of_a_large_write() {
        let revisions = (70_000..70_100).map(|sub| Revision::new(5, sub));
        let mut builder = ExtentBuilder::default();
        revisions.clone().for_each(|revision| builder.push(revision, &[7; 3]));
        let bytes = builder.take();
        let extent = Extent::parse(Revision::new(5, 70_000), &bytes).unwrap();
        let guesses = revisions.map(|revision| extent.guess(dir_entry(extent.first, revision, 0).unwrap()));
        assert!(guesses.eq(0..100));
    }

    /// For records of random sizes: the bytes of the file for each of their bytes, and for each extent.
    fn pack(seed: u64, sizes: Range<usize>) -> (f64, usize) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut raw = 0;
        let mut pages = 0;
        let mut count = 0;
        let mut bytes = 0;
        let mut extents = 0;
        for _ in 0..50_000 {
            let next = rng.random_range(sizes.clone());
            if count > 0 && closes_before(count, bytes, next) {
                pages += span_bytes(count, bytes).div_ceil(PAGE_BYTES);
                count = 0;
                bytes = 0;
                extents += 1;
            }
            raw += next + DIR_ENTRY_BYTES;
            count += 1;
            bytes += next;
        }
        ((pages * PAGE_BYTES) as f64 / raw as f64, pages * PAGE_BYTES / extents)
    }

    #[test]
    fn extents_waste_less_than_two_percent() {
        for (seed, sizes) in [(1, 50..400), (2, 200..2000), (3, 0..9000), (4, 300..301)] {
            let (ratio, _) = pack(seed, sizes.clone());
            assert!(ratio < 1.02, "sizes {sizes:?}: {ratio:.4}");
        }
    }

    #[test]
    fn extents_of_large_records_are_short() {
        for (seed, sizes) in [(1, 10_050..10_060), (2, 10_290..10_300), (3, 8200..12_000), (4, 8200..24_000)]
        {
            let (ratio, bytes) = pack(seed, sizes.clone());
            assert!(ratio < 1.07 && bytes < 40 << 10, "sizes {sizes:?}: {ratio:.4}, {bytes} bytes");
        }
    }
}
