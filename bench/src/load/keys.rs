//! Key generation.

use core::fmt::NumBuffer;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::distributions::{Distribution, Skew, Zipf, ycsb_hash};
use super::part::Part;

/// The format of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum KeyFormat {
    /// `key-` and digits, exactly --key-size bytes long.
    Plain,
    /// Like Kubernetes objects: /registry/pods/NAMESPACE/NAME.
    Kubernetes,
    /// YCSB's `user` and the hash of the number, padded to at least the size.
    #[value(skip)]
    Hashed,
    /// The same with the number itself.
    #[value(skip)]
    Ordered,
}

pub(super) const YCSB_PREFIX: &str = "user";
/// YCSB's zipfian distribution hashes this many ranks onto the keys.
const SCRAMBLED_RANKS: u64 = 10_000_000_000;

/// The prefix of all objects of Kubernetes.
const REGISTRY: &str = "/registry/";
/// The prefix of plain keys, if that leaves room for `MIN_DIGITS`.
const PLAIN: &str = "key-";
const MIN_DIGITS: usize = 12;
const NAMESPACES: u64 = 97;
/// Gives consecutive numbers unrelated names, like the names that a controller generates.
const NAME_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
const INVERSE_NAME_FACTOR: u64 = 0xf1de_83e1_9937_733d;
const _: () = assert!(NAME_FACTOR.wrapping_mul(INVERSE_NAME_FACTOR) == 1);

impl KeyFormat {
    /// The smallest key size that gives `space` distinct keys.
    pub(crate) fn min_bytes(space: u64) -> usize {
        (space.max(2) - 1).ilog10() as usize + 1
    }

    /// Replaces the contents of `into` with key `number`.
    pub(crate) fn write(self, number: u64, size: usize, into: &mut Vec<u8>) {
        into.clear();
        match self {
            // `write!` pads one character at a time, which is several times slower.
            KeyFormat::Plain | KeyFormat::Hashed | KeyFormat::Ordered => {
                let number = if self == KeyFormat::Hashed { ycsb_hash(number) } else { number };
                let mut buffer = NumBuffer::new();
                let digits = number.format_into(&mut buffer).as_bytes();
                into.extend_from_slice(self.prefix(size).as_bytes());
                into.resize(size.saturating_sub(digits.len()).max(into.len()), b'0');
                into.extend_from_slice(digits);
            }
            KeyFormat::Kubernetes => {
                let name = number.wrapping_mul(NAME_FACTOR);
                write!(into, "{REGISTRY}pods/namespace-{:02}/pod-{name:016x}", number % NAMESPACES)
                    .expect("writing to a Vec cannot fail");
            }
        }
    }

    /// The prefix of all keys. Short plain keys have none.
    pub(crate) fn prefix(self, size: usize) -> &'static str {
        match self {
            KeyFormat::Plain if size >= PLAIN.len() + MIN_DIGITS => PLAIN,
            KeyFormat::Plain => "",
            KeyFormat::Kubernetes => REGISTRY,
            KeyFormat::Hashed | KeyFormat::Ordered => YCSB_PREFIX,
        }
    }

    /// Whether a load with this format writes `key`, for some key size and key space.
    pub(crate) fn generates(self, key: &[u8]) -> bool {
        match self {
            KeyFormat::Plain => {
                let digits = key.strip_prefix(PLAIN.as_bytes()).filter(|digits| digits.len() >= MIN_DIGITS);
                digits.unwrap_or(key).iter().all(u8::is_ascii_digit)
            }
            KeyFormat::Hashed | KeyFormat::Ordered => {
                let digits = key.strip_prefix(YCSB_PREFIX.as_bytes());
                digits.is_some_and(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
            }
            KeyFormat::Kubernetes => {
                let name = key.last_chunk::<16>().and_then(|name| str::from_utf8(name).ok());
                name.and_then(|name| u64::from_str_radix(name, 16).ok()).is_some_and(|name| {
                    let mut generated = Vec::new();
                    self.write(name.wrapping_mul(INVERSE_NAME_FACTOR), 0, &mut generated);
                    generated == key
                })
            }
        }
    }
}

