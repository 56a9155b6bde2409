//! The released struct `member::Member`, and the functions that take it. It lists a member's handles in public fields.
//! The first function that runs something on it builds the product's member from clones of them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::membershippb::Attributes;
use front::loops::{Completions, LoopInbox};
use peers::Peers;
use replication::{Proposer, Reads};
use state::alarm::Alarms;
use state::cluster::Members;
use state::compaction::{AutoCompaction, AutoCompactionResult};
use state::kv::{CompactionHashes, Quota, RequestIds, StoreSizes};
use state::lease::Lessor;
use state::maintenance::MemoryPressure;

use crate::apply::{FailStop, Handles, TaskNotifier, Waiter};
use crate::auth::Authorizer;
use crate::maintenance::DefragmentRequests;
use crate::member::{
    HealthState, LogDisk, RaftHandles, ReadState, RequestLimits, ServerEnvironment, SnapshotSlots, WriteState,
};
use crate::metrics::Metrics;
use crate::services::{PeerHttpHandler, Router};
use crate::tasks::{self, BackgroundTasks, StartupCheckError};
use crate::watch::Hub;
use crate::{FeatureGate, HttpOptions};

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

/// The peer transport, and the queue of tasks for the cluster thread.
pub struct Peering {
    pub(super) notifier: Arc<TaskNotifier>,
    environment: ServerEnvironment,
    running: OnceLock<Arc<crate::Member>>,
}

impl Peering {
    /// `notifier` must be the state machine's. Peers are unreachable until [`Peering::connect`].
    pub fn new(notifier: Arc<TaskNotifier>) -> Peering {
        Peering { notifier, environment: ServerEnvironment::default(), running: OnceLock::new() }
    }

    /// Sets the transport. Call it once.
    pub fn connect(&self, peers: Peers) {
        self.environment.connect(peers);
    }
}

impl Hub {
    /// Handles everything that was posted to a loop, also for the calls of this hub's member. Call it on that loop's thread.
    pub fn drain_posts(&self, id: front::loops::LoopId) {
        let member = self.released_member.get().and_then(std::sync::Weak::upgrade);
        match member.and_then(|member| member.downcast::<crate::Member>().ok()) {
            Some(member) => member.drain_posts(id, &mut bytes::BytesMut::new()),
            None => self.deliver_posts(id),
        }
    }
}

impl Member {
    /// Registers the callbacks that sample the member's state at each scrape.
    pub fn connect_metrics(&self, gates: &[FeatureGate]) {
        self.build().connect_metrics(gates);
    }

    /// Fails if this member reports a version lower than the cluster version.
    pub fn check_version(&self) -> Result<(), StartupCheckError> {
        tasks::check_version(&self.build())
    }

    /// The feature gate `InitialCorruptCheck`. Blocks until all peers respond or time out, and returns whether any hash
    /// was comparable.
    pub fn check_initial_hashes(self: &Arc<Self>, timeout: Duration) -> Result<bool, StartupCheckError> {
        tasks::check_initial_hashes(self.running(), timeout)
    }

    /// Transfers leadership before a shutdown, which saves the cluster an election timeout. Blocks for at most two
    /// election timeouts.
    pub fn transfer_leadership_before_stop(self: &Arc<Self>) {
        self.running().transfer_leadership_before_stop();
    }

    /// Reports a slow log write. A leader then transfers leadership, at most once a minute. Does not block.
    pub fn disk_stalled(&self) {
        match self.peering.running.get() {
            Some(member) => member.disk_stalled(),
            None => self.build().disk_stalled(),
        }
    }

    /// The product's member. Fields that change after the first call do not reach it, so a function that keeps no state
    /// in the member calls `build` instead.
    fn running(&self) -> &Arc<crate::Member> {
        self.peering.running.get_or_init(|| {
            let member = Arc::new(self.build());
            let weak = Arc::downgrade(&member);
            let _ = self.hub.released_member.set(weak);
            member
        })
    }

    fn build(&self) -> crate::Member {
        let lessor = Arc::clone(&self.lessor);
        let handles = Handles {
            fetch: Arc::default(),
            witness: Arc::default(),
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            reader: self.reader.clone(),
            lessor: Arc::clone(&self.lessor),
            members: self.members.clone(),
            alarms: self.alarms.clone(),
            authorizer: Arc::clone(&self.rights),
            activity: Arc::clone(&self.peering.notifier.activity),
            notifier: Arc::clone(&self.peering.notifier),
            hashes: Arc::clone(&self.hashes),
            compactions: Arc::clone(&self.compactions),
            defragments: Arc::clone(&self.defragments),
            sizes: Arc::clone(&self.sizes),
            quota: Arc::clone(&self.quota),
            memory: Arc::clone(&self.memory),
            budget: Arc::clone(self.metrics.front().budget()),
            completions: self.completions.clone(),
            metrics: Arc::clone(&self.metrics),
            clock: Arc::new(move || lessor.now()),
            fail_stop: Arc::clone(&self.fail_stop),
        };
        let raft = RaftHandles {
            proposer: self.proposer.clone(),
            reads: self.reads.clone(),
            status: self.status.clone(),
            // `log_disk` replaces it.
            log_writes: wal::SyncMonitor::default(),
        };
        let environment = Box::new(self.peering.environment.clone());
        let mut member =
            crate::Member::new(handles, raft, Arc::clone(&self.hub), &self.inbox, self.limits, environment);
        let loops = self.inbox.loops();
        member.writes = WriteState::new(self.proposer.clone(), self.ids.clone(), loops);
        member.reads = ReadState::new(self.reads.clone(), self.snapshots.clone(), loops);
        member.health = HealthState::new(self.log_disk.clone());
        member
    }
}

impl Router {
    /// Creates the services of a member.
    pub fn new(member: Arc<Member>, http_options: HttpOptions) -> Router {
        Router::for_member(Arc::clone(member.running()), http_options)
    }
}

impl PeerHttpHandler {
    /// Keeps a weak reference, because the member owns the transport that owns this handler.
    pub fn new(member: &Arc<Member>) -> PeerHttpHandler {
        PeerHttpHandler::for_member(member.running())
    }
}

impl BackgroundTasks {
    /// Starts both threads.
    pub fn start(
        member: Arc<Member>,
        attributes: Attributes,
        retention: AutoCompaction,
    ) -> std::io::Result<BackgroundTasks> {
        BackgroundTasks::spawn(Arc::clone(member.running()), attributes, retention)
    }
}
