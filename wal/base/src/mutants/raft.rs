//! Faults of raft's driver, and of the rules that Graven adds to raft.

// Bugs that the schedules of the raft driver (`replication/src/driver/tests`) must find.

/// A bug in the threads that step raft and run its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverFault {
    /// A thread unlocks raft, and does not wake the worker that it has chosen to go on.
    SkipsWakeup,
    /// A thread unlocks raft, and does not ask for a worker although a job is waiting.
    OverlooksJob,
    /// A caller that finds raft locked returns, but still counts as active.
    CallerStaysActive,
    /// The timer is not woken for a deadline before its next tick.
    MissesDeadline,
    /// The timer is not woken when a job ends on a member that stops or has failed.
    SkipsTimerWakeup,
    /// The state machine is dropped if its job ends after the member has halted.
    LosesStateMachine,
    /// A step takes the queued batches of proposals in reverse order.
    ReversesBatches,
    /// An event loop hands over its proposals, and wakes no worker.
    BufferWakesNoWorker,
    /// A write of the log encodes its frame without waiting for the previous frame.
    EncodesFramesOutOfOrder,
    /// A thread stops flushing a stream, although messages were queued meanwhile.
    LeavesQueuedMessages,
    /// A thread unlocks raft, and does not flush the messages that its step has queued.
    SkipsFlush,
    /// The apply stage offers the next prepared result, whichever entries it is for.
    OffersOtherPreparation,
    /// The apply stage publishes a large batch, and does not finish it.
    LosesFinishing,
    /// A worker counts as active, but no thread runs it.
    StartsNoWorker,
    /// The timer of an idle member is not woken when work comes.
    TicksStayOff,
    /// A leader appends proposals directly to its log, and does not make raft send them.
    SkipsBroadcast,
    /// A placeholder in a message is replaced by its entries without the last one.
    ResolvesTooFewEntries,
    /// A placeholder is resolved although a later leader has replaced its entries.
    ResolvesReplacedEntries,
    /// A follower appends a leader's entries directly to its log, although its last entry has another term.
    AppendsAfterConflict,
    /// An idle event loop ends its thread, and overlooks an item that has arrived meanwhile.
    LoopEndsWithItem,
    /// The writes in flight leave no worker for raft and apply.
    LogTakesAllWorkers,
    /// Entries that were applied early count as committed.
    PublishesUncommitted,
    /// A member with peers applies entries while it writes them.
    AppliesEarlyWithPeers,
}

/// Each breaks one rule. The scenarios in `replication/src/simulation` and `server/src/simulation` must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverFault {
    /// A voter that still hears its leader grants votes.
    VotesAgainstLivingLeader,
    /// A voter grants an early pre-vote to a candidate that should come after it.
    IgnoresRank,
    /// A candidate campaigns as soon as a quorum has granted its early pre-vote.
    CampaignsWithoutWaiting,
    /// A member takes a proposal that is bound to another term.
    IgnoresBoundTerm,
    /// A follower resends a proposal that it has not bound to a term.
    ResendsUnbound,
    /// A follower resends its proposals when it learns of a later term, before it has seen an entry of that term.
    ResendsAtNewTerm,
    /// A leader announces entries that it has not written.
    AnnouncesUnwritten,
    /// A leader announces to a voter that is no quorum with it, or may soon be none.
    AnnouncesWithoutQuorum,
    /// A follower commits announced entries that it has not written.
    CommitsUnwritten,
    /// A follower commits an entry of an older term at the announced index.
    CommitsOlderTerm,
    /// A read index covers only the leader's commit index.
    ReadIgnoresAnnounced,
}