#[derive(Clone)]
pub(crate) struct Keys {
    key_format: KeyFormat,
    size: usize,
    pub(super) space: u64,
    /// The key space, and the keys that were inserted after it.
    count: u64,
    choice: Choice,
    part: Part,
}

#[derive(Clone)]
pub(super) enum Choice {
    /// The counter is shared by all threads.
    Sequential(Arc<AtomicU64>),
    Uniform,
    Zipf {
        zipf: Zipf,
        /// Coprime with the size of the key space, so multiplying by it maps distinct ranks to distinct keys.
        stride: u64,
    },
    /// YCSB's zipfian distribution, over keys of which some do not exist yet.
    Scrambled {
        zipf: Zipf,
        keys: u64,
    },
    Latest(Zipf),
    Hotspot(Skew),
    Exponential(Skew),
}

impl Choice {
    pub(super) fn scrambled(keys: u64) -> Choice {
        Choice::Scrambled { zipf: Zipf::new(SCRAMBLED_RANKS), keys }
    }
}

impl Keys {
    /// Keys are numbered from 0 to `space - 1`. Clones share the position of the sequential distribution.
    pub(crate) fn new(key_format: KeyFormat, size: usize, space: u64, distribution: Distribution) -> Keys {
        let choice = match distribution {
            Distribution::Sequential => Choice::Sequential(Arc::default()),
            Distribution::Uniform => Choice::Uniform,
            Distribution::Zipf => Choice::Zipf { zipf: Zipf::new(space), stride: stride(space) },
            Distribution::Latest => Choice::Latest(Zipf::new(space)),
            Distribution::Hotspot => Choice::Hotspot(Skew::HOTSPOT),
            Distribution::Exponential => Choice::Exponential(Skew::EXPONENTIAL),
        };
        Keys { key_format, size, space, count: space, choice, part: Part::WHOLE }
    }

    pub(super) fn with(self, choice: Choice) -> Keys {
        Keys { choice, ..self }
    }

    /// The keys below `count` exist. As in YCSB, only some distributions choose those beyond the key space.
    pub(super) fn grow(&mut self, count: u64) {
        if count > self.count {
            self.count = count;
            if let Choice::Latest(zipf) = &mut self.choice {
                *zipf = Zipf::new(count);
            }
        }
    }

    /// Leaves out the sequential keys of the other parts.
    pub(crate) fn of_part(self, part: Part) -> Keys {
        Keys { part, ..self }
    }

    /// The first of the next `count` consecutive keys. Sequential groups do not overlap.
    pub(crate) fn first_of(&self, count: u64, random: &mut ChaCha8Rng) -> u64 {
        self.number(random) * if matches!(self.choice, Choice::Sequential(_)) { count } else { 1 }
    }

    /// The number of the next key.
    pub(crate) fn number(&self, random: &mut ChaCha8Rng) -> u64 {
        match &self.choice {
            Choice::Sequential(next) => {
                let own = next.fetch_add(1, Ordering::Relaxed) % self.part.share(self.space).max(1);
                self.part.position(own) % self.space
            }
            Choice::Uniform => random.random_range(0..self.space),
            // Scatter the popular keys over the key space.
            Choice::Zipf { zipf, stride } => {
                let number = u128::from(zipf.rank(random)) * u128::from(*stride) % u128::from(self.space);
                number as u64
            }
            Choice::Scrambled { zipf, keys } => loop {
                let number = ycsb_hash(zipf.rank(random)) % keys;
                if number < self.count {
                    break number;
                }
            },
            Choice::Latest(zipf) => self.count - 1 - zipf.rank(random),
            Choice::Hotspot(skew) => skew.hotspot(self.space, random),
            Choice::Exponential(skew) => self.count - 1 - skew.exponential(self.space, self.count, random),
        }
    }

    /// Replaces the contents of `into` with key `number`.
    pub(crate) fn write(&self, number: u64, into: &mut Vec<u8>) {
        self.key_format.write(number, self.size, into);
    }

