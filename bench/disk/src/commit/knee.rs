//! Finds the knee: the rate above which latency rises sharply.
//!
//! The knee is the highest rate at which 99 % of the offered records are achieved and the p99 is at most four times
//! that at low load. Low load is 5 % of the peak, or less if that rate fails. A p99 of up to 1 ms always passes,
//! because ratios of microseconds do not matter. A record is achieved if it is durable within two sync times after the
//! last arrival; missing that means a growing backlog. The search raises the rate in steps until one fails, then
//! bisects geometrically down to 10 %. It then goes on to the highest rate within a fixed p99, by which disks are compared.

use super::{Knee, Point};

/// The rates to try, as shares of the closed-loop peak.
pub(super) const SHARES: [f64; 7] = [0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0];
/// Tried if even the first rate fails. A device that stalls cannot sustain its peak.
pub(super) const LOWER_SHARES: [f64; 2] = [0.01, 0.002];
/// The allowed p99, as a multiple of the p99 at low load.
const MAX_P99_RATIO: f64 = 4.0;
/// A p99 up to this many microseconds always passes.
const ALLOWED_P99_US: f64 = 1_000.0;
/// The share of offered records that must be achieved.
pub(crate) const MIN_ACHIEVED: f64 = 0.99;
/// The search ends when the ratio of its bounds is this small.
const RESOLUTION: f64 = 1.1;
pub(super) const MAX_BISECTIONS: usize = 4;

/// The result at one rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    rate: f64,
    offered: f64,
    achieved: f64,
    p99_us: f64,
}

impl Trial {
    pub(super) fn of(point: &Point, rate: f64) -> Trial {
        let offered = point.offered.unwrap_or(rate);
        Trial { rate, offered, achieved: point.achieved, p99_us: point.latency.micros(0.99) }
    }
}

/// Chooses the next rate to try.
pub(super) struct KneeSearch {
    peak: f64,
    pub(super) trials: Vec<Trial>,
    bisections: usize,
    /// Replaces the bound that follows from the p99 at low load.
    max_p99_us: Option<f64>,
}

impl KneeSearch {
    /// `peak` is the highest closed-loop rate in records per second.
    pub(super) fn new(peak: f64) -> KneeSearch {
        KneeSearch { peak: peak.max(1.0), trials: Vec::new(), bisections: 0, max_p99_us: None }
    }

    /// Continues with a fixed bound on the p99.
    pub(super) fn within(self, p99_us: f64) -> KneeSearch {
        KneeSearch { bisections: 0, max_p99_us: Some(p99_us), ..self }
    }

    /// Returns `None` when the search is finished.
    pub(super) fn next(&mut self) -> Option<f64> {
        let best = self.best().map(|trial| trial.rate);
        let rate = |share: &f64| share * self.peak;
        match (best, self.lowest_failing_rate()) {
            (None, Some(worst)) => LOWER_SHARES.iter().map(rate).find(|rate| *rate < worst),
            (_, None) => SHARES.iter().map(rate).find(|rate| Some(*rate) > best),
            (Some(best), Some(worst)) if worst / best > RESOLUTION && self.bisections < MAX_BISECTIONS => {
                self.bisections += 1;
                Some((best * worst).sqrt())
            }
            _ => None,
        }
    }

    fn lowest_failing_rate(&self) -> Option<f64> {
        self.trials.iter().filter(|trial| !self.passes(trial)).map(|trial| trial.rate).reduce(f64::min)
    }

    /// The highest passing rate below the lowest failing one.
    fn best(&self) -> Option<&Trial> {
        let failed = self.lowest_failing_rate().unwrap_or(f64::INFINITY);
        let passing = self.trials.iter().filter(|trial| trial.rate < failed && self.passes(trial));
        passing.max_by(|one, other| one.rate.total_cmp(&other.rate))
    }

    fn passes(&self, trial: &Trial) -> bool {
        let limit = self.max_p99_us.unwrap_or((self.low_p99_us() * MAX_P99_RATIO).max(ALLOWED_P99_US));
        trial.achieved >= trial.offered * MIN_ACHIEVED && trial.p99_us <= limit
    }

