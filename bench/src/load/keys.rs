//! Key generation.

use core::fmt::NumBuffer;
use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::schedule::Part;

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

// The distributions of keys and of lengths, with the definitions and the defaults of YCSB.

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Distribution {
    /// In order, wrapping around at the end.
    Sequential,
    /// Each key with the same probability.
    Uniform,
    /// A few keys very often, most keys rarely (Zipf's law with exponent 0.99, as in YCSB).
    Zipf,
    /// Like zipf, and the newest keys are the most popular.
    Latest,
    /// The first 20 % of the keys get 80 % of the requests.
    Hotspot,
    /// The probability falls exponentially with the age of a key.
    Exponential,
}

/// The parameters of [`Distribution::Hotspot`] and [`Distribution::Exponential`]: a share of the keys gets a share of the
/// requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skew {
    pub(crate) keys: f64,
    pub(crate) requests: f64,
}

impl Skew {
    pub(crate) const HOTSPOT: Skew = Skew { keys: 0.2, requests: 0.8 };
    pub(crate) const EXPONENTIAL: Skew = Skew { keys: 6.0 / 7.0, requests: 0.95 };

    /// A number below `count`. The hot ones are the lowest.
    pub(super) fn hotspot(self, count: u64, random: &mut ChaCha8Rng) -> u64 {
        let hot = (count as f64 * self.keys) as u64;
        let is_hot = hot == count || (hot > 0 && random.random::<f64>() < self.requests);
        random.random_range(if is_hot { 0..hot } else { hot..count })
    }

    /// An age below `count`. The share of keys is of `space`.
    pub(super) fn exponential(self, space: u64, count: u64, random: &mut ChaCha8Rng) -> u64 {
        let rate = -(1.0 - self.requests).ln() / (space as f64 * self.keys);
        // This equals drawing again until the age is that of an existing key.
        let existing = -(-rate * count as f64).exp_m1();
        ((-(-random.random::<f64>() * existing).ln_1p() / rate) as u64).min(count - 1)
    }
}

/// Numbers in an inclusive range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lengths {
    pub(crate) min: u64,
    pub(crate) max: u64,
    zipf: Option<Zipf>,
}

impl Lengths {
    pub(crate) fn uniform(min: u64, max: u64) -> Lengths {
        Lengths { min, max, zipf: None }
    }

    /// The shortest is the most frequent.
    pub(super) fn zipf(min: u64, max: u64) -> Lengths {
        Lengths { min, max, zipf: Some(Zipf::new(max - min + 1)) }
    }

    pub(super) fn draw(&self, random: &mut ChaCha8Rng) -> u64 {
        match &self.zipf {
            _ if self.min == self.max => self.min,
            Some(zipf) => self.min + zipf.rank(random),
            None => random.random_range(self.min..=self.max),
        }
    }
}

/// Draws Zipf-distributed ranks in constant time (Gray et al., "Quickly generating billion-record synthetic
/// databases").
#[derive(Clone, Copy, Debug)]
pub(crate) struct Zipf {
    count: u64,
    zeta: f64,
    eta: f64,
}

const THETA: f64 = 0.99;
/// 1 / (1 - `THETA`).
const ALPHA: i32 = 100;
/// 1 + 2^-`THETA`.
const ZETA_OF_TWO: f64 = 1.503_477_775_028_359_4;
/// The zeta sum is exact up to this term. An integral gives the rest to eight digits.
const MAX_EXACT_TERMS: u64 = 1_000;

impl Zipf {
    pub(super) fn new(count: u64) -> Zipf {
        let exact = |terms: u64| (1..=terms).map(|rank| (rank as f64).powf(-THETA)).sum::<f64>();
        static FIRST_TERMS: LazyLock<f64> =
            LazyLock::new(|| (1..=MAX_EXACT_TERMS).map(|rank| (rank as f64).powf(-THETA)).sum());
        let integral = |terms: u64| (terms as f64 + 0.5).powf(1.0 - THETA) / (1.0 - THETA);
        let zeta = match count {
            ..=MAX_EXACT_TERMS => exact(count),
            _ => *FIRST_TERMS + integral(count) - integral(MAX_EXACT_TERMS),
        };
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - THETA)) / (1.0 - ZETA_OF_TWO / zeta);
        Zipf { count, zeta, eta }
    }

    /// Rank 0 is the most popular.
    pub(super) fn rank(&self, random: &mut ChaCha8Rng) -> u64 {
        let point: f64 = random.random();
        let rank = match point * self.zeta {
            ..1.0 => 0,
            ..ZETA_OF_TWO => 1,
            _ => (self.count as f64 * (self.eta * point - self.eta + 1.0).powi(ALPHA)) as u64,
        };
        rank.min(self.count - 1)
    }
}

/// YCSB's hash of key numbers and ranks: the absolute value of FNV-1a.
pub(super) fn ycsb_hash(number: u64) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    number.to_le_bytes().into_iter().fold(0xcbf2_9ce4_8422_2325, step).cast_signed().unsigned_abs()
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

    #[test]
    fn has_the_constants_that_ycsb_publishes() {
        assert!((Zipf::new(10_000_000_000).zeta - 26.469_028_201_783_02).abs() < 1e-6);
        assert!((Zipf::new(2).zeta - ZETA_OF_TWO).abs() < 1e-12);
        // The first two keys of every load.
        assert_eq!([0, 1].map(ycsb_hash), [6_284_781_860_667_377_211, 8_517_097_267_634_966_620]);
    }
}
