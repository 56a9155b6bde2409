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

/// Each range of buckets has one width.
const RANGES: usize = 4;
/// The width of the first range's buckets.
const FINEST_MICROS: u64 = 10;
/// The buckets of each range are this many times as wide as those of the previous one.
const WIDTH_FACTOR: u64 = 10;
/// A range ends at this multiple of its width.
const FIRST_RANGE_BUCKETS: usize = 100;
/// A later range lacks its first buckets, because it begins where the previous range ends.
const OMITTED_BUCKETS: usize = FIRST_RANGE_BUCKETS / WIDTH_FACTOR as usize;
const LATER_RANGE_BUCKETS: usize = FIRST_RANGE_BUCKETS - OMITTED_BUCKETS;
/// The last bucket has no upper bound.
const BUCKETS: usize = FIRST_RANGE_BUCKETS + LATER_RANGE_BUCKETS * (RANGES - 1) + 1;

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], sum: Duration::ZERO, max: Duration::ZERO }
    }
}

impl Histogram {
    /// Counts one latency.
    pub fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.counts[bucket(micros)] += 1;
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
}

fn bucket(micros: u64) -> usize {
    let mut width = FINEST_MICROS;
    for range in 0..RANGES {
        if micros < FIRST_RANGE_BUCKETS as u64 * width {
            return range * LATER_RANGE_BUCKETS + (micros / width) as usize;
        }
        width *= WIDTH_FACTOR;
    }
    BUCKETS - 1
}

/// The upper bound of a bucket.
fn upper(bucket: usize) -> Option<Duration> {
    let range = bucket.saturating_sub(OMITTED_BUCKETS) / LATER_RANGE_BUCKETS;
    if range >= RANGES {
        return None;
    }
    let width = FINEST_MICROS * WIDTH_FACTOR.pow(range as u32);
    let widths_below = (bucket - range * LATER_RANGE_BUCKETS) as u64;
    Some(Duration::from_micros((widths_below + 1) * width))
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
    fn counts_and_maximum() {
        let mut histogram = Histogram::default();
        for micros in 1..=100 {
            histogram.record(Duration::from_micros(micros * 10 - 1));
        }
        assert_eq!(histogram.count(), 100);
        for (micros, expected) in [(500, 50), (990, 99)] {
            let limit = Duration::from_micros(micros);
            let below = histogram.buckets().filter(|(bound, _)| bound.is_some_and(|bound| bound <= limit));
            assert_eq!(below.map(|(_, count)| count).sum::<u64>(), expected);
        }
        assert_eq!(histogram.max(), Duration::from_micros(999));
    }
}
