//! Finds the falls and the steady state of a rate in the samples of a load.

use bench::runner::series::{MAX_RANGE, MAX_TREND, ROUNDS, is_steady};
use serde::{Deserialize, Serialize};

/// A rate below this multiple of another may belong to the same steady state.
const MIN_FALL: f64 = 1.25;
/// The rounds cover at least this share of the time since the fall, because a slow decline is flat in short rounds.
const STEADY_SHARE: f64 = 2.0 / 3.0;
/// Samples are apart by at least this share of the time since the start, so a day has fewer than 4,000.
pub(crate) const MIN_SAMPLE_SHARE: f64 = 0.002;

/// Taken when a write completes, so that rates are exact even with few writes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Since the start of the load, like the next two.
    pub(crate) seconds: f64,
    pub(crate) writes: f64,
    pub(crate) latency_sum_us: f64,
    /// Since the previous sample.
    pub(crate) longest_us: f64,
    /// The drive's temperature, if it was read since the previous sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) celsius: Option<f64>,
}

/// Where a load ended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Level {
    pub(crate) writes_per_second: f64,
    pub(crate) steady: bool,
    /// The last sample at a higher rate.
    pub(crate) fall: Option<Sample>,
    /// The start of the five rounds that decide `steady`. They last to the end. Older reports lack it.
    pub(crate) rounds_from_seconds: Option<f64>,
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
        let round = round.max(2.0 * MIN_SAMPLE_SHARE * end);
        let (mean, window) = (rate(samples, 0.0, end), end - ROUNDS as f64 * round);
        // The writes are furthest ahead of their mean rate where the rate falls below it.
        let ahead = samples.iter().max_by(|one, other| one.credit(mean).total_cmp(&other.credit(mean)));
        let fall = ahead.copied().filter(|at| {
            let after = rate(samples, at.seconds.max(window), end);
            // A smaller credit may be only the time between two stalls.
            let is_large = at.credit(MIN_FALL * after) > 0.0 && at.credit(after) > after * round / 2.0;
            let has_recovered = rate(samples, end - round, end) > (1.0 - MAX_TREND) * at.writes / at.seconds;
            is_large && !has_recovered && at.seconds + round <= end
        });
        let since = fall.map_or(0.0, |at| at.seconds);
        let mut from = window.min(end - STEADY_SHARE * (end - since));
        if fall.is_some_and(|at| !is_sudden(samples, at)) {
            // The fall of an even decline is in its middle, and less than half of the decline can look flat.
            from = from.min(end / 2.0);
        }
        let (level, recent) = (rate(samples, from.max(since), end), rate(samples, since.max(window), end));
        // Long rounds would hide a fall that has just begun.
        let steady = since <= window
            && is_steady(rounds(from, end).map(|[from, to]| rate(samples, from, to)))
            && (recent - level).abs() <= MAX_RANGE * level;
        let writes_per_second = if steady { level } else { recent };
        Level { writes_per_second, steady, fall, rounds_from_seconds: Some(from.max(0.0)) }
    }

    /// The start of the steady window of a load that lasted `end` seconds. For an older report, the window is the
    /// part that the rounds have certainly covered.
    pub(super) fn steady_from(&self, end: f64) -> Option<f64> {
        let since = self.fall.map_or(0.0, |at| at.seconds);
        let from = self.rounds_from_seconds.unwrap_or(end - STEADY_SHARE * (end - since));
        (self.steady && (0.0..end).contains(&from)).then_some(from)
    }
}

/// The start and the end of each round.
pub(super) fn rounds(from: f64, end: f64) -> [[f64; 2]; ROUNDS] {
    let start = |number: usize| from + (end - from) * number as f64 / ROUNDS as f64;
    std::array::from_fn(|number| [start(number), start(number + 1)])
}

/// Whether the rate was still near its mean just before `at`, and clearly lower just after it.
fn is_sudden(samples: &[Sample], at: Sample) -> bool {
    let time = (at.seconds / 5.0).min(last(samples).seconds - at.seconds);
    let before = rate(samples, at.seconds - time, at.seconds);
    let after = rate(samples, at.seconds, at.seconds + time);
    MIN_FALL * before > at.writes / at.seconds && before > MIN_FALL * after
}

