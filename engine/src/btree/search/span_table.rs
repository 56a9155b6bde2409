//! A table in memory that replaces the search in an append-only bucket whose keys are 16-byte numbers: `revisions` or `runs`.
//!
//! A search in the tree misses the CPU cache several times in a row. The table usually leads from a number to its span
//! with two or four loads. It lists only spans in the file, and after `None` the caller searches the tree.
//!
//! # Lookup
//!
//! The keys are divided into *intervals* of equal length, about one for each entry, and the *slot* of an interval leads
//! to its first entry. Keys may be distributed very unevenly: all extents of one large write have the same high half.
//! So an interval with many entries is divided again.
//!
//! # Validity
//!
//! A span in the file never changes. So an entry is valid from the view that it was read from until the writer retires
//! its span. The writer marks such spans in the [`SpanCache`], and lookups ignore them. After many retirements it gives
//! its next view a new, empty cache. The bucket's last entry is never listed, because later entries take over a part of
//! its key range.
//!
//! # Cost
//!
//! Readers build the table, one leaf for every [`MISSES_PER_LEAF`] searches that it would have saved. So opening and
//! writing cost nothing more. The read that adds the last leaf also packs the table, about 32 bytes for each span.
//!
//! Without the table, gets through the library take 15 % more CPU time, and ranges of 20 keys 36 %, while the values
//! are in the history. For those in the base it saves a seventh of a get.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use arc_swap::ArcSwapOption;
use base::thresholds::crossed;

use super::cursor::{Cursor, Direction, Skip};
use super::read::BucketView;
use crate::btree::Weight;
use crate::btree::page::{Checksum, FileSpan};
use crate::error::Error;
use crate::mmap::{FilePage, prefetch_line};
use crate::schema::{self, Bucket};
use crate::thresholds::MISSES_PER_LEAF;

/// Limits a table to about 32 MiB. That covers at least 16 GiB of history, or 4 GiB in extents of one page.
const MAX_ENTRIES: usize = 1 << 20;

/// An interval with more entries is divided again.
const MAX_INTERVAL_ENTRIES: usize = 4;
/// This bit marks a slot that has the index of a [`Division`] instead of an entry.
const DIVIDED: u32 = 1 << 31;

/// Retired spans are marked in this many words, by the low bits of their first page.
const RETIRED_WORDS: usize = 2048;
/// A cache is replaced when this fraction of its spans is retired, or this fraction of its bits may be set.
const MAX_RETIRED_DIVISOR: usize = 8;
const MAX_RETIRED_BITS_DIVISOR: usize = 16;

/// A packed key has at most this many bits for the low half of a key.
const MAX_LOW_BITS: u32 = 63;

/// It stands for a value that is inline or in the arena. No span begins at a meta page.
const UNLISTED: FileSpan = FileSpan { first: FilePage(0), len: 0, checksum: Checksum(0) };

/// The entry with the greatest key that is not above the searched one.
#[derive(Clone, Copy)]
pub(crate) struct ListedSpan {
    pub(crate) key: u128,
    pub(crate) span: FileSpan,
    pub(crate) weight: Weight,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// See [`SpanTable::pack`].
    key: u64,
    span: FileSpan,
    weight: Weight,
}

#[derive(Debug, Default)]
struct SpanTable {
    /// The newest view that the entries were read from. Older views must not use the table.
    epoch: u64,
    /// The high half of the first key, and the bits that a packed key has for the low half.
    base: u64,
    low_bits: u32,
    entries: Vec<Entry>,
    /// The division of all keys, and those of single intervals.
    root: Division,
    divisions: Vec<Division>,
    /// By interval: the index of an entry at or before the result for each of its keys, or [`DIVIDED`].
    slots: Vec<u32>,
}

/// A range of packed keys, divided into intervals. Keys outside of it count to its first or its last interval.
#[derive(Clone, Copy, Debug, Default)]
struct Division {
    first_key: u64,
    /// An interval has `1 << shift` keys.
    shift: u32,
    first_slot: u32,
    last_interval: u32,
}

