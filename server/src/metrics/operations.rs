//! Reports key operations, by a few relaxed additions without label lookups.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use state::metrics::{Executed, Operations};

use super::Families;
use super::latencies::add;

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
