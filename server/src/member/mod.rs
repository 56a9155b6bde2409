//! The state and operations that all services share. The struct is imported as `crate::Member`, and `assembly.rs`
//! builds it.
//!
//! | folder | subject | start with |
//! |---|---|---|
//! | `writes/` | proposals, their bounds, and the quota | `propose.rs` |
//! | `reads/` | ranges, ReadIndex requests, and the threads for long reads | `key_reads.rs` |
//! | `cluster/` | leadership, membership, lease renewals, replicas and the witness | `peer_requests.rs` |
//! | `health/` | availability, metrics, and the facts for `gravenctl doctor` | `availability.rs` |
//!
//! Each folder has one struct for its state. An operation that needs several parts is a
//! method of `Member`, in the folder of its subject. The other files say where and when work runs: on an event loop
//! (`continuation.rs`), as a task (`task_queue.rs`), and with which clock and peers (`environment.rs`).
//! `continuation.rs` ends the work of a call whose client has left.

mod assembly;
mod cancellation;
mod cluster;
mod continuation;
mod environment;
mod health;
#[cfg(test)]
mod install_tests;
mod reads;
mod task_queue;
mod writes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::ResponseHeader;
use cluster::ClusterState;
use engine::Reader;
use health::HealthState;
use net::front::grpc::{self, Cancellations, Status, Timeout};
use net::front::loops::{Completions, LoopInbox};
use reads::ReadState;
use replication::{Driver, Proposer, Reads};
use state::cluster::Members;
use state::kv::RequestIds;
use task_queue::TaskQueue;
use writes::WriteState;

use crate::apply::{Applier, Handles, Waiter, corruption_status};
use crate::auth::Authorizer;
use crate::kv::Failure;
use crate::metrics::Metrics;
use crate::watch::Hub;
pub(crate) use assembly::{AssembledMember, Options, assemble};
pub(crate) use cluster::{
    CHECK_FAILED, EXPIRING, PROMOTION_ERRORS, RENEWALS_PATH, REPLICA_STATUS_PATH, RenewResult, WAITS_HEADER,
    WITNESS_CARRY_ON_PATH, WITNESS_FAILOVER_PATH, WITNESS_STORE_PATH, WITNESS_VIEW_PATH,
};
pub(crate) use continuation::{Continuations, SavedCall};
#[cfg(test)]
pub(crate) use environment::BoxFuture;
pub(crate) use environment::{Environment, ServerEnvironment, WitnessHost};
pub(crate) use health::{LEARNER_NOT_READY, LogDisk, NOT_PROPOSED, StartPhase, Unavailable, WAITS_FOR_PEER};
pub(crate) use reads::{
    AdmittedRead, Consistency, LimitedCall, ReadCaller, ReadLimits, SnapshotSlots, Start, read_rejection,
};
pub(crate) use task_queue::IDLE_INTERVAL;
pub(crate) use writes::Puts;

/// What handlers and tasks use.
pub(crate) struct Member {
    pub(crate) writes: WriteState,
    pub(crate) reads: ReadState,
    cluster: ClusterState,
    pub(crate) health: HealthState,

    pub(crate) limits: RequestLimits,
    /// The limits of `gravenctl limit`.
    pub(crate) limiter: Arc<features::limiter::Limiter>,
    pub(crate) status: replication::Status,
    /// The watchers.
    pub(crate) hub: Arc<Hub>,

    pub(crate) environment: Box<dyn Environment>,
    /// The polls of an idle member count from this time.
    created: Instant,
    pub(crate) tasks: TaskQueue,
    pub(crate) continuations: Continuations,
    cancellations: Cancellations,

    /// What the member shares with its state machine. Must be the last field, so that [`Handles::fail_stop`] is dropped
    /// after everything that reads the database.
    pub(crate) handles: Handles,
}

