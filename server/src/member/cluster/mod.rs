//! What a member does together with its peers, apart from replicating the log: changes of leadership, of the members
//! and of the witness, lease renewals at the leader, and the work of a replica.
//!
//! These operations are tasks (`task_queue.rs`) that send HTTP requests to peers (`peer_requests.rs`). The membership
//! itself is not here: it changes only when an entry is applied.

mod leadership;
mod lease_renewal;
mod membership;
mod peer_requests;
mod replica;
mod witness_changes;
mod witness_status;

use std::sync::OnceLock;

use features::backup::Uploader;
use leadership::StallTransfers;
pub(crate) use lease_renewal::{EXPIRING, RenewResult, WAITS_HEADER};
pub(crate) use membership::PROMOTION_ERRORS;
use peer_requests::ForwardLimiter;
use replica::{CommitTimes, Replica};
pub(crate) use replica::{RENEWALS_PATH, REPLICA_STATUS_PATH};
pub(crate) use witness_changes::{CHECK_FAILED, WITNESS_CARRY_ON_PATH, WITNESS_STORE_PATH};
pub(crate) use witness_status::{WITNESS_FAILOVER_PATH, WITNESS_VIEW_PATH};

use crate::descriptors;

/// What a member keeps for each of its roles.
pub(super) struct ClusterState {
    /// As a follower.
    forwarding: ForwardLimiter,
    /// As a learner.
    replica: Replica,
    /// As the leader.
    commit_times: CommitTimes,
    /// As the leader.
    stall_transfers: StallTransfers,
    /// As the leader. Empty without `--backup-url`.
    uploader: OnceLock<Uploader>,
}

impl ClusterState {
    pub(super) fn new() -> ClusterState {
        ClusterState {
            // No member forwards to a follower, so a follower has these descriptors to spare.
            forwarding: ForwardLimiter::new(descriptors::for_peers() / 2),
            replica: Replica::default(),
            commit_times: CommitTimes::default(),
            stall_transfers: StallTransfers::default(),
            uploader: OnceLock::new(),
        }
    }
}
