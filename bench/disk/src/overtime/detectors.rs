//! Detectors on the per-second latencies: a lasting slowdown, drift and a raised tail.

use super::Finding;
use crate::commit::Second;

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
