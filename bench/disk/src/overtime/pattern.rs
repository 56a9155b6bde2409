//! Detects slow writes that recur at regular intervals.
//!
//! For a candidate period, every episode has a phase. The period fits if the phases agree and most of the expected
//! times in observed seconds have an episode. Half the true period fails the second test, and twice the true period
//! fails the first.

use std::f64::consts::TAU;

use super::Finding;
use super::detectors::median;
use crate::commit::{Interference, Second, SlowWrite};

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
