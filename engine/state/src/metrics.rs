//! What the state machine counts, for a host that has metrics.
//!
//! It counts key operations as etcd does: by store transaction, each of which may have several operations. `apply`
//! accumulates a batch, which is reported once; a read is reported by itself.

mod requests;

pub use requests::Request;

/// The operations of one store transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Ranges, including reads for a compare or a previous value.
    pub ranges: u64,
    /// Puts.
    pub puts: u64,
    /// Delete operations, regardless of how many keys each removed.
    pub deletes: u64,
    /// Bytes of the keys and values put.
    pub put_bytes: u64,
}

/// Operations that are not reported yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Executed {
    /// The sum over all transactions.
    pub operations: Operations,
    /// Transactions of more than one operation.
    pub txns: u64,
}

impl Executed {
    /// Adds one transaction.
    pub fn add(&mut self, one: Operations) {
        let Operations { ranges, puts, deletes, put_bytes } = one;
        if ranges + puts + deletes > 1 {
            self.txns += 1;
        }
        self.operations.ranges += ranges;
        self.operations.puts += puts;
        self.operations.deletes += deletes;
        self.operations.put_bytes += put_bytes;
    }

    /// Whether any key was put.
    pub fn has_puts(&self) -> bool {
        self.operations.puts > 0
    }
}