/// The first sudden and lasting fall of the rate. Neither a gradual decline nor a stall is the end of a cache.
pub(crate) fn cache_end(samples: &[Sample], round: f64) -> Option<Sample> {
    let end = last(samples).seconds;
    let until = |at: &Sample| &samples[..samples.partition_point(|sample| sample.seconds <= at.seconds)];
    let is_lasting = |at: &Sample| {
        let time = at.seconds.min(round);
        let mut later = samples.iter().map(|sample| sample.seconds).filter(|to| *to >= at.seconds + time);
        let is_slower = |to: f64| rate(samples, to - time, to) < (1.0 - MAX_TREND) * at.writes / at.seconds;
        at.seconds + round <= end && later.all(is_slower)
    };
    // A cache of a few gigabytes lasts for much less than a round.
    let fall = |samples| Level::of(samples, round).fall.or_else(|| Level::of(samples, round / 5.0).fall);
    std::iter::successors(fall(samples), |at| fall(until(at)))
        .filter(|at| is_sudden(samples, *at))
        .filter(is_lasting)
        .last()
}

/// Whether the last round was not clearly faster than `steady_rate`.
pub(crate) fn is_at_rate(samples: &[Sample], round: f64, steady_rate: f64) -> bool {
    let end = last(samples).seconds;
    end >= round && rate(samples, end - round, end) < MIN_FALL * steady_rate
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
        let late = [(100.0, 10), (0.1, 40), (100.0, 15)];
        for rates in
            [&periodic[..], &single, &late, &[(100.0, 60), (0.1, 5)], &[(100.0, 90), (85.0, 90)], &[]]
        {
            assert!(level(rates).fall.is_none(), "{rates:?}");
        }
    }

    #[test]
    fn the_steady_state_needs_five_rounds_after_the_last_step() {
        assert!(!level(&[(1000.0, 60), (100.0, 49)]).steady);
        assert_eq!(level(&[(1000.0, 60), (100.0, 49)]).steady_from(109.0), None);
        assert_eq!(level(&[(1000.0, 60), (100.0, 50)]).steady_from(110.0), Some(60.0));
        assert_eq!(level(&[(1000.0, 60), (500.0, 30), (50.0, 90)]).writes_per_second, 50.0);
    }

    /// A sample a second, of a rate that is a function of the second.
    fn samples(seconds: u32, rate: impl Fn(f64) -> f64) -> Vec<Sample> {
        let next = |at: &mut Sample, _| {
            at.writes += rate(at.seconds);
            at.seconds += 1.0;
            Some(*at)
        };
        (0..seconds).scan(Sample::default(), next).collect()
    }

    #[test]
    fn a_slow_decline_is_neither_steady_nor_a_cache() {
        let rate = |second: f64| 100.0 + 900.0 * (-second / 500.0).exp();
        for seconds in (120..2000).step_by(20) {
            assert!(!Level::of(&samples(seconds, rate), 10.0).steady, "{seconds}");
        }
        let found = Level::of(&samples(5000, rate), 10.0);
        assert!(found.steady && found.writes_per_second < 105.0, "{found:?}");
        for seconds in [200, 500, 1000, 2000, 5000] {
            assert!(cache_end(&samples(seconds, rate), 10.0).is_none(), "{seconds}");
        }
    }

    #[test]
    fn the_cache_ends_at_the_first_of_two_falls() {
        let rate = |second| match second {
            ..30.0 => 5000.0,
            ..400.0 => 2000.0,
            _ => 500.0,
        };
        assert_eq!(cache_end(&samples(900, rate), 10.0).unwrap().writes, 150_000.0);
        assert!(cache_end(&samples(30, rate), 10.0).is_none());
    }

    #[test]
    fn a_small_cache_is_found_and_stalls_are_none() {
        let small = samples(600, |second| if second < 2.0 { 3000.0 } else { 1000.0 });
        assert_eq!(cache_end(&small, 10.0).unwrap().writes, 6000.0);
        let stalls = samples(600, |second| if second % 10.0 < 6.0 { 1000.0 } else { 1.0 });
        assert!(cache_end(&stalls, 10.0).is_none());
    }

    #[test]
    fn a_steady_state_has_a_small_range_and_a_small_trend() {
        assert!(is_steady([100.0, 109.0, 91.0, 100.0, 100.0]));
        assert!(!is_steady([100.0, 111.0, 89.0, 100.0, 100.0]));
        assert!(is_steady([104.0, 102.0, 100.0, 98.0, 96.0]));
        assert!(!is_steady([106.0, 103.0, 100.0, 97.0, 94.0]));
    }
}
