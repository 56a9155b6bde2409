//! Runs: entries in key order. The bucket `runs` has each one as an *index* and a few *parts*.
//!
//! ```text
//! id << 21, BE16               the index
//! id << 21 | 1 + page, BE16    the part that begins with this page of the run
//!
//! index   pages u32, rows u32, filter bytes u32, prefix bytes u32, kept entries u32
//!         a checksum for each page, u32
//!         one or more rows for each page in which an entry begins: position u32, rank i32, end of its fence u32,
//!             the first four bytes of its fence as a big-endian u32
//!         the filter, the prefix of all keys, and the fences without that prefix
//!         a checksum for each row, u32
//!         for each row the live bytes of the entries before it, u64
//!         for each kept entry the low half of its key's hash, u32, and the length of its value, u32
//! ```
//!
//! Numbers in the index are little endian. A part is a large value of the tree, so it has consecutive pages. It has only
//! entries, and zeros as padding at the end of a page. An entry may cross pages, but not parts. A *position* is an offset
//! in the pages of all parts together, with the headers that the tree gives them.
//!
//! A row has the position of its first entry, and the sum of the weights before it. Its *fence* is above the keys
//! before it, and not above its own. So a lookup reads the pages of one entry, and verifies only those. The row's
//! checksum covers its position and the fences on both sides, so it proves that no other row can have a key.
//!
//! A delta has a Bloom filter of its keys. The bits of one key are within one *line* of 64 bytes, which ends with a
//! checksum of its own.

use std::cmp::Ordering;
use std::ops::Range;

use base::thresholds::crossed;

use super::entry::Entry;
use super::partition::RunInfo;
use crate::btree::{BucketView, PageChecksum, Trust, VALUE_OFFSET, Value};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::prefetch;
use crate::mvcc::Contents;
use crate::mvcc::inconsistencies::inconsistent;
use crate::schema;
use crate::thresholds::ROW_COST;

const HEADER_BYTES: usize = 20;
/// Enough for any position. With more, a search in the bucket would have to compare more bytes.
pub(super) const PAGE_NUMBER_BITS: u32 = 21;
const ROW_BYTES: usize = 16;
const KEPT_BYTES: usize = 8;

const FILTER_BITS_PER_KEY: usize = 10;
const FILTER_LINE_BYTES: usize = 64;
const FILTER_PROBES: u32 = 6;
/// The bytes of a line before its checksum.
const FILTER_BITS_BYTES: usize = FILTER_LINE_BYTES - size_of::<u32>();
const BITS_PER_PROBE: u32 = 10;

/// The key of a run's index.
pub(super) fn index_key(id: u64) -> u128 {
    u128::from(id) << PAGE_NUMBER_BITS
}

/// The key of the part that begins with this page of a run.
pub(super) fn part_key(id: u64, page: usize) -> u128 {
    index_key(id) | (page as u128 + 1)
}

#[cold]
pub(super) fn malformed_run(id: u64) -> Error {
    inconsistent(format_args!("run {id} of the sorted base is malformed"))
}

/// The hash of a key for the filters. It is part of the format.
#[derive(Clone, Copy)]
pub(super) struct KeyHash(pub(super) u64);

impl KeyHash {
    #[inline]
    pub(super) fn of(key: &[u8]) -> KeyHash {
        KeyHash(mix(crc32fast::hash(key).into()))
    }

    /// The line of the key in a filter of `lines` lines, and its bits there.
    #[inline]
    fn place(self, lines: usize) -> (usize, impl Iterator<Item = usize>) {
        let bits = mix(self.0);
        let probe = move |probe| {
            let piece = (bits >> (BITS_PER_PROBE * probe)) as usize % (1 << BITS_PER_PROBE);
            (piece * FILTER_BITS_BYTES * 8) >> BITS_PER_PROBE
        };
        (((self.0 >> 32) as usize * lines) >> 32, (0..FILTER_PROBES).map(probe))
    }
}

#[inline]
fn first_bytes(key: &[u8]) -> u32 {
    u32::from_be_bytes(super::key_hints::first_bytes(key))
}

/// The last step of SplitMix64.
#[inline]
fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

