//! Bugs that the tests of the library's transactions must find.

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
