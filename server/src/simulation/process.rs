//! One run of a member's process: log, engine, state machine, tasks, lessor and watch hub, without sockets.

use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Result;
use engine::{Reader, Store, View};
use front::loops::{Loops, PreparedLoops};
use replication::{
    Apply as _, Config, Identity, LogOpener, Message, RejectReason, Snapshot, Stepper, Transport,
};

use super::clients::Read;
use super::database;
use super::host::Host;
use super::observed::Observed;
use super::plan::{ELECTION, Millis, Settings};
use super::stages::{ApplyPhase, Writes};
use super::tasks::{PeerCall, SimulatedEnvironment, Tasks};
use super::watcher::Watcher;
use crate::alarm::Alarms;
use crate::apply::{Applier, FailStop, Parts, TaskNotifier};
use crate::auth::Authorizer;
use crate::cluster::{self, Members};
use crate::compaction::AutoCompactionResult;
use crate::config::ClusterOptions;
use crate::kv::{CompactionHashes, Quota, RequestIds, StoreSizes};
use crate::lease::Lessor;
use crate::maintenance::{CheckpointPolicy, DefragmentRequests, Maintainer, MaintainerParts};
use crate::member::{LogDisk, Member, Peering, RequestLimits, SnapshotSlots};
use crate::transport::StagingDir;

const CLUSTER: u64 = 0xc1;
/// The maximum number of pending proposals on a member, and of pending reads.
const MAX_PENDING: usize = 48;
const MAX_PROPOSAL_BYTES: usize = 4 << 10;

#[derive(Clone, Default)]
pub(super) struct Port(Arc<Mutex<Outbox>>);

#[derive(Default)]
pub(super) struct Outbox {
    pub(super) messages: Vec<Message>,
    /// (receiver, term, snapshot).
    pub(super) snapshots: Vec<(u64, u64, Snapshot<View>)>,
    pub(super) requests: Vec<PeerCall<peers::Request>>,
    pub(super) responses: Vec<PeerCall<peers::Response>>,
    /// Acknowledged renewals: (lease, TTL, start of the request).
    pub(super) renewals: Vec<(i64, i64, Millis)>,
    /// The reason, if the state machine has stopped the process.
    pub(super) stopped: Option<String>,
}

impl Port {
    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.0.lock().unwrap()
    }

    fn fail_stop(&self) -> FailStop {
        let port = self.clone();
        Arc::new(move |error| port.outbox().stopped = Some(error.to_string()))
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.outbox().stopped.is_some()
    }
}

impl Transport<View> for Port {
    fn send(&mut self, messages: Vec<Message>) {
        if !self.has_stopped() {
            self.outbox().messages.extend(messages);
        }
    }

    fn send_snapshot(&mut self, to: u64, term: u64, snapshot: Snapshot<View>) {
        self.outbox().snapshots.push((to, term, snapshot));
    }

    fn members(&mut self, _: &[u64]) {}
}

pub(super) struct Process {
    pub(super) stepper: Stepper<Observed>,
    pub(super) member: Arc<Member>,
    pub(super) tasks: Tasks,
    pub(super) writes: Writes,
    pub(super) apply_phase: ApplyPhase,
    /// Raft has ticked since apply last took a batch.
    pub(super) has_ticked: bool,
    /// A snapshot has arrived since raft's last step.
    pub(super) has_new_snapshot: bool,
    pub(super) shared: Shared,
    pub(super) staging: StagingDir,
    pub(super) calls: BTreeMap<u64, front::grpc::CallId>,
    pub(super) read_calls: Vec<(Read, Receiver<Result<u64, RejectReason>>)>,
}

/// The components that the state machine shares with clients and tasks.
pub(super) struct Shared {
    pub(super) port: Port,
    pub(super) loops: PreparedLoops,
    pub(super) lessor: Arc<Lessor>,
    pub(super) defragments: Arc<DefragmentRequests>,
    pub(super) watcher: Watcher,
    reader: Reader,
    members: Members,
    notices: Arc<TaskNotifier>,
    alarms: Alarms,
    authorizer: Arc<Authorizer>,
    hashes: Arc<CompactionHashes>,
    compactions: Arc<AutoCompactionResult>,
    sizes: Arc<StoreSizes>,
    quota: Arc<Quota>,
}

impl Process {
    pub(super) fn start(host: &Host, settings: &Settings, seed: u64, now: Millis) -> Result<Process> {
        let (store, staging) = database::open(&host.disk)?;
        let shared = Shared::new(host, settings, store.reader())?;
        let mut state = shared.machine(host, settings, store)?;
        let (config, io) = (config(host, settings, seed), Arc::new(host.disk.fake.clone()));
        let log = LogOpener::begin(&config, io, state.last_applied())?.replay(&mut state)?;
        let mut stepper = Stepper::new(&config, log, state, Box::new(shared.port.clone()))?;
        stepper.set_write_depth(settings.write_depth);
        let member = Arc::new(shared.member(host, &stepper, now));
        let tasks = Tasks::start(&member, settings);
        Ok(Process {
            stepper,
            member,
            tasks,
            writes: Writes::default(),
            apply_phase: ApplyPhase::Idle,
            has_ticked: false,
            has_new_snapshot: false,
            shared,
            staging,
            calls: BTreeMap::new(),
            read_calls: Vec::new(),
        })
    }

    pub(super) fn check_limits(&self) {
        let status = &self.stepper.status;
        let waiting = [status.proposals_pending(), status.reads_pending()];
        assert!(
            waiting.iter().all(|count| *count <= MAX_PENDING as u64),
            "{waiting:?} proposals and reads wait"
        );
    }
}

