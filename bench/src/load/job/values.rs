//! Values that do not compress, and that can be verified by their key alone.
//!
//! A value is fixed random bytes, XORed with a mask that follows from its key, its length and the nonce at its end.

use std::str::FromStr;
use std::sync::LazyLock;

use crate::load::manifests::POD_BYTES;
use crate::measure::parse_bytes;

/// Each block of a value has a mask of its own, so that nothing repeats.
const BLOCK_BYTES: usize = 4096;
const NONCE_BYTES: usize = 4;
/// A shorter value has no nonce.
const MIN_BYTES_FOR_NONCE: usize = 12;
const CACHE_LINE_BYTES: usize = 64;
/// It is odd, so different words have different products.
const KEY_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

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
        fetch(value);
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
        let add = |mask: u64, word: u64| (mask ^ word).wrapping_mul(KEY_FACTOR).rotate_left(32);
        let short = || key.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let last = key.last_chunk().map_or_else(short, |word| u64::from_le_bytes(*word));
        let words = key.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let of_key = add(words.fold(add(self.salt, key.len() as u64), add), last);
        let nonce = nonce.first_chunk().map_or(0, |nonce| u32::from_le_bytes(*nonce));
        scramble(of_key ^ u64::from(nonce) << 32 ^ body_bytes as u64)
    }
}

/// A store can return bytes that it has not touched. This waits for the first cache lines of them together, and a profile
/// shows that wait apart from the verification.
#[inline(never)]
fn fetch(value: &[u8]) {
    let lines = value[..value.len().min(BLOCK_BYTES)].chunks(CACHE_LINE_BYTES);
    std::hint::black_box(lines.fold(value.last().copied().unwrap_or(0), |sum, line| sum ^ line[0]));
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

/// An inclusive range of value sizes, all equally likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValueSizes {
    pub(crate) min: usize,
    pub(crate) max: usize,
    /// The values are generated pods, which have their own sizes in this range.
    pub(crate) are_pods: bool,
}

impl FromStr for ValueSizes {
    type Err = String;

    fn from_str(text: &str) -> Result<ValueSizes, String> {
        if text == "pods" {
            return Ok(ValueSizes { min: POD_BYTES.0, max: POD_BYTES.1, are_pods: true });
        }
        let wrong = || "give a number of bytes, or a range such as 64-1024, or pods".to_owned();
        let (min, max) = text.split_once('-').unwrap_or((text, text));
        let whole = |bytes: f64| (bytes.fract() == 0.0).then_some(bytes as usize);
        let number =
            |text: &str| text.parse().ok().or_else(|| parse_bytes(text).and_then(whole)).ok_or_else(wrong);
        let sizes = ValueSizes { min: number(min)?, max: number(max)?, are_pods: false };
        if sizes.min > sizes.max {
            return Err(wrong());
        }
        if sizes.max > MAX_VALUE_BYTES {
            return Err(format!("no value may be larger than {MAX_VALUE_BYTES} bytes"));
        }
        Ok(sizes)
    }
}

impl std::fmt::Display for ValueSizes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.min == self.max { write!(f, "{}", self.min) } else { write!(f, "{}-{}", self.min, self.max) }
    }
}

/// Larger than any request that a server accepts.
pub(crate) const MAX_VALUE_BYTES: usize = (4 << 20) + 61;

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
    fn no_part_of_a_value_repeats() {
        let all = Vec::from_iter((0..1000).flat_map(|nonce| value(b"key", scramble(nonce) as u32, 256)));
        let distinct: std::collections::HashSet<_> = all.windows(8).collect();
        assert_eq!(distinct.len(), all.len() - 7);
    }

    #[test]
    fn values_do_not_compress() {
        let all = Vec::from_iter((0..40).flat_map(|nonce| value(b"key", nonce, 10_000)));
        assert!(zstd::bulk::compress(&all, 3).unwrap().len() >= all.len());
    }
}
