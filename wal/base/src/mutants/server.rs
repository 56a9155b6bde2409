//! Faults of the server: in its handling of requests, of operators' mistakes, of backups and of frozen members.

/// Faults of admission, which `server/src/simulation/tests/admission.rs` must find.
///
/// Each lets a member serve a call that its leader rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionFault {
    /// A stream is opened in every state.
    StreamsIgnoreState,
    /// A call of the JSON gateway is served in every state.
    GatewayIgnoresState,
    /// A call of the console is served in every state.
    ConsoleIgnoresState,
    /// A plain HTTP request is served in every state.
    PagesIgnoreState,
    /// A member applies a change of permissions before its commit index is durable.
    ForgetsPermissions,
    /// The voters of a cluster without learners do not wait for that commit index.
    VoterForgetsPermissions,
    /// The revocation of a role's permission does not wait for it.
    ForgetsRevocation,
}

/// Faults of waking an idle member.
///
/// A wake-up that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityFault {
    /// The first activity after an idle period does not notify the tasks.
    SkipsNotification,
}

/// Faults of simple writes, and of the work that follows the apply stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyFault {
    /// The compare of a simple write reads the published view, without the earlier writes of its batch.
    ComparesPublishedView,
    /// A simple write does not check that its lease exists.
    SkipsLeaseCheck,
    /// Responses are sent before the events of their batch.
    RespondsBeforeEvents,
}

/// Faults of the audit log, which the cluster trial `audit` must find.
///
/// Each makes the audit log lack a call without saying so, or reveal a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditFault {
    /// A gap counts only the lines of the last failed write.
    ForgetsEarlierDrops,
    /// A renamed file keeps getting the lines.
    KeepsRenamedFile,
    /// The line of a transaction has no revision.
    OmitsRevisionOfTxn,
    /// The line of a login has the password.
    LogsPassword,
}

#[cfg(feature = "planting")]
impl AuditFault {
    pub(crate) fn named(name: &str) -> Option<AuditFault> {
        use AuditFault::*;
        let all = [ForgetsEarlierDrops, KeepsRenamedFile, OmitsRevisionOfTxn, LogsPassword];
        all.into_iter().find(|fault| name == format!("AuditFault::{fault:?}"))
    }
}

/// Faults of an event loop's batches.
///
/// A mistake with the linearizable reads of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchFault {
    /// The end of a batch requests no read index, so its reads wait forever.
    LeavesReadsWaiting,
    /// The reads of a batch run at its end, without a read index.
    SkipsReadIndex,
}

/// Faults in the cancellation of calls.
///
/// A mistake that lets the write of a canceled call be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CancellationFault {
    /// A canceled call continues on its event loop after work on another thread.
    ResumesCall,
    /// The task of a canceled call goes on.
    KeepsTask,
    /// A canceled write goes on waiting for room.
    KeepsWaitingWrite,
    /// A canceled write stays in raft's queue.
    KeepsQueuedProposal,
    /// The cancellation reaches raft's queue before the batch that has the write.
    PrecedesBatch,
    /// A lock or election call ends without canceling its current step.
    KeepsStep,
}

/// Faults between the event loops.
///
/// A mistake in how loops wake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoopFault {
    /// A loop that is already running is expected to wake further ones.
    ReliesOnRunningLoop,
}

/// Faults of the routing of watch events.
///
/// A mistake between the apply stage and the event loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchFault {
    /// A loop advances to the routed revision although a batch still waits in its queue.
    IgnoresQueuedBatch,
    /// A loop that waits for a revision is not woken by a batch that it does not get.
    LeavesLoopWaiting,
    /// A loop leaves the filter with the first of its watchers that share a bucket.
    ClearsSharedBucket,
}

/// A missing defense against a killed process, or against a directory that is not what it seems.
///
/// The histories of operators' mistakes (`server/src/simulation/mistakes`) or the tests of forcing must find it.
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
