//! The results of `endure`, and how they follow from the progress of a load over time.

mod show;

use serde::{Deserialize, Serialize};

pub(crate) use show::{lines, section};

/// SNIA's Solid State Storage Performance Test Specification: in a steady state, five rounds differ by at most 20 % of
/// their mean, and their line of best fit changes by at most 10 %.
const ROUNDS: usize = 5;
const MAX_RANGE: f64 = 0.2;
const MAX_TREND: f64 = 0.1;
/// A rate below this multiple of another may belong to the same steady state.
pub(crate) const MIN_FALL: f64 = 1.25;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Endurance {
    pub(crate) loads: Vec<LoadResult>,
    pub(crate) wear: Vec<Wear>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Load {
    /// Durable writes of 1 MiB, which use up an SLC cache or a credit of throughput.
    Bytes,
    /// Durable writes of 4 KiB, which use up a credit of operations.
    Syncs,
}

impl Load {
    pub(crate) fn write_bytes(self) -> u64 {
        match self {
            Load::Bytes => 1 << 20,
            Load::Syncs => 4 << 10,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoadResult {
    pub(crate) load: Load,
    pub(crate) writers: usize,
    pub(crate) level: Level,
    pub(crate) recovery: Option<Recovery>,
    pub(crate) samples: Vec<Sample>,
}

/// Taken when a write completes, so that rates are exact even with few writes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Since the start of the load, like the next two.
    pub(crate) seconds: f64,
    pub(crate) writes: f64,
    pub(crate) latency_sum_us: f64,
    /// Since the previous sample.
    pub(crate) longest_us: f64,
}

/// Where a load ended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Level {
    pub(crate) writes_per_second: f64,
    pub(crate) steady: bool,
    /// The last sample at a higher rate.
    pub(crate) fall: Option<Sample>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Recovery {
    pub(crate) rest_seconds: f64,
    /// The part of the credit that was back.
    pub(crate) share: f64,
    /// If not, the budget or the time ended before the credit, and `share` is a lower bound.
    pub(crate) complete: bool,
}

/// What a program writes under the load of the verdict.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Wear {
    pub(crate) program: String,
    pub(crate) gigabytes_per_day: f64,
    /// If not, the file system's metadata is missing.
    pub(crate) counted_by_device: bool,
    pub(crate) years: Option<f64>,
}

impl Sample {
    /// The writes beyond those that `rate` allows.
    pub(crate) fn credit(&self, rate: f64) -> f64 {
        self.writes - rate * self.seconds
    }
}

impl Level {
    /// `round` is in seconds.
    pub(crate) fn of(samples: &[Sample], round: f64) -> Level {
        let end = last(samples).seconds;
        let (mean, window) = (rate(samples, 0.0, end), end - ROUNDS as f64 * round);
        // The writes are furthest ahead of their mean rate where the rate falls below it.
        let ahead = samples.iter().max_by(|one, other| one.credit(mean).total_cmp(&other.credit(mean)));
        let fall = ahead.copied().filter(|at| {
            let after = rate(samples, at.seconds.max(window), end);
            // A smaller credit may be only the time between two stalls.
            let is_large = at.credit(MIN_FALL * after) > 0.0 && at.credit(after) > after * round / 2.0;
            is_large && at.seconds + round <= end
        });
        let since = fall.map_or(0.0, |at| at.seconds);
        let start = |number: usize| window + number as f64 * round;
        let steady =
            since <= window && is_steady(std::array::from_fn(|n| rate(samples, start(n), start(n + 1))));
        Level { writes_per_second: rate(samples, since.max(window), end), steady, fall }
    }
}

fn is_steady(rates: [f64; ROUNDS]) -> bool {
    let mean = rates.iter().sum::<f64>() / ROUNDS as f64;
    let range = rates.into_iter().fold(0.0, f64::max) - rates.into_iter().fold(f64::MAX, f64::min);
    // The slope of least squares, over the four steps.
    let trend = 4.0 * (2.0 * (rates[4] - rates[0]) + rates[3] - rates[1]) / 10.0;
    range <= MAX_RANGE * mean && trend.abs() <= MAX_TREND * mean
}

pub(crate) fn last(samples: &[Sample]) -> Sample {
    samples.last().copied().unwrap_or_default()
}

/// The writes a second between two times.
pub(crate) fn rate(samples: &[Sample], from: f64, to: f64) -> f64 {
    let writes_at = |seconds: f64| {
        let (earlier, later) = samples.split_at(samples.partition_point(|sample| sample.seconds <= seconds));
        let before = last(earlier);
        let slope = later.first().map(|next| (next.writes - before.writes) / (next.seconds - before.seconds));
        before.writes + slope.unwrap_or(0.0) * (seconds - before.seconds)
    };
    if to > from { (writes_at(to) - writes_at(from)) / (to - from) } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The level at which `endure` stops on a disk that has these rates, each for so many seconds.
    fn level(rates: &[(f64, usize)]) -> Level {
        let mut samples = Vec::new();
        for rate in rates.iter().flat_map(|&(rate, seconds)| std::iter::repeat_n(rate, seconds)) {
            let before = last(&samples);
            samples.push(Sample { seconds: before.seconds + 1.0, writes: before.writes + rate, ..before });
            if let Level { steady: true, fall: Some(_), .. } = Level::of(&samples, 10.0) {
                break;
            }
        }
        Level::of(&samples, 10.0)
    }

    #[test]
    fn finds_the_size_and_the_rate_of_small_and_large_falls() {
        for (seconds, after) in [(30, 2000.0), (300, 100.0), (2, 15.0), (300, 15.0)] {
            let found = level(&[(3000.0, seconds), (after, 100)]);
            assert_eq!(found.fall.unwrap().writes, 3000.0 * seconds as f64);
            assert_eq!((found.writes_per_second, found.steady), (after, true));
        }
    }

    #[test]
    fn stalls_and_small_changes_are_no_fall() {
        let periodic = [(100.0, 6), (0.1, 4)].repeat(20);
        let single = [(100.0, 60), (0.1, 20), (100.0, 60)];
        for rates in [&periodic[..], &single, &[(100.0, 60), (0.1, 5)], &[(100.0, 90), (85.0, 90)], &[]] {
            assert!(level(rates).fall.is_none(), "{rates:?}");
        }
    }

    #[test]
    fn the_steady_state_needs_five_rounds_after_the_last_step() {
        assert!(!level(&[(1000.0, 60), (100.0, 49)]).steady);
        assert_eq!(level(&[(1000.0, 60), (500.0, 30), (50.0, 90)]).writes_per_second, 50.0);
    }

    #[test]
    fn a_steady_state_has_a_small_range_and_a_small_trend() {
        assert!(is_steady([100.0, 109.0, 91.0, 100.0, 100.0]));
        assert!(!is_steady([100.0, 111.0, 89.0, 100.0, 100.0]));
        assert!(is_steady([104.0, 102.0, 100.0, 98.0, 96.0]));
        assert!(!is_steady([106.0, 103.0, 100.0, 97.0, 94.0]));
    }
}
