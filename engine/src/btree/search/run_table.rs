//! A table in memory that replaces the search in an append-only bucket whose keys are 16-byte numbers.
//!
//! A search in the tree misses the CPU cache several times in a row. The table leads from a number to its run with two
//! loads. It lists only runs in the file, and after `None` the caller searches the tree.
//!
//! # Validity
//!
//! A run in the file never changes. So a table is valid from the view that it was read from until the writer retires
//! any run in the file. The writer then gives its next view a new, empty [`RunCache`]. The bucket's last entry is never
//! listed, because later entries take over a part of its key range.
//!
//! # Cost
//!
//! Readers build the table, one leaf for every [`MISSES_PER_LEAF`] searches that it would have saved. So opening and
//! writing cost nothing more. The read that adds the last leaf also packs the table, at most 32 bytes for each run.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use arc_swap::ArcSwapOption;

use super::cursor::{Cursor, Direction, Skip};
use super::read::BucketView;
use crate::btree::Weight;
use crate::btree::page::{Checksum, FileRun};
use crate::error::Error;
use crate::mmap::{FilePage, prefetch_line};

/// Adding a leaf costs as much as about 30 searches.
const MISSES_PER_LEAF: usize = 256;
/// Limits a table to about 32 MiB. That covers at least 16 GiB of history.
const MAX_ENTRIES: usize = 1 << 20;

/// A packed key has at most this many bits for the low half of a key.
const MAX_LOW_BITS: u32 = 63;

/// It stands for a value that is inline or in the arena. No run begins at a meta page.
const UNLISTED: FileRun = FileRun { first: FilePage(0), len: 0, checksum: Checksum(0) };

/// The entry with the greatest key that is not above the searched one.
#[derive(Clone, Copy)]
pub(crate) struct ListedRun {
    pub(crate) key: u128,
    pub(crate) run: FileRun,
    pub(crate) weight: Weight,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// See [`RunTable::pack`].
    key: u64,
    run: FileRun,
    weight: Weight,
}

#[derive(Debug, Default)]
pub(crate) struct RunTable {
    /// The newest view that the entries were read from. Older views must not use the table.
    epoch: u64,
    /// The high half of the first key, and the bits that a packed key has for the low half.
    base: u64,
    low_bits: u32,
    entries: Vec<Entry>,
    /// The packed keys are divided into *intervals* of equal length, about one for each entry. By interval: the index
    /// of the last entry at or below its smallest key, or 0.
    starts: Vec<u32>,
    /// The interval of a packed key is `key >> shift`.
    shift: u32,
}

#[inline]
fn high_half(key: u128) -> u64 {
    (key >> u64::BITS) as u64
}

#[inline]
fn low_half(key: u128) -> u64 {
    key as u64
}

impl RunTable {
    /// The table is empty if the keys do not fit into 64 bits, or do not ascend.
    fn new(epoch: u64, runs: &[ListedRun]) -> RunTable {
        RunTable::try_new(epoch, runs).unwrap_or(RunTable { epoch, ..RunTable::default() })
    }

