//! The state and operations that all services share. Writes start in `propose.rs`, and reads in `key_reads.rs`.

mod availability;
mod continuation;
mod environment;
mod health_history;
mod hub_sink;
#[cfg(test)]
mod install_tests;
mod key_reads;
mod large_writes;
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
mod read_threads;
mod snapshot_slots;

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::ResponseHeader;
use front::grpc::{self, Status, Timeout};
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
pub(crate) use availability::NOT_PROPOSED;
#[cfg(test)]
pub(crate) use environment::{BoxFuture, Environment};
pub use hub_sink::HubSink;
pub(crate) use key_reads::Consistency;
pub(crate) use lease_renewal::{EXPIRING, RenewResult, WAITS_HEADER};
pub use log_disk::LogDisk;
pub(crate) use membership::PROMOTION_ERRORS;
pub use peering::Peering;
pub(crate) use read_index::{ReadCaller, read_rejection};
pub(crate) use read_threads::Start;
pub use snapshot_slots::SnapshotSlots;

/// Limits on client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// `--max-request-bytes`, which applies to the encoded proposal.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// The timeout of a proposal or a read: 5 s plus two election timeouts.
    pub request_timeout: Duration,
    /// The minimum lease TTL in seconds: 1.5 election timeouts, rounded up.
    pub min_lease_ttl: i64,
}

impl RequestLimits {
    /// Derives the timeout and the minimum TTL from the election timeout, as etcd does.
    pub fn new(max_request_bytes: usize, max_txn_ops: usize, election_timeout: Duration) -> RequestLimits {
        RequestLimits {
            max_request_bytes,
            max_txn_ops,
            request_timeout: Duration::from_secs(5) + 2 * election_timeout,
            min_lease_ttl: crate::lease::min_ttl_seconds(election_timeout),
        }
    }
}

/// The components that a member's services use.
pub struct Member {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// Limits on requests.
    pub limits: RequestLimits,
    /// Authenticates and authorizes requests.
    pub rights: Arc<Authorizer>,
    /// Generates ids for proposals and leases.
    pub ids: RequestIds,
    /// Reads the published state.
    pub reader: engine::Reader,
    /// Queues proposals for raft.
    pub proposer: Proposer<Waiter>,
    /// Makes ReadIndex requests.
    pub reads: Reads,
    /// The raft status.
    pub status: replication::Status,
    /// Tracks lease TTLs.
    pub lessor: Arc<Lessor>,
    /// The membership.
    pub members: Members,
    /// The peer transport and the task queue.
    pub peering: Peering,
    /// The active alarms.
    pub alarms: Alarms,
    /// Hashes computed at compactions.
    pub hashes: Arc<CompactionHashes>,
    /// The result of the last auto-compaction.
    pub compactions: Arc<AutoCompactionResult>,
    /// The size of the store.
    pub sizes: Arc<StoreSizes>,
    /// Detects a hung log disk.
    pub log_disk: LogDisk,
    /// The backend quota.
    pub quota: Arc<Quota>,
    /// The memory pressure, for backpressure.
    pub memory: Arc<MemoryPressure>,
    /// Queues defragmentation requests.
    pub defragments: Arc<DefragmentRequests>,
    /// Limits concurrent client snapshots.
    pub snapshots: SnapshotSlots,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// The watchers.
    pub hub: Arc<Hub>,
    /// Delivers responses to calls.
    pub completions: Completions,
    /// The event loops' inboxes.
    pub inbox: LoopInbox,
    /// Called when storage is corrupt.
    pub fail_stop: FailStop,
}

impl Member {
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.status.term(),
        }
    }

    pub(crate) fn header_now(&self) -> ResponseHeader {
        self.header(self.reader.view().revision())
    }

    /// Converts a failure to the client's error. Corrupt storage stops the member.
    pub(crate) fn status_of(&self, failure: Failure) -> Status {
        match failure {
            Failure::Rejected(status) => status,
            Failure::Storage(error) => {
                (self.fail_stop)(&error);
                corruption_status(&error)
            }
        }
    }

    /// Ends the threads that were started on demand. Call it after the event loops have stopped.
    pub(crate) fn join_threads(&self) {
        self.join_read_threads();
        self.peering.space.join();
        self.rights.passwords.join_threads();
    }

    /// The timeout of a call that waits for the log or for other members.
    pub(crate) fn request_timeout(&self) -> Timeout {
        Timeout { limit: self.limits.request_timeout, late: grpc::TIMEOUT }
    }
}