/// It also covers the place of the line, so it does not match if the index has led to the wrong one.
#[inline]
fn checksum_of_line(line: &[u8; FILTER_LINE_BYTES], index: usize, lines: usize) -> [u8; 4] {
    (crc32fast::hash(&line[..FILTER_BITS_BYTES]) ^ mix((index << 32 | lines) as u64) as u32).to_le_bytes()
}

/// Computes the checksums of rows.
fn hasher_with(prefix: &[u8]) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(prefix.len() as u32).to_le_bytes());
    hasher.update(prefix);
    hasher
}

/// An index that is being built.
#[derive(Default)]
pub(super) struct NewIndex {
    pub(super) checksums: Vec<PageChecksum>,
    rows: Vec<u8>,
    filter: Vec<[u8; FILTER_LINE_BYTES]>,
    prefix: Vec<u8>,
    fences: Vec<u8>,
    live_bytes: Vec<u8>,
    kept: Vec<u8>,
}

impl NewIndex {
    /// All keys begin with `prefix`. The filter is for `filtered_keys` keys; there is none for 0.
    pub(super) fn new(prefix: &[u8], filtered_keys: usize) -> NewIndex {
        let lines = (filtered_keys * FILTER_BITS_PER_KEY).div_ceil(FILTER_BITS_BYTES * 8);
        NewIndex { filter: vec![[0; _]; lines], prefix: prefix.to_vec(), ..NewIndex::default() }
    }

    #[inline]
    pub(super) fn add_entry(&mut self, entry: &Entry<'_>) {
        let key = entry.key;
        if let Some(bytes) = entry.kept_bytes() {
            self.kept.extend([KeyHash::of(key).0 as u32, bytes].into_iter().flat_map(u32::to_le_bytes));
        }
        if !self.filter.is_empty() {
            let (line, bits) = KeyHash::of(key).place(self.filter.len());
            bits.for_each(|bit| self.filter[line][bit / 8] |= 1 << (bit % 8));
        }
    }

    /// `before` has the sums of the earlier rows.
    pub(super) fn add_row(&mut self, position: u32, before: &RunInfo, fence: &[u8]) {
        self.live_bytes.extend(before.live_bytes.to_le_bytes());
        let fence = fence.get(self.prefix.len()..).unwrap_or_default();
        self.fences.extend_from_slice(fence);
        let fields = [position, before.weight.cast_unsigned(), self.fences.len() as u32, first_bytes(fence)];
        self.rows.extend(fields.into_iter().flat_map(u32::to_le_bytes));
    }

    pub(super) fn encode(mut self) -> Vec<u8> {
        let lines = self.filter.len();
        for (index, line) in self.filter.iter_mut().enumerate() {
            let checksum = checksum_of_line(line, index, lines);
            line[FILTER_BITS_BYTES..].copy_from_slice(&checksum);
        }
        let NewIndex { checksums, rows, filter, prefix, fences, live_bytes, kept } = &self;
        let filter = filter.as_flattened();
        let run = Run { rows: rows.as_chunks().0, fences, ..Run::default() };
        let hasher = hasher_with(prefix);
        let row_checksums =
            Vec::from_iter((0..run.rows()).flat_map(|row| run.checksum_of_row(row, hasher.clone())));
        let header =
            [checksums.len(), rows.len() / ROW_BYTES, filter.len(), prefix.len(), kept.len() / KEPT_BYTES];
        let header = header.map(|number| (number as u32).to_le_bytes());
        [
            header.as_flattened(),
            checksums.as_flattened(),
            rows,
            filter,
            prefix,
            fences,
            &row_checksums,
            live_bytes,
            kept,
        ]
        .concat()
    }
}

/// A stored run. It remembers the part that it has last read.
#[derive(Clone, Copy, Default)]
pub(super) struct Run<'v> {
    pub(super) id: u64,
    checksums: &'v [PageChecksum],
    rows: &'v [[u8; ROW_BYTES]],
    filter: &'v [[u8; FILTER_LINE_BYTES]],
    prefix: &'v [u8],
    fences: &'v [u8],
    row_checksums: &'v [[u8; 4]],
    /// The live bytes of the rows, and the kept entries.
    sizes: &'v [u8],
    part: Option<Part<'v>>,
    /// Set while the index is not verified: how many more rows are verified one by one.
    single_rows: Option<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct Part<'v> {
    pub(super) first_page: usize,
    pub(super) value: Value<'v>,
}