impl Division {
    #[inline(always)]
    fn slot_of(self, key: u64) -> usize {
        let interval = key.saturating_sub(self.first_key) >> self.shift;
        self.first_slot as usize + interval.min(self.last_interval.into()) as usize
    }
}

#[inline]
fn high_half(key: u128) -> u64 {
    (key >> u64::BITS) as u64
}

#[inline]
fn low_half(key: u128) -> u64 {
    key as u64
}

impl SpanTable {
    /// The table is empty if the keys do not fit into 64 bits, or do not ascend.
    fn new(epoch: u64, spans: &[ListedSpan]) -> SpanTable {
        SpanTable::try_new(epoch, spans).unwrap_or(SpanTable { epoch, ..SpanTable::default() })
    }

    fn try_new(epoch: u64, spans: &[ListedSpan]) -> Option<SpanTable> {
        // The low half needs room for a value above all entries, which stands for any larger one.
        let max_low = spans.iter().map(|span| low_half(span.key)).max()?;
        if max_low >> (MAX_LOW_BITS - 1) != 0 {
            return None;
        }
        let low_bits = (max_low + 1).ilog2() + 1;
        let mut table = SpanTable { epoch, base: high_half(spans[0].key), low_bits, ..SpanTable::default() };

        let mut entries = Vec::with_capacity(spans.len());
        for &ListedSpan { key, span, weight } in spans {
            entries.push(Entry { key: table.pack(key)?, span, weight });
        }
        if !entries.is_sorted_by(|a, b| a.key < b.key) {
            return None;
        }

        table.entries = entries;
        table.root = table.divide(0..spans.len());
        Some(table)
    }

    /// Adds the slots for these entries, of which there is at least one. The first and the last of several entries are
    /// in different intervals, so the recursion ends.
    fn divide(&mut self, indexes: Range<usize>) -> Division {
        let first_key = self.entries[indexes.start].key;
        let distance = self.entries[indexes.end - 1].key - first_key;
        let mean_distance = distance / indexes.len() as u64;
        let shift = mean_distance.checked_ilog2().unwrap_or(0);
        let first_slot = self.slots.len();
        let last_interval = (distance >> shift) as u32;
        let division = Division { first_key, shift, first_slot: first_slot as u32, last_interval };
        self.slots.resize(first_slot + last_interval as usize + 1, 0);

        let mut start = indexes.start;
        for slot in first_slot..self.slots.len() {
            let rest = &self.entries[start..indexes.end];
            let count = rest.iter().take_while(|entry| division.slot_of(entry.key) == slot).count();
            self.slots[slot] = if count > MAX_INTERVAL_ENTRIES {
                let inner = self.divide(start..start + count);
                self.divisions.push(inner);
                DIVIDED | (self.divisions.len() - 1) as u32
            } else {
                // The smallest keys of the interval may belong to the entry before it.
                start.saturating_sub(1) as u32
            };
            start += count;
        }
        division
    }

    /// Packs a key into 64 bits without changing its order relative to any entry.
    #[inline]
    fn pack(&self, key: u128) -> Option<u64> {
        let high = high_half(key).checked_sub(self.base)?;
        if high > u64::MAX >> self.low_bits {
            return None;
        }
        Some(high << self.low_bits | low_half(key).min(self.low_mask()))
    }

    #[inline]
    fn unpack(&self, packed: u64) -> u128 {
        let high = self.base + (packed >> self.low_bits);
        let low = packed & self.low_mask();
        u128::from(high) << u64::BITS | u128::from(low)
    }

    #[inline]
    fn low_mask(&self) -> u64 {
        (1 << self.low_bits) - 1
    }

    /// The index at which the search for a packed key begins. The result is at most [`MAX_INTERVAL_ENTRIES`] later.
    #[inline(always)]
    fn start_of(&self, key: u64) -> Option<usize> {
        let mut slot = *self.slots.get(self.root.slot_of(key))?;
        while slot & DIVIDED != 0 {
            let division = self.divisions[(slot & !DIVIDED) as usize];
            slot = self.slots[division.slot_of(key)];
        }
        Some(slot as usize)
    }