/// A member's access to raft, whether threads or the simulation step it.
pub(crate) struct RaftHandles {
    pub(crate) proposer: Proposer<Waiter>,
    pub(crate) reads: Reads,
    pub(crate) status: replication::Status,
    /// The monitor in the options of the log.
    pub(crate) log_writes: wal::SyncMonitor,
}

impl RaftHandles {
    pub(crate) fn of(driver: &Driver<Applier>, log_writes: wal::SyncMonitor) -> RaftHandles {
        RaftHandles {
            proposer: driver.proposer.clone(),
            reads: driver.reads.clone(),
            status: driver.status.clone(),
            log_writes,
        }
    }
}

impl Member {
    pub(crate) fn new(
        handles: Handles,
        raft: RaftHandles,
        hub: Arc<Hub>,
        inbox: &LoopInbox,
        limits: RequestLimits,
        environment: Box<dyn Environment>,
    ) -> Member {
        let ids = RequestIds::new(handles.member_id, environment.unix_time());
        let log_disk = LogDisk::new(raft.log_writes, Arc::clone(&handles.clock));
        let cancellations = Cancellations::default();
        let read_threads = environment.max_read_threads().unwrap_or(inbox.loops());
        Member {
            writes: WriteState::new(raft.proposer, ids, inbox.loops()),
            reads: ReadState::new(raft.reads, SnapshotSlots::default(), read_threads),
            cluster: ClusterState::default(),
            health: HealthState::new(log_disk),
            limits,
            limiter: Arc::default(),
            status: raft.status,
            hub,
            created: environment.now(),
            environment,
            tasks: TaskQueue::new(cancellations.clone()),
            continuations: Continuations::new(inbox),
            cancellations,
            handles,
        }
    }

    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id(),
            member_id: self.member_id(),
            revision,
            raft_term: self.status.term(),
        }
    }

    pub(crate) fn header_now(&self) -> ResponseHeader {
        self.header(self.reader().view().revision())
    }

    /// Converts a failure to the client's error. Corrupt storage stops the member.
    pub(crate) fn status_of(&self, failure: impl Into<Failure>) -> Status {
        match failure.into() {
            Failure::Rejected(status) => status,
            Failure::Storage(error) => {
                (self.handles.fail_stop)(&error);
                corruption_status(&error)
            }
        }
    }

    /// Ends the work that requests have started. Call it after the event loops have stopped.
    pub(crate) fn join_threads(&self) {
        self.handles.fetch.join();
        self.reads.join_threads();
        self.authorizer().passwords.join_threads();
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.members().options().election
    }

    /// The timeout of a call that waits for the log or for other members.
    pub(crate) fn request_timeout(&self) -> Timeout {
        Timeout { limit: self.limits.request_timeout, late: grpc::TIMEOUT }
    }
}

// Shorthands for the handles that nearly every request needs.
impl Member {
    #[inline]
    pub(crate) fn cluster_id(&self) -> u64 {
        self.handles.cluster_id
    }

    #[inline]
    pub(crate) fn member_id(&self) -> u64 {
        self.handles.member_id
    }

    /// Reads the published state.
    #[inline]
    pub(crate) fn reader(&self) -> &Reader {
        &self.handles.reader
    }

    #[inline]
    pub(crate) fn members(&self) -> &Members {
        &self.handles.members
    }

    #[inline]
    pub(crate) fn authorizer(&self) -> &Arc<Authorizer> {
        &self.handles.authorizer
    }

    /// Delivers responses to the event loops.
    #[inline]
    pub(crate) fn completions(&self) -> &Completions {
        &self.handles.completions
    }

    #[inline]
    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.handles.metrics
    }
}

/// Limits on client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestLimits {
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
    pub(crate) fn new(
        max_request_bytes: usize,
        max_txn_ops: usize,
        election_timeout: Duration,
    ) -> RequestLimits {
        RequestLimits {
            max_request_bytes,
            max_txn_ops,
            request_timeout: Duration::from_secs(5) + 2 * election_timeout,
            min_lease_ttl: state::lease::min_ttl_seconds(election_timeout),
        }
    }
}