    fn try_new(epoch: u64, runs: &[ListedRun]) -> Option<RunTable> {
        // The low half needs room for a value above all entries, which stands for any larger one.
        let max_low = runs.iter().map(|run| low_half(run.key)).max()?;
        if max_low >> (MAX_LOW_BITS - 1) != 0 {
            return None;
        }
        let low_bits = (max_low + 1).ilog2() + 1;
        let mut table = RunTable { epoch, base: high_half(runs[0].key), low_bits, ..RunTable::default() };

        let mut entries = Vec::with_capacity(runs.len());
        for &ListedRun { key, run, weight } in runs {
            entries.push(Entry { key: table.pack(key)?, run, weight });
        }
        if !entries.is_sorted_by(|a, b| a.key < b.key) {
            return None;
        }

        let last_key = entries.last()?.key;
        let mean_distance = last_key / entries.len() as u64;
        table.shift = mean_distance.checked_ilog2().unwrap_or(0);
        let last_interval = last_key >> table.shift;
        table.starts.reserve_exact(last_interval as usize + 1);
        let mut index = 0;
        for interval in 0..=last_interval {
            let smallest_key = interval << table.shift;
            while entries.get(index + 1).is_some_and(|next| next.key <= smallest_key) {
                index += 1;
            }
            table.starts.push(index as u32);
        }
        table.entries = entries;
        Some(table)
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

    /// Prefetches the entries that [`RunTable::floor`] reads first.
    #[inline]
    pub(crate) fn prefetch(&self, key: u128) {
        let Some(key) = self.pack(key) else { return };
        let Some(&start) = self.starts.get((key >> self.shift) as usize) else { return };
        // It usually reads three entries, which may lie in two cache lines.
        let first = self.entries.as_ptr().wrapping_add(start as usize);
        prefetch_line(first.cast());
        prefetch_line(first.wrapping_add(2).cast());
    }

    /// The same result as [`BucketView::floor`], if that is a listed run.
    #[inline(always)]
    pub(crate) fn floor(&self, key: u128) -> Option<ListedRun> {
        let key = self.pack(key)?;
        let interval = usize::try_from(key >> self.shift).ok()?;
        let mut index = *self.starts.get(interval)? as usize;

        // Usually at most one entry begins within an interval, and this step needs no branch. Each `?` below gives up
        // at the last entry, which is never listed.
        index += usize::from(self.entries.get(index + 1)?.key <= key);
        if self.entries.get(index + 1)?.key <= key {
            let last = self.starts.get(interval + 1).map_or(self.entries.len() - 1, |last| *last as usize);
            index += self.entries[index + 1..=last].partition_point(|entry| entry.key <= key);
            self.entries.get(index + 1)?;
        }

        let entry = self.entries[index];
        if entry.key > key || entry.run.first == UNLISTED.first {
            return None;
        }
        Some(ListedRun { key: self.unpack(entry.key), run: entry.run, weight: entry.weight })
    }
}

/// The newest table and the next one, shared by all views between two retirements of a run.
#[derive(Default)]
pub(in crate::btree) struct RunCache {
    newest: ArcSwapOption<RunTable>,
    misses: AtomicUsize,
    builder: Mutex<Builder>,
}

#[derive(Default)]
struct Builder {
    /// The newest view that was read so far.
    epoch: u64,
    runs: Vec<ListedRun>,
}

impl Builder {
    /// Adds the entries of the next leaf. Returns false if there is none.
    fn add_leaf(&mut self, bucket: BucketView<'_>) -> Result<bool, Error> {
        let from = self.runs.last().map_or(0, |last| last.key.saturating_add(1));
        let mut cursor = Cursor::new(bucket);
        cursor.seek(&from.to_be_bytes())?;
        let Some((leaf, first)) = cursor.leaf() else { return Ok(false) };
        for index in first..leaf.len() {
            let Some(key) = leaf.number(index) else { return Ok(false) };
            let run = leaf.file_run(index).unwrap_or(UNLISTED);
            self.runs.push(ListedRun { key, run, weight: leaf.weight(index) });
        }
        cursor.next_leaf(Direction::Forward, Skip::Nothing)
    }
}

/// The tables of one view.
#[derive(Default)]
pub(crate) struct RunTables {
    cache: Arc<RunCache>,
    /// The newest table when the view was published, and one that was completed later.
    inherited: Option<Arc<RunTable>>,
    later: OnceLock<Arc<RunTable>>,
}

impl std::fmt::Debug for RunTables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunTables").finish_non_exhaustive()
    }
}

impl RunTables {
    /// The tables of the next view, if no run in the file was retired since this one.
    pub(in crate::btree) fn successor(&self) -> RunTables {
        let cache = Arc::clone(&self.cache);
        RunTables { inherited: cache.newest.load_full(), cache, later: OnceLock::new() }
    }

    #[inline]
    pub(in crate::btree) fn table(&self) -> Option<&RunTable> {
        self.later.get().or(self.inherited.as_ref()).map(Arc::as_ref)
    }

