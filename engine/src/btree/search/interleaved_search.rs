//! Interleaved searches, which hide memory latency, in a bucket whose keys are 16-byte numbers.
//!
//! A search can miss the CPU cache three times: on the leaf's header, on a cell pointer and on a cell. Each step ends
//! by prefetching what the next step reads. The caller runs one step for all its searches before the next step, so the
//! misses overlap.
//!
//! This is only the fast path: pages that are already verified, and keys that are nearly evenly distributed, as in
//! `revisions`. After `None` or false, the caller falls back to [`BucketView::floor`], which handles all cases and
//! reports errors.

use crate::mmap::prefetch;

use super::read::{BucketView, Floor};
use crate::btree::page::bytes::u64_at;
use crate::btree::page::{ExpectedPage, Page};
use crate::btree::pager::Pager;
use crate::btree::verified::Trust;

/// The most linear steps from the interpolated position.
const MAX_STEPS: usize = 8;
/// A fraction is a number of 65536ths.
const FRACTION_BITS: u32 = 16;

/// A search for the entry with the greatest key that is not above `key`.
pub(crate) struct InterleavedSearch<'t> {
    key: u128,
    leaf: ExpectedPage,
    /// The interpolated position in the leaf, as a fraction of its length.
    fraction: u32,
    /// The leaf once it is known, the key's key prefix in it, and the index of the entry or the current guess.
    page: Option<Page<'t>>,
    key_prefix: u32,
    index: usize,
}

impl<'t> BucketView<'t> {
    /// Descends to a leaf and prefetches its header. `root_page` comes from [`BucketView::root_page`].
    #[inline]
    pub(crate) fn begin_search(&self, root_page: Page<'t>, key: u128) -> Option<InterleavedSearch<'t>> {
        if self.trust != Trust::Unexpired {
            return None;
        }
        let mut page = root_page;
        // The loop ends, because `verified_page` checks that each step lowers the level.
        while !page.is_leaf() {
            let key_prefix = page.key_prefix_of(key)?;
            let index = page.floor_near(key_prefix, 1, page.interpolate(key_prefix))?;
            let child = self.expected_child(page, index);
            if child.shape.level == 0 {
                self.pager.cpu_prefetch(child.page, 1);
                let fraction = page.fraction_in_child(key_prefix, index);
                return Some(InterleavedSearch {
                    key,
                    leaf: child,
                    fraction,
                    page: None,
                    key_prefix: 0,
                    index: 0,
                });
            }
            page = self.pager.verified_page(child)?;
        }
        None
    }
}

impl<'t> InterleavedSearch<'t> {
    /// Reads the leaf's header and prefetches a cell pointer.
    #[inline]
    pub(crate) fn enter(&mut self, pager: &'t Pager) -> bool {
        let Some(page) = pager.verified_page(self.leaf) else { return false };
        let Some(key_prefix) = page.key_prefix_of(self.key) else { return false };
        let index = (self.fraction as usize * page.len()) >> FRACTION_BITS;
        self.page = Some(page);
        self.key_prefix = key_prefix;
        self.index = index;
        prefetch(page.slice(page.pointer_offset(index), 1));
        true
    }

    /// Finds the entry among the cell pointers and prefetches its cell.
    #[inline]
    pub(crate) fn search(&mut self) -> bool {
        let Some(page) = self.page else { return false };
        let Some(index) = page.floor_near(self.key_prefix, 0, self.index) else { return false };
        self.index = index;
        prefetch(page.slice(page.cell_offset(index), 1));
        true
    }

    /// The entry, after all steps.
    #[inline]
    pub(crate) fn found(&self) -> Option<Floor<'t>> {
        self.page.map(|page| Floor { page, index: self.index })
    }
}

impl Page<'_> {
    /// The key prefix that `key` would have in this page. `None` if the key lacks the common prefix, or if that has 8
    /// bytes or more.
    #[inline]
    fn key_prefix_of(self, key: u128) -> Option<u32> {
        let prefix_len = self.common_prefix_len();
        if prefix_len >= size_of::<u64>() {
            return None;
        }
        let prefix_bits = 8 * prefix_len as u32;
        // This keeps the first `prefix_bits` bits of a word. It takes two steps, because a shift by 64 overflows.
        let first_bits = |word: u64| word >> 1 >> (u64::BITS - 1 - prefix_bits);

        let high = (key >> u64::BITS) as u64;
        let low = key as u64;
        let stored = u64_at(self.slice(self.common_prefix_start(), size_of::<u64>()), 0).swap_bytes();
        if first_bits(stored ^ high) != 0 {
            return None;
        }
        let suffix_start = high << prefix_bits | first_bits(low);
        Some((suffix_start >> u32::BITS) as u32)
    }

    /// Like [`Page::floor_number`], if the result is near `guess`. Returns 0 for a key before the entry `from`.
    #[cfg(test)]
    pub(in crate::btree) fn near_number(self, key: u128, from: usize, guess: usize) -> Option<usize> {
        self.floor_near(self.key_prefix_of(key)?, from, guess)
    }

    /// The index that `key_prefix` would have in a branch with evenly distributed separators.
    #[inline]
    fn interpolate(self, key_prefix: u32) -> usize {
        let pointers = self.pointers_start();
        let last = self.len() - 1;
        // The first separator is empty, so the range begins at the second.
        let min = self.key_prefix_at(pointers, last.min(1));
        let max = self.key_prefix_at(pointers, last);
        if key_prefix <= min || max <= min {
            return 0;
        }
        let offset = u64::from(key_prefix.min(max) - min);
        let span = u64::from(max - min);
        1 + (offset * (last as u64 - 1) / span) as usize
    }

    /// Where `key_prefix` lies between the separator `index` and the next one. It is 0 if the branch lacks one of them.
    #[inline]
    fn fraction_in_child(self, key_prefix: u32, index: usize) -> u32 {
        if index == 0 || index + 1 == self.len() {
            return 0;
        }
        let pointers = self.pointers_start();
        let start = self.key_prefix_at(pointers, index);
        let end = self.key_prefix_at(pointers, index + 1);
        ((u64::from(key_prefix - start) << FRACTION_BITS) / u64::from(end - start)) as u32
    }

    /// The last cell whose key prefix is below `key_prefix`, if it is near `guess` and that of the next cell is above.
    /// Cells before `from` count as below everything.
    #[inline]
    fn floor_near(self, key_prefix: u32, from: usize, guess: usize) -> Option<usize> {
        let pointers = self.pointers_start();
        let last = self.len() - 1;
        let mut index = guess.min(last);
        for _ in 0..MAX_STEPS {
            if index >= from && self.key_prefix_at(pointers, index) >= key_prefix {
                index = index.checked_sub(1)?;
            } else if index < last && self.key_prefix_at(pointers, index + 1) <= key_prefix {
                index += 1;
            } else {
                return Some(index);
            }
        }
        None
    }
}
