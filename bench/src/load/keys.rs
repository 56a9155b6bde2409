//! Key generation.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::schedule::Part;

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Distribution {
    /// In order, wrapping around at the end.
    Sequential,
    /// Each key with the same probability.
    Uniform,
    /// A few keys very often, most keys rarely (Zipf's law with exponent 0.99, as in YCSB).
    Zipf,
}

/// The format of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum KeyFormat {
    /// `key-` and digits, exactly --key-size bytes long.
    Plain,
    /// Like Kubernetes objects: /registry/pods/NAMESPACE/NAME.
    Kubernetes,
}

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
            KeyFormat::Plain => {
                let prefix = self.prefix(size);
                into.extend_from_slice(prefix.as_bytes());
                into.resize(size.max(prefix.len() + number.max(1).ilog10() as usize + 1), b'0');
                let (mut rest, mut end) = (number, into.len());
                while rest > 0 {
                    end -= 1;
                    into[end] += (rest % 10) as u8;
                    rest /= 10;
                }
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
        }
    }

    /// Whether a load with this format writes `key`, for some key size and key space.
    pub(crate) fn generates(self, key: &[u8]) -> bool {
        match self {
            KeyFormat::Plain => {
                let digits = key.strip_prefix(PLAIN.as_bytes()).filter(|digits| digits.len() >= MIN_DIGITS);
                digits.unwrap_or(key).iter().all(u8::is_ascii_digit)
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
    space: u64,
    choice: Choice,
    part: Part,
}

#[derive(Clone)]
enum Choice {
    /// The counter is shared by all threads.
    Sequential(Arc<AtomicU64>),
    Uniform,
    Zipf {
        zipf: Zipf,
        /// Coprime with the size of the key space, so multiplying by it maps distinct ranks to distinct keys.
        stride: u64,
    },
}

impl Keys {
    /// Keys are numbered from 0 to `space - 1`. `counter` is the position of the sequential distribution.
    pub(crate) fn new(
        key_format: KeyFormat,
        size: usize,
        space: u64,
        distribution: Distribution,
        counter: &Arc<AtomicU64>,
    ) -> Keys {
        let choice = match distribution {
            Distribution::Sequential => Choice::Sequential(counter.clone()),
            Distribution::Uniform => Choice::Uniform,
            Distribution::Zipf => Choice::Zipf { zipf: Zipf::new(space), stride: stride(space) },
        };
        Keys { key_format, size, space, choice, part: Part::WHOLE }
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
        }
    }

    /// The next key number, wrapping around at the end.
    pub(crate) fn after(&self, number: u64) -> u64 {
        (number + 1) % self.space
    }

    /// Replaces the contents of `into` with key `number`.
    pub(crate) fn write(&self, number: u64, into: &mut Vec<u8>) {
        self.key_format.write(number % self.space, self.size, into);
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

/// Draws Zipf-distributed ranks in constant time (Gray et al., "Quickly generating billion-record synthetic
/// databases").
#[derive(Clone, Copy, Debug)]
struct Zipf {
    space: f64,
    alpha: f64,
    zeta: f64,
    eta: f64,
}

const THETA: f64 = 0.99;
/// The zeta sum is exact up to this term. An integral approximates the rest closely enough.
const MAX_EXACT_TERMS: u64 = 100_000;

impl Zipf {
    fn new(space: u64) -> Zipf {
        let zeta = |n: u64| {
            let exact: f64 = (1..=n.min(MAX_EXACT_TERMS)).map(|rank| (rank as f64).powf(-THETA)).sum();
            let tail = |x: f64| x.powf(1.0 - THETA) / (1.0 - THETA);
            exact + if n > MAX_EXACT_TERMS { tail(n as f64) - tail(MAX_EXACT_TERMS as f64) } else { 0.0 }
        };
        let (n, whole) = (space as f64, zeta(space));
        let eta = (1.0 - (2.0 / n).powf(1.0 - THETA)) / (1.0 - zeta(2) / whole);
        Zipf { space: n, alpha: 1.0 / (1.0 - THETA), zeta: whole, eta }
    }

    /// Rank 0 is the most popular.
    fn rank(&self, random: &mut ChaCha8Rng) -> u64 {
        let u: f64 = random.random();
        let scaled = u * self.zeta;
        if scaled < 1.0 {
            return 0;
        }
        if scaled < 1.0 + 0.5f64.powf(THETA) {
            return 1;
        }
        let rank = (self.space * (self.eta * u - self.eta + 1.0).powf(self.alpha)) as u64;
        rank.min(self.space as u64 - 1)
    }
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
        let keys = Keys::new(KeyFormat::Plain, 16, space, distribution, &Arc::default());
        (0..count).map(|_| keys.number(&mut random)).collect()
    }

    #[test]
    fn sequential_keys_wrap_and_share_a_counter() {
        assert_eq!(numbers(Distribution::Sequential, 3, 7), [0, 1, 2, 0, 1, 2, 0]);
        let counter = Arc::default();
        let mut random = ChaCha8Rng::seed_from_u64(0);
        let make = || Keys::new(KeyFormat::Plain, 16, 10, Distribution::Sequential, &counter);
        let (one, other) = (make(), make());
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
        let zeta: f64 = (1..=space).map(|rank| (rank as f64).powf(-THETA)).sum();
        for rank in [1, 2] {
            let expected = count as f64 * (rank as f64).powf(-THETA) / zeta;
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
