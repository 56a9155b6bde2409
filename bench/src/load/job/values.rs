//! Values that do not compress, and that can be verified by their key alone.
//!
//! A value is fixed random bytes, XORed with a mask that follows from its key, its length and the nonce at its end.

use std::sync::LazyLock;

/// Each block of a value has a mask of its own, so that nothing repeats.
const BLOCK_BYTES: usize = 4096;
const NONCE_BYTES: usize = 4;
/// A shorter value has no nonce.
const MIN_BYTES_FOR_NONCE: usize = 12;

static NOISE: LazyLock<[u64; BLOCK_BYTES / 8]> =
    LazyLock::new(|| std::array::from_fn(|index| scramble(index as u64 + 1)));

/// Values with another salt are never right, such as those of a removed store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Values {
    pub(crate) salt: u64,
}

impl Values {
    /// A cluster can still have the values of an earlier load.
    pub(crate) const OF_CLUSTERS: Values = Values { salt: 0 };

    pub(crate) fn fill(self, key: &[u8], nonce: u32, value: &mut [u8]) {
        let (body, end) = value.split_at_mut(body_bytes(value.len()));
        end.copy_from_slice(&nonce.to_le_bytes()[..end.len()]);
        let mut mask = self.mask(key, body.len(), end);
        for block in body.chunks_mut(BLOCK_BYTES) {
            let (words, rest) = block.as_chunks_mut::<8>();
            words.iter_mut().zip(&*NOISE).for_each(|(word, noise)| *word = (noise ^ mask).to_le_bytes());
            mask = scramble(mask);
            rest.iter_mut().zip(mask.to_le_bytes()).for_each(|(byte, expected)| *byte = expected);
        }
    }

    pub(crate) fn is_right(self, key: &[u8], value: &[u8]) -> bool {
        let (body, end) = value.split_at(body_bytes(value.len()));
        let mut mask = self.mask(key, body.len(), end);
        body.chunks(BLOCK_BYTES).all(|block| {
            let (words, rest) = block.as_chunks::<8>();
            let pairs = words.iter().zip(&*NOISE);
            let wrong_bits =
                pairs.fold(0, |bits, (word, noise)| bits | (u64::from_le_bytes(*word) ^ noise ^ mask));
            mask = scramble(mask);
            wrong_bits == 0 && rest.iter().zip(mask.to_le_bytes()).all(|(byte, expected)| *byte == expected)
        })
    }

    fn mask(self, key: &[u8], body_bytes: usize, nonce: &[u8]) -> u64 {
        let number = |bytes: &[u8]| bytes.iter().fold(1, |sum, byte| sum << 8 | u64::from(*byte));
        let (words, rest) = key.as_chunks::<8>();
        let first = self.salt ^ number(nonce) << 24 ^ body_bytes as u64;
        let mask =
            words.iter().fold(scramble(first), |mask, word| scramble(mask ^ u64::from_le_bytes(*word)));
        scramble(mask ^ number(rest))
    }
}

fn body_bytes(value_bytes: usize) -> usize {
    if value_bytes < MIN_BYTES_FOR_NONCE { value_bytes } else { value_bytes - NONCE_BYTES }
}

/// SplitMix64's finalizer. Different numbers have different results.
pub(crate) fn scramble(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUES: Values = Values { salt: 7 };

    fn value(key: &[u8], nonce: u32, length: usize) -> Vec<u8> {
        let mut value = vec![0; length];
        VALUES.fill(key, nonce, &mut value);
        value
    }

    #[test]
    fn tells_misplaced_cut_and_changed_values_from_the_right_one() {
        for length in [5, 11, 12, 37, 4100, 4103] {
            let right = value(b"user12345", 3, length);
            assert!(VALUES.is_right(b"user12345", &right));
            assert!(!VALUES.is_right(b"user12346", &right) && !VALUES.is_right(b"usEr12345", &right));
            assert!(!Values { salt: 8 }.is_right(b"user12345", &right));
            assert!(!VALUES.is_right(b"user12345", &right[..length - 1]));
            for at in 0..length {
                let mut changed = right.clone();
                changed[at] ^= 1;
                assert!(!VALUES.is_right(b"user12345", &changed), "byte {at} of {length}");
            }
        }
    }

    #[test]
    fn values_do_not_compress() {
        let all = Vec::from_iter((0..40).flat_map(|nonce| value(b"key", nonce, 10_000)));
        assert!(zstd::bulk::compress(&all, 3).unwrap().len() >= all.len());
    }
}
