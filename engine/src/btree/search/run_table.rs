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
use crate::btree::page::{Ref, RunRef};
use crate::error::Error;
use crate::mmap::prefetch_line;

/// Adding a leaf costs as much as about 30 searches.
const MISSES_PER_LEAF: usize = 256;
/// Limits a table to about 32 MiB. That covers at least 16 GiB of history.
const MAX_ENTRIES: usize = 1 << 20;

/// Stands for a value that is inline or in the arena.
const UNLISTED: RunRef = RunRef { page: Ref::NONE, len: 0, checksum: 0 };

/// The entry with the greatest key that is not above the searched one.
#[derive(Clone, Copy)]
pub(crate) struct ListedRun {
    pub(crate) key: u128,
    pub(crate) run: RunRef,
    pub(crate) weight: Weight,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// See [`RunTable::pack`].
    key: u64,
    run: RunRef,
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
    /// By `packed key >> shift`: the last entry at or below the smallest such key, or 0.
    starts: Vec<u32>,
    shift: u32,
}

impl RunTable {
    /// The table is empty if the keys do not fit into 64 bits.
    fn new(epoch: u64, runs: &[ListedRun]) -> RunTable {
        let empty = RunTable { epoch, ..RunTable::default() };
        let Some(first) = runs.first() else { return empty };
        let max_low = runs.iter().map(|run| run.key as u64).max().unwrap_or(0);
        let low_bits = (max_low.saturating_add(1).ilog2() + 1).min(63);
        let table = RunTable { epoch, base: (first.key >> 64) as u64, low_bits, ..RunTable::default() };
        let entry =
            |run: &ListedRun| Some(Entry { key: table.pack(run.key)?, run: run.run, weight: run.weight });
        let mut entries = Vec::with_capacity(runs.len());
        entries.extend(runs.iter().map_while(entry));
        if entries.len() < runs.len() || max_low >> 62 != 0 || !entries.is_sorted_by(|a, b| a.key < b.key) {
            return empty;
        }
        let last = entries[entries.len() - 1].key;
        let shift = (last / entries.len() as u64).checked_ilog2().unwrap_or(0);
        let mut at = 0;
        let starts = (0..=last >> shift).map(|slot| {
            while entries.get(at + 1).is_some_and(|next| next.key <= slot << shift) {
                at += 1;
            }
            at as u32
        });
        RunTable { starts: starts.collect(), entries, shift, ..table }
    }

    /// Packs a key into 64 bits without changing its order relative to any entry.
    #[inline]
    fn pack(&self, key: u128) -> Option<u64> {
        let high =
            ((key >> 64) as u64).checked_sub(self.base).filter(|high| *high <= u64::MAX >> self.low_bits)?;
        Some(high << self.low_bits | (key as u64).min(self.low_mask()))
    }

    #[inline]
    fn low_mask(&self) -> u64 {
        (1 << self.low_bits) - 1
    }

    /// Prefetches the entries that [`RunTable::floor`] reads first.
    #[inline]
    pub(crate) fn prefetch(&self, key: u128) {
        if let Some(&at) = self.pack(key).and_then(|key| self.starts.get((key >> self.shift) as usize)) {
            let first = self.entries.as_ptr().wrapping_add(at as usize);
            prefetch_line(first.cast());
            prefetch_line(first.wrapping_add(2).cast());
        }
    }

    /// The same result as [`BucketView::floor`], if that is a listed run.
    #[inline(always)]
    pub(crate) fn floor(&self, key: u128) -> Option<ListedRun> {
        let key = self.pack(key)?;
        let slot = usize::try_from(key >> self.shift).ok()?;
        let mut at = *self.starts.get(slot)? as usize;
        // Usually at most one entry begins within a slot, and this step needs no branch.
        at += usize::from(self.entries.get(at + 1)?.key <= key);
        if self.entries.get(at + 1)?.key <= key {
            let last = self.starts.get(slot + 1).map_or(self.entries.len() - 1, |last| *last as usize);
            at += self.entries[at + 1..=last].partition_point(|entry| entry.key <= key);
            self.entries.get(at + 1)?;
        }
        let Entry { key: found, run, weight } = self.entries[at];
        let unpacked =
            u128::from(self.base + (found >> self.low_bits)) << 64 | u128::from(found & self.low_mask());
        (found <= key && !run.page.is_none()).then_some(ListedRun { key: unpacked, run, weight })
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
            let run = leaf.run(index).filter(|run| run.page.slot().is_none()).unwrap_or(UNLISTED);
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
        if before % MISSES_PER_LEAF + misses < MISSES_PER_LEAF {
            return;
        }
        let Ok(mut builder) = self.cache.builder.try_lock() else { return };
        let is_other =
            |newest: &Arc<RunTable>| !self.inherited.as_ref().is_some_and(|own| Arc::ptr_eq(own, newest));
        if let Some(newest) = self.cache.newest.load_full().filter(is_other) {
            if newest.epoch <= epoch {
                self.later.get_or_init(|| newest);
            }
            return;
        }
        if builder.epoch > epoch {
            return;
        }
        builder.epoch = epoch;
        // The table outlives the verification of a leaf, so the leaf is verified now.
        let bucket = BucketView { trust: bucket.shared.fresh_trust(), ..bucket };
        let Ok(has_more) = bucket.context.misses.check(|| builder.add_leaf(bucket)) else { return };
        match has_more {
            Ok(true) if builder.runs.len() < MAX_ENTRIES => {}
            Ok(_) => {
                let table = Arc::new(RunTable::new(epoch, &std::mem::take(&mut builder.runs)));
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
        ListedRun { key, run: RunRef { page: Ref(page), ..UNLISTED }, weight: Weight::Live }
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
                let expected =
                    runs[..after].last().filter(|run| after < runs.len() && !run.run.page.is_none());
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
