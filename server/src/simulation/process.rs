//! One run of a member's process: log, engine, state machine, tasks, lessor and watch hub, without sockets.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Result;
use base::threads::CoreCount;
use engine::View;
use net::front::loops::PreparedLoops;
use replication::{
    Apply as _, Config, DiskCatchUp, Identity, LogOpener, Message, RejectReason, Snapshot, Stepper, Transport,
};
use state::cluster::{self, ClusterOptions};
use state::kv::{Quota, StoreSizes};
use state::maintenance::{self, CheckpointPolicy};

use super::clients::Read;
use super::concurrent_jobs::StartedJob;
use super::database;
use super::host::Host;
use super::observed::Observed;
use super::plan::{Millis, Settings};
use super::stages::{ApplyPhase, Writes};
use super::tasks::{PeerCall, SimulatedEnvironment, Tasks};
use super::watcher::Watcher;
use super::witness_store::{SimulatedWitnessHost, StoreRequest};
use super::world::log_clock;
use crate::Member;
use crate::apply::{Applier, Dependencies, FailStop, Handles};
use crate::auth::Authorizer;
use crate::member::{self, RaftHandles, RequestLimits};
use crate::transport::StagingDir;
use crate::watch::WatchOptions;

/// The maximum number of pending proposals on a member, and of pending reads.
pub(super) const MAX_PENDING: usize = 48;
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
    /// From raft to the task of the witness, and from that task to the store.
    pub(super) witness_requests: Vec<replication::witness::Request>,
    pub(super) store_requests: Vec<StoreRequest>,
    /// Acknowledged renewals: (lease, TTL, start of the request).
    pub(super) renewals: Vec<(i64, i64, Millis)>,
    /// The reason, if the state machine has stopped the process.
    pub(super) stopped: Option<String>,
    disk_catch_up: Option<DiskCatchUp>,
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

    fn ask_witness(&mut self, request: replication::witness::Request) {
        self.outbox().witness_requests.push(request);
    }

    fn disk_catch_up(&self) -> Option<DiskCatchUp> {
        self.outbox().disk_catch_up.clone()
    }
}

pub(super) struct Process {
    pub(super) stepper: Stepper<Observed>,
    pub(super) member: Arc<Member>,
    pub(super) tasks: Tasks,
    pub(super) writes: Writes,
    /// By their number in the world.
    pub(super) jobs: BTreeMap<u64, StartedJob>,
    pub(super) apply_phase: ApplyPhase,
    /// Raft has ticked since apply last took a batch.
    pub(super) has_ticked: bool,
    /// A snapshot has arrived since raft's last step.
    pub(super) has_new_snapshot: bool,
    pub(super) shared: ClientAccess,
    pub(super) staging: StagingDir,
    pub(super) calls: BTreeMap<u64, net::front::grpc::CallId>,
    pub(super) read_calls: Vec<(Read, Receiver<Result<u64, RejectReason>>)>,
}

/// What the simulated clients use. It dereferences to the member's [`Handles`].
pub(super) struct ClientAccess {
    pub(super) port: Port,
    pub(super) loops: PreparedLoops,
    pub(super) watcher: Watcher,
    handles: Handles,
}

impl Deref for ClientAccess {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.handles
    }
}

