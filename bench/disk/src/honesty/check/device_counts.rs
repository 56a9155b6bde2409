//! Sums the kernel's device counters over several intervals.

use std::time::{Duration, Instant};

use bench::measure::Result;
use bench::measure::disks::Counts;

/// The counters of each device, always in the same order.
pub(super) type DeviceCounts = Vec<Option<Counts>>;

/// The sum of several intervals.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Intervals {
    pub(super) time: Duration,
    /// Per device. `None` if a counter was unavailable in any interval.
    pub(super) counts: DeviceCounts,
}

impl Intervals {
    pub(super) fn measure_during<T>(
        &mut self,
        counts: &dyn Fn() -> DeviceCounts,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let (before, started) = (counts(), Instant::now());
        let done = work()?;
        self.add(started.elapsed(), &before, &counts());
        Ok(done)
    }

    pub(super) fn add(&mut self, time: Duration, before: &[Option<Counts>], after: &[Option<Counts>]) {
        let each = before.iter().zip(after).map(|(before, after)| Some(after.as_ref()?.since((*before)?)));
        self.counts = match self.time.is_zero() {
            true => each.collect(),
            false => self
                .counts
                .iter()
                .zip(each)
                .map(|(sum, one)| Some((*sum)?.combine(one?, u64::saturating_add)))
                .collect(),
        };
        self.time += time;
    }

    /// Scales the counts to the duration of `other`. For idle intervals, this estimates the I/O of other processes.
    pub(super) fn scaled_to(&self, other: &Intervals) -> DeviceCounts {
        let times = other.time.as_secs_f64() / self.time.as_secs_f64().max(1e-9);
        let scaled = |count: u64, _| (count as f64 * times).round() as u64;
        self.counts.iter().map(|counts| counts.map(|counts| counts.combine(counts, scaled))).collect()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn counts(writes: u64) -> DeviceCounts {
        vec![Some(Counts { writes, flushes: Some(2 * writes), ..Counts::default() }), None]
    }

    #[test]
    fn sums_and_scales_intervals() {
        let (mut idle, mut syncs) = (Intervals::default(), Intervals::default());
        idle.add(Duration::from_millis(250), &counts(10), &counts(20));
        idle.add(Duration::from_millis(250), &counts(100), &counts(130));
        syncs.add(Duration::from_secs(2), &counts(20), &counts(100));
        assert_eq!((idle.time, &idle.counts), (Duration::from_millis(500), &counts(40)));
        assert_eq!(idle.scaled_to(&syncs), counts(160));
    }
}
