//! Reports key operations, by a few relaxed additions without label lookups.

pub(crate) use state::metrics::{Executed, Operations};

use super::Families;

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
