//! One run of a member's process: log, engine, state machine, lessor and watch hub, without sockets.

use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Result;
use engine::{Store, View};
use front::loops::{Loops, PreparedLoops};
use replication::{
    Apply as _, Config, Identity, LogOpener, Message, RejectReason, Snapshot, Stepper, Transport,
};

use super::clients::ReadIndexCall;
use super::database;
use super::host::Host;
use super::observed::Observed;
use super::plan::{ELECTION, Settings};
use super::watcher::Watcher;
use crate::apply::{Applier, Parts};
use crate::auth::Authorizer;
use crate::cluster::{self, Members};
use crate::config::ClusterOptions;
use crate::kv::{Quota, StoreSizes};
use crate::lease::Lessor;
use crate::maintenance::{CheckpointPolicy, DefragmentRequests, Maintainer, MaintainerParts};
use crate::transport::StagingDir;

const CLUSTER: u64 = 0xc1;
/// The maximum number of pending proposals on a member, and of pending reads.
const MAX_PENDING: usize = 48;

#[derive(Clone, Default)]
pub(super) struct Port(Arc<Mutex<Outbox>>);

#[derive(Default)]
pub(super) struct Outbox {
    pub(super) messages: Vec<Message>,
    /// (receiver, term, snapshot).
    pub(super) snapshots: Vec<(u64, u64, Snapshot<View>)>,
    /// The reason, if the state machine has stopped the process.
    pub(super) stopped: Option<String>,
}

impl Port {
    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.0.lock().unwrap()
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
    pub(super) shared: Shared,
    pub(super) staging: StagingDir,
    pub(super) calls: BTreeMap<u64, front::grpc::CallId>,
    pub(super) read_calls: Vec<(ReadIndexCall, Receiver<Result<u64, RejectReason>>)>,
}

/// The components that the state machine shares with clients and tasks.
pub(super) struct Shared {
    pub(super) port: Port,
    pub(super) loops: PreparedLoops,
    pub(super) lessor: Arc<Lessor>,
    pub(super) defragments: Arc<DefragmentRequests>,
    pub(super) watcher: Watcher,
}

impl Process {
    pub(super) fn start(host: &Host, settings: &Settings, seed: u64) -> Result<Process> {
        let (store, staging) = database::open(&host.disk)?;
        let loops = Loops::prepare(1);
        let shared = Shared {
            port: Port::default(),
            lessor: Arc::new(Lessor::new(host.clock(), Duration::from_millis(ELECTION))),
            defragments: Arc::new(DefragmentRequests::new(loops.completions())),
            watcher: Watcher::new(store.reader(), host.clock()),
            loops,
        };
        let mut state = shared.machine(host, settings, store)?;
        let (config, io) = (config(host, settings, seed), Arc::new(host.disk.fake.clone()));
        let log = LogOpener::begin(&config, io, state.last_applied())?.replay(&mut state)?;
        let stepper = Stepper::new(&config, log, state, Box::new(shared.port.clone()))?;
        Ok(Process { stepper, shared, staging, calls: BTreeMap::new(), read_calls: Vec::new() })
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
    (config.limits.proposal_bytes, config.limits.batch_bytes) = (4 << 10, 8 << 10);
    config.limits.catch_up_entries = settings.catch_up_entries;
    config.limits.committed_bytes_per_turn = settings.applied_bytes_per_turn;
    config
}

impl Shared {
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
        maintainer.inline.turn_on(settings.checkpoint_turns);
        maintainer.full_bytes = settings.memory_bytes.unwrap_or(maintainer.full_bytes);
        Ok(maintainer)
    }

    fn machine(&self, host: &Host, settings: &Settings, store: Store) -> Result<Observed> {
        let authorizer = Arc::new(Authorizer::new(&crate::config::Auth::default(), 1, host.clock())?);
        let (sizes, port) = (Arc::<StoreSizes>::default(), self.port.clone());
        let parts = Parts {
            cluster_id: CLUSTER,
            member_id: host.id,
            completions: self.loops.completions(),
            events: self.watcher.sink(),
            lessor: Arc::clone(&self.lessor),
            members: Members::new(ClusterOptions { max_learners: 3, ..ClusterOptions::default() }),
            notices: Arc::default(),
            alarms: Default::default(),
            rights: Arc::clone(&authorizer),
            hashes: Arc::default(),
            compactions: Arc::default(),
            quota: Arc::new(Quota::new(1 << 30, Arc::clone(&sizes))),
            sizes,
            metrics: Arc::clone(&host.metrics),
            clock: host.clock(),
            upkeep: self.maintainer(host, settings)?,
            fail_stop: Arc::new(move |error| port.outbox().stopped = Some(error.to_string())),
        };
        Ok(Observed::new(Applier::new(store, parts)?, authorizer, self.port.clone(), host.disk.clone()))
    }
}
