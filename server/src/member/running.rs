//! The state of a running member.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use api::etcdserverpb::ResponseHeader;
use engine::Reader;
use front::grpc::{self, MemoryBudget, Status, Timeout};
use front::loops::{Completions, LoopInbox};
use replication::{Driver, Proposer, Reads};
use state::alarm::Alarms;
use state::apply::corruption_status;
use state::cluster::Members;
use state::compaction::AutoCompactionResult;
use state::kv::{CompactionHashes, Failure, Quota, RequestIds, StoreSizes};
use state::lease::{Clock, Lessor};
use state::maintenance::MemoryPressure;

use super::cluster::{CommitTimes, ForwardLimiter, Replica};
use super::environment::Environment;
use super::health::{Availability, HealthHistory, WriteStalls};
use super::reads::{ReadThreads, WaitingCalls};
use super::task_queue::TaskQueue;
use super::writes::{LoopBatches, QuotaCompaction, WaitingWrites, WriteBounds};
use super::{Continuations, LogDisk, RequestLimits, SnapshotSlots};
use crate::activity::Activity;
use crate::apply::{Applier, FailStop, Handles, TaskNotifier, Waiter};
use crate::auth::Authorizer;
use crate::descriptors;
use crate::fetch::FetchThreads;
use crate::maintenance::DefragmentRequests;
use crate::metrics::Metrics;
use crate::watch::Hub;
use crate::witness_handle::WitnessHandle;

/// What handlers and tasks use.
pub(crate) struct Member {
    pub(crate) limits: RequestLimits,
    /// The limits of `gravenctl limit`.
    pub(crate) limiter: Arc<limiter::Limiter>,
    pub(super) waiting_calls: WaitingCalls,
    pub(super) quota_compaction: QuotaCompaction,
    /// Generates ids for proposals and leases.
    pub(crate) ids: RequestIds,
    pub(crate) proposer: Proposer<Waiter>,
    pub(super) batches: LoopBatches,
    /// Makes ReadIndex requests.
    pub(crate) reads: Reads,
    pub(crate) status: replication::Status,
    pub(crate) log_disk: LogDisk,
    pub(crate) hub: Arc<Hub>,
    pub(crate) environment: Box<dyn Environment>,
    /// The polls of an idle member count from this time.
    pub(super) created: Instant,
    pub(crate) tasks: TaskQueue,
    pub(crate) continuations: Continuations,
    pub(super) read_threads: ReadThreads,
    /// Reads keys for `du`.
    pub(crate) space: usage::SpaceWorker,
    /// The hashes that clients have asked for.
    pub(crate) hash_jobs: threads::JobQueue,
    pub(crate) snapshots: SnapshotSlots,
    pub(super) forwarding: ForwardLimiter,
    pub(crate) availability: Availability,
    pub(super) replica: Replica,
    pub(super) commit_times: CommitTimes,
    pub(crate) health: HealthHistory,
    /// When a disk stall last caused a leader transfer.
    pub(super) last_stall_transfer: Mutex<Option<Instant>>,
    pub(super) write_bounds: WriteBounds,
    pub(super) waiting_writes: WaitingWrites,
    pub(super) write_stalls: WriteStalls,
    /// Must be the last field, so that [`Handles::fail_stop`] is dropped after everything that reads the database.
    handles: Handles,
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
            proposer: driver.proposer().clone(),
            reads: driver.reads().clone(),
            status: driver.status().clone(),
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
        Member {
            limits,
            limiter: Arc::default(),
            waiting_calls: WaitingCalls::default(),
            quota_compaction: QuotaCompaction::default(),
            write_bounds: WriteBounds::default(),
            waiting_writes: WaitingWrites::default(),
            write_stalls: WriteStalls::default(),
            ids: RequestIds::new(handles.member_id, environment.unix_time()),
            batches: LoopBatches::new(inbox.loops(), &raft.proposer),
            proposer: raft.proposer,
            reads: raft.reads,
            status: raft.status,
            log_disk: LogDisk::new(raft.log_writes, Arc::clone(&handles.clock)),
            hub,
            created: environment.now(),
            environment,
            tasks: TaskQueue::new(),
            continuations: Continuations::new(inbox),
            read_threads: ReadThreads::new(inbox.loops()),
            space: usage::SpaceWorker::default(),
            hash_jobs: threads::JobQueue::new(threads::jobs(), crate::limits::MAX_HASHES),
            snapshots: SnapshotSlots::default(),
            // No member forwards to a follower, so a follower has these descriptors to spare.
            forwarding: ForwardLimiter::new(descriptors::for_peers() / 2),
            availability: Availability::default(),
            replica: Replica::default(),
            commit_times: CommitTimes::default(),
            health: HealthHistory::default(),
            last_stall_transfer: Mutex::default(),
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
    pub(crate) fn status_of(&self, failure: Failure) -> Status {
        match failure {
            Failure::Rejected(status) => status,
            Failure::Storage(error) => {
                (self.fail_stop())(&error);
                corruption_status(&error)
            }
        }
    }

    /// Ends the work that requests have started. Call it after the event loops have stopped.
    pub(crate) fn join_threads(&self) {
        self.fetch().join();
        self.read_threads.join();
        self.hash_jobs.clear();
        self.space.join();
        self.authorizer().passwords.join_threads();
    }

    /// The timeout of a call that waits for the log or for other members.
    pub(crate) fn request_timeout(&self) -> Timeout {
        Timeout { limit: self.limits.request_timeout, late: grpc::TIMEOUT }
    }
}

// The handles that the member shares with its state machine.
impl Member {
    pub(crate) fn handles(&self) -> &Handles {
        &self.handles
    }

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

