//! Bugs that the tests of the log replay must find.

/// A bug in the log replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFault {
    /// Leaves an entry out.
    SkipsAnEntry,
    /// Applies the entry after the commit index.
    CommitTooFar,
    /// Keeps entries that wait, although others have replaced them.
    KeepsReplaced,
    /// Takes what follows an entry that the state does not know.
    TrustsOpened,
    /// Steps over a change of the membership.
    PassesMembership,
    /// Applies all there is to one view.
    NeverShows,
    /// Goes on although memory is full.
    GoesOnFull,
}
