//! Faults of replicas, which `server/src/simulation/tests/replicas.rs` must find.

/// Each breaks a rule of `server/src/member/cluster/replica.rs`.
#[doc(hidden)]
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
}
