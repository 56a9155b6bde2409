//! A histogram of latencies from a member's metrics, of which lines may be missing.

use bench::measure::units::micros;

use super::results::{Bounds, Doubt, Syncs};
use crate::verdict::rules::{STALL_US, wait_p99_us};

/// While it has writes, etcd commits so often.
pub(super) const COMMIT_INTERVAL_US: f64 = 100e3;
const ALL_LINES: &str = "give all lines of the histogram, as the member has printed them";

#[derive(Clone, Default)]
pub(super) struct Histogram {
    /// Upper bounds in microseconds, each with the count up to it.
    pub(super) buckets: Vec<(f64, f64)>,
    pub(super) sum_us: Option<f64>,
    /// Whether the sum is the metric's last line in the text, and so may lack digits.
    pub(super) ends_with_sum: bool,
}

impl Histogram {
    pub(super) fn count(&self) -> f64 {
        self.buckets.last().map_or(0.0, |last| last.1)
    }

    /// The buckets must be sorted by their bounds.
    pub(super) fn is_valid(&self) -> bool {
        self.buckets.iter().all(|bucket| bucket.1 >= 0.0) && self.buckets.is_sorted_by_key(|bucket| bucket.1)
    }

    /// `None` if `earlier` cannot be from the same process, because a bucket had more then.
    pub(super) fn since(&self, earlier: &Histogram) -> Option<Histogram> {
        let pairs = self.buckets.iter().zip(&earlier.buckets);
        let buckets = pairs.map(|(now, then)| (now.0 == then.0).then_some((now.0, now.1 - then.1)));
        let sum_us = self.sum_us.zip(earlier.sum_us).map(|(now, then)| now - then);
        let sum_us = sum_us.filter(|us| *us >= 0.0 || !self.ends_with_sum);
        let growth = Histogram { buckets: buckets.collect::<Option<_>>()?, sum_us, ends_with_sum: false };
        let is_later = growth.is_valid() && sum_us.is_none_or(|us| us >= 0.0);
        (is_later && self.buckets.len() == earlier.buckets.len()).then_some(growth)
    }

    /// The time between backend commits is known, and so is the share of the writes that each of them delays.
    pub(super) fn commits(&self) -> Syncs {
        let wait_us = [0, 1].map(|end| {
            let periods =
                Vec::from_iter(self.ranges().map(|(count, us)| (count, us[end].min(16.0 * STALL_US))));
            let all_us = periods.iter().map(|(count, us)| count * (us + COMMIT_INTERVAL_US)).sum();
            wait_p99_us(&periods, all_us)
        });
        Syncs { wait_us, ..self.syncs(0.0) }
    }

    /// The count of each bucket alone, and its bounds.
    fn ranges(&self) -> impl Iterator<Item = (f64, Bounds)> {
        let lower = [(0.0, 0.0)].iter().chain(&self.buckets);
        lower.zip(&self.buckets).map(|(low, high)| (high.1 - low.1, [low.0, high.0]))
    }

    /// The member had writes for at least `active_us`.
    pub(super) fn syncs(&self, active_us: f64) -> Syncs {
        let (count, buckets) = (self.count(), [&[(0.0, 0.0)], &self.buckets[..]].concat());
        let at = |share: f64| {
            let pair = buckets.windows(2).find(|pair| pair[1].1 >= count * share);
            pair.map_or([0.0; 2], |pair| [pair[0].0, pair[1].0])
        };
        let periods = Vec::from_iter(self.ranges().map(|(count, us)| (count, us[0])));
        // The idle time is unknown. With much of it, syncs are a fair sample; without any, slow ones weigh by their length.
        let busy_us: f64 = periods.iter().map(|(count, low_us)| count * (2.0 * low_us).max(1e3)).sum();
        let (p99_us, longest_us) = (at(0.99), at(1.0));
        let max_sum_us: f64 =
            self.ranges().filter(|range| range.0 > 0.0).map(|(count, us)| count * us[1]).sum();
        let is_cut = buckets.last().is_some_and(|last| last.0.is_finite());
        let doubt = match self.sum_us {
            // The slow syncs are in the lines that are missing.
            _ if is_cut => {
                Doubt::implausible("has only a part of its histogram, without le=\"+Inf\"", ALL_LINES)
            }
            _ if count > 0.0 && longest_us[0] < STALL_US && longest_us[1] > 2.0 * STALL_US => {
                Doubt::incomplete(format!("lacks the buckets above {}", micros(longest_us[0])), ALL_LINES)
            }
            Some(sum_us) if sum_us > max_sum_us * 1.1 && count > 0.0 => {
                let why =
                    format!("has a mean of {}, which its buckets do not explain", micros(sum_us / count));
                Doubt::implausible(why, ALL_LINES)
            }
            _ => None,
        };
        Syncs {
            count: Some(count),
            p50_us: at(0.5),
            p99_us,
            wait_us: [p99_us[0], p99_us[1].max(wait_p99_us(&periods, busy_us.max(active_us)))],
            longest_us: longest_us[0],
            stalls: periods.iter().filter(|period| period.1 >= STALL_US).map(|period| period.0).sum(),
            doubt,
            ..Syncs::default()
        }
    }
}
