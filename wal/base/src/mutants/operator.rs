//! Bugs that the histories of operators' mistakes (`server/src/simulation/mistakes`) or the tests of forcing must find.

/// A missing defense against a killed process, or against a directory that is not what it seems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperatorFault {
    /// Opens the log while a write of a killed process is in flight.
    IgnoresLateWrites,
    /// Deletes the data of a removed member that joins again.
    DeletesRemovedData,
    /// Follows a leader without comparing its entries.
    IgnoresOtherEntries,
    /// Installs a snapshot without comparing its keys.
    IgnoresOtherKeys,
    /// Starts on another member's directory.
    StartsAsDuplicate,
    /// Forces a learner without asking its peers.
    ForcesBesideLeader,
    /// Forces a learner without raising the revision.
    ReusesRevisions,
}