impl<'v> Part<'v> {
    /// The part of the run `id` that has this position.
    #[inline]
    pub(super) fn find(bucket: &BucketView<'v>, id: u64, position: usize) -> Result<Part<'v>, Error> {
        let part = bucket.floor_value(part_key(id, position / PAGE_BYTES))?.and_then(|(key, value)| {
            let first_page = key.checked_sub(part_key(id, 0))?;
            Some(Part { first_page: u32::try_from(first_page).ok()? as usize, value })
        });
        part.filter(|part| part.positions().contains(&position)).ok_or_else(|| malformed_run(id))
    }

    /// The positions of its bytes.
    #[inline]
    pub(super) fn positions(&self) -> Range<usize> {
        let start = self.first_page * PAGE_BYTES + VALUE_OFFSET;
        start..start + self.value.len()
    }
}

/// An entry's place in its run.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) row: usize,
    pub(super) position: usize,
}

impl<'v> Contents<'v> {
    pub(super) fn run(&self, id: u64) -> Result<Run<'v>, Error> {
        self.run_in(id, self)
    }

    /// The entry of a key in one run.
    ///
    /// A lookup for a write must verify what it relies on, and a whole index would take longer than the rest of the
    /// write. But a line of the filter proves that the key is absent, and a row with its pages proves either answer.
    #[inline]
    pub(super) fn entry_in_run(
        &self,
        id: u64,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<Option<Entry<'v>>, Error> {
        let bucket = self.bucket(schema::RUNS);
        if bucket.trust != Trust::Unexpired {
            let mut run = self.run_in(id, &self.trusting())?;
            if run.may_have(hash) {
                let row = run.row_of(key);
                if run.is_intact_row_of(row, key) {
                    return run.get(&bucket, row, key);
                }
            } else if run.has_intact_line(hash) {
                return Ok(None);
            }
        }
        let mut run = self.run(id)?;
        if run.may_have(hash) { run.get(&bucket, run.row_of(key), key) } else { Ok(None) }
    }

    /// For a range. If the index would have to be verified again, its rows can be instead: see [`Contents::verify_row`].
    pub(super) fn run_for_range(&self, id: u64) -> Result<Run<'v>, Error> {
        if self.bucket(schema::RUNS).trust == Trust::Unexpired {
            return self.run(id);
        }
        let run = self.run_in(id, &self.trusting())?;
        Ok(Run { single_rows: Some(run.rows() / ROW_COST.get()), ..run })
    }

    /// Call it before a range relies on a row, or on its being the one for `key`. If the row is not intact, or enough
    /// rows have been verified, it verifies the whole index.
    #[inline]
    pub(super) fn verify_row(&self, run: &mut Run<'v>, row: usize, key: Option<&[u8]>) -> Result<(), Error> {
        let Some(left) = run.single_rows else { return Ok(()) };
        if left > 0 && key.map_or_else(|| run.is_intact_row(row), |key| run.is_intact_row_of(row, key)) {
            crossed!(ROW_COST);
            run.single_rows = Some(left - 1);
        } else {
            self.run(run.id)?;
            run.single_rows = None;
        }
        Ok(())
    }

    /// `index_reader` decides which verification of the index suffices.
    #[inline]
    fn run_in(&self, id: u64, index_reader: &Contents<'v>) -> Result<Run<'v>, Error> {
        let bucket = self.bucket(schema::RUNS);
        let found = bucket.floor_value(index_key(id))?.filter(|(key, _)| *key == index_key(id));
        let (_, value) = found.ok_or_else(|| malformed_run(id))?;
        let index = index_reader.value(value)?;
        #[cfg(any(test, feature = "testing"))]
        if let Value::Span(crate::btree::SpanRef::File(span)) = value {
            crate::page_counts::on_base_index(span.first.0);
        }
        Run::parse(id, index).ok_or_else(|| malformed_run(id))
    }
}