    /// Prefetches the entries that [`SpanTable::floor`] reads first.
    #[inline]
    fn prefetch(&self, key: u128) {
        let Some(start) = self.pack(key).and_then(|key| self.start_of(key)) else { return };
        // It usually reads three entries, which may lie in two cache lines.
        let first = self.entries.as_ptr().wrapping_add(start);
        prefetch_line(first.cast());
        prefetch_line(first.wrapping_add(2).cast());
    }

    /// The same result as [`BucketView::floor`] in the table's view, if that is a listed span.
    #[inline(always)]
    fn floor(&self, key: u128) -> Option<ListedSpan> {
        let key = self.pack(key)?;
        let mut index = self.start_of(key)?;

        // Usually at most one entry begins within an interval, and this step needs no branch. Each `?` below gives up
        // at the last entry, which is never listed.
        index += usize::from(self.entries.get(index + 1)?.key <= key);
        while self.entries.get(index + 1)?.key <= key {
            index += 1;
        }

        let entry = self.entries[index];
        if entry.key > key || entry.span.first == UNLISTED.first {
            return None;
        }
        Some(ListedSpan { key: self.unpack(entry.key), span: entry.span, weight: entry.weight })
    }
}

/// A table without the spans that the writer has retired.
#[derive(Clone, Copy)]
pub(crate) struct ValidSpans<'t> {
    table: &'t SpanTable,
    retired: Option<&'t RetiredSpans>,
}

impl ValidSpans<'_> {
    /// Prefetches what [`ValidSpans::floor`] reads.
    #[inline]
    pub(crate) fn prefetch(self, key: u128) {
        self.table.prefetch(key);
    }

    /// The same result as [`BucketView::floor`], if that is a listed span.
    #[inline(always)]
    pub(crate) fn floor(self, key: u128) -> Option<ListedSpan> {
        let found = self.table.floor(key)?;
        let is_retired = self.retired.is_some_and(|retired| retired.may_contain(found.span));
        if is_retired { None } else { Some(found) }
    }
}

/// Several spans may share a bit. The writer sets it before it publishes a view without the span, which orders the
/// accesses.
struct RetiredSpans(Box<[AtomicU64]>);

impl RetiredSpans {
    fn new() -> RetiredSpans {
        RetiredSpans((0..RETIRED_WORDS).map(|_| AtomicU64::new(0)).collect())
    }

    fn insert(&self, span: FileSpan) {
        let (word, bit) = self.bit_of(span);
        word.fetch_or(bit, Ordering::Relaxed);
    }

    #[inline]
    fn may_contain(&self, span: FileSpan) -> bool {
        let (word, bit) = self.bit_of(span);
        word.load(Ordering::Relaxed) & bit != 0
    }

    #[inline]
    fn bit_of(&self, span: FileSpan) -> (&AtomicU64, u64) {
        let page = span.first.0;
        let word = (page / u64::BITS) as usize % RETIRED_WORDS;
        (&self.0[word], 1 << (page % u64::BITS))
    }
}

/// The newest table and the next one, shared by consecutive views.
#[derive(Default)]
struct SpanCache {
    newest: ArcSwapOption<SpanTable>,
    misses: AtomicUsize,
    builder: Mutex<Builder>,
    /// The most spans that the builder has had.
    known_spans: AtomicUsize,
    retired: OnceLock<RetiredSpans>,
    retired_count: AtomicUsize,
    /// Later views must not use this cache.
    is_invalid: AtomicBool,
}

#[derive(Default)]
struct Builder {
    /// The newest view that was read so far.
    epoch: u64,
    spans: Vec<ListedSpan>,
}

