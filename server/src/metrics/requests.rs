//! Latency histograms by request kind: for the whole request, for its apply, and for range reads. Also reports key
//! operations, by a few relaxed additions without label lookups.
//!
//! Success is defined as in etcd. A write succeeds if it was committed, even if apply then rejects it. A read succeeds
//! if its response does. An apply fails if it returns any error except "compacted".

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use features::usage::{Figure, Figures};
use net::front::loops::LoopId;

use super::latencies::{Latencies, add, head, series, sum};
use super::{Families, Metrics};
pub(crate) use state::metrics::{Executed, Operations, Request};

const KINDS: usize = Request::ALL.len();

/// Upper bounds from 1 ms to 8.192 s.
type Whole = Latencies<1_000_000, 15>;
/// Upper bounds from 0.1 ms to 52.4288 s.
type Part = Latencies<100_000, 21>;
/// Index 0 for failures, 1 for successes.
type BySuccess<L> = [L; 2];

/// One thread's histograms and counters, on their own cache lines.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Times {
    requests: Box<PerKind<Whole>>,
    applies: Box<PerKind<Part>>,
    ranges: BySuccess<Part>,
    pub(crate) reads: LoopReads,
}

struct PerKind<L>([BySuccess<L>; KINDS]);

impl<L: Default> Default for PerKind<L> {
    fn default() -> PerKind<L> {
        PerKind(std::array::from_fn(|_| BySuccess::default()))
    }
}

/// When a read arrived, started and ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTimes {
    pub(crate) received_at: Instant,
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
}

impl Metrics {
    /// Records a read on an event loop: the time since it arrived, and since it started. Returns its duration if it was
    /// slow.
    #[inline]
    pub(crate) fn read(
        &self,
        at: LoopId,
        kind: Request,
        success: bool,
        whole: Duration,
        read: Duration,
    ) -> Option<Duration> {
        let cells = self.of_loop(at);
        // etcd times a read-only transaction from when its read index arrives.
        let counted = if kind == Request::ReadonlyTxn { read } else { whole };
        if kind == Request::Range {
            cells.range(success, read);
        }
        cells.request(kind, success, counted, 1);
        self.note_apply(counted).then_some(counted)
    }
}

/// Call these only on the owning thread.
impl Times {
    #[inline]
    pub(crate) fn request(&self, kind: Request, success: bool, took: Duration, count: u64) {
        self.requests.0[kind as usize][usize::from(success)].add(took, count);
    }

    pub(crate) fn apply(&self, kind: Request, success: bool, took: Duration, count: u64) {
        self.applies.0[kind as usize][usize::from(success)].add(took, count);
    }

    #[inline]
    pub(crate) fn range(&self, success: bool, took: Duration) {
        self.ranges[usize::from(success)].add(took, 1);
    }
}

/// Writes etcd's families, summed over `threads`.
pub(super) fn render(threads: &[&Times], out: &mut String) {
    const APPLY: &str = "etcd_server_apply_duration_seconds";
    const RANGE: &str = "etcd_server_range_duration_seconds";
    const REQUEST: &str = "etcd_server_request_duration_seconds";
    let by_success = [(1, "true"), (0, "false")];
    head(out, APPLY, "The latency distributions of v2 apply called by backend.");
    for &kind in Request::ALL {
        for (success, word) in by_success {
            let labels = format!("op=\"{}\",success=\"{word}\",version=\"v3\",", kind.name());
            let cells = threads.iter().map(|times| &times.applies.0[kind as usize][success]);
            let applied = !matches!(kind, Request::Range | Request::ReadonlyTxn);
            series(out, APPLY, &labels, applied && is_expected(kind), cells);
        }
    }
    head(out, RANGE, "The latency distributions of txn.Range");
    for (success, word) in by_success {
        let labels = format!("success=\"{word}\",");
        series(out, RANGE, &labels, true, threads.iter().map(|times| &times.ranges[success]));
    }
    head(out, REQUEST, "Response latency distribution in seconds for each type.");
    for &kind in Request::ALL {
        for (success, word) in by_success {
            let labels = format!("success=\"{word}\",type=\"{}\",", kind.name());
            let cells = threads.iter().map(|times| &times.requests.0[kind as usize][success]);
            series(out, REQUEST, &labels, is_expected(kind), cells);
        }
    }
}

/// Adds the latencies of whole requests, successful or not.
pub(super) fn add_latencies(threads: &[&Times], figures: &mut Figures) {
    for &kind in Request::ALL {
        let (counts, nanos) = sum(threads.iter().flat_map(|times| &times.requests.0[kind as usize]));
        let buckets = || counts.into_iter().enumerate().map(|(bucket, count)| (1000_u64 << bucket, count));
        figures.add_latencies(Figure::RequestLatency, kind.name(), nanos / 1000, buckets());
        let of_keys = match kind {
            Request::Range | Request::ReadonlyTxn => Figure::ReadLatency,
            Request::Put | Request::DeleteRange | Request::Txn => Figure::WriteLatency,
            _ => continue,
        };
        figures.add_latencies(of_keys, "", nanos / 1000, buckets());
    }
}

/// A rate misses the first event of a series that did not exist before it.
fn is_expected(kind: Request) -> bool {
    kind as usize <= Request::Alarm as usize
}

/// The operations of one event loop's reads. A scrape adds them to the counters that all threads share.
#[derive(Default)]
pub(crate) struct LoopReads {
    /// Ranges, and transactions of several.
    counted: [AtomicU64; 2],
    reported: [AtomicU64; 2],
}

impl LoopReads {
    /// Call it only on the owning thread.
    #[inline]
    pub(crate) fn count(&self, operations: Operations) {
        add(&self.counted[0], operations.ranges);
        add(&self.counted[1], u64::from(operations.ranges > 1));
    }

    pub(super) fn report(&self, families: &Families) {
        for (at, counter) in [&families.mvcc_range_total, &families.mvcc_txn_total].into_iter().enumerate() {
            let counted = self.counted[at].load(Ordering::Relaxed);
            counter.inc_by(counted.saturating_sub(self.reported[at].fetch_max(counted, Ordering::Relaxed)));
        }
    }
}

impl Families {
    pub(crate) fn report_executed(&self, executed: Executed) {
        let Executed { operations, txns } = executed;
        for (counter, count) in [
            (&self.mvcc_range_total, operations.ranges),
            (&self.mvcc_put_total, operations.puts),
            (&self.mvcc_delete_total, operations.deletes),
            (&self.mvcc_txn_total, txns),
        ] {
            if count > 0 {
                counter.inc_by(count);
            }
        }
        if operations.put_bytes > 0 {
            self.debugging_mvcc_total_put_size_in_bytes.add(operations.put_bytes.cast_signed());
        }
    }

    pub(crate) fn report_operations(&self, operations: Operations) {
        let mut executed = Executed::default();
        executed.add(operations);
        self.report_executed(executed);
    }
}

#[cfg(test)]
mod tests {
    use net::front::loops::LoopId;

    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn the_reads_of_loops_reach_the_shared_counters_once_at_a_scrape() {
        let metrics = Metrics::new(2, "3.7.1");
        let totals = || (metrics.mvcc_range_total.get(), metrics.mvcc_txn_total.get());
        for (id, ranges) in [(0, 1), (1, 3), (1, 1)] {
            metrics.of_loop(LoopId(id)).reads.count(Operations { ranges, ..Operations::default() });
        }
        assert_eq!(totals(), (0, 0));
        for _ in 0..2 {
            metrics.refresh();
            assert_eq!(totals(), (5, 1));
        }
    }
}