    /// Reads pages from the device, so that no event loop waits for them.
    #[inline]
    pub(crate) fn fetch(&self) -> &Arc<FetchThreads> {
        &self.handles.fetch
    }

    #[inline]
    pub(crate) fn lessor(&self) -> &Arc<Lessor> {
        &self.handles.lessor
    }

    #[inline]
    pub(crate) fn members(&self) -> &Members {
        &self.handles.members
    }

    #[inline]
    pub(crate) fn alarms(&self) -> &Alarms {
        &self.handles.alarms
    }

    #[inline]
    pub(crate) fn authorizer(&self) -> &Arc<Authorizer> {
        &self.handles.authorizer
    }

    /// Tells tasks the results of their proposals, and changes of leadership.
    #[inline]
    pub(crate) fn notifier(&self) -> &Arc<TaskNotifier> {
        &self.handles.notifier
    }

    #[inline]
    pub(crate) fn activity(&self) -> &Arc<Activity> {
        &self.handles.activity
    }

    #[inline]
    pub(crate) fn witness(&self) -> &Arc<WitnessHandle> {
        &self.handles.witness
    }

    /// The hashes that were computed at compactions.
    #[inline]
    pub(crate) fn hashes(&self) -> &Arc<CompactionHashes> {
        &self.handles.hashes
    }

    /// The result of this member's last auto-compaction.
    #[inline]
    pub(crate) fn compactions(&self) -> &Arc<AutoCompactionResult> {
        &self.handles.compactions
    }

    #[inline]
    pub(crate) fn defragments(&self) -> &Arc<DefragmentRequests> {
        &self.handles.defragments
    }

    #[inline]
    pub(crate) fn sizes(&self) -> &Arc<StoreSizes> {
        &self.handles.sizes
    }

    #[inline]
    pub(crate) fn quota(&self) -> &Arc<Quota> {
        &self.handles.quota
    }

    /// The memory of applied data that waits for a checkpoint.
    #[inline]
    pub(crate) fn memory(&self) -> &Arc<MemoryPressure> {
        &self.handles.memory
    }

    /// The memory of responses.
    #[inline]
    pub(crate) fn budget(&self) -> &Arc<MemoryBudget> {
        &self.handles.budget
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

    /// For a callback that outlives its caller. Other code uses [`Member::now`].
    #[inline]
    pub(crate) fn clock(&self) -> &Clock {
        &self.handles.clock
    }

    /// Stops the member after its storage has failed.
    #[inline]
    pub(crate) fn fail_stop(&self) -> &FailStop {
        &self.handles.fail_stop
    }
}
