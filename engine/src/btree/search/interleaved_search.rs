//! Interleaved searches, which hide memory latency, in a bucket whose keys are 16-byte numbers.
//!
//! A search can miss the CPU cache three times: on the leaf's header, on a slot and on a cell. Each step ends by
//! prefetching what the next step reads. The caller runs one step for all its searches before the next step, so the
//! misses overlap.
//!
//! This is only the fast path: pages that are already verified, and keys that are nearly evenly distributed, as in
//! `revisions`. After `None` or false, the caller falls back to [`BucketView::floor`], which handles all cases and
//! reports errors.

use crate::mmap::prefetch;

use super::read::{BucketView, Floor};
use crate::btree::page::{HEADER_BYTES, Page, SLOT_BYTES, u64_at};
use crate::btree::shared::{ExpectedPage, Shared};
use crate::btree::verified::Trust;

/// Maximum linear steps from the interpolated position.
const NEAR: usize = 8;

/// A search for the entry with the greatest key that is not above `key`.
pub(crate) struct InterleavedSearch<'t> {
    key: u128,
    leaf: ExpectedPage,
    /// The interpolated position in the leaf, in 65536ths.
    fraction: u32,
    /// The leaf once it is known, the key's hint in it, and the index of the entry or the current guess.
    page: Option<Page<'t>>,
    hint: u32,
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
            let hint = page.hint_of(key)?;
            let index = page.near(hint, 1, page.interpolate(hint))?;
            let leaf = self.expected_child(page, index);
            if leaf.level == 0 {
                self.shared.cpu_prefetch(leaf.page, 1);
                let fraction = page.fraction(hint, index);
                return Some(InterleavedSearch { key, leaf, fraction, page: None, hint: 0, index: 0 });
            }
            page = self.shared.verified_page(leaf)?;
        }
        None
    }
}

impl<'t> InterleavedSearch<'t> {
    /// Reads the leaf's header and prefetches a slot.
    #[inline]
    pub(crate) fn enter(&mut self, shared: &'t Shared) -> bool {
        let Some(page) = shared.verified_page(self.leaf) else { return false };
        let Some(hint) = page.hint_of(self.key) else { return false };
        let index = (self.fraction as usize * page.len()) >> 16;
        self.page = Some(page);
        self.hint = hint;
        self.index = index;
        prefetch(page.slice(page.slot_at(index), 1));
        true
    }

    /// Finds the entry among the slots and prefetches its cell.
    #[inline]
    pub(crate) fn search(&mut self) -> bool {
        let Some(page) = self.page else { return false };
        let Some(index) = page.near(self.hint, 0, self.index) else { return false };
        self.index = index;
        prefetch(page.slice(page.cell_at(index), 1));
        true
    }

    /// The entry, after all steps.
    #[inline]
    pub(crate) fn found(&self) -> Option<Floor<'t>> {
        self.page.map(|page| Floor { page, index: self.index })
    }
}

impl Page<'_> {
    fn slot_at(self, index: usize) -> usize {
        self.slots_start() + index * SLOT_BYTES
    }

    /// The hint of `key` in this page; `None` if the key lacks the page's prefix, or if that has 8 bytes or more.
    #[inline]
    fn hint_of(self, key: u128) -> Option<u32> {
        let prefix_len = self.prefix_len();
        if prefix_len >= 8 {
            return None;
        }
        let high = (key >> 64) as u64;
        let low = key as u64;
        // One less than the number of bits after the prefix, because a shift by 64 overflows.
        let suffix_bits = 63 - 8 * prefix_len as u32;
        let first = u64_at(self.slice(self.header() + HEADER_BYTES, 8), 0).swap_bytes();
        if (first ^ high) >> 1 >> suffix_bits != 0 {
            return None;
        }
        Some(((high << (63 - suffix_bits) | low >> 1 >> suffix_bits) >> 32) as u32)
    }

    /// Like [`Page::floor_number`], if the result is near `guess`. Returns 0 for a key before the entry `from`.
    #[cfg(test)]
    pub(in crate::btree) fn near_number(self, key: u128, from: usize, guess: usize) -> Option<usize> {
        self.near(self.hint_of(key)?, from, guess)
    }

    /// The interpolated index of `hint` in a branch.
    #[inline]
    fn interpolate(self, hint: u32) -> usize {
        let slots = self.slot_at(0);
        let last = self.len() - 1;
        let min = self.hint_at(slots, last.min(1));
        let max = self.hint_at(slots, last);
        if hint <= min || max <= min {
            return 0;
        }
        let offset = u64::from(hint.min(max) - min);
        let span = u64::from(max - min);
        1 + (offset * (last as u64 - 1) / span) as usize
    }

    /// The relative position of `hint` between entry `index` and the next one, in 65536ths.
    #[inline]
    fn fraction(self, hint: u32, index: usize) -> u32 {
        if index == 0 || index + 1 == self.len() {
            return 0;
        }
        let slots = self.slot_at(0);
        let min = self.hint_at(slots, index);
        let next = self.hint_at(slots, index + 1);
        ((u64::from(hint - min) << 16) / u64::from(next - min)) as u32
    }

    /// The last entry whose hint is below `hint`, if it is near `guess` and the next entry's hint is above. Entries
    /// before `from` count as below everything.
    #[inline]
    fn near(self, hint: u32, from: usize, guess: usize) -> Option<usize> {
        let slots = self.slot_at(0);
        let last = self.len() - 1;
        let mut index = guess.min(last);
        for _ in 0..NEAR {
            if index >= from && self.hint_at(slots, index) >= hint {
                index = index.checked_sub(1)?;
            } else if index < last && self.hint_at(slots, index + 1) <= hint {
                index += 1;
            } else {
                return Some(index);
            }
        }
        None
    }
}
