//! Faults in the operation of a cluster: mistakes, backups and frozen members.

// Bugs that the histories of operators' mistakes (`server/src/simulation/mistakes`) or the tests of forcing must find.

/// A missing defense against a killed process, or against a directory that is not what it seems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// Bugs that the simulation of the continuous backup must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupFault {
    /// Continues a history whose numbers fit the member's state, without comparing the changes.
    AssumesDescent,
    /// Restores to a time as the writer's wall clock showed it, although that clock was wrong.
    TrustsWrongClock,
}

/// Faults that `tests/system/cluster/freezes` must find.
///
/// Each makes a request wait for a disk, a peer or an output that it does not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreezeFault {
    /// The thread that replaces a blocked one accepts no connections.
    ForgetsListeners,
    /// The socket of a blocked thread's connection stays registered with that thread.
    KeepsOldRegistration,
    /// The thread that logs a line also writes it.
    LogsOnCallersThread,
    /// `/livez` makes a linearizable read.
    LivezNeedsQuorum,
}

#[cfg(feature = "planting")]
impl FreezeFault {
    pub(crate) fn named(name: &str) -> Option<FreezeFault> {
        use FreezeFault::*;
        let all = [ForgetsListeners, KeepsOldRegistration, LogsOnCallersThread, LivezNeedsQuorum];
        all.into_iter().find(|fault| name == format!("FreezeFault::{fault:?}"))
    }
}
