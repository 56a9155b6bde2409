//! Estimates the CPU time of the serial stages.
//!
//! Workers change roles, so a thread's total says nothing about a stage. And a thread's CPU clock is a system call, too
//! slow for every section of a stage. So a random sample of the sections is measured and scaled up. The chance is fixed
//! before a section starts, so the estimate has no bias.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use entries::StageTime;

use crate::sync;

/// A stage is measured about once in this much of its CPU time, so the clock costs it less than one percent.
const SAMPLE_PERIOD_NANOS: u64 = 200_000;
/// Of this many sections, one is measured on average, however short they are.
const MAX_WEIGHT: u64 = 64;

thread_local! {
    static RANDOM: Cell<u64> = const { Cell::new(1) };
}

/// A measured section. Drop it on the thread that started it.
pub(super) struct Sample<'s> {
    stage: &'s StageTime,
    /// The number of sections that it stands for.
    weight: u64,
    /// Includes the cost of one reading of the clock.
    start: Duration,
}

impl Sample<'_> {
    /// Starts a section of `stage`. `None` if it is not in the sample.
    #[inline]
    pub(super) fn start(stage: &StageTime) -> Option<Sample<'_>> {
        let weight = match stage.mean_nanos.load(Ordering::Relaxed) {
            0 => 1,
            mean => (SAMPLE_PERIOD_NANOS / mean).clamp(1, MAX_WEIGHT),
        };
        // Knuth's linear congruential generator, whose high bits are the good ones.
        let random = RANDOM.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        RANDOM.set(random);
        // The chance is one in `weight`.
        let is_measured = (random >> 32) * weight < 1 << 32;
        if !is_measured {
            return None;
        }
        let before = sync::thread_cpu_time();
        let now = sync::thread_cpu_time();
        let clock_cost = now.saturating_sub(before);
        Some(Sample { stage, weight, start: now + clock_cost })
    }
}

impl Drop for Sample<'_> {
    fn drop(&mut self) {
        let nanos = sync::thread_cpu_time().saturating_sub(self.start).as_nanos() as u64;
        self.stage.total_nanos.fetch_add(nanos * self.weight, Ordering::Relaxed);
        // A moving average. The added 1 keeps it from 0, which means that nothing was measured yet.
        let mean = self.stage.mean_nanos.load(Ordering::Relaxed);
        self.stage.mean_nanos.store((7 * mean + nanos) / 8 + 1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate divided by the true time, and the share of the sections that were measured.
    fn estimate(section_nanos: &[u64]) -> (f64, f64) {
        let stage = StageTime::default();
        let sections = 200_000;
        let mut total = 0;
        let mut samples = 0;
        for nanos in section_nanos.iter().cycle().take(sections) {
            let sample = Sample::start(&stage);
            sync::spend_cpu_time(Duration::from_nanos(*nanos));
            samples += u32::from(sample.is_some());
            drop(sample);
            total += nanos;
            // Another stage on the same thread.
            sync::spend_cpu_time(Duration::from_micros(5));
        }
        (stage.total_nanos.into_inner() as f64 / total as f64, f64::from(samples) / sections as f64)
    }

    #[test]
    fn few_short_sections_and_all_long_ones_are_measured_without_bias() {
        for (nanos, max_share) in [(&[500][..], 0.02), (&[500, 500, 500, 20_000], 0.05), (&[400_000], 1.0)] {
            let (ratio, share) = estimate(nanos);
            assert!((0.9..1.1).contains(&ratio) && share <= max_share, "{nanos:?}: {ratio}, {share}");
        }
        assert!(estimate(&[400_000]).1 > 0.99);
    }
}
