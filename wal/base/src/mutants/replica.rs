//! Faults of replicas, which `replicas.rs` and `kills.rs` in `server/src/simulation/tests` must find.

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
