//! Pages whose keys are big-endian numbers of 16 bytes, as in the bucket `revisions`.

use std::cmp::Ordering;

use super::Page;

const NUMBER_BYTES: usize = 16;

impl Page<'_> {
    /// The key at `index` as a number, if it has 16 bytes.
    #[inline]
    pub(crate) fn number(self, index: usize) -> Option<u128> {
        let cell = self.cell_offset(index);
        let suffix_len = self.suffix_len_at(cell);
        if self.common_prefix_len() + suffix_len != NUMBER_BYTES {
            return None;
        }
        let suffix_bits = 8 * suffix_len as u32;
        let prefix = shift_right(self.number_at(self.common_prefix_start()), suffix_bits);

        // The 16 bytes that end with the suffix are inside the page, because the header comes before every cell.
        let suffix_end = cell + self.suffix_offset() + suffix_len;
        let suffix_mask = !shift_left(u128::MAX, suffix_bits);
        let suffix = self.number_at(suffix_end.wrapping_sub(NUMBER_BYTES)) & suffix_mask;
        Some(shift_left(prefix, suffix_bits) | suffix)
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
        let prefix = shift_right(self.number_at(self.common_prefix_start()), suffix_bits);
        match shift_right(key, suffix_bits).cmp(&prefix) {
            Ordering::Less => return None,
            Ordering::Greater => return Some(last),
            Ordering::Equal => {}
        }

        let suffix = shift_left(key, u128::BITS - suffix_bits);
        let wanted = (suffix >> (u128::BITS - u32::BITS)) as u32;
        let pointers = self.pointers_start();
        let min = self.key_prefix_at(pointers, from);
        let max = self.key_prefix_at(pointers, last);
        let guess = if wanted <= min {
            from
        } else if wanted >= max {
            last
        } else {
            from + (u64::from(wanted - min) * (last - from) as u64 / u64::from(max - min)) as usize
        };

        let is_above = |index: usize| match self.key_prefix_at(pointers, index).cmp(&wanted) {
            Ordering::Equal => self.suffix(index) > &key.to_be_bytes()[prefix_len..],
            order => order == Ordering::Greater,
        };
        let bound = first_above(from, len, guess, is_above);
        if bound > from { Some(bound - 1) } else { None }
    }

    #[inline(always)]
    fn number_at(self, at: usize) -> u128 {
        u128::from_be_bytes(self.field(at))
    }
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