impl Builder {
    /// Adds the entries of the next leaf. Returns false if there is none.
    fn add_leaf(&mut self, bucket: BucketView<'_>) -> Result<bool, Error> {
        let from = self.spans.last().map_or(0, |last| last.key.saturating_add(1));
        let mut cursor = Cursor::new(bucket);
        cursor.seek(&from.to_be_bytes())?;
        let Some((leaf, first)) = cursor.leaf() else { return Ok(false) };
        for index in first..leaf.len() {
            let Some(key) = leaf.number(index) else { return Ok(false) };
            let span = leaf.file_span(index).unwrap_or(UNLISTED);
            self.spans.push(ListedSpan { key, span, weight: leaf.weight(index) });
        }
        cursor.next_leaf(Direction::Forward, Skip::Nothing)
    }
}

/// The tables of one view.
#[derive(Debug, Default)]
pub(crate) struct ViewSpanTables {
    revisions: SpanTables,
    runs: SpanTables,
}

impl ViewSpanTables {
    #[inline]
    pub(in crate::btree) fn of(&self, bucket: Bucket) -> Option<&SpanTables> {
        match bucket {
            schema::REVISIONS => Some(&self.revisions),
            schema::RUNS => Some(&self.runs),
            _ => None,
        }
    }

    /// The tables of the next view.
    pub(in crate::btree) fn successor(&self) -> ViewSpanTables {
        ViewSpanTables { revisions: self.revisions.successor(), runs: self.runs.successor() }
    }

    /// The writer calls this on its newest view, for each span in the file that the next view lacks. A deleted run needs
    /// no call, because no later view asks for its keys.
    pub(in crate::btree) fn retire(&self, bucket: Bucket, span: FileSpan) {
        self.of(bucket).inspect(|tables| tables.retire(span));
    }

    /// Like [`ViewSpanTables::retire`] for all spans.
    pub(in crate::btree) fn invalidate(&self) {
        self.revisions.invalidate();
        self.runs.invalidate();
    }
}

/// The tables of one bucket in one view.
#[derive(Default)]
pub(crate) struct SpanTables {
    cache: Arc<SpanCache>,
    /// The newest table when the view was published, and one that was completed later.
    inherited: Option<Arc<SpanTable>>,
    later: OnceLock<Arc<SpanTable>>,
}

impl std::fmt::Debug for SpanTables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SpanTables").finish_non_exhaustive()
    }
}

impl SpanTables {
    fn successor(&self) -> SpanTables {
        if self.cache.is_invalid.load(Ordering::Relaxed) {
            return SpanTables::default();
        }
        let cache = Arc::clone(&self.cache);
        SpanTables { inherited: cache.newest.load_full(), cache, later: OnceLock::new() }
    }

    fn retire(&self, span: FileSpan) {
        let cache = &*self.cache;
        let count = cache.retired_count.fetch_add(1, Ordering::Relaxed) + 1;
        let max_by_spans = cache.known_spans.load(Ordering::Relaxed) / MAX_RETIRED_DIVISOR;
        let max_by_bits = RETIRED_WORDS * u64::BITS as usize / MAX_RETIRED_BITS_DIVISOR;
        if count > max_by_spans.min(max_by_bits) {
            self.invalidate();
        } else {
            cache.retired.get_or_init(RetiredSpans::new).insert(span);
        }
    }

    fn invalidate(&self) {
        self.cache.is_invalid.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(in crate::btree) fn valid_spans(&self) -> Option<ValidSpans<'_>> {
        Some(ValidSpans { table: self.table()?, retired: self.cache.retired.get() })
    }

    #[inline]
    fn table(&self) -> Option<&SpanTable> {
        self.later.get().or(self.inherited.as_ref()).map(Arc::as_ref)
    }

    /// Counts searches that found a span in the file, and continues the next table when that is due.
    pub(in crate::btree) fn count_misses(&self, misses: usize, bucket: BucketView<'_>) {
        let epoch = bucket.epoch;
        let is_full = |table: &SpanTable| table.entries.len() >= MAX_ENTRIES;
        if self.later.get().is_some() || self.table().is_some_and(is_full) {
            return;
        }
        let before = self.cache.misses.fetch_add(misses, Ordering::Relaxed);
        let is_leaf_due = before % MISSES_PER_LEAF.get() + misses >= MISSES_PER_LEAF.get();
        if !is_leaf_due {
            return;
        }
        // A reader does not wait for another one that is adding a leaf.
        let Ok(mut builder) = self.cache.builder.try_lock() else { return };

        if let Some(newest) = self.table_completed_since_publish() {
            // A table that was read from a newer view may list spans that this view does not have.
            if newest.epoch <= epoch {
                self.later.get_or_init(|| newest);
            }
            return;
        }
        if builder.epoch <= epoch {
            builder.epoch = epoch;
            self.continue_table(&mut builder, bucket);
        }
    }

