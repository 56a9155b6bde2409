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
}
