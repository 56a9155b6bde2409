//! Assembles a member: the state machine for the driver, the services for the event loops, and the components
//! that they share.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::etcdserverpb::ResponseHeader;
use api::membershippb::Attributes;
use front::loops::{Listener, Loops, PreparedLoops};
use replication::{Apply as _, Driver, Identity, LogOpener};
use text::since_epoch;
use tracing::info;

use super::auto_join::{Admission, AutoJoin};
use super::hosting::Hosting;
use super::peer_links::PeerLinks;
use super::repair::PeersFileWriter;
use super::storage::{Opened, add_paths};
use super::{quota, readiness};
use crate::alarm::Alarms;
use crate::apply::{Applier, FailStop, Parts, TaskNotifier};
use crate::auth::Authorizer;
use crate::cluster::Members;
use crate::compaction::AutoCompactionResult;
use crate::config::{Config, StartOptions};
use crate::data_dir::DataDir;
use crate::kv::{CompactionHashes, Quota, RequestIds, StoreSizes};
use crate::lease::{Clock, Lessor};
use crate::limits::GRPC_OVERHEAD_BYTES;
use crate::maintenance::{
    CheckpointPolicy, DefragmentRequests, Events, LONG_VIEW_THRESHOLD, Maintainer, MaintainerParts,
    MemoryPressure, OnStall, ScrubParts, Stall, Watchdog, WatchedDisk, Writes,
};
use crate::member::{HubSink, LogDisk, Member, Peering, RequestLimits, SnapshotSlots};
use crate::metrics::Metrics;
use crate::services::PeerHttpHandler;
use crate::tasks::BackgroundTasks;
use crate::transport::RaftTransport;
use crate::watch::{Hub, WatchOptions};

/// A running member that accepts no connections yet. The fields are in shutdown order.
pub(super) struct Assembled {
    pub(super) member: Arc<Member>,
    tasks: BackgroundTasks,
    pub(super) links: PeerLinks,
    transport: RaftTransport,
    driver: Driver<Applier>,
    _watchdog: Option<Watchdog>,
    _peers_file: PeersFileWriter,
    _accounts: usage::Recorder,
    data_dir: Arc<DataDir>,
}

impl Assembled {
    pub(super) fn serve_peers(&self, listeners: Vec<Listener>, join: Option<&Arc<AutoJoin>>) {
        readiness::finish_replay(&self.member);
        let mut pages: Arc<dyn peers::HttpHandler> = Arc::new(PeerHttpHandler::new(&self.member));
        if let Some(join) = join {
            pages = Arc::new(Admission::new(join, &self.member, self.links.peers.client(), pages));
        }
        self.links.peers.serve(listeners, Arc::new(self.transport.clone()), pages);
    }

    pub(super) fn wait_until_ready(&mut self, config: &Config) -> Result<()> {
        readiness::wait(config, &self.member, &mut self.links, &self.data_dir.first_peers_file())
    }

    pub(super) fn stop(self) -> Result<()> {
        drop(self.tasks);
        drop(self.links);
        self.driver.stop()?.checkpoint_before_stop()?;
        Ok(())
    }
}

/// Replays the log and starts the driver.
pub(super) fn assemble(
    config: &Config,
    options: StartOptions,
    opened: Opened,
    client: peers::Client,
    authorizer: Arc<Authorizer>,
    metrics: Arc<Metrics>,
    hosting: &Hosting,
) -> Result<(Assembled, PreparedLoops)> {
    let Opened { data_dir, io, replication, store, opener, first } = opened;
    let data_dir = Arc::new(data_dir);
    hosting.register(|resources| resources.data_dir = Some(Arc::clone(&data_dir)));
    let links = PeerLinks::new(config, options, first, client, &metrics, hosting);
    links.peers.limit_unsent_entries(replication.limits.unsent_bytes() as usize);
    let log_watch = replication.wal.watch.clone();
    let sizes = Arc::<StoreSizes>::default();
    sizes.set(&store);
    let (quota, decision) = quota::initial_quota(&config.storage, data_dir.quota_file(), Arc::clone(&sizes));
    let (identity, hooks) = (opener.identity(), Hooks::production(config, hosting));
    // Another program may run several members, and lines must not name the wrong one.
    if !hosting.is_embedded() {
        crate::logging::events::set_member(identity, &data_dir.engine_file());
    }
    let components =
        Components::new(config, identity, store.reader(), (quota, sizes), (authorizer, metrics), hooks);
    if options.allow_outdated_etcd {
        components.members.allow_outdated_etcd();
    }
    let scrub = || wal::Scrub::new(data_dir.wal_dir(), io, log_watch.clone());
    let (mut machine, database_watch) = components.machine(config, store, scrub)?;
    hosting.register(|resources| resources.background_thread = machine.take_background_thread());
    let log = replay(opener, &mut machine).map_err(|error| add_paths(error, &data_dir))?;
    links.follow(&components.members);
    links.check()?;
    // The driver writes to the log.
    data_dir.raise_format()?;
    decision.keep();
    let _peers_file = PeersFileWriter::start(&data_dir, components.identity, &components.members)?;
    let transport = components.transport(config, &links, &data_dir, hosting);
    let driver = replication::start_with(replication, log, machine, Box::new(links.guard(transport.clone())))
        .map_err(|error| add_paths(error, &data_dir))?;
    transport.connect(driver.peers().clone(), components.reader.clone());

    let (member, loops) = components.into_member(config, &driver, log_watch.clone());
    let member = Arc::new(member);
    member.peering.connect(links.peers.clone());
    links.removal.attach(&member);
    hosting.register(|resources| resources.member = Some(Arc::clone(&member)));
    let watchdog = start_watchdog(config, &member, log_watch, database_watch)?;
    let _accounts = super::accounts::start(config, options, &member)?;
    let attributes =
        Attributes { name: config.name.clone(), client_urls: config.clients.advertise_urls.clone() };
    let tasks = BackgroundTasks::start(Arc::clone(&member), attributes, config.auto_compaction)?;
    member.connect_metrics(&config.gates);
    member.start_health_history(config);
    Ok((
        Assembled {
            member,
            tasks,
            links,
            transport,
            driver,
            _watchdog: watchdog,
            _peers_file,
            _accounts,
            data_dir,
        },
        loops,
    ))
}

