//! Decides how many writes may be in flight, from their latencies. Uses no clock and no file.
//!
//! A second write in flight saves a batch the wait for the first. That pays only on a slow device that serves writes
//! concurrently. So the policy measures the *baseline*, the median latency of writes that ran alone. If that is slow,
//! it doubles the depth for as long as overlapping writes take about the baseline too. If they take longer, the device
//! queues them: the policy halves the depth, and tries again with exponential backoff.

use std::time::Duration;

use base::thresholds::crossed;

use crate::thresholds::{
    INITIAL_BACKOFF_WRITES, MAX_BASELINE_AGE_WRITES, MAX_OVERLAPPED_PERCENT, PADDED_WRITES,
};

/// The most writes that a log has in flight.
pub const MAX_WRITES_IN_FLIGHT: usize = 8;

/// Below this baseline, the threads and the padding for concurrent writes cost more than they save.
const MIN_BASELINE: Duration = Duration::from_micros(500);
/// The most writes between a decrease of the depth and the next increase.
const MAX_BACKOFF_WRITES: u32 = 8192;
/// The writes whose median is the typical latency, or the baseline.
const BASELINE_SAMPLES: usize = 7;
/// The overlapping writes whose median is compared with the baseline.
const OVERLAPPED_SAMPLES: usize = 15;

/// How many writes a log may have in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteDepth {
    /// Up to [`MAX_WRITES_IN_FLIGHT`] on a slow device that serves writes concurrently, and otherwise 1.
    Adaptive,
    /// This many, but at least 1 and at most [`MAX_WRITES_IN_FLIGHT`]. No decision then depends on the clock.
    Fixed(usize),
}

/// Whether a write had the device to itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlap {
    /// No other write was in flight during it.
    Exclusive,
    /// It began alone, and another began during it.
    Leading,
    /// It began during another.
    Following,
}

/// The policy of one log. `graven-disk` also applies it to the writes that imitate a log.
pub struct DepthPolicy {
    setting: WriteDepth,
    depth: usize,
    /// Of all writes.
    recent: Samples<BASELINE_SAMPLES>,
    /// Of writes that ran alone.
    exclusive: Samples<BASELINE_SAMPLES>,
    /// Of writes that began during another, since the depth last changed.
    following: Samples<OVERLAPPED_SAMPLES>,
    baseline: Duration,
    /// The writes since the baseline was measured.
    baseline_age: u32,
    /// The depth to return to once the baseline is measured again.
    suspended_depth: Option<usize>,
    /// The depth that last made writes slower.
    rejected_depth: usize,
    backoff: u32,
    writes_until_increase: u32,
    padded_writes_left: u32,
}

impl DepthPolicy {
    /// An adaptive policy starts with one write at a time.
    pub fn new(setting: WriteDepth) -> Self {
        Self {
            setting,
            depth: match setting {
                WriteDepth::Adaptive => 1,
                WriteDepth::Fixed(depth) => depth.clamp(1, MAX_WRITES_IN_FLIGHT),
            },
            recent: Samples::new(),
            exclusive: Samples::new(),
            following: Samples::new(),
            baseline: Duration::ZERO,
            baseline_age: 0,
            suspended_depth: None,
            rejected_depth: 0,
            backoff: INITIAL_BACKOFF_WRITES.get(),
            writes_until_increase: 0,
            padded_writes_left: 0,
        }
    }

    /// The most writes that may be in flight now.
    pub fn depth(&self) -> usize {
        self.depth
    }

    /// Whether decisions may depend on the clock.
    pub(crate) fn is_adaptive(&self) -> bool {
        self.setting == WriteDepth::Adaptive
    }

    /// The median of the last few writes; zero before the first.
    pub(crate) fn typical_latency(&self) -> Duration {
        self.recent.median()
    }

    /// Whether the next frame should end at a block boundary, so that another write can overlap it. A caller that waits
    /// for each write is spared the padding.
    pub fn wants_padding(&self) -> bool {
        let has_demand = !self.is_adaptive() || self.padded_writes_left > 0;
        self.depth > 1 && has_demand
    }

    /// Records that a batch arrived during a write.
    pub fn record_demand(&mut self) {
        self.padded_writes_left = PADDED_WRITES.get();
    }

    /// Records a successful write.
    pub fn record(&mut self, latency: Duration, overlap: Overlap) {
        self.recent.push(latency);
        if !self.is_adaptive() {
            return;
        }
        if self.padded_writes_left == 1 {
            crossed!(PADDED_WRITES);
        }
        if self.writes_until_increase == 1 {
            crossed!(INITIAL_BACKOFF_WRITES);
        }
        self.padded_writes_left = self.padded_writes_left.saturating_sub(1);
        self.writes_until_increase = self.writes_until_increase.saturating_sub(1);
        self.baseline_age = self.baseline_age.saturating_add(1);

        match overlap {
            Overlap::Exclusive => {
                if let Some(median) = self.exclusive.push_and_take_median(latency) {
                    self.set_baseline(median);
                }
            }
            Overlap::Following if self.depth > 1 => {
                if let Some(median) = self.following.push_and_take_median(latency) {
                    self.compare_with_baseline(median);
                }
            }
            Overlap::Following | Overlap::Leading => {}
        }

        if self.depth > 1 && self.baseline_age > MAX_BASELINE_AGE_WRITES.get() {
            crossed!(MAX_BASELINE_AGE_WRITES);
            self.suspended_depth = Some(self.depth);
            self.exclusive = Samples::new();
            self.set_depth(1);
        }
    }

