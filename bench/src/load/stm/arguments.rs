//! The flags of `stm`.

use clap::{Args, ValueEnum};

/// Optimistic transactions.
#[derive(Args, Clone, Debug)]
pub(crate) struct StmArguments {
    /// The isolation level.
    #[arg(long, value_enum, default_value_t = Isolation::SerializableSnapshots)]
    pub(crate) isolation: Isolation,
    /// The number of keys that each transaction reads and writes.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=40))]
    pub(crate) keys_per_txn: u64,
    /// The number of keys. Fewer keys cause more conflicts.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1 << 40))]
    pub(crate) txn_keyspace: u64,
    /// Use the keys as counters: set them to zero, increment them in each transaction, and check at the end that no
    /// increment was lost.
    #[arg(long)]
    pub(crate) verify: bool,
}

/// The isolation levels of etcd's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    /// All reads use one revision, and the commit fails if a read or written key has changed since.
    #[value(alias = "ss")]
    SerializableSnapshots,
    /// All reads use one revision, and the commit fails if a read key has changed since.
    #[value(alias = "s")]
    Serializable,
    /// Reads may use different revisions, and the commit fails if a read key has changed since.
    #[value(alias = "r")]
    RepeatableReads,
    /// No compares: transactions never conflict, and updates may be lost.
    #[value(alias = "c")]
    ReadCommitted,
}

impl Isolation {
    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Isolation::SerializableSnapshots => "serializable-snapshots",
            Isolation::Serializable => "serializable",
            Isolation::RepeatableReads => "repeatable-reads",
            Isolation::ReadCommitted => "read-committed",
        }
    }

    /// Whether all reads of a transaction use the revision of its first read.
    pub(super) fn has_one_revision(self) -> bool {
        matches!(self, Isolation::SerializableSnapshots | Isolation::Serializable)
    }
}
