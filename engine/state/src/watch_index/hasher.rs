//! A hash function with one multiplication for eight bytes, for the lookups that each event makes.
//!
//! `foldhash` saves about 4 ns for a key of 60 bytes, which is not worth another crate in the library's build.

use std::hash::{BuildHasher, Hasher, RandomState};

/// Digits of pi and of the golden ratio.
const PI: u64 = 0x243f_6a88_85a3_08d3;
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Builds hashers. The default has random keys, so that a client cannot choose colliding input.
#[derive(Clone, Copy, Debug)]
pub struct FoldedMultiply {
    state: u64,
    multiplier: u64,
}

impl FoldedMultiply {
    /// For uses in which collisions do no harm.
    pub const FIXED: FoldedMultiply = FoldedMultiply { state: PI, multiplier: GOLDEN };
}

impl Default for FoldedMultiply {
    fn default() -> Self {
        let random = RandomState::new();
        FoldedMultiply { state: random.hash_one(0_u8), multiplier: random.hash_one(1_u8) | 1 }
    }
}

impl BuildHasher for FoldedMultiply {
    type Hasher = Self;

    #[inline]
    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for FoldedMultiply {
    /// Pads the bytes with zeros, so the caller must hash their length too, as slices do.
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let last_word = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            self.write_u64(last_word);
        }
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        self.state = fold(self.state ^ word, self.multiplier);
    }

    #[inline]
    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        fold(self.state, GOLDEN)
    }
}

/// Multiplies, and combines the two halves of the product.
#[inline]
fn fold(one: u64, other: u64) -> u64 {
    let product = u128::from(one) * u128::from(other);
    let high = (product >> 64) as u64;
    let low = product as u64;
    high ^ low
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn similar_keys_spread_over_the_buckets() {
        let hasher = FoldedMultiply::FIXED;
        let of_keys = (0..4096).map(|number| hasher.hash_one(format!("/registry/{number:09}").as_bytes()));
        let of_ids = (0..4096_i64).map(|id| hasher.hash_one(id << 32));
        for hashes in [Vec::from_iter(of_keys), Vec::from_iter(of_ids)] {
            // Random hashes fill about 2,590.
            let buckets = BTreeSet::from_iter(hashes.iter().map(|hash| hash % 4096));
            assert!(buckets.len() > 2400, "{}", buckets.len());
        }
    }
}
