//! Open-loop scheduling: each request has an intended start time, whether or not earlier requests have completed.
//!
//! A closed loop stops sending while the server stalls, and so hides the stall (coordinated omission). In an open loop,
//! latency is measured from the intended start, so it includes the time spent waiting behind a stall.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// An endless iterator of intended start times, in ascending order, relative to the start of the run.
#[derive(Clone, Debug)]
pub struct Arrivals {
    /// Draws exponential gaps. Without it, they are fixed.
    random: Option<Box<ChaCha8Rng>>,
    mean_gap_nanos: f64,
    /// A float, so that fractional gaps keep the mean rate. It is precise enough for 100 days.
    next_nanos: f64,
}

impl Arrivals {
    /// Poisson arrivals, as from independent users. The same seed gives the same times.
    ///
    /// # Panics
    ///
    /// If the rate is not a positive number.
    pub fn poisson(per_second: f64, seed: u64) -> Arrivals {
        Arrivals::poisson_of(per_second, ChaCha8Rng::seed_from_u64(seed))
    }

    /// Like [`Arrivals::poisson`], with a dedicated random generator.
    ///
    /// # Panics
    ///
    /// If the rate is not a positive number.
    pub(crate) fn poisson_of(per_second: f64, random: ChaCha8Rng) -> Arrivals {
        let mut arrivals = Arrivals { random: Some(Box::new(random)), ..Arrivals::fixed(per_second) };
        arrivals.next_nanos = arrivals.draw();
        arrivals
    }

    /// One arrival every `1 / per_second` seconds, starting at zero.
    ///
    /// # Panics
    ///
    /// If the rate is not a positive number.
    pub fn fixed(per_second: f64) -> Arrivals {
        assert!(per_second > 0.0 && per_second.is_finite(), "a rate is a positive number: {per_second}");
        Arrivals { random: None, mean_gap_nanos: 1e9 / per_second, next_nanos: 0.0 }
    }

    /// Share `number` (counted from 0) of a fixed rate that is split round-robin into `shares`.
    ///
    /// # Panics
    ///
    /// If the rate is not a positive number, or `shares` is 0.
    pub(crate) fn fixed_share(per_second: f64, shares: usize, number: usize) -> Arrivals {
        Arrivals {
            next_nanos: 1e9 / per_second * number as f64,
            ..Arrivals::fixed(per_second / shares as f64)
        }
    }

    fn draw(&mut self) -> f64 {
        let Some(random) = &mut self.random else { return self.mean_gap_nanos };
        // 1 - u is in (0, 1], so its logarithm is finite.
        -(1.0 - random.random::<f64>()).ln() * self.mean_gap_nanos
    }
}

impl Iterator for Arrivals {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let at = Duration::from_nanos(self.next_nanos.round() as u64);
        self.next_nanos += self.draw();
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_arrivals_keep_the_mean_rate() {
        let starts: Vec<Duration> = Arrivals::fixed(3.0).take(7).collect();
        assert_eq!(starts[0], Duration::ZERO);
        assert_eq!(starts[3], Duration::from_secs(1));
        assert_eq!(starts[6], Duration::from_secs(2));
    }

    #[test]
    fn poisson_has_the_mean_and_the_spread_of_its_rate() {
        let seed = 7;
        let starts: Vec<f64> =
            Arrivals::poisson(1000.0, seed).take(100_000).map(|at| at.as_secs_f64()).collect();
        let gaps: Vec<f64> = starts.windows(2).map(|pair| pair[1] - pair[0]).collect();
        let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;
        assert!((mean - 1e-3).abs() < 2e-5, "mean gap {mean}, seed {seed}");
        // The standard deviation of an exponential distribution equals its mean. A fixed rate would have none.
        assert!((variance.sqrt() - 1e-3).abs() < 3e-5, "deviation {}, seed {seed}", variance.sqrt());
        assert!(gaps.iter().all(|gap| *gap >= 0.0));
    }

    #[test]
    fn the_same_seed_gives_the_same_arrivals() {
        let some = |seed| Arrivals::poisson(50.0, seed).take(100).collect::<Vec<_>>();
        assert_eq!(some(1), some(1));
        assert_ne!(some(1), some(2));
    }
}
