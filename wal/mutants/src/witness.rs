//! Faults in the rules of the witness. They have their own switch, because the released [`Fault`](crate::Fault) is
//! exhaustive.

/// Each breaks the rule that it is named after; see `replication/src/witness.rs`.
#[doc(hidden)]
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
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<WitnessFault>> = const { std::cell::Cell::new(None) };
}

impl WitnessFault {
    /// Plants it in this thread, replacing the previous one.
    #[cfg(feature = "planting")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Removes the one that is planted in this thread.
    #[cfg(feature = "planting")]
    pub fn clear() {
        PLANTED.set(None);
    }

    /// Whether it is planted in this thread. Production code uses [`fault!`](crate::fault) instead.
    #[inline(always)]
    pub fn is_planted(self) -> bool {
        #[cfg(feature = "planting")]
        let planted = PLANTED.get();
        #[cfg(not(feature = "planting"))]
        let planted = None;
        planted == Some(self)
    }
}
