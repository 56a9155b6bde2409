//! Detectors of changes and patterns in the latency over time.

use std::f64::consts::TAU;

use super::Finding;
use crate::commit::{Interference, Second, SlowWrite};

// Detectors on the per-second latencies: a lasting slowdown, drift and a raised tail.

/// The seconds needed before and after a slowdown.
const MIN_SECONDS_BEFORE: usize = 5;
const MIN_SECONDS_AFTER: usize = 10;
const MIN_SLOWDOWN: f64 = 2.0;
/// The share of seconds that must be on the correct side of the midpoint between the two levels.
const MIN_CORRECT_SIDE: f64 = 0.9;
/// The seconds needed to detect drift or a raised tail.
pub(super) const MIN_SECONDS: usize = 20;
/// The minimum latency ratio between the end and the start of a drift.
const MIN_DRIFT: f64 = 1.5;
/// The minimum Kendall rank correlation of latency with time.
const MIN_CORRELATION: f64 = 0.6;
/// A tail is raised if the p99 is this many times the baseline.
const MIN_TAIL_RATIO: f64 = 8.0;
/// It must also exceed this, because shorter tails are harmless.
const MIN_TAIL_US: f64 = 2_000.0;
/// The share of seconds that must have a raised tail.
const MIN_TAIL_SHARE: f64 = 0.3;

/// The latency of an undisturbed sync in microseconds: the lower quartile of the per-second medians.
pub(super) fn baseline(seconds: &[&Second]) -> Option<f64> {
    let mut medians = medians(seconds);
    medians.sort_by(f64::total_cmp);
    medians.get(medians.len() / 4).copied()
}

/// Finds the second that best separates two latency levels, if the slowdown is large and lasting.
pub(super) fn fall(seconds: &[&Second]) -> Option<Finding> {
    let logs: Vec<f64> = medians(seconds).into_iter().map(f64::ln).collect();
    if logs.len() < MIN_SECONDS_BEFORE + MIN_SECONDS_AFTER {
        return None;
    }
    let wrong_side = |split: usize| {
        let (before, after) = (median(&logs[..split]), median(&logs[split..]));
        let middle = f64::midpoint(before, after);
        let high = logs[..split].iter().filter(|&&log| log > middle).count();
        let low = logs[split..].iter().filter(|&&log| log < middle).count();
        (before, after, high, low)
    };
    // Choose the split with the fewest seconds on the wrong side, and among those the largest step.
    let (split, (before, after, high, low)) = (MIN_SECONDS_BEFORE..=logs.len() - MIN_SECONDS_AFTER)
        .map(|split| (split, wrong_side(split)))
        .filter(|(_, (before, after, ..))| after - before >= MIN_SLOWDOWN.ln())
        .min_by(|(_, one), (_, other)| {
            let step = |side: &(f64, f64, usize, usize)| side.1 - side.0;
            (one.2 + one.3).cmp(&(other.2 + other.3)).then(step(other).total_cmp(&step(one)))
        })?;
    let share = |wrong: usize, of: usize| 1.0 - wrong as f64 / of as f64;
    let is_lasting =
        share(high, split) >= MIN_CORRECT_SIDE && share(low, logs.len() - split) >= MIN_CORRECT_SIDE;
    (is_lasting && is_step(&logs, split, before, after)).then(|| Finding::Fall {
        at: seconds[split].at,
        before_us: before.exp(),
        after_us: after.exp(),
    })
}

/// Whether a step fits the data better than a line.
fn is_step(logs: &[f64], split: usize, before: f64, after: f64) -> bool {
    let away = |at: usize, level: f64| (logs[at] - level).abs();
    let step: f64 = (0..logs.len()).map(|at| away(at, if at < split { before } else { after })).sum();
    let (slope, start) = line(logs);
    let straight: f64 = (0..logs.len()).map(|at| away(at, start + slope * at as f64)).sum();
    step < straight
}

/// Detects steadily rising latency.
pub(super) fn drift(seconds: &[&Second]) -> Option<Finding> {
    let logs: Vec<f64> = medians(seconds).into_iter().map(f64::ln).collect();
    if logs.len() < MIN_SECONDS {
        return None;
    }
    let (mut rising, mut pairs) = (0i64, 0i64);
    for later in 1..logs.len() {
        for earlier in 0..later {
            pairs += 1;
            rising += i64::from(logs[later] > logs[earlier]) - i64::from(logs[later] < logs[earlier]);
        }
    }
    let (slope, start) = line(&logs);
    let end = start + slope * (logs.len() - 1) as f64;
    (rising as f64 / pairs as f64 >= MIN_CORRELATION && end - start >= MIN_DRIFT.ln()).then(|| {
        Finding::Drift {
            from_us: start.exp(),
            to_us: end.exp(),
            seconds: seconds[seconds.len() - 1].at - seconds[0].at,
        }
    })
}

