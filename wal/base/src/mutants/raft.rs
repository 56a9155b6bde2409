//! Faults of raft's driver, and of the rules that Graven adds to raft: failover, witnesses, replicas, and a member's
//! takeover when its peers are lost.

/// A bug in the threads that step raft and run its jobs. The schedules in `replication/src/driver/tests` must find it.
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

/// Each breaks the rule that it is named after; see `replication/src/witness.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessFault {
    /// A leader acknowledges for the witness although it has not tried to go alone.
    WitnessAcksNothing,
    /// A leader is alone as soon as it has requested the write.
    AloneAfterWrite,
    /// A leader overwrites a record of a later term.
    AloneYieldsToLaterTerm,
    /// A leader goes alone without a write if the record names it already.
    AloneAlwaysWrites,
    /// A leader acknowledges entries for the witness before they are durable.
    AloneAcksDurable,
    /// A leader that was alone is still alone when it is elected again.
    AloneEndsWithTerm,
    /// The witness votes in a term that is not later than the record's.
    WitnessVotesOnce,
    /// The witness votes for a candidate whose log ends before the mark.
    VoteNeedsMark,
    /// The witness votes for a candidate although the other member is alone.
    VoteNeedsAlone,
    /// A candidate requests the witness's vote before its term and its log are durable.
    VoteAfterDurableTerm,
    /// A leader acknowledges for the witness until the write of its return has succeeded.
    ReturnStopsAcksFirst,
    /// A leader returns without waiting for its peer, and with the peer's position as the mark.
    ReturnWaitsForPeer,
    /// A request with an unknown outcome counts as granted.
    UnknownIsFailure,
    /// A member trusts a record that is older than one it has seen.
    DistrustOlderRecord,
    /// A leader is alone although its own removal is in its log.
    NoAloneWhenRemoved,
    /// A leader goes alone while it stops.
    NoAloneWhileStopping,
    /// A leader appends its own removal although the record may name it as alone.
    RemoveSelfAfterReturn,
    /// A leader goes alone before an entry of its term is durable.
    MarkInOwnTerm,
    /// A leader is alone after a late response to a request that a later one has superseded.
    LatestRequestOnly,
    /// A member that finds an older record leaves it as it is, so that its peer trusts it.
    RetireOlderRecord,
    /// A leader overwrites what its clone has written in the same term.
    OneWriterPerTerm,
    /// A leader overwrites a mark that its log lacks.
    LeaderNeedsMark,
    /// A member trusts what another process has written in its name.
    DistrustOtherWriter,
    /// A member trusts a record that its peer knows to be from a clone.
    DistrustWithPeer,
    /// Two members that the witness refuses elect one of them.
    ElectionNeedsAcceptedLog,
    /// The mark stays before the entries that were committed alone.
    MarkCoversFirstWrite,
    /// A member that restarts forgets that the witness refuses it.
    RememberRecord,
    /// A member votes before it has tried to read the record.
    ReadBeforeElection,
    /// A member lets a leader replace entries that it has committed alone.
    KeepOwnMark,
    /// A peer that catches up while the store is down stays locked out.
    NewTermUnlocksPeer,
    /// A leader stops being alone although the store is down.
    ReturnAfterRead,
    /// A leader that stops leaves its peer locked out, although that lacks nothing.
    ReturnBeforeStop,
    /// A follower is ready although the witness refuses it.
    ReadyAfterReturn,
}

/// Faults that lose no write, but keep a member with a witness from taking over.
///
/// With each, the status promises a failover that does not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverFault {
    /// A candidate starts its next election although its write to the witness is pending.
    CandidateDoesNotWait,
    /// A leader that cannot record its peer's return stays in the term in which it was alone.
    NoNewTerm,
    /// The members do not check that the store accepts writes.
    NoWriteCheck,
}

/// Faults in the probes of peers, which `server/src/run/force_check/tests.rs` must find.
///
/// With each, a member can be forced beside a peer that runs, or its operator is told something false about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeFault {
    /// Only the first of a peer's URLs is asked.
    AsksFirstUrlOnly,
    /// A response with an HTTP error counts as silence.
    TakesHttpErrorForSilence,
    /// A name that does not resolve counts as silence.
    TakesUnresolvedForSilence,
    /// Another member's facts count as those of the peer.
    IgnoresMemberId,
    /// The leader of another learner does not prevent forcing.
    IgnoresLeaderOfLearner,
    /// The operator's word that a peer is lost counts although the peer responds.
    AssumesRunningPeerLost,
}

/// Faults of replicas, which `replicas.rs` and `kills.rs` in `server/src/simulation/tests` must find.
///
/// Each breaks a rule of `server/src/member/cluster/replica.rs` or `replication/src/known_commit.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFault {
    /// A replica rejects the calls that other learners reject.
    RejectsClients,
    /// A learner never forgets its leader.
    KeepsSilentLeader,
    /// A restarted replica serves nothing until it has a leader.
    WaitsForLeader,
    /// A replica calls its data current whenever it has a leader.
    TrustsHeartbeats,
    /// A learner's quota raises NOSPACE.
    RaisesNoSpace,
    /// The voters compare their hashes with those of learners.
    ComparesLearners,
    /// A killed member, of any role, knows only the commit index that its log has.
    ForgetsCommit,
    /// A learner publishes entries before it has written them.
    ShowsUnwritten,
}