    /// Counts searches that found a run in the file, and continues the next table when that is due. `bucket` belongs
    /// to the view of `epoch`.
    pub(in crate::btree) fn count_misses(&self, misses: usize, bucket: BucketView<'_>, epoch: u64) {
        let is_full = |table: &RunTable| table.entries.len() >= MAX_ENTRIES;
        if self.later.get().is_some() || self.table().is_some_and(is_full) {
            return;
        }
        let before = self.cache.misses.fetch_add(misses, Ordering::Relaxed);
        let is_leaf_due = before % MISSES_PER_LEAF + misses >= MISSES_PER_LEAF;
        if !is_leaf_due {
            return;
        }
        // A reader does not wait for another one that is adding a leaf.
        let Ok(mut builder) = self.cache.builder.try_lock() else { return };

        if let Some(newest) = self.table_completed_since_publish() {
            // A table that was read from a newer view may list runs that this view does not have.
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

    fn table_completed_since_publish(&self) -> Option<Arc<RunTable>> {
        let newest = self.cache.newest.load_full()?;
        let is_inherited = self.inherited.as_ref().is_some_and(|inherited| Arc::ptr_eq(inherited, &newest));
        if is_inherited { None } else { Some(newest) }
    }

    /// Adds one leaf to the next table, and completes the table after the last one.
    fn continue_table(&self, builder: &mut Builder, bucket: BucketView<'_>) {
        // The table outlives the verification of a leaf, so the leaf is verified now.
        let bucket = BucketView { trust: bucket.pager.fresh_trust(), ..bucket };
        let Ok(has_more) = bucket.context.misses.check(|| builder.add_leaf(bucket)) else { return };
        match has_more {
            Ok(true) if builder.runs.len() < MAX_ENTRIES => {}
            Ok(_) => {
                let table = Arc::new(RunTable::new(builder.epoch, &std::mem::take(&mut builder.runs)));
                self.cache.newest.store(Some(Arc::clone(&table)));
                self.later.get_or_init(|| table);
            }
            // The search that needs the page reports the error.
            Err(_) => builder.runs = Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn listed(key: u128, page: u32) -> ListedRun {
        ListedRun { key, run: FileRun { first: FilePage(page), ..UNLISTED }, weight: Weight::Live }
    }

    #[test]
    fn finds_the_floor_of_every_key_before_the_last_entry() {
        for seed in test_size::seeds(0..300) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let same_high = [0.0, 0.5, 0.99][rng.random_range(0..3)];
            let mut key = rng.random_range(1..9_u128) << 64 | rng.random_range(0..3_u128);
            let mut runs = Vec::new();
            for _ in 0..rng.random_range(1..200) {
                runs.push(listed(key, rng.random_range(0..20)));
                let gap = rng.random_range(1..=[1, 60, 60, 100_000_u128][seed as usize % 4]);
                key = if rng.random_bool(same_high) { key + gap } else { ((key >> 64) + gap) << 64 };
            }
            let table = RunTable::new(1, &runs);
            assert!(table.starts.len() <= 2 * runs.len(), "seed {seed}");
            let near = |key: u128| [key - 1, key, key + 1, key + (1 << 40), key + (1 << 64), key << 32];
            for key in runs.iter().flat_map(|run| near(run.key)) {
                let after = runs.partition_point(|run| run.key <= key);
                let expected = runs[..after].last().filter(|run| after < runs.len() && run.run != UNLISTED);
                let found = table.floor(key).map(|found| (found.key, found.run));
                assert_eq!(found, expected.map(|run| (run.key, run.run)), "seed {seed}, key {key:x}");
            }
        }
    }

    #[test]
    fn keys_that_cannot_be_packed_give_an_empty_table() {
        for keys in [[0, 1 << 40, 1 << 100], [0, u64::MAX.into(), 1 << 64], [5, 4, 6], [2 << 64, 0, 3 << 64]]
        {
            let table = RunTable::new(1, &keys.map(|key| listed(key, 7)));
            assert!(keys.iter().all(|key| table.floor(*key).is_none()), "{keys:x?}");
        }
    }
}