pub(super) fn log_options(settings: &Settings) -> wal::Options {
    let (upkeep, fill) = (wal::Maintenance::Inline, wal::Fill::Allocate);
    wal::Options { segment_bytes: settings.segment_bytes, upkeep, fill, spares: 0, ..wal::Options::default() }
}

fn config(host: &Host, settings: &Settings, seed: u64) -> Config {
    let identity = Identity { cluster_id: CLUSTER, member_id: host.id };
    let mut config = Config::new(identity, host.bootstrap.clone(), "/".into(), seed, Arc::new(|_| {}));
    config.force_new_cluster = host.is_forced.then(|| cluster::promotion_context(host.id));
    config.wal = log_options(settings);
    config.limits.pending = MAX_PENDING;
    (config.limits.proposal_bytes, config.limits.batch_bytes) = (MAX_PROPOSAL_BYTES, 8 << 10);
    config.limits.catch_up_entries = settings.catch_up_entries;
    config.limits.committed_bytes_per_turn = settings.applied_bytes_per_turn;
    config
}

impl Shared {
    fn new(host: &Host, settings: &Settings, reader: Reader) -> Result<Shared> {
        let (loops, sizes) = (Loops::prepare(1), Arc::<StoreSizes>::default());
        let hash_check = Duration::from_millis(settings.hash_check_interval);
        let options = ClusterOptions {
            max_learners: 3,
            version: host.version.to_owned(),
            corrupt_check: hash_check,
            compact_hash_check: hash_check,
            ..ClusterOptions::default()
        };
        Ok(Shared {
            port: Port::default(),
            lessor: Arc::new(Lessor::new(host.clock(), Duration::from_millis(ELECTION))),
            defragments: Arc::new(DefragmentRequests::new(loops.completions())),
            watcher: Watcher::new(reader.clone(), host.clock()),
            loops,
            reader,
            members: Members::new(options),
            notices: Arc::default(),
            alarms: Alarms::default(),
            authorizer: Arc::new(Authorizer::new(&crate::config::Auth::default(), 1, host.clock())?),
            hashes: Arc::default(),
            compactions: Arc::default(),
            quota: Arc::new(Quota::new(1 << 30, Arc::clone(&sizes))),
            sizes,
        })
    }

    fn member(&self, host: &Host, stepper: &Stepper<Observed>, now: Millis) -> Member {
        let mut peering = Peering::new(Arc::clone(&self.notices));
        peering.environment = Box::new(SimulatedEnvironment { clock: host.clock(), port: self.port.clone() });
        Member {
            cluster_id: CLUSTER,
            member_id: host.id,
            limits: RequestLimits::new(MAX_PROPOSAL_BYTES, 128, Duration::from_millis(ELECTION)),
            rights: Arc::clone(&self.authorizer),
            ids: RequestIds::new(host.id, Duration::from_millis(now)),
            reader: self.reader.clone(),
            proposer: stepper.proposer.clone(),
            reads: stepper.reads.clone(),
            status: stepper.status.clone(),
            lessor: Arc::clone(&self.lessor),
            members: self.members.clone(),
            peering,
            alarms: self.alarms.clone(),
            hashes: Arc::clone(&self.hashes),
            compactions: Arc::clone(&self.compactions),
            sizes: Arc::clone(&self.sizes),
            log_disk: LogDisk::new(wal::SyncMonitor::default(), host.clock()),
            quota: Arc::clone(&self.quota),
            memory: Arc::default(),
            defragments: Arc::clone(&self.defragments),
            snapshots: SnapshotSlots::default(),
            metrics: Arc::clone(&host.metrics),
            hub: Arc::clone(&self.watcher.hub),
            completions: self.loops.completions(),
            inbox: self.loops.inbox(),
            fail_stop: self.port.fail_stop(),
        }
    }

    fn maintainer(&self, host: &Host, settings: &Settings) -> Result<Maintainer> {
        let checkpoints = CheckpointPolicy {
            dirty_bytes: settings
                .memory_bytes
                .map_or(CheckpointPolicy::default().dirty_bytes, |bytes| bytes / 4),
            entries: settings.checkpoint_entries,
            spacing: Duration::from_millis(200),
            interval: Duration::from_millis(settings.checkpoint_entries.min(80) * 100),
        };
        let mut maintainer = Maintainer::start(MaintainerParts {
            checkpoints,
            auto_defragment: true,
            scrub: None,
            clock: host.clock(),
            metrics: Arc::clone(&host.metrics),
            gauge: Arc::default(),
            defragments: Arc::clone(&self.defragments),
            long_view: Duration::from_secs(10),
            events: Arc::new(|_| {}),
        })?;
        maintainer.work.inline.turn_on(settings.checkpoint_turns);
        maintainer.work.full_bytes = settings.memory_bytes.unwrap_or(maintainer.work.full_bytes);
        Ok(maintainer)
    }

    fn machine(&self, host: &Host, settings: &Settings, store: Store) -> Result<Observed> {
        let parts = Parts {
            cluster_id: CLUSTER,
            member_id: host.id,
            completions: self.loops.completions(),
            events: self.watcher.sink(),
            lessor: Arc::clone(&self.lessor),
            members: self.members.clone(),
            notices: Arc::clone(&self.notices),
            alarms: self.alarms.clone(),
            rights: Arc::clone(&self.authorizer),
            hashes: Arc::clone(&self.hashes),
            compactions: Arc::clone(&self.compactions),
            quota: Arc::clone(&self.quota),
            sizes: Arc::clone(&self.sizes),
            metrics: Arc::clone(&host.metrics),
            clock: host.clock(),
            upkeep: self.maintainer(host, settings)?,
            fail_stop: self.port.fail_stop(),
        };
        let authorizer = Arc::clone(&self.authorizer);
        Ok(Observed::new(Applier::new(store, parts)?, authorizer, self.port.clone(), host.disk.clone()))
    }
}