    fn set_baseline(&mut self, baseline: Duration) {
        self.baseline = baseline;
        self.baseline_age = 0;
        let suspended_depth = self.suspended_depth.take();
        if baseline < MIN_BASELINE {
            self.set_depth(1);
        } else if let Some(depth) = suspended_depth {
            self.set_depth(depth);
        } else if self.depth == 1 && self.writes_until_increase == 0 {
            self.set_depth(2);
        }
    }

    fn compare_with_baseline(&mut self, overlapped: Duration) {
        // A write that runs alone is no slower than one that overlaps, so the device has become faster.
        self.baseline = self.baseline.min(overlapped);
        let max_overlapped = (self.baseline / 100).saturating_mul(MAX_OVERLAPPED_PERCENT.get());
        if self.baseline < MIN_BASELINE {
            self.set_depth(1);
        } else if overlapped > max_overlapped {
            crossed!(MAX_OVERLAPPED_PERCENT);
            self.decrease_depth();
        } else {
            self.increase_depth();
        }
    }

    /// The device queues the writes.
    fn decrease_depth(&mut self) {
        self.rejected_depth = self.depth;
        self.writes_until_increase = self.backoff;
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF_WRITES);
        self.set_depth(self.depth / 2);
    }

    /// The device serves the writes concurrently. The depth stays until the backoff has ended.
    fn increase_depth(&mut self) {
        if self.depth >= self.rejected_depth {
            self.backoff = INITIAL_BACKOFF_WRITES.get();
        }
        if self.writes_until_increase == 0 {
            self.set_depth((self.depth * 2).min(MAX_WRITES_IN_FLIGHT));
        }
    }

    fn set_depth(&mut self, depth: usize) {
        if depth != self.depth {
            self.depth = depth;
            self.following = Samples::new();
        }
    }
}

/// The last `N` latencies. Medians ignore a single stall.
struct Samples<const N: usize> {
    latencies: [Duration; N],
    len: usize,
    next: usize,
}

impl<const N: usize> Samples<N> {
    fn new() -> Self {
        Self { latencies: [Duration::ZERO; N], len: 0, next: 0 }
    }

    fn push(&mut self, latency: Duration) {
        self.latencies[self.next] = latency;
        self.next = (self.next + 1) % N;
        self.len = N.min(self.len + 1);
    }

    /// With the `N`th latency, returns the median and starts again.
    fn push_and_take_median(&mut self, latency: Duration) -> Option<Duration> {
        self.push(latency);
        if self.len < N {
            return None;
        }
        let median = self.median();
        *self = Self::new();
        Some(median)
    }

    fn median(&self) -> Duration {
        let mut sorted = self.latencies;
        sorted[..self.len].sort_unstable();
        sorted[self.len / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs writes under full load on a device that serves `parallel` at a time. Returns the depth of each.
    fn run(policy: &mut DepthPolicy, micros: u64, parallel: usize, writes: usize) -> Vec<usize> {
        let write = |_| {
            let depth = policy.depth();
            let overlap = if depth == 1 { Overlap::Exclusive } else { Overlap::Following };
            policy.record(Duration::from_micros(micros * depth.div_ceil(parallel) as u64), overlap);
            depth
        };
        (0..writes).map(write).collect()
    }

    fn percent_at(depths: &[usize], depth: usize) -> usize {
        100 * depths.iter().filter(|&&found| found == depth).count() / depths.len()
    }

    #[test]
    fn a_fast_device_gets_one_write_despite_stalls() {
        let mut policy = DepthPolicy::new(WriteDepth::Adaptive);
        for _ in 0..100 {
            assert_eq!(run(&mut policy, 150, 8, 9), [1; 9]);
            run(&mut policy, 100_000, 8, 1);
            assert_eq!(policy.typical_latency(), Duration::from_micros(150));
        }
    }

    #[test]
    fn a_slow_device_gets_as_many_writes_as_it_serves_at_a_time() {
        for parallel in [1, 2, 4, 8] {
            let depths = run(&mut DepthPolicy::new(WriteDepth::Adaptive), 5000, parallel, 50_000);
            assert_eq!(depths[60], parallel);
            assert!(percent_at(&depths, parallel) >= 99, "{parallel}");
        }
    }

    #[test]
    fn follows_a_device_that_changes() {
        let mut policy = DepthPolicy::new(WriteDepth::Adaptive);
        for (micros, parallel, depth, within_writes) in [
            (5000, 8, 8, 100),
            (100_000, 8, 8, 1000),
            // The baseline is too high, and hides the queueing until it is measured again.
            (1000, 1, 1, 9000),
            (1000, 8, 8, 9000),
            (100, 8, 1, 100),
        ] {
            run(&mut policy, micros, parallel, within_writes);
            let depths = run(&mut policy, micros, parallel, 2000);
            assert!(percent_at(&depths, depth) >= 95, "{micros} us, {parallel} at a time");
        }
    }

    #[test]
    fn a_fixed_depth_is_clamped_and_does_not_adapt() {
        for (setting, depth) in [(0, 1), (3, 3), (99, MAX_WRITES_IN_FLIGHT)] {
            let depths = run(&mut DepthPolicy::new(WriteDepth::Fixed(setting)), 5000, 1, 10_000);
            assert_eq!(percent_at(&depths, depth), 100);
        }
    }

    #[test]
    fn padding_ends_when_batches_stop_overlapping() {
        let mut policy = DepthPolicy::new(WriteDepth::Adaptive);
        run(&mut policy, 5000, 8, 100);
        policy.record_demand();
        assert!(policy.wants_padding());
        run(&mut policy, 5000, 8, PADDED_WRITES.get() as usize);
        assert!(!policy.wants_padding());
    }
}
