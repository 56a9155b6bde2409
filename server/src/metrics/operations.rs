//! Counts key operations as etcd does: by store transaction, each of which may have several operations.
//!
//! `apply` accumulates a batch and reports it once; a read is reported by itself. A report is a few relaxed additions,
//! without label lookups.

use super::Families;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Operations {
    /// Ranges, including reads for a compare or a previous value.
    pub(crate) ranges: u64,
    pub(crate) puts: u64,
    /// Delete operations, regardless of how many keys each removed.
    pub(crate) deletes: u64,
    /// Bytes of the keys and values put.
    pub(crate) put_bytes: u64,
}

/// Operations that are not reported yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Executed {
    operations: Operations,
    /// Transactions of more than one operation.
    txns: u64,
}

impl Executed {
    pub(crate) fn add(&mut self, one: Operations) {
        let Operations { ranges, puts, deletes, put_bytes } = one;
        self.txns += u64::from(ranges + puts + deletes > 1);
        self.operations.ranges += ranges;
        self.operations.puts += puts;
        self.operations.deletes += deletes;
        self.operations.put_bytes += put_bytes;
    }

    pub(crate) fn has_puts(&self) -> bool {
        self.operations.puts > 0
    }

    /// Adds the counts to the metrics, and resets them.
    pub(crate) fn report(&mut self, families: &Families) {
        let Executed { operations, txns } = std::mem::take(self);
        for (counter, count) in [
            (&families.mvcc_range_total, operations.ranges),
            (&families.mvcc_put_total, operations.puts),
            (&families.mvcc_delete_total, operations.deletes),
            (&families.mvcc_txn_total, txns),
        ] {
            if count > 0 {
                counter.inc_by(count);
            }
        }
        if operations.put_bytes > 0 {
            families.debugging_mvcc_total_put_size_in_bytes.add(operations.put_bytes.cast_signed());
        }
    }
}

impl Operations {
    pub(crate) fn report(self, families: &Families) {
        let mut executed = Executed::default();
        executed.add(self);
        executed.report(families);
    }
}
