//! Faults of the library.

// Bugs that the tests of the library's transactions must find.

/// A bug in the library's transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionFault {
    /// Reads keys in a range that the transaction has deleted.
    ReadsOwnDeletedRange,
    /// A key that was read as absent may be created without a conflict.
    IgnoresCreatedKey,
    /// A key in a range that was read may be overwritten without a conflict.
    IgnoresPutInRange,
    /// Only newer keys in a range that was read cause a conflict.
    IgnoresDeletionInRange,
    /// A range counts as read only up to its last key.
    ForgetsEndOfRange,
    /// A range that is read backward does not count as read.
    ForgetsBackwardRange,
    /// Commits although a pending write that it has read is rejected.
    TrustsPendingWrite,
    /// Returns what it has read from a pending write without waiting for that write.
    ReturnsPendingRead,
    /// Commits although the end of a lease has deleted a key that it has read during its turn.
    IgnoresEndOfLease,
}

/// Faults of the library's commits, which `disk_faults.rs`, `power_cuts.rs` and `model/large_writes` among its tests
/// must find.
///
/// A mistake in the use of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// A write is acknowledged although its append has failed.
    IgnoresFailedAppend,
    /// The log releases entries that are applied, but are in no checkpoint yet.
    ReleasesApplied,
    /// The replay applies its entries twice.
    RepeatsEntries,
    /// The cost of a write with puts does not include its deleted ranges.
    IgnoresRangesBesidePuts,
    /// The end of a lease goes through the log, whatever memory it takes.
    LogsLargeLease,
    /// The log takes a write that adds data although the database has no room for it.
    AddsWithoutRoom,
}

/// Faults of a store that readers in other processes share.
///
/// A precaution of the writer that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharingFault {
    /// The writer reuses the pages of pinned checkpoints.
    IgnoresPins,
    /// The writer ignores the pins of older checkpoints that exist when it opens the store.
    ForgetsPinsAtRestart,
}