/// Fits a line through the medians of the outer thirds, which is robust to outliers. Returns slope and intercept.
fn line(logs: &[f64]) -> (f64, f64) {
    let third = (logs.len() / 3).max(1);
    let (first, last) = (median(&logs[..third]), median(&logs[logs.len() - third..]));
    let slope = (last - first) / (logs.len() - third).max(1) as f64;
    (slope, first - slope * (third - 1) as f64 / 2.0)
}

/// Detects a raised tail in many seconds.
pub(super) fn neighbor(seconds: &[&Second]) -> Option<Finding> {
    if seconds.len() < MIN_SECONDS {
        return None;
    }
    let baseline = baseline(seconds)?;
    let limit = (baseline * MIN_TAIL_RATIO).max(MIN_TAIL_US);
    let tails: Vec<f64> = seconds.iter().map(|second| second.p99_us).filter(|&p99| p99 > limit).collect();
    let share = tails.len() as f64 / seconds.len() as f64;
    (share >= MIN_TAIL_SHARE).then(|| Finding::Neighbor { share, quiet_us: baseline, p99_us: median(&tails) })
}

fn medians(seconds: &[&Second]) -> Vec<f64> {
    seconds.iter().map(|second| second.p50_us.max(0.1)).collect()
}

/// The upper one of two middle values, and 0 without values.
pub(super) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(0.0)
}

// Detects slow writes that recur at regular intervals.
//
// For a candidate period, every episode has a phase. The period fits if the phases agree and most of the expected
// times in observed seconds have an episode. Half the true period fails the second test, and twice the true period
// fails the first.

/// The range of candidate periods in seconds. A period must also fit three times into the observed time.
const MIN_PERIOD_S: f64 = 1.5;
const MAX_PERIOD_S: f64 = 300.0;
/// The ratio between consecutive candidate periods.
const STEP: f64 = 1.002;
/// A pattern with fewer episodes may be chance.
const MIN_EPISODES: usize = 4;
/// The minimum length of the mean of the phases as unit vectors. It is 1 if all phases are equal.
const MIN_AGREEMENT: f64 = 0.93;
/// The share of the expected times in observed seconds that must have an episode.
const MIN_COVERAGE: f64 = 0.75;
/// An episode matches if it is within this share of the period from the expected time.
const TOLERANCE: f64 = 0.1;
/// Each pass raises the minimum episode length by this ratio, so that short noise cannot hide a pattern of stalls.
const THRESHOLD_STEP: f64 = 1.3;

/// A period and the phase of the episodes within it.
pub(super) struct Pattern {
    period: f64,
    phase: f64,
    length_ms: f64,
    count: usize,
}

/// Finds the pattern that explains the most episodes.
pub(super) fn find_period(episodes: &[SlowWrite], seconds: &[Second]) -> Option<Pattern> {
    let observed = |at: f64| {
        let doubt = seconds.iter().find(|second| second.at == at as u32).map(|second| second.doubt);
        matches!(doubt, Some(None | Some(Interference::Quiet)))
    };
    let mut found: Option<Pattern> = None;
    let mut left = episodes.to_vec();
    while left.len() >= MIN_EPISODES {
        if let Some(pattern) = best(&left, &observed)
            && found.as_ref().is_none_or(|known| pattern.count > known.count)
        {
            found = Some(pattern);
        }
        let shortest = left.iter().map(|one| one.ms).fold(f64::INFINITY, f64::min);
        left.retain(|one| one.ms >= shortest * THRESHOLD_STEP);
    }
    found
}

/// There are at least [`MIN_EPISODES`].
fn best(episodes: &[SlowWrite], observed: &impl Fn(f64) -> bool) -> Option<Pattern> {
    let (first, last) = (episodes.first()?.at, episodes.last()?.at);
    let longest = ((last - first) / (MIN_EPISODES - 1) as f64 * 1.1).min(MAX_PERIOD_S);
    let mut best: Option<(f64, Pattern)> = None;
    let mut period = MIN_PERIOD_S;
    while period <= longest {
        let (agreement, phase) = phase(episodes, period);
        if agreement >= MIN_AGREEMENT && best.as_ref().is_none_or(|(known, _)| agreement > *known) {
            let pattern = Pattern { period, phase, length_ms: 0.0, count: 0 };
            if let Some(pattern) = pattern.checked(episodes, observed) {
                best = Some((agreement, pattern));
            }
        }
        period *= STEP;
    }
    best.map(|(_, pattern)| pattern)
}

/// Returns how well the phases agree, and their mean in seconds.
fn phase(episodes: &[SlowWrite], period: f64) -> (f64, f64) {
    let angles = || episodes.iter().map(|one| one.at / period * TAU);
    let (sine, cosine): (f64, f64) = (angles().map(f64::sin).sum(), angles().map(f64::cos).sum());
    let count = episodes.len() as f64;
    (sine.hypot(cosine) / count, sine.atan2(cosine).rem_euclid(TAU) / TAU * period)
}