/// The index.
impl<'v> Run<'v> {
    #[inline]
    pub(super) fn parse(id: u64, index: &'v [u8]) -> Option<Run<'v>> {
        let (header, mut rest) = index.split_first_chunk::<HEADER_BYTES>()?;
        let field = |index: usize| u32::from_le_bytes(header.as_chunks().0[index]) as usize;
        let checksums = rest.split_off(..field(0) * size_of::<PageChecksum>())?.as_chunks().0;
        let rows = rest.split_off(..field(1) * ROW_BYTES)?.as_chunks().0;
        let filter = rest.split_off(..field(2))?.as_chunks().0;
        let prefix = rest.split_off(..field(3))?;
        let sizes_len = field(1) * size_of::<u64>() + field(4) * KEPT_BYTES;
        let sizes = rest.split_off(rest.len().checked_sub(sizes_len)?..)?;
        let (fences, row_checksums) = rest.split_at(rest.len().checked_sub(field(1) * size_of::<u32>())?);
        let row_checksums = row_checksums.as_chunks().0;
        (!rows.is_empty()).then_some(Run {
            id,
            checksums,
            rows,
            filter,
            prefix,
            fences,
            row_checksums,
            sizes,
            part: None,
            single_rows: None,
        })
    }

    pub(super) fn live_bytes_before(&self, row: usize) -> u64 {
        u64::from_le_bytes(self.sizes.as_chunks().0[row])
    }

    /// For each kept entry the low half of its key's hash, and the length of its value.
    pub(super) fn kept_values(&self) -> impl Iterator<Item = (u32, u32)> + use<'v> {
        let kept = self.sizes[self.rows() * size_of::<u64>()..].as_chunks::<KEPT_BYTES>().0;
        kept.iter().map(|pair| u64::from_le_bytes(*pair)).map(|pair| (pair as u32, (pair >> 32) as u32))
    }

    pub(super) fn pages(&self) -> usize {
        self.checksums.len()
    }

    #[inline]
    pub(super) fn rows(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    fn field(&self, row: usize, index: usize) -> u32 {
        u32::from_le_bytes(self.rows[row].as_chunks().0[index])
    }

    /// The first entry of a row.
    #[inline]
    pub(super) fn start_of(&self, row: usize) -> Place {
        Place { row, position: self.field(row, 0) as usize }
    }

    pub(super) fn rank_of(&self, row: usize) -> i32 {
        self.field(row, 1).cast_signed()
    }

    #[inline]
    fn fence(&self, row: usize) -> &'v [u8] {
        let start = row.checked_sub(1).map_or(0, |before| self.field(before, 2));
        self.fences.get(start as usize..self.field(row, 2) as usize).unwrap_or_default()
    }

    #[inline]
    pub(super) fn may_have(&self, hash: KeyHash) -> bool {
        let (line, mut bits) = hash.place(self.filter.len());
        self.filter.get(line).is_none_or(|line| bits.all(|bit| line[bit / 8] >> (bit % 8) & 1 == 1))
    }

    #[inline]
    fn has_intact_line(&self, hash: KeyHash) -> bool {
        let (index, _) = hash.place(self.filter.len());
        let is_intact =
            |line: &[u8; _]| line[FILTER_BITS_BYTES..] == checksum_of_line(line, index, self.filter.len());
        self.filter.get(index).is_some_and(is_intact)
    }

    /// `hasher` has the prefix.
    fn checksum_of_row(&self, row: usize, mut hasher: crc32fast::Hasher) -> [u8; 4] {
        let (fence, next_fence) = (self.fence(row), self.fence_after(row).unwrap_or_default());
        let numbers = [row as u32, self.rows() as u32, self.field(row, 0), fence.len() as u32];
        for part in [numbers.map(u32::to_le_bytes).as_flattened(), fence, next_fence] {
            hasher.update(part);
        }
        hasher.finalize().to_le_bytes()
    }

    fn fence_after(&self, row: usize) -> Option<&'v [u8]> {
        (row + 1 < self.rows()).then(|| self.fence(row + 1))
    }

    /// Whether no other row can have `key`, even if the rest of the index is corrupt.
    pub(super) fn is_intact_row_of(&self, row: usize, key: &[u8]) -> bool {
        let is_within =
            |suffix| self.fence(row) <= suffix && self.fence_after(row).is_none_or(|next| suffix < next);
        self.is_intact_row(row) && key.strip_prefix(self.prefix).is_none_or(is_within)
    }

    /// Whether its position and the number of rows are right.
    fn is_intact_row(&self, row: usize) -> bool {
        self.row_checksums[row] == self.checksum_of_row(row, hasher_with(self.prefix))
    }

    /// The only row that can have `key`.
    #[inline]
    pub(super) fn row_of(&self, key: &[u8]) -> usize {
        let Some(suffix) = key.strip_prefix(self.prefix) else {
            return if key < self.prefix { 0 } else { self.rows() - 1 };
        };
        let start = first_bytes(suffix);
        let (mut low, mut len) = (0, self.rows());
        while len > 1 {
            let half = len / 2;
            // Either of these is next.
            prefetch(&self.rows[low + half / 2]);
            prefetch(&self.rows[low + half + half / 2]);
            let other = self.field(low + half, 3);
            if other < start || (other == start && self.fence(low + half) <= suffix) {
                low += half;
            }
            len -= half;
        }
        low
    }
}

