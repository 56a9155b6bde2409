//! The search for a key in one page.
//!
//! A search strips the common prefix from the key, finds the cells that have the key prefix of the rest, and compares
//! only their suffixes. Its result is an *upper bound*: the number of cells whose keys are not above the key.

use std::cmp::Ordering;
use std::hint::select_unpredictable;
use std::ops::Range;

use base::mutants::fault;

use super::Page;
use super::cell::{key_prefix, key_prefix_at};
use crate::short_bytes::{is_equal, strip_prefix};

impl Page<'_> {
    /// In a leaf: the index of `key`, or else the index at which it would be inserted.
    #[inline]
    pub(crate) fn search(self, key: &[u8]) -> Result<usize, usize> {
        self.search_near(key, None)
    }

    /// Like [`Page::search`], and faster if `guess` is the upper bound of `key`.
    #[inline]
    pub(crate) fn search_near(self, key: &[u8], guess: Option<usize>) -> Result<usize, usize> {
        let suffix = match self.strip_common_prefix(key) {
            Ok(suffix) => suffix,
            Err(Ordering::Less) => return Err(0),
            Err(_) => return Err(self.len()),
        };
        if let Some(bound) = guess
            && (1..=self.len()).contains(&bound)
            && is_equal(self.suffix(bound - 1), suffix)
        {
            return Ok(bound - 1);
        }
        let bound = self.upper_bound_near(suffix, 0, guess);
        let is_found = bound > 0 && is_equal(self.suffix(bound - 1), suffix);
        if is_found { Ok(bound - 1) } else { Err(bound) }
    }

    /// In a leaf: the index of the first key that is not below `key`.
    #[inline]
    pub(crate) fn lower_bound(self, key: &[u8]) -> usize {
        match self.search(key) {
            Ok(index) | Err(index) => index,
        }
    }

    /// In a branch: the index of the child that covers `key`.
    #[inline]
    pub(crate) fn child_for(self, key: &[u8]) -> usize {
        self.child_near(key, None)
    }

    /// Like [`Page::child_for`], and faster if `guess` is one more than the result.
    #[inline]
    pub(crate) fn child_near(self, key: &[u8], guess: Option<usize>) -> usize {
        match self.strip_common_prefix(key) {
            // The first separator covers all smaller keys, so the search begins at the second.
            Ok(suffix) => self.upper_bound_near(suffix, 1, guess) - 1,
            Err(Ordering::Less) => 0,
            Err(_) => self.len().saturating_sub(1),
        }
    }

    /// A guess for [`Page::search_near`], and whether the leaf probably has `key`. It reads no cell if at most one has
    /// the key prefix of `key`.
    #[inline]
    pub(crate) fn guess_bound(self, key: &[u8]) -> (usize, bool) {
        let Ok(suffix) = self.strip_common_prefix(key) else { return (0, false) };
        let candidates = self.same_key_prefix(suffix, 0);
        if candidates.end <= candidates.start + 1 {
            return (candidates.end, !candidates.is_empty());
        }
        let bound = self.bisect(suffix, candidates);
        (bound, bound > 0 && is_equal(self.suffix(bound - 1), suffix))
    }

    /// The suffix of `key` in this page. If the key lacks the common prefix, the error is its order against that.
    #[inline(always)]
    pub(crate) fn strip_common_prefix(self, key: &[u8]) -> Result<&[u8], Ordering> {
        let prefix = self.common_prefix();
        strip_prefix(key, prefix).ok_or_else(|| key.cmp(prefix))
    }

    /// Like [`Page::upper_bound`]. A correct guess needs only the comparisons with its two neighbors.
    #[inline(always)]
    fn upper_bound_near(self, suffix: &[u8], from: usize, guess: Option<usize>) -> usize {
        if let Some(guess) = guess
            && (from..=self.len()).contains(&guess)
        {
            let wanted = key_prefix(suffix);
            let pointers = self.pointers();
            let is_above = |index: usize| match key_prefix_at(pointers, index).cmp(&wanted) {
                Ordering::Equal => self.suffix(index) > suffix,
                order => order == Ordering::Greater,
            };
            let is_not_too_high = guess == from || !is_above(guess - 1);
            let is_bound = is_not_too_high && (guess == self.len() || is_above(guess));
            fault!(ShortcutFault::TrustsIndex, let is_bound = true);
            if is_bound {
                return guess;
            }
        }
        self.upper_bound(suffix, from)
    }

    /// The first index from `from` on whose suffix is greater than `suffix`.
    fn upper_bound(self, suffix: &[u8], from: usize) -> usize {
        let candidates = self.same_key_prefix(suffix, from);
        self.bisect(suffix, candidates)
    }

    /// The indexes from `from` on that have the key prefix of `suffix`. The loop runs a binary search for each end. It
    /// does not branch on a comparison, because the CPU could not predict that.
    #[inline(always)]
    pub(crate) fn same_key_prefix(self, suffix: &[u8], from: usize) -> Range<usize> {
        let wanted = key_prefix(suffix);
        let pointers = self.pointers();
        let mut low = from;
        let mut high = from;
        let mut size = self.len().saturating_sub(from);
        while size > 0 {
            let step = size.div_ceil(2);
            size /= 2;
            low += select_unpredictable(key_prefix_at(pointers, low + size) < wanted, step, 0);
            high += select_unpredictable(key_prefix_at(pointers, high + size) <= wanted, step, 0);
        }
        low..high
    }

    /// The first of the `candidates` whose suffix is greater than `suffix`, or else their end.
    #[inline(always)]
    fn bisect(self, suffix: &[u8], candidates: Range<usize>) -> usize {
        let Range { start: mut low, end: mut high } = candidates;
        while low < high {
            let middle = low.midpoint(high);
            if self.suffix(middle) > suffix {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        low
    }
}
