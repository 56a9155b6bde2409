//! The distributions of keys and of lengths, with the definitions and the defaults of YCSB.

use std::sync::LazyLock;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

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
    pub(super) count: u64,
    pub(super) zeta: f64,
    pub(super) eta: f64,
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

    use super::*;

    #[test]
    fn has_the_constants_that_ycsb_publishes() {
        assert!((Zipf::new(10_000_000_000).zeta - 26.469_028_201_783_02).abs() < 1e-6);
        assert!((Zipf::new(2).zeta - ZETA_OF_TWO).abs() < 1e-12);
        // The first two keys of every load.
        assert_eq!([0, 1].map(ycsb_hash), [6_284_781_860_667_377_211, 8_517_097_267_634_966_620]);
    }
}