/// The entries.
impl<'v> Run<'v> {
    /// The part that has this position.
    #[inline]
    pub(super) fn part(&mut self, bucket: &BucketView<'v>, position: usize) -> Result<Part<'v>, Error> {
        if let Some(part) = self.part.filter(|part| part.positions().contains(&position)) {
            return Ok(part);
        }
        Ok(*self.part.insert(Part::find(bucket, self.id, position)?))
    }

    pub(super) fn whole_part(&mut self, bucket: &BucketView<'v>, part: Part<'v>) -> Result<&'v [u8], Error> {
        self.bytes(bucket, part.positions().start, Some(part.value.len()))
    }

    /// The bytes from `position` on: `len` of them, or else the rest of the page.
    #[inline]
    fn bytes(
        &mut self,
        bucket: &BucketView<'v>,
        position: usize,
        len: Option<usize>,
    ) -> Result<&'v [u8], Error> {
        let part = self.part(bucket, position)?;
        let Range { start, end } = part.positions();
        let to = len.map_or(end.min((position / PAGE_BYTES + 1) * PAGE_BYTES), |len| position + len);
        let checksums = self.checksums.get(part.first_page..).unwrap_or_default();
        let BucketView { pager, trust, context, .. } = *bucket;
        let bytes = pager.paged_part(part.value, position - start..to - start, checksums, trust, context)?;
        bytes.ok_or_else(|| malformed_run(self.id))
    }

    /// The rest of the page from `place` on. It may end within an entry, or with padding.
    #[inline]
    pub(super) fn rest_of_page(&mut self, bucket: &BucketView<'v>, place: Place) -> Result<&'v [u8], Error> {
        self.bytes(bucket, place.position, None)
    }

    /// The part of [`Run::rest_of_page`] that belongs to a row.
    #[inline]
    pub(super) fn bytes_of_row(&mut self, bucket: &BucketView<'v>, row: usize) -> Result<&'v [u8], Error> {
        let rest = self.rest_of_page(bucket, self.start_of(row))?;
        Ok(rest.get(..self.len_of(row)).unwrap_or(rest))
    }

    /// The distance to the next row.
    #[inline]
    fn len_of(&self, row: usize) -> usize {
        let end = if row + 1 < self.rows() { self.start_of(row + 1).position } else { usize::MAX };
        end.saturating_sub(self.start_of(row).position)
    }

    /// The entry at `place` and its length. `rest` is the [`Run::rest_of_page`], or its start. `None` at the end of that.
    #[inline]
    pub(super) fn entry(
        &mut self,
        bucket: &BucketView<'v>,
        place: Place,
        rest: &'v [u8],
    ) -> Result<Option<(Entry<'v>, usize)>, Error> {
        let Some(len) = Entry::stored_len(rest) else { return Ok(None) };
        let bytes = match rest.get(..len) {
            Some(bytes) => bytes,
            None => self.bytes(bucket, place.position, Some(len))?,
        };
        Ok(Some((Entry::decode(bytes).ok_or_else(|| malformed_run(self.id))?, len)))
    }

    /// The first entry from `key` on in the page that can have it, or the end of that page. It reads the next page only for
    /// a key that crosses into it.
    #[inline]
    pub(super) fn seek(&mut self, bucket: &BucketView<'v>, key: &[u8]) -> Result<Found<'v>, Error> {
        self.seek_from(bucket, self.row_of(key), key)
    }

    #[inline]
    pub(super) fn seek_from(
        &mut self,
        bucket: &BucketView<'v>,
        row: usize,
        key: &[u8],
    ) -> Result<Found<'v>, Error> {
        let mut place = self.start_of(row);
        let mut rest = self.rest_of_page(bucket, place)?;
        // The cache misses of the entries would otherwise follow each other.
        prefetch(rest.get(..self.len_of(place.row)).unwrap_or(rest));
        let mut rank = self.rank_of(place.row);
        while let Some(len) = Entry::stored_len(rest) {
            let entry = match Entry::decode(rest) {
                Some(entry) => entry,
                None => self.entry(bucket, place, rest)?.ok_or_else(|| malformed_run(self.id))?.0,
            };
            let order = entry.key.cmp(key);
            if order != Ordering::Less {
                return Ok(Found { place, rest, rank, is_equal: order == Ordering::Equal });
            }
            rank = rank.wrapping_add(entry.weight());
            place.position += len;
            rest = rest.get(len..).unwrap_or_default();
        }
        Ok(Found { place, rest: &[], rank, is_equal: false })
    }

    #[inline]
    fn get(&mut self, bucket: &BucketView<'v>, row: usize, key: &[u8]) -> Result<Option<Entry<'v>>, Error> {
        let found = self.seek_from(bucket, row, key)?;
        if !found.is_equal {
            return Ok(None);
        }
        Ok(self.entry(bucket, found.place, found.rest)?.map(|(entry, _)| entry))
    }

    /// The parts in their order.
    pub(super) fn parts(&mut self, bucket: &BucketView<'v>) -> Result<Vec<Part<'v>>, Error> {
        let mut parts = Vec::new();
        let mut page = 0;
        while page < self.pages() {
            let part = self.part(bucket, page * PAGE_BYTES + VALUE_OFFSET)?;
            page = part.positions().end.div_ceil(PAGE_BYTES);
            parts.push(part);
        }
        Ok(parts)
    }
}

/// The result of [`Run::seek`].
pub(super) struct Found<'v> {
    pub(super) place: Place,
    /// The [`Run::rest_of_page`]; empty at the end of the page.
    pub(super) rest: &'v [u8],
    /// The sum of the weights before it.
    pub(super) rank: i32,
    is_equal: bool,
}

/// Where the entries of a whole part are. It ends after an error.
pub(super) fn entry_ranges(id: u64, part: &[u8]) -> impl Iterator<Item = Result<Range<usize>, Error>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        while *part.get(at)? == 0 {
            at = (at + VALUE_OFFSET + 1).next_multiple_of(PAGE_BYTES) - VALUE_OFFSET;
        }
        let range = Entry::stored_len(&part[at..]).map(|len| at..at + len).filter(|it| it.end <= part.len());
        at = range.as_ref().map_or(part.len(), |range| range.end);
        Some(range.ok_or_else(|| malformed_run(id)))
    })
}

