//! Pages whose keys are big-endian numbers of 16 bytes, as in the bucket `revisions`.

use std::cmp::Ordering;

use super::Page;
use super::cell::{key_prefix_at, suffix_len};
use super::parts::field;

const NUMBER_BYTES: usize = 16;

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