impl Process {
    pub(super) fn start(host: &Host, settings: &Settings, seed: u64, now: Millis) -> Result<Process> {
        let (store, staging) = database::open(&host.disk)?;
        let port = Port::default();
        port.outbox().disk_catch_up = settings.catches_up_from_disk.then(|| DiskCatchUp {
            max_bytes: 16 * settings.segment_bytes,
            max_bytes_if_down: 4 * settings.segment_bytes,
            min_free_bytes: 0,
            serves_returning_followers: true,
            // So a leader learns of a full disk only from its writes.
            free_bytes: Arc::new(|| Some(u64::MAX)),
        });
        let epoch = host.clock()() - Duration::from_millis(now);
        let mut environment = SimulatedEnvironment {
            clock: host.clock(),
            epoch,
            first_unix_time: host.first_unix_time,
            port: port.clone(),
            witness_host: None,
        };
        if settings.has_witness {
            let (member, files) = (host.id, Arc::clone(&host.disk.witness_files));
            let witness_host = SimulatedWitnessHost { member, files, environment: environment.clone() };
            environment.witness_host = Some(Arc::new(witness_host));
        }
        let start_raft = |mut applier: Applier, handles: &Handles| {
            let maintainer = applier.maintainer_mut();
            maintainer.run_inline(settings.checkpoint_turns);
            let unix_time = host.first_unix_time + Duration::from_millis(now);
            maintainer.simulate_erasures(settings.erases.then_some(unix_time));
            maintainer.full_bytes = settings.memory_bytes.unwrap_or(maintainer.full_bytes);
            let mut state =
                Observed::new(applier, Arc::clone(&handles.authorizer), port.clone(), host.disk.clone());
            let config = config(host, settings, seed);
            let io = Arc::new(host.disk.fake.clone());
            let mut log = LogOpener::begin(&config, io, state.last_applied())?.replay(&mut state)?;
            log.compress(::state::kv::entry_filter(&Default::default()).expect("compression is the default"));
            let mut stepper = Stepper::new(&config, log, state, Box::new(port.clone()))?;
            stepper.set_write_depth(settings.write_depth);
            stepper.set_mode(settings.cores_of(host.id), settings.min_job_entries);
            handles.witness.connect(stepper.peers.clone());
            let raft = RaftHandles {
                proposer: stepper.proposer.clone(),
                reads: stepper.reads.clone(),
                status: stepper.status.clone(),
                log_writes: wal::SyncMonitor::default(),
            };
            Ok((stepper, raft))
        };
        let options = member_options(host, settings);
        let member::AssembledMember { member, raft: stepper, loops, .. } = member::assemble(
            store,
            options,
            dependencies(host, settings, &port)?,
            Box::new(environment),
            start_raft,
        )?;
        let watcher = Watcher::new(Arc::clone(&member.hub), host.clock());
        let shared = ClientAccess { port, loops, watcher, handles: member.handles.clone() };
        if settings.has_replicas && host.id > settings.voters {
            crate::tasks::start_replica(&member);
        }
        let tasks = Tasks::start(&member, settings);
        Ok(Process {
            stepper,
            member,
            tasks,
            writes: Writes::default(),
            jobs: BTreeMap::new(),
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

pub(super) fn config(host: &Host, settings: &Settings, seed: u64) -> Config {
    let identity = Identity { cluster_id: host.cluster_id, member_id: host.id };
    let mut config = Config::new(identity, host.bootstrap.clone(), "/".into(), seed, Arc::new(|_| {}));
    config.force_new_cluster = host.is_forced.then(|| cluster::promotion_context(host.id));
    config.revision_after_forcing = host.revision_after_forcing;
    config.wal = wal::Options { clock: log_clock, ..log_options(settings) };
    config.tick = Duration::from_millis(settings.tick);
    config.election_ticks = (settings.election / settings.tick) as usize;
    config.limits.pending = MAX_PENDING;
    (config.limits.proposal_bytes, config.limits.batch_bytes) = (MAX_PROPOSAL_BYTES, 8 << 10);
    config.limits.catch_up_entries = settings.catch_up_entries;
    config.limits.committed_bytes_per_turn = settings.applied_bytes_per_turn;
    config
}

fn member_options(host: &Host, settings: &Settings) -> member::Options {
    let election = Duration::from_millis(settings.election);
    let hash_check = Duration::from_millis(settings.hash_check_interval);
    let checkpoints = CheckpointPolicy {
        dirty_bytes: settings.memory_bytes.map_or(CheckpointPolicy::default().dirty_bytes, |bytes| bytes / 4),
        entries: settings.checkpoint_entries,
        spacing: Duration::from_millis(200),
        interval: Duration::from_millis(settings.checkpoint_entries.min(80) * 100),
    };
    member::Options {
        loops: 1,
        election,
        membership: ClusterOptions {
            max_learners: 3,
            version: host.version.to_owned(),
            corrupt_check: hash_check,
            compact_hash_check: hash_check,
            ..ClusterOptions::default()
        },
        limits: RequestLimits::new(MAX_PROPOSAL_BYTES, 128, election),
        watch: WatchOptions { progress_interval: Duration::from_secs(1), fragment_bytes: 1 << 20 },
        maintenance: maintenance::Options {
            checkpoints,
            auto_defragment: true,
            scrub: None,
            long_view: Duration::from_secs(10),
        },
        learner_limits_file: None,
    }
}

fn dependencies(host: &Host, settings: &Settings, port: &Port) -> Result<Dependencies> {
    let quota = settings.quota_of_joiners.filter(|_| host.id > settings.voters);
    let sizes = Arc::<StoreSizes>::default();
    let auth = crate::config::Auth { bcrypt_cost: 4, ..Default::default() };
    Ok(Dependencies {
        identity: Identity { cluster_id: host.cluster_id, member_id: host.id },
        authorizer: Arc::new(Authorizer::new(&auth, 1, CoreCount::detected(), host.clock())?),
        quota: Quota::new(quota.unwrap_or(1 << 30), Arc::clone(&sizes)),
        sizes,
        metrics: Arc::clone(&host.metrics),
        clock: host.clock(),
        fail_stop: port.fail_stop(),
    })
}