    fn low_p99_us(&self) -> f64 {
        let lowest = self.trials.iter().min_by(|one, other| one.rate.total_cmp(&other.rate));
        lowest.map_or(0.0, |trial| trial.p99_us)
    }

    /// `None` if even the lowest rate failed.
    pub(super) fn knee(&self) -> Option<Knee> {
        self.best().map(|trial| Knee {
            per_second: trial.achieved,
            p99_us: trial.p99_us,
            low_p99_us: self.low_p99_us(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::MAX_POINTS;

    /// Searches against a queueing model that serves `capacity` records per second.
    fn find_knee(peak: f64, capacity: f64, base_us: f64) -> (Option<Knee>, usize) {
        let mut search = KneeSearch::new(peak);
        search_in_model(&mut search, capacity, base_us);
        (search.knee(), search.trials.len())
    }

    fn search_in_model(search: &mut KneeSearch, capacity: f64, base_us: f64) {
        while let Some(rate) = search.next() {
            let load = rate / capacity;
            let p99_us = if load < 1.0 { base_us / (1.0 - load) } else { 1e6 };
            search.trials.push(Trial { rate, offered: rate, achieved: rate.min(capacity), p99_us });
        }
    }

    #[test]
    fn a_fixed_bound_favors_the_disk_with_faster_syncs() {
        const P99_US: f64 = 50_000.0;
        let [fast, slow] = [2_000.0, 9_000.0].map(|base_us| {
            let mut search = KneeSearch::new(100_000.0);
            search_in_model(&mut search, 100_000.0, base_us);
            let mut search = search.within(P99_US);
            search_in_model(&mut search, 100_000.0, base_us);
            assert!(search.trials.len() <= MAX_POINTS);
            let (found, highest) = (search.best().unwrap().rate, 100_000.0 * (1.0 - base_us / P99_US));
            assert!((highest / RESOLUTION..=highest).contains(&found), "{found} of {highest}");
            found
        });
        assert!(fast > slow);
    }

    #[test]
    fn finds_the_knee_of_a_queueing_model() {
        for (peak, capacity, base_us) in [(100_000.0, 100_000.0, 10_000.0), (9_000.0, 7_000.0, 2_000.0)] {
            let (knee, points) = find_knee(peak, capacity, base_us);
            let knee = knee.unwrap();
            // Latency quadruples at 75 % of the capacity, or a little later because low load is not zero load.
            let share = knee.per_second / capacity;
            assert!((0.65..0.78).contains(&share), "{knee:?}");
            assert!(points <= MAX_POINTS, "{points}");
        }
    }

    #[test]
    fn the_knee_is_the_highest_rate_if_all_pass() {
        let (knee, points) = find_knee(1_000.0, 100_000.0, 100.0);
        assert_eq!((knee.unwrap().per_second, points), (1_000.0, SHARES.len()));
    }

    #[test]
    fn there_is_no_knee_if_all_rates_fail() {
        let (knee, points) = find_knee(10_000.0, 10.0, 100.0);
        assert_eq!((knee, points), (None, 1 + LOWER_SHARES.len()));
    }

    #[test]
    fn tries_lower_rates_if_the_first_fails() {
        let (knee, points) = find_knee(10_000.0, 200.0, 10_000.0);
        assert!((100.0..200.0).contains(&knee.unwrap().per_second), "{knee:?}");
        assert!(points <= MAX_POINTS, "{points}");
    }

    #[test]
    fn bisects_below_the_first_failing_rate() {
        let mut search = KneeSearch::new(1_000.0);
        for p99_us in [100.0, 100.0, 50_000.0] {
            let rate = search.next().unwrap();
            search.trials.push(Trial { rate, offered: rate, achieved: rate, p99_us });
        }
        let next = search.next().unwrap();
        assert!((100.0..200.0).contains(&next), "{next}");
    }
}
