//! What every service of a member shares.

mod continuation;
mod hub_sink;
#[cfg(test)]
mod install_tests;
mod leadership;
mod lease_renewal;
mod log_disk;
mod membership;
mod metrics_scrape;
mod peer_requests;
mod peering;
mod propose;
mod quota_alarm;
mod read_index;
mod snapshot_slots;

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::ResponseHeader;
use front::grpc::{self, Patience, Status};
use front::loops::{Completions, LoopInbox};
use replication::{Proposer, Reads};

use crate::alarm::Alarms;
use crate::apply::{FailStop, Waiter, corruption_status};
use crate::auth::Authorizer;
use crate::cluster::Members;
use crate::compaction::AutoCompactionResult;
use crate::kv::{CompactionHashes, Failure, Quota, RequestIds, StoreSizes};
use crate::lease::Lessor;
use crate::maintenance::{DefragmentRequests, MemoryPressure};
use crate::metrics::Metrics;
use crate::watch::Hub;

pub use crate::deprecated::member::*;
pub(crate) use continuation::Continuation;
pub use hub_sink::HubSink;
use leadership::LeaderLossListeners;
pub(crate) use lease_renewal::{EXPIRING, RenewResult, WAITS_HEADER};
pub use log_disk::LogDisk;
pub(crate) use membership::PROMOTION_ERRORS;
pub use peering::Peering;
pub(crate) use read_index::{ParkedRead, ReadCaller, read_rejection};
pub use snapshot_slots::SnapshotSlots;

/// Bounds on what clients may ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// `--max-request-bytes`, of the encoded proposal.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// How long a proposal or a read may take: 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// Shortest time to live that is granted, in seconds: one and a half election timeouts, rounded up.
    pub min_lease_ttl: i64,
}

impl RequestLimits {
    /// etcd's values for an election timeout.
    pub fn new(max_request_bytes: usize, max_txn_ops: usize, election_timeout: Duration) -> RequestLimits {
        let half_more = election_timeout + election_timeout / 2;
        let whole = half_more.as_secs() + u64::from(half_more.subsec_nanos() > 0);
        RequestLimits {
            max_request_bytes,
            max_txn_ops,
            request_timeout: Duration::from_secs(5) + 2 * election_timeout,
            min_lease_ttl: whole.cast_signed(),
        }
    }
}

/// What a member's services work with.
pub struct Member {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Bounds on requests.
    pub limits: RequestLimits,
    /// Who may do what.
    pub rights: Arc<Authorizer>,
    /// Numbers for proposals and leases.
    pub ids: RequestIds,
    /// Published views.
    pub reader: engine::Reader,
    /// The way into the log.
    pub proposer: Proposer<Waiter>,
    /// Linearizable reads.
    pub reads: Reads,
    /// The driver's state.
    pub status: replication::Status,
    /// Leases.
    pub lessor: Arc<Lessor>,
    /// The membership.
    pub members: Members,
    /// Its peers, and its tasks.
    pub peering: Peering,
    /// Alarms that stand.
    pub alarms: Alarms,
    /// Hashes made at compactions.
    pub hashes: Arc<CompactionHashes>,
    /// How its own compactions ended.
    pub compactions: Arc<AutoCompactionResult>,
    /// How large the store is.
    pub sizes: Arc<StoreSizes>,
    /// Whether the log's disk answers.
    pub log_disk: LogDisk,
    /// How much it may store.
    pub quota: Arc<Quota>,
    /// How full memory is.
    pub memory: Arc<MemoryPressure>,
    /// The way to have the engine's file defragmented.
    pub defragments: Arc<DefragmentRequests>,
    /// Snapshots on their way to clients.
    pub snapshots: SnapshotSlots,
    /// Where everything is counted.
    pub metrics: Arc<Metrics>,
    /// Watchers.
    pub hub: Arc<Hub>,
    /// The way back to a call.
    pub completions: Completions,
    /// The way to a loop.
    pub inbox: LoopInbox,
    /// What to do when storage is damaged.
    pub fail_stop: FailStop,
}

impl Member {
    /// A header at a revision.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.status.term(),
        }
    }

    /// A header at the newest revision.
    pub(crate) fn header_now(&self) -> ResponseHeader {
        self.header(self.reader.view().revision())
    }

    /// What a caller is told. Damaged storage ends the member.
    pub(crate) fn status_of(&self, failure: Failure) -> Status {
        match failure {
            Failure::Rejected(status) => status,
            Failure::Storage(error) => {
                (self.fail_stop)(&error);
                corruption_status(&error)
            }
        }
    }

    /// What a caller is told who waits for the log or for other members.
    pub(crate) fn request_timeout(&self) -> Patience {
        Patience { limit: self.limits.request_timeout, late: grpc::TIMEOUT }
    }
}
