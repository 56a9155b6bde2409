//! Faults in the rules that Graven adds to raft.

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
