//! The log's counters.

use std::time::Duration;

use crate::io::EffectiveMethod;

/// Counters since the log was opened.
#[derive(Clone, Debug)]
pub struct Stats {
    /// Appends that wrote a frame; one durable write each.
    pub batches: u64,
    /// Entries appended.
    pub entries: u64,
    /// Bytes that appends wrote to the device, in whole blocks.
    pub bytes: u64,
    /// Durable writes, seals included.
    pub syncs: u64,
    /// Segments started.
    pub rotations: u64,
    /// Rotations that had to wait because no segment was ready.
    pub waits: u64,
    /// Latency of durable writes.
    pub sync_latency: Histogram,
    /// Live segments.
    pub segments: u64,
    /// The method in use, and the reason for any fallback.
    pub chosen: EffectiveMethod,
    /// Whether the next segment is ready, or why its preallocation failed.
    pub next_segment: NextSegment,
    /// Failures to retire or recycle a released segment. The next open releases it again.
    pub upkeep_failures: u64,
}

/// The state of the next segment's preallocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextSegment {
    /// In progress.
    Preparing,
    /// Open, allocated, durable in its directory.
    Ready,
    /// Failed for lack of space or file descriptors, and is retried with backoff. The current segment can still be
    /// filled.
    Refused {
        /// The errno, if any: 28 is `ENOSPC`, 122 `EDQUOT`, 24 `EMFILE`.
        errno: Option<i32>,
        /// The operation, the path and the OS error.
        reason: String,
    },
    /// Failed for another reason. The current segment can still be filled. The append that needs the next one poisons
    /// the log if a retry fails too, and always after a failed sync.
    Failed {
        /// The errno, if any: 5 is `EIO`.
        errno: Option<i32>,
        /// The operation, the path and the OS error.
        reason: String,
    },
}

/// Latencies in fixed buckets: 10 us wide up to 1 ms, 100 us up to 10 ms, 1 ms up to 100 ms, 10 ms up to 1 s, one for the rest.
#[derive(Clone, Debug)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    sum: Duration,
    max: Duration,
}

const RANGES: usize = 4;
/// Width of the first range's buckets, in microseconds.
const FINEST: u64 = 10;
/// The first range has 100 buckets. The others have 90, because they begin where the previous range ends.
const BUCKETS: usize = 100 + 90 * (RANGES - 1) + 1;

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], sum: Duration::ZERO, max: Duration::ZERO }
    }
}

impl Histogram {
    /// Counts one latency.
    pub fn record(&mut self, latency: Duration) {
        self.counts[bucket(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX))] += 1;
        self.sum += latency;
        self.max = self.max.max(latency);
    }

    /// Buckets in order: upper bound (exclusive; `None` for the last) and count.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> + '_ {
        self.counts.iter().enumerate().map(|(at, &count)| (upper(at), count))
    }

    /// Number of latencies recorded.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Their sum.
    pub fn sum(&self) -> Duration {
        self.sum
    }

    /// The longest.
    pub fn max(&self) -> Duration {
        self.max
    }

    /// The quantile for `share` (0 to 1), at the histogram's resolution.
    pub fn quantile(&self, share: f64) -> Duration {
        let wanted = (share * self.count() as f64).ceil() as u64;
        let mut seen = 0;
        for (bound, count) in self.buckets() {
            seen += count;
            if count > 0 && seen >= wanted {
                return bound.unwrap_or(self.max);
            }
        }
        self.max
    }
}

fn bucket(micros: u64) -> usize {
    let mut width = FINEST;
    let mut first = 0;
    for range in 0..RANGES {
        if micros < 100 * width {
            let skipped = if range == 0 { 0 } else { 10 };
            return first + (micros / width) as usize - skipped;
        }
        first += if range == 0 { 100 } else { 90 };
        width *= 10;
    }
    BUCKETS - 1
}

fn upper(at: usize) -> Option<Duration> {
    if at < 100 {
        return Some(Duration::from_micros((at as u64 + 1) * FINEST));
    }
    let range = (at - 100) / 90 + 1;
    let within = (at - 100) % 90;
    (range < RANGES).then(|| Duration::from_micros((within as u64 + 11) * FINEST * 10u64.pow(range as u32)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_latency_is_below_its_bucket_and_not_below_the_one_before() {
        for micros in (0..2000).chain((2000..1_200_000).step_by(37)) {
            let at = bucket(micros);
            let value = Duration::from_micros(micros);
            match upper(at) {
                Some(bound) => assert!(value < bound, "{micros}"),
                None => assert!(micros >= 1_000_000, "{micros}"),
            }
            if at > 0 {
                assert!(value >= upper(at - 1).unwrap(), "{micros}");
            }
        }
    }

    #[test]
    fn quantiles() {
        let mut histogram = Histogram::default();
        for micros in 1..=100 {
            histogram.record(Duration::from_micros(micros * 10 - 1));
        }
        assert_eq!(histogram.count(), 100);
        assert_eq!(histogram.quantile(0.5), Duration::from_micros(500));
        assert_eq!(histogram.quantile(0.99), Duration::from_micros(990));
        assert_eq!(histogram.max(), Duration::from_micros(999));
    }
}