/// The parts of a member that tests replace.
#[doc(hidden)]
pub struct Hooks {
    pub clock: Clock,
    pub fail_stop: FailStop,
    pub checkpoints: CheckpointPolicy,
    pub long_view: Duration,
    pub events: Events,
}

impl Hooks {
    fn production(config: &Config, hosting: &Hosting) -> Hooks {
        let (dirty_bytes, entries) = (config.storage.checkpoint_bytes, config.storage.snapshot_count);
        Hooks {
            clock: Arc::new(Instant::now),
            fail_stop: hosting.fail_stop(),
            checkpoints: CheckpointPolicy { dirty_bytes, entries, ..CheckpointPolicy::default() },
            long_view: LONG_VIEW_THRESHOLD,
            events: Arc::new(|_| {}),
        }
    }
}

/// The components that the state machine shares with the services.
#[doc(hidden)]
pub struct Components {
    identity: Identity,
    loops: PreparedLoops,
    hooks: Hooks,
    reader: engine::Reader,
    lessor: Arc<Lessor>,
    members: Members,
    notices: Arc<TaskNotifier>,
    alarms: Alarms,
    authorizer: Arc<Authorizer>,
    hashes: Arc<CompactionHashes>,
    compactions: Arc<AutoCompactionResult>,
    sizes: Arc<StoreSizes>,
    quota: Arc<Quota>,
    memory: Arc<MemoryPressure>,
    defragments: Arc<DefragmentRequests>,
    hub: Arc<Hub>,
    /// Set once the driver runs.
    status: Arc<OnceLock<replication::Status>>,
    metrics: Arc<Metrics>,
}

