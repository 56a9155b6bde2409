//! Value generation.

use std::str::FromStr;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::manifests::{Manifests, POD_BYTES, RUNNING};
use crate::measure::parse_bytes;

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

/// Larger than any request that a server accepts, and not a multiple of a common size, so that values differ.
pub(super) const MAX_VALUE_BYTES: usize = (4 << 20) + 61;

/// Generated pods, or incompressible values that are sliced from one random buffer.
pub(crate) struct Values {
    sizes: ValueSizes,
    noise: Vec<u8>,
    next: usize,
    pods: Option<Pods>,
}

/// Running pods, each of them once.
struct Pods {
    manifests: Manifests,
    count: u64,
    last: Vec<u8>,
}

impl Values {
    pub(crate) fn new(sizes: ValueSizes, mut random: ChaCha8Rng) -> Values {
        // A small buffer stays in the CPU cache, but large values need a large one.
        let bytes = (sizes.max * 4).next_power_of_two().clamp(64 << 10, MAX_VALUE_BYTES) + 61;
        let mut noise = vec![0; bytes];
        random.fill(&mut noise[..]);
        let pods = || Pods { manifests: Manifests::new(random.random()), count: 0, last: Vec::new() };
        Values { sizes, noise, next: 0, pods: sizes.are_pods.then(pods) }
    }

    pub(crate) fn next(&mut self, random: &mut ChaCha8Rng) -> &[u8] {
        if let Some(Pods { manifests, count, last }) = &mut self.pods {
            last.clear();
            manifests.pod(*count, RUNNING, last);
            *count += 1;
            return last;
        }
        let ValueSizes { min, max, .. } = self.sizes;
        let length = if min == max { min } else { random.random_range(min..=max) };
        if self.next + length > self.noise.len() {
            self.next %= 61;
        }
        let value = &mut self.noise[self.next..][..length];
        self.next += length;
        renew(value, random.random());
        value
    }
}

/// Changes random bytes so that a compressor finds none of their earlier contents in them. Cheaper than new ones.
pub(crate) fn renew(bytes: &mut [u8], mask: u64) {
    for word in bytes.as_chunks_mut::<8>().0 {
        *word = (u64::from_ne_bytes(*word) ^ mask).to_ne_bytes();
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn no_part_of_a_value_repeats() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut values = Values::new("256".parse().unwrap(), ChaCha8Rng::seed_from_u64(2));
        let all: Vec<u8> = (0..1000).flat_map(|_| values.next(&mut random).to_vec()).collect();
        let distinct: std::collections::HashSet<_> = all.windows(8).collect();
        assert_eq!(distinct.len(), all.len() - 7);
    }

    #[test]
    fn values_have_the_requested_sizes() {
        for (text, min, max) in
            [("0", 0, 0), ("256", 256, 256), ("10-2000", 10, 2000), ("4194304", 1 << 22, 1 << 22)]
        {
            let sizes: ValueSizes = text.parse().unwrap();
            assert_eq!(sizes, ValueSizes { min, max, are_pods: false });
            let mut random = ChaCha8Rng::seed_from_u64(1);
            let mut values = Values::new(sizes, ChaCha8Rng::seed_from_u64(1));
            let lengths: Vec<usize> = (0..300).map(|_| values.next(&mut random).len()).collect();
            assert!(lengths.iter().all(|length| (min..=max).contains(length)), "{text}");
            assert!(min == max || lengths.iter().any(|length| *length > max / 2), "{text}");
        }
        for wrong in ["", "x", "9-3", "-1", "5000000"] {
            assert!(wrong.parse::<ValueSizes>().is_err(), "{wrong:?}");
        }
    }
}
