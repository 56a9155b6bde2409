//! What flags say about a member's conduct in its cluster.

use std::time::Duration;

use crate::version::ETCD_VERSION;

/// Settings for membership, versions and corruption checks. An interval of zero turns its check off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    /// Refuse changes of the membership that would cost the quorum.
    pub strict_reconfig_check: bool,
    /// Checked when a change is applied, so it must be the same on all members.
    pub max_learners: usize,
    /// As a learner, propose its own promotion once it has caught up.
    pub auto_promote: bool,
    /// The version of etcd that this member reports, as `major.minor.patch`.
    pub version: String,
    /// The election timeout.
    pub election: Duration,
    /// How often the leader looks whether a downgrade is complete.
    pub downgrade_check: Duration,
    /// How often the leader compares the members' hashes at its newest revision.
    pub corrupt_check: Duration,
    /// How often the leader compares the hashes that the members made at compactions.
    pub compact_hash_check: Duration,
    /// The feature gate `LeaseCheckpoint`: etcd's members keep checkpoints of leases up to date, too.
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
