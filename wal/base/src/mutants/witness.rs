//! Faults of witnesses and replicas, and of a member's takeover when its peers are lost.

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