impl Pattern {
    /// Fills in the count and stall length, or returns `None` if too few of the expected times have an episode.
    fn checked(mut self, episodes: &[SlowWrite], observed: &impl Fn(f64) -> bool) -> Option<Pattern> {
        let (first, last) = (episodes[0].at, episodes[episodes.len() - 1].at);
        let (mut expected, mut met) = (0, 0);
        let mut pattern = self.phase + ((first - self.phase) / self.period - 0.5).ceil() * self.period;
        while pattern <= last + self.period * 0.5 {
            let had = episodes.iter().any(|one| (one.at - pattern).abs() <= self.period * TOLERANCE);
            if had || observed(pattern) {
                expected += 1;
                met += usize::from(had);
            }
            pattern += self.period;
        }
        let lengths: Vec<f64> = episodes.iter().filter(|one| self.explains(one)).map(|one| one.ms).collect();
        self.count = met;
        self.length_ms = median(&lengths);
        (met >= MIN_EPISODES && met as f64 >= MIN_COVERAGE * f64::from(expected)).then_some(self)
    }

    pub(super) fn explains(&self, one: &SlowWrite) -> bool {
        let away = (one.at - self.phase).rem_euclid(self.period);
        away.min(self.period - away) <= self.period * TOLERANCE
    }

    pub(super) fn finding(&self) -> Finding {
        Finding::PeriodicStalls { period_s: self.period, length_ms: self.length_ms, count: self.count }
    }
}

const MIN_STALL_MS: f64 = 20.0;
/// It also takes at least this multiple of the baseline.
const MIN_BASELINE_RATIO: f64 = 10.0;
/// It also takes at least this multiple of the usual p99, so that it stands out even with a noisy neighbor.
const MIN_STALL_TAIL_RATIO: f64 = 3.0;
/// An isolated stall is reported only above both of these limits. etcd's heartbeat interval is 100 ms.
const MIN_ISOLATED_MS: f64 = 250.0;
const MIN_ISOLATED_BASELINE_RATIO: f64 = 50.0;
/// A write that waited for a CPU for more than this share of its time is not blamed on the disk.
const CPU_SHARE: f64 = 0.3;
/// Only this many isolated stalls are reported, the longest ones.
const MAX_ISOLATED: usize = 3;

/// Selects the slow writes that are stalls of the disk. From second `slow_from` on, a slowdown explains them.
pub(super) fn episodes(
    seconds: &[Second],
    long: &[SlowWrite],
    quiet_us: f64,
    slow_from: u32,
) -> Vec<SlowWrite> {
    let tails: Vec<f64> = seconds.iter().filter(|one| one.doubt.is_none()).map(|one| one.p99_us).collect();
    let tail_us = median(&tails);
    let shortest =
        MIN_STALL_MS.max(quiet_us * MIN_BASELINE_RATIO / 1e3).max(tail_us * MIN_STALL_TAIL_RATIO / 1e3);
    let is_unreliable = |at: u32| {
        let doubt = seconds.iter().find(|second| second.at == at).and_then(|second| second.doubt);
        // A second filled by one stall naturally has too few writes.
        doubt.is_some_and(|doubt| doubt != Interference::Quiet)
    };
    long.iter()
        .copied()
        .filter(|write| write.ms >= shortest && write.cpu_ms < write.ms * CPU_SHARE)
        .filter(|write| write.at < f64::from(slow_from))
        .filter(|write| !is_unreliable(write.at as u32) && !is_unreliable((write.at + write.ms / 1e3) as u32))
        .collect()
}

/// Whether any stall overlaps this second.
pub(super) fn touches(episodes: &[SlowWrite], second: u32) -> bool {
    let (from, to) = (f64::from(second), f64::from(second) + 1.0);
    episodes.iter().any(|one| one.at < to && one.at + one.ms / 1e3 >= from)
}

/// The isolated stalls that are long enough to report.
pub(super) fn isolated<'l>(episodes: impl Iterator<Item = &'l SlowWrite>, quiet_us: f64) -> Vec<Finding> {
    let min_ms = MIN_ISOLATED_MS.max(quiet_us * MIN_ISOLATED_BASELINE_RATIO / 1e3);
    let mut long: Vec<SlowWrite> = episodes.copied().filter(|one| one.ms >= min_ms).collect();
    long.sort_by(|one, other| other.ms.total_cmp(&one.ms));
    long.truncate(MAX_ISOLATED);
    long.sort_by(|one, other| one.at.total_cmp(&other.at));
    long.into_iter().map(|one| Finding::Stall { at: one.at, length_ms: one.ms }).collect()
}
