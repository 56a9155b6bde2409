//! Histograms for which an observation costs two additions.
//!
//! Each histogram has one writer thread, and a scrape sums those of all threads. As in etcd, each bucket's bound is
//! twice the previous one, so no search is needed.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A histogram of durations. The first bucket ends at `FIRST` nanoseconds, and the last of the `N` is unbounded.
pub(super) struct Latencies<const FIRST: u64, const N: usize> {
    buckets: [AtomicU64; N],
    nanos: AtomicU64,
}

impl<const FIRST: u64, const N: usize> Default for Latencies<FIRST, N> {
    fn default() -> Self {
        Latencies { buckets: std::array::from_fn(|_| AtomicU64::new(0)), nanos: AtomicU64::new(0) }
    }
}

impl<const FIRST: u64, const N: usize> Latencies<FIRST, N> {
    /// Records `count` observations of this duration. Call it only on the owning thread.
    #[inline]
    pub(super) fn add(&self, took: Duration, count: u64) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        // Upper bounds are inclusive.
        let steps = nanos.saturating_sub(1) / FIRST;
        let bucket = (u64::BITS - steps.leading_zeros()) as usize;
        add(&self.buckets[bucket.min(N - 1)], count);
        add(&self.nanos, nanos.saturating_mul(count));
    }
}

/// One writer: no locked instruction needed.
#[inline]
pub(super) fn add(cell: &AtomicU64, count: u64) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
}

/// The count of each bucket, and the nanoseconds of all observations.
pub(super) fn sum<'a, const FIRST: u64, const N: usize>(
    threads: impl Iterator<Item = &'a Latencies<FIRST, N>>,
) -> ([u64; N], u64) {
    let (mut counts, mut nanos) = ([0u64; N], 0u64);
    for cells in threads {
        for (count, cell) in counts.iter_mut().zip(&cells.buckets) {
            *count += cell.load(Ordering::Relaxed);
        }
        nanos = nanos.wrapping_add(cells.nanos.load(Ordering::Relaxed));
    }
    (counts, nanos)
}

pub(super) fn head(out: &mut String, name: &str, help: &str) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} histogram");
}

/// Writes one series as the sum over all threads. `labels` ends with a comma unless it is empty. A series without
/// observations is omitted unless it is `expected`.
pub(super) fn series<'a, const FIRST: u64, const N: usize>(
    out: &mut String,
    name: &str,
    labels: &str,
    expected: bool,
    threads: impl Iterator<Item = &'a Latencies<FIRST, N>>,
) {
    let (counts, nanos) = sum(threads);
    let total: u64 = counts.iter().sum();
    if total == 0 && !expected {
        return;
    }
    let (mut below, mut bound) = (0, FIRST as f64 / 1e9);
    for count in &counts[..N - 1] {
        below += count;
        let _ = writeln!(out, "{name}_bucket{{{labels}le=\"{bound}\"}} {below}");
        bound *= 2.0;
    }
    let _ = writeln!(out, "{name}_bucket{{{labels}le=\"+Inf\"}} {total}");
    let (labels, sum) = (labels.trim_end_matches(','), Duration::from_nanos(nanos).as_secs_f64());
    let _ = writeln!(out, "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {total}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_counted_below_the_first_bound_that_it_does_not_exceed() {
        // Upper bounds of 1, 2 and 4 ms, and none.
        let cases = [(0, 0), (1, 0), (1_000_000, 0), (1_000_001, 1), (2_000_000, 1), (2_000_001, 2)];
        let beyond = [(4_000_000, 2), (4_000_001, 3), (u64::MAX, 3)];
        for (nanos, bucket) in cases.into_iter().chain(beyond) {
            let latencies = Latencies::<1_000_000, 4>::default();
            latencies.add(Duration::from_nanos(nanos), 1);
            let counts = latencies.buckets.each_ref().map(|cell| cell.load(Ordering::Relaxed));
            let mut expected = [0; 4];
            expected[bucket] = 1;
            assert_eq!(counts, expected, "{nanos} ns");
        }
    }

    #[test]
    fn threads_are_added_up() {
        let threads = [Latencies::<100_000, 4>::default(), Latencies::default()];
        threads[0].add(Duration::from_micros(50), 2);
        threads[1].add(Duration::from_micros(300), 1);
        threads[1].add(Duration::from_secs(1), 1);
        let mut text = String::new();
        series(&mut text, "took", "kind=\"a\",", false, threads.iter());
        let expected = "took_bucket{kind=\"a\",le=\"0.0001\"} 2\ntook_bucket{kind=\"a\",le=\"0.0002\"} 2\n\
                        took_bucket{kind=\"a\",le=\"0.0004\"} 3\ntook_bucket{kind=\"a\",le=\"+Inf\"} 4\n\
                        took_sum{kind=\"a\"} 1.0004\ntook_count{kind=\"a\"} 4\n";
        assert_eq!(text, expected);
        let (mut text, nothing) = (String::new(), [Latencies::<100_000, 4>::default()]);
        series(&mut text, "took", "", false, nothing.iter());
        assert_eq!(text, "");
        series(&mut text, "took", "", true, nothing.iter());
        assert!(text.ends_with("took_sum{} 0\ntook_count{} 0\n"));
    }
}
