//! The settings that the rules of a cluster depend on.

use std::time::Duration;

/// The version of etcd whose API this server implements.
pub const ETCD_VERSION: &str = "3.7.1";

/// Settings for membership, versions and corruption checks. An interval of zero turns its check off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    /// Reject membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// The limit for learners that are added through this member, or through an etcd member.
    pub max_learners: usize,
    /// As a learner, propose its own promotion once it has caught up.
    pub auto_promote: bool,
    /// The version of etcd that this member reports, as `major.minor.patch`.
    pub version: String,
    /// The election timeout.
    pub election: Duration,
    /// How often the leader checks whether a downgrade is complete.
    pub downgrade_check: Duration,
    /// How often the leader compares the members' hashes at its current revision.
    pub corrupt_check: Duration,
    /// How often the leader compares the members' compaction hashes.
    pub compact_hash_check: Duration,
    /// The feature gate `LeaseCheckpoint`: etcd members keep lease checkpoints up to date too.
    pub lease_checkpoint_gate: bool,
}

impl Default for ClusterOptions {
    fn default() -> ClusterOptions {
        ClusterOptions {
            strict_reconfig_check: true,
            max_learners: 1,
            auto_promote: false,
            version: ETCD_VERSION.to_owned(),
            election: Duration::from_secs(1),
            downgrade_check: Duration::from_secs(5),
            corrupt_check: Duration::ZERO,
            compact_hash_check: Duration::ZERO,
            lease_checkpoint_gate: false,
        }
    }
}