    pub(super) fn key(&self, number: u64) -> Vec<u8> {
        let mut key = Vec::new();
        self.write(number, &mut key);
        key
    }
}

/// A number near the golden section of `space` that is coprime with it.
fn stride(space: u64) -> u64 {
    let from = ((space as f64 * 0.618) as u64).max(1);
    let common_divisor = |mut a: u64, mut b: u64| {
        while b != 0 {
            (a, b) = (b, a % b);
        }
        a
    };
    (from..).find(|stride| common_divisor(*stride, space) == 1).expect("a coprime number exists")
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::SeedableRng;

    use super::*;

    fn numbers(distribution: Distribution, space: u64, count: usize) -> Vec<u64> {
        let seed = 11;
        println!("seed {seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let keys = Keys::new(KeyFormat::Plain, 16, space, distribution);
        (0..count).map(|_| keys.number(&mut random)).collect()
    }

    #[test]
    fn sequential_keys_wrap_and_share_a_counter() {
        assert_eq!(numbers(Distribution::Sequential, 3, 7), [0, 1, 2, 0, 1, 2, 0]);
        let mut random = ChaCha8Rng::seed_from_u64(0);
        let one = Keys::new(KeyFormat::Plain, 16, 10, Distribution::Sequential);
        let other = one.clone();
        assert_eq!([one.number(&mut random), other.number(&mut random), one.number(&mut random)], [0, 1, 2]);
    }

    #[test]
    fn uniform_keys_are_evenly_distributed() {
        let mut counts = BTreeMap::new();
        for number in numbers(Distribution::Uniform, 10, 10_000) {
            *counts.entry(number).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 10);
        assert!(counts.values().all(|count| (850..1150).contains(count)), "{counts:?}");
    }

    #[test]
    fn zipf_keys_follow_the_expected_frequencies() {
        let (space, count) = (1000, 100_000);
        let mut counts = BTreeMap::new();
        for number in numbers(Distribution::Zipf, space, count) {
            assert!(number < space);
            *counts.entry(number).or_insert(0usize) += 1;
        }
        let mut sorted: Vec<usize> = counts.values().copied().collect();
        sorted.sort_unstable_by(|a, b| b.cmp(a));
        let zeta: f64 = (1..=space).map(|rank| (rank as f64).powf(-0.99)).sum();
        for rank in [1, 2] {
            let expected = count as f64 * (rank as f64).powf(-0.99) / zeta;
            let found = sorted[rank - 1] as f64;
            assert!((found / expected - 1.0).abs() < 0.06, "rank {rank}: {found} of {expected}");
        }
        // Most keys are rare, but are still chosen at least once.
        assert!(counts.len() > 800, "{}", counts.len());
    }

    #[test]
    fn plain_keys_are_padded_numbers() {
        for number in [0, 9, 10, 123_456, u64::MAX] {
            for (size, expected) in
                [(1, format!("{number}")), (6, format!("{number:06}")), (16, format!("key-{number:012}"))]
            {
                let mut key = b"earlier".to_vec();
                KeyFormat::Plain.write(number, size, &mut key);
                assert_eq!(key, expected.as_bytes());
            }
        }
    }

    #[test]
    fn keys_are_unique_and_of_the_requested_size() {
        for (key_format, size) in [
            (KeyFormat::Plain, 6),
            (KeyFormat::Plain, 16),
            (KeyFormat::Plain, 200),
            (KeyFormat::Kubernetes, 0),
        ] {
            let mut seen = BTreeSet::new();
            for number in 0..2000 {
                let mut key = Vec::new();
                key_format.write(number, size, &mut key);
                assert!(size == 0 || key.len() == size, "{key_format:?} {size}");
                assert!(key_format.generates(&key) && seen.insert(key));
            }
        }
        assert_eq!(KeyFormat::min_bytes(1), 1);
        assert_eq!(KeyFormat::min_bytes(1000), 3);
        assert_eq!(KeyFormat::min_bytes(1001), 4);
    }
}
