//! Bugs that the tests of the log replay must find.

/// A bug in the log replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFault {
    /// Skips every seventh entry.
    SkipsEntry,
    /// Applies the entry after the commit index.
    AppliesPastCommit,
    /// Keeps uncommitted entries that a later append has replaced.
    KeepsTruncatedEntries,
    /// Continues although the log and the state have different terms at the applied index.
    IgnoresTermMismatch,
    /// Skips a membership change instead of leaving it to the driver.
    SkipsConfChange,
    /// Publishes no view until the end.
    NeverPublishes,
    /// Continues although memory is full.
    IgnoresFullMemory,
}