impl Components {
    pub fn new(
        config: &Config,
        identity: Identity,
        reader: engine::Reader,
        (quota, sizes): (Quota, Arc<StoreSizes>),
        (authorizer, metrics): (Arc<Authorizer>, Arc<Metrics>),
        hooks: Hooks,
    ) -> Components {
        let loops = Loops::prepare(config.clients.loops);
        let status = Arc::new(OnceLock::<replication::Status>::new());
        let term_of = Arc::clone(&status);
        let header = move |revision| ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: term_of.get().map_or(0, replication::Status::term),
        };
        let options = WatchOptions {
            progress_interval: config.clients.progress_interval,
            fragment_bytes: config.clients.max_request_bytes + GRPC_OVERHEAD_BYTES,
        };
        Components {
            identity,
            authorizer,
            lessor: Arc::new(Lessor::new(Arc::clone(&hooks.clock), config.cluster.election)),
            members: Members::new(config.membership.clone()),
            notices: Arc::default(),
            alarms: Alarms::default(),
            hashes: Arc::default(),
            compactions: Arc::default(),
            sizes,
            quota: Arc::new(quota),
            memory: Arc::default(),
            defragments: Arc::new(DefragmentRequests::new(loops.completions())),
            hub: Arc::new(
                Hub::new(reader.clone(), loops.inbox(), Box::new(header), options)
                    .with_budget(metrics.budget()),
            ),
            loops,
            hooks,
            reader,
            status,
            metrics,
        }
    }

    fn start_maintainer(&self, config: &Config, log: impl FnOnce() -> wal::Scrub) -> Result<Maintainer> {
        let storage = &config.storage;
        let parts = MaintainerParts {
            checkpoints: self.hooks.checkpoints,
            auto_defragment: storage.auto_defragment,
            scrub: storage.scrub_interval.map(|interval| ScrubParts {
                interval,
                reader: self.reader.clone(),
                log: log(),
                sizes: Arc::clone(&self.sizes),
            }),
            clock: Arc::clone(&self.hooks.clock),
            metrics: Arc::clone(&self.metrics),
            gauge: Arc::clone(&self.memory),
            defragments: Arc::clone(&self.defragments),
            long_view: self.hooks.long_view,
            events: Arc::clone(&self.hooks.events),
        };
        Maintainer::start(parts).context("cannot start the maintenance thread")
    }

    /// Also returns the watch on the database's writes.
    pub fn machine(
        &self,
        config: &Config,
        store: engine::Store,
        log: impl FnOnce() -> wal::Scrub,
    ) -> Result<(Applier, wal::SyncMonitor)> {
        let maintainer = self.start_maintainer(config, log)?;
        let database_watch = maintainer.writes();
        let parts = Parts {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            completions: self.loops.completions(),
            events: Box::new(HubSink(Arc::clone(&self.hub))),
            lessor: Arc::clone(&self.lessor),
            members: self.members.clone(),
            notices: Arc::clone(&self.notices),
            alarms: self.alarms.clone(),
            rights: Arc::clone(&self.authorizer),
            hashes: Arc::clone(&self.hashes),
            compactions: Arc::clone(&self.compactions),
            sizes: Arc::clone(&self.sizes),
            quota: Arc::clone(&self.quota),
            metrics: Arc::clone(&self.metrics),
            clock: Arc::clone(&self.hooks.clock),
            upkeep: maintainer,
            fail_stop: Arc::clone(&self.hooks.fail_stop),
        };
        let (mut machine, file) =
            (Applier::new(store, parts)?, files::learner_limits(&config.storage.data_dir));
        machine.open_learner_limits(file.clone()).with_context(|| {
            format!("cannot read {}; delete it, and start with the previous --max-learners", file.display())
        })?;
        Ok((machine, database_watch))
    }

    fn transport(
        &self,
        config: &Config,
        links: &PeerLinks,
        data_dir: &DataDir,
        hosting: &Hosting,
    ) -> RaftTransport {
        let (metrics, fail_stop) = (Arc::clone(&self.metrics), Arc::clone(&self.hooks.fail_stop));
        RaftTransport::new(
            links.peers.clone(),
            data_dir.engine_file(),
            hosting.file_setup(config),
            metrics,
            fail_stop,
        )
    }

    pub fn into_member(
        self,
        config: &Config,
        driver: &Driver<Applier>,
        log: wal::SyncMonitor,
    ) -> (Member, PreparedLoops) {
        self.status.set(driver.status().clone()).expect("set once, here");
        let clients = &config.clients;
        let member = Member {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            rights: self.authorizer,
            limits: RequestLimits::new(
                clients.max_request_bytes,
                clients.max_txn_ops,
                config.cluster.election,
            ),
            ids: RequestIds::new(self.identity.member_id, since_epoch()),
            reader: self.reader,
            proposer: driver.proposer().clone(),
            reads: driver.reads().clone(),
            status: driver.status().clone(),
            lessor: self.lessor,
            members: self.members,
            peering: Peering::new(self.notices),
            alarms: self.alarms,
            hashes: self.hashes,
            compactions: self.compactions,
            sizes: self.sizes,
            log_disk: LogDisk::new(log, self.hooks.clock),
            quota: self.quota,
            memory: self.memory,
            defragments: self.defragments,
            snapshots: SnapshotSlots::default(),
            metrics: self.metrics,
            hub: self.hub,
            completions: self.loops.completions(),
            inbox: self.loops.inbox(),
            fail_stop: self.hooks.fail_stop,
        };
        (member, self.loops)
    }
}

/// Watches the disks of the log and the database, unless `--disk-stall-warning` is 0.
fn start_watchdog(
    config: &Config,
    member: &Arc<Member>,
    log: wal::SyncMonitor,
    database: wal::SyncMonitor,
) -> Result<Option<Watchdog>> {
    let Some(limit) = config.storage.disk_stall_warning else { return Ok(None) };
    let stalled = Arc::clone(member);
    let on_stall: OnStall = Arc::new(move |writes, (Stall::Lasting(took) | Stall::Over(took))| {
        // A short stall deserves a warning, but not a leader transfer.
        if writes == Writes::Log && took / 5 >= limit {
            stalled.disk_stalled();
        }
    });
    let metrics = &member.metrics;
    let watched = vec![
        WatchedDisk { writes: Writes::Log, watch: log, stalls: metrics.disk_stalls_total.clone() },
        WatchedDisk {
            writes: Writes::Database,
            watch: database,
            stalls: metrics.database_stalls_total.clone(),
        },
    ];
    let watchdog = Watchdog::start(watched, limit, Arc::new(Instant::now), on_stall);
    Ok(Some(watchdog.context("cannot start the watchdog thread")?))
}

/// Applies the entries that the log marks as committed.
fn replay(opener: LogOpener, machine: &mut Applier) -> Result<replication::Log, replication::Error> {
    let (started, before) = (Instant::now(), machine.last_applied().index);
    let log = opener.replay(machine)?;
    info!(
        entries = machine.last_applied().index - before,
        proposals = log.replayed(),
        applied_index = machine.last_applied().index,
        took = ?started.elapsed(),
        "read the log and applied what it calls committed"
    );
    Ok(log)
}