    fn table_completed_since_publish(&self) -> Option<Arc<SpanTable>> {
        let newest = self.cache.newest.load_full()?;
        let is_inherited = self.inherited.as_ref().is_some_and(|inherited| Arc::ptr_eq(inherited, &newest));
        if is_inherited { None } else { Some(newest) }
    }

    /// Adds one leaf to the next table, and completes the table after the last one.
    fn continue_table(&self, builder: &mut Builder, bucket: BucketView<'_>) {
        // The table outlives the verification of a leaf, so the leaf is verified now.
        let bucket = BucketView { trust: bucket.pager.fresh_trust(), ..bucket };
        let Ok(has_more) = bucket.context.misses.check(|| builder.add_leaf(bucket)) else { return };
        self.cache.known_spans.fetch_max(builder.spans.len(), Ordering::Relaxed);
        match has_more {
            Ok(true) if builder.spans.len() < MAX_ENTRIES => {}
            Ok(_) => {
                crossed!(MISSES_PER_LEAF, builder.spans.dedup_by_key(|span| span.weight));
                let table = Arc::new(SpanTable::new(builder.epoch, &std::mem::take(&mut builder.spans)));
                self.cache.newest.store(Some(Arc::clone(&table)));
                self.later.get_or_init(|| table);
            }
            // The search that needs the page reports the error.
            Err(_) => builder.spans = Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn listed(key: u128, page: u32) -> ListedSpan {
        ListedSpan { key, span: FileSpan { first: FilePage(page), ..UNLISTED }, weight: Weight::Live }
    }

    #[test]
    fn finds_the_floor_of_every_key_before_the_last_entry() {
        for seed in harness::test_size::seeds(0..300) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let same_high = [0.0, 0.5, 0.99][rng.random_range(0..3)];
            let mut key = rng.random_range(1..9_u128) << 64 | rng.random_range(0..3_u128);
            let mut spans = Vec::new();
            for _ in 0..rng.random_range(1..200) {
                spans.push(listed(key, rng.random_range(0..20)));
                let gap = rng.random_range(1..=[1, 60, 60, 100_000_u128][seed as usize % 4]);
                key = if rng.random_bool(same_high) { key + gap } else { ((key >> 64) + gap) << 64 };
            }
            let table = SpanTable::new(1, &spans);
            assert!(table.slots.len() <= 8 * spans.len(), "seed {seed}");
            let near = |key: u128| [key - 1, key, key + 1, key + (1 << 40), key + (1 << 64), key << 32];
            for key in spans.iter().flat_map(|span| near(span.key)) {
                let after = spans.partition_point(|span| span.key <= key);
                let expected =
                    spans[..after].last().filter(|span| after < spans.len() && span.span != UNLISTED);
                let found = table.floor(key).map(|found| (found.key, found.span));
                assert_eq!(found, expected.map(|span| (span.key, span.span)), "seed {seed}, key {key:x}");
                if let Some(start) = table.pack(key).and_then(|key| table.start_of(key)) {
                    assert!(after <= start + 1 + MAX_INTERVAL_ENTRIES, "seed {seed}, key {key:x}");
                }
            }
        }
    }

    #[test]
    fn keys_that_cannot_be_packed_give_an_empty_table() {
        for keys in [[0, 1 << 40, 1 << 100], [0, u64::MAX.into(), 1 << 64], [5, 4, 6], [2 << 64, 0, 3 << 64]]
        {
            let table = SpanTable::new(1, &keys.map(|key| listed(key, 7)));
            assert!(keys.iter().all(|key| table.floor(*key).is_none()), "{keys:x?}");
        }
    }
}
