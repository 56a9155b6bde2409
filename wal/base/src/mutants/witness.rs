//! Faults in the rules of the witness.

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