/// Appends the entries of a whole part.
pub(super) fn decode_part<'a>(id: u64, part: &'a [u8], entries: &mut Vec<Entry<'a>>) -> Result<(), Error> {
    for range in entry_ranges(id, part) {
        let bytes = &part[range?];
        entries.push(Entry::decode(bytes).ok_or_else(|| malformed_run(id))?);
        base::threads::pace(bytes.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_any_bit_of_an_index_flipped_no_row_is_intact_for_a_key_of_another_position() {
        let mut index = NewIndex::new(b"key/", 0);
        for (position, fence) in [(16, ""), (700, "key/b"), (1500, "key/bbbbbc"), (4096, "key/x")] {
            index.add_row(position, &RunInfo::default(), fence.as_bytes());
        }
        let intact = index.encode();
        let keys = ["key/", "key/a", "key/b", "key/bbbbbb", "key/bbbbbc", "key/w", "key/x", "key/z"];
        let position_of = |bytes: &[u8], key: &str| {
            let run = Run::parse(1, bytes)?;
            let row = run.row_of(key.as_bytes());
            run.is_intact_row_of(row, key.as_bytes()).then(|| run.start_of(row).position)
        };
        let expected = [16, 16, 700, 700, 1500, 1500, 4096, 4096];
        assert_eq!(keys.map(|key| position_of(&intact, key)), expected.map(Some));
        for bit in 0..8 * intact.len() {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            for (key, expected) in keys.iter().zip(expected) {
                assert!(position_of(&bytes, key).is_none_or(|found| found == expected), "bit {bit}, {key}");
            }
        }
    }
}
