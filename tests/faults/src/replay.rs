//! Bugs that the tests of the log replay must find.

/// A bug in the log replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFault {
    /// Leaves an entry out.
    SkipsEntry,
    /// Applies the entry after the commit index.
    AppliesPastCommit,
    /// Keeps entries that wait, although others have replaced them.
    KeepsTruncatedEntries,
    /// Takes what follows an entry that the state does not know.
    IgnoresTermMismatch,
    /// Steps over a change of the membership.
    SkipsConfChange,
    /// Applies all there is to one view.
    NeverPublishes,
    /// Goes on although memory is full.
    IgnoresFullMemory,
}
