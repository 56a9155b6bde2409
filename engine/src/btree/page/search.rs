//! The search for a key in one page.
//!
//! A search strips the common prefix from the key, finds the cells that have the key prefix of the rest, and compares
//! only their suffixes. Its result is an *upper bound*: the number of cells whose keys are not above the key.

use std::cmp::Ordering;
use std::hint::select_unpredictable;
use std::ops::Range;

use base::mutants::fault;

use super::Page;
use super::cell::{key_prefix, key_prefix_at, suffix_len};
use super::parts::field;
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

const NUMBER_BYTES: usize = 16;

/// Pages whose keys are big-endian numbers of 16 bytes, as in the bucket `revisions`.
impl Page<'_> {
    /// The key at `index` as a number, if it has 16 bytes.
    #[inline]
    pub(crate) fn number(self, index: usize) -> Option<u128> {
        let cell = self.cell(index);
        let suffix_len = suffix_len(cell);
        if self.common_prefix_len() + suffix_len != NUMBER_BYTES {
            return None;
        }
        let suffix_bits = 8 * suffix_len as u32;
        let suffix = shift_right(leading_number(cell.get(self.suffix_offset()..)?), u128::BITS - suffix_bits);
        Some(self.prefix_number(suffix_bits) | suffix)
    }

    /// The last index from `from` on whose key is not above `key`. The search starts at an interpolated position,
    /// because the keys of `revisions` are nearly evenly distributed.
    #[inline]
    pub(crate) fn floor_number(self, key: u128, from: usize) -> Option<usize> {
        let prefix_len = self.common_prefix_len();
        let len = self.len();
        if prefix_len > NUMBER_BYTES || len <= from {
            return None;
        }
        let last = len - 1;

        // A key without the common prefix lies before or after all keys of the page.
        let suffix_bits = 8 * (NUMBER_BYTES - prefix_len) as u32;
        let prefix = shift_right(self.prefix_number(suffix_bits), suffix_bits);
        match shift_right(key, suffix_bits).cmp(&prefix) {
            Ordering::Less => return None,
            Ordering::Greater => return Some(last),
            Ordering::Equal => {}
        }

        let suffix = shift_left(key, u128::BITS - suffix_bits);
        let wanted = (suffix >> (u128::BITS - u32::BITS)) as u32;
        let pointers = self.pointers();
        let min = key_prefix_at(pointers, from);
        let max = key_prefix_at(pointers, last);
        let guess = if wanted <= min {
            from
        } else if wanted >= max {
            last
        } else {
            from + (u64::from(wanted - min) * (last - from) as u64 / u64::from(max - min)) as usize
        };

        let is_above = |index: usize| match key_prefix_at(pointers, index).cmp(&wanted) {
            Ordering::Equal => self.suffix(index) > &key.to_be_bytes()[prefix_len..],
            order => order == Ordering::Greater,
        };
        let bound = first_above(from, len, guess, is_above);
        if bound > from { Some(bound - 1) } else { None }
    }

    /// The common prefix, followed by `suffix_bits` zeros.
    #[inline(always)]
    fn prefix_number(self, suffix_bits: u32) -> u128 {
        // One load gets the bytes that end with the prefix, and the shift removes those of the header.
        let end = self.header_bytes().len() + self.common_prefix_len();
        let bytes = field(self.header_and_pointers(), end - NUMBER_BYTES);
        shift_left(u128::from_be_bytes(bytes), suffix_bits)
    }
}

/// The first 16 bytes as a number. Missing bytes count as zeros.
#[inline(always)]
fn leading_number(bytes: &[u8]) -> u128 {
    if let Some(number) = bytes.first_chunk() {
        return u128::from_be_bytes(*number);
    }
    let mut padded = [0; NUMBER_BYTES];
    padded[..bytes.len()].copy_from_slice(bytes);
    u128::from_be_bytes(padded)
}

/// The first index in `low..high` for which `is_above` is true, or else `high`. Steps of doubling length from `guess`
/// narrow the range, and a binary search finishes.
#[inline(always)]
fn first_above(mut low: usize, mut high: usize, guess: usize, is_above: impl Fn(usize) -> bool) -> usize {
    let mut step = 1;
    if is_above(guess) {
        high = guess;
        while low < high {
            let probe = high.saturating_sub(step).max(low);
            if !is_above(probe) {
                low = probe + 1;
                break;
            }
            high = probe;
            step *= 2;
        }
    } else {
        low = guess + 1;
        while low < high {
            let probe = (low + step - 1).min(high - 1);
            if is_above(probe) {
                high = probe;
                break;
            }
            low = probe + 1;
            step *= 2;
        }
    }

    while low < high {
        let middle = low.midpoint(high);
        if is_above(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    low
}

/// Unlike `<<`, it accepts a shift by all 128 bits.
#[inline(always)]
fn shift_left(number: u128, bits: u32) -> u128 {
    number.checked_shl(bits).unwrap_or(0)
}

/// Unlike `>>`, it accepts a shift by all 128 bits.
#[inline(always)]
fn shift_right(number: u128, bits: u32) -> u128 {
    number.checked_shr(bits).unwrap_or(0)
}
