//! The figures that fio prints for one kind of latency, and the bounds that follow from any part of them.

use crate::saved::results::{Bounds, Syncs};
use crate::verdict::rules::wait_p99_us;

/// On average, writes to the page cache are faster than this.
const MAX_CACHED_WRITE_US: f64 = 200.0;
/// fio's list of percentiles ends above this share, at 99.99 %.
const FULL_LIST_SHARE: f64 = 0.9998;
/// fio prints at most 20.
pub(super) const MAX_PERCENTILES: usize = 100;

/// Times are in microseconds.
#[derive(Clone, Default)]
pub(super) struct Latencies {
    /// Pairs of a share from 0 to 1 and a latency, by rising share.
    pub(super) percentiles: Vec<(f64, f64)>,
    pub(super) max: Option<f64>,
    pub(super) mean: Option<f64>,
    pub(super) deviation: Option<f64>,
    /// Of a sum, the longest of either part: they need not have been slow at the same time.
    pub(super) longest_part: Option<f64>,
}

impl Latencies {
    /// JSON has zeros for what fio did not measure.
    pub(super) fn is_empty(&self) -> bool {
        self.longest() == 0.0
    }

    /// A lower bound, if the maximum is missing.
    pub(super) fn longest(&self) -> f64 {
        let highest = self.percentiles.iter().map(|step| step.1).chain(self.mean).fold(0.0, f64::max);
        // Percentiles are rounded up, so they can exceed the maximum a little.
        self.longest_part.or(self.max.filter(|max| *max > highest * 0.9)).unwrap_or(highest)
    }

    pub(super) fn percentile(&self, share: f64) -> Option<f64> {
        self.percentiles.iter().find(|step| step.0 == share).map(|step| step.1)
    }

    /// The median, unless the tail alone gives a higher mean.
    fn estimated_mean(&self) -> f64 {
        let tails = self.percentiles.iter().map(|(share, us)| (1.0 - share) * us);
        tails.chain(self.percentile(0.5)).fold(0.0, f64::max)
    }

    /// Adds the write before each sync. With `--direct=1`, or on a frozen file system, it is the write that waits.
    /// Likewise adds the submission before each completion, which is where libaio waits.
    pub(super) fn after(&self, earlier: &Latencies) -> Latencies {
        let mut sum = self.clone();
        let mean = earlier.mean.unwrap_or_else(|| earlier.estimated_mean());
        if mean > MAX_CACHED_WRITE_US {
            for (share, us) in &mut sum.percentiles {
                *us += earlier.percentile(*share).unwrap_or(mean);
            }
        }
        sum.longest_part = Some(self.longest().max(earlier.longest()));
        sum.max = self.max.map(|own| own + earlier.longest());
        sum.mean = self.mean.map(|own| own + mean);
        sum.deviation = self.deviation.map(|own| own.hypot(earlier.deviation.unwrap_or(0.0)));
        sum
    }

    pub(super) fn bounds(&self, share: f64) -> Bounds {
        let low =
            self.percentiles.iter().filter(|step| step.0 <= share).map(|step| step.1).fold(0.0, f64::max);
        if self.percentile(share).is_some() {
            return [low; 2];
        }
        let next = self.percentiles.iter().find(|step| step.0 > share).map(|step| step.1);
        // The inequalities of Markov and Cantelli hold for any distribution.
        let markov = self.mean.map(|mean| mean / (1.0 - share));
        let odds = (share / (1.0 - share)).sqrt();
        let cantelli = self
            .mean
            .zip(self.deviation)
            .map(|(mean, deviation)| [mean - deviation / odds, mean + deviation * odds]);
        let low = cantelli.map_or(low, |bounds| bounds[0].max(low));
        let highs = [next, self.max, markov, cantelli.map(|bounds| bounds[1])];
        [low, highs.into_iter().flatten().fold(f64::INFINITY, f64::min).max(low)]
    }

    pub(super) fn syncs(&self) -> Syncs {
        let (p50_us, p99_us) = (self.bounds(0.5), self.bounds(0.99));
        let mean = self.mean.unwrap_or(0.0);
        // On average, a latency exceeds the mean plus x by at most the variance divided by 4x.
        let by_variance = self.deviation.map(|deviation| mean + 25.0 * deviation.powi(2) / mean);
        let max_wait_us = by_variance.into_iter().chain(self.max).fold(f64::INFINITY, f64::min);
        let wait_us = match self.percentiles.last() {
            Some(&(share, last_us)) if share >= 0.99 => {
                // Where the list was shortened, the latencies after its end can be as long as the maximum.
                let tail_us = self.max.filter(|_| share < FULL_LIST_SHARE).unwrap_or(last_us);
                let [low, high] =
                    [last_us, tail_us].map(|us| self.wait_us(self.mean.unwrap_or(p50_us[1]), us));
                [low, high.min(max_wait_us).max(low)]
            }
            _ => [0.0, max_wait_us],
        };
        let wait_us = [0, 1].map(|end| wait_us[end].max(p99_us[end]).max(mean));
        Syncs { p50_us, p99_us, wait_us, longest_us: self.longest(), ..Syncs::default() }
    }

    /// The latencies above the last percentile are taken to be `tail_us`.
    fn wait_us(&self, mean: f64, tail_us: f64) -> f64 {
        let mut steps = self.percentiles.clone();
        let mut periods: Vec<_> = steps.windows(2).map(|pair| (pair[1].0 - pair[0].0, pair[0].1)).collect();
        periods.extend(self.percentiles.last().map(|last| (1.0 - last.0, tail_us)));
        steps.extend(self.percentiles.last().map(|last| (1.0, last.1)));
        // Stalls can be too few for any percentile. Their share follows from the variance that the others leave.
        steps.insert(0, (0.0, mean));
        let explained: f64 = steps
            .windows(2)
            .map(|pair| (pair[1].0 - pair[0].0) * pair[1].1.min(2.0 * pair[0].1).powi(2))
            .sum();
        let squares = self.deviation.map_or(0.0, |deviation| deviation.powi(2) + mean.powi(2));
        periods.push((((squares - explained) / self.longest().powi(2)).max(0.0), self.longest()));
        wait_p99_us(&periods, mean)
    }
}
