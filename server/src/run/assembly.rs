//! The state machine on the driver's thread and the services on the loops, over what both have in common.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::{Context, Result};
use api::etcdserverpb::ResponseHeader;
use api::membershippb::Attributes;
use front::loops::{Listener, Loops, Prepared};
use replication::{Driver, Identity, Opening, StateMachine as _};
use tracing::info;

use super::peering::Links;
use super::repair::PeersKeeper;
use super::storage::{Opened, fail, name_both, since_epoch};
use super::{quota, readiness};
use crate::alarm::Alarms;
use crate::apply::{FailStop, Machine, Notices, Parts};
use crate::auth::Rights;
use crate::cluster::Members;
use crate::compaction::Ended;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::kv::{Hashes, Quota, RequestIds, StoreSizes};
use crate::lease::{Clock, Lessor};
use crate::limits::GRPC_OVERHEAD_BYTES;
use crate::member::{Errands, HubSink, LogDisk, Member, Peering, RequestLimits, Snapshots};
use crate::metrics::Metrics;
use crate::services::PeerPages;
use crate::transport::Carrier;
use crate::upkeep::{
    CheckpointPolicy, Defragments, Gauge, LONG_VIEW, OnStall, ScrubParts, Stall, Upkeep, UpkeepParts,
    Watchdog, Watched, Writes,
};
use crate::watch::{Hub, WatchOptions};

/// A member that runs and listens to nobody yet. Its parts stand in the order in which they must end.
pub(super) struct Assembled {
    pub(super) member: Arc<Member>,
    errands: Errands,
    pub(super) links: Links,
    carrier: Carrier,
    driver: Driver<Machine>,
    _watchdog: Option<Watchdog>,
    _peers_keeper: PeersKeeper,
    data_dir: DataDir,
}

impl Assembled {
    pub(super) fn serve_peers(&self, listeners: Vec<Listener>) {
        readiness::finish_replay(&self.member);
        let pages = PeerPages::new(&self.member);
        self.links.peers.serve(listeners, Arc::new(self.carrier.clone()), Arc::new(pages));
    }

    pub(super) fn wait_until_ready(&mut self, config: &Config) -> Result<()> {
        readiness::wait(config, &self.member, &mut self.links, &self.data_dir.first_peers_file())
    }

    pub(super) fn stop(self) -> Result<()> {
        drop(self.errands);
        drop(self.links);
        self.driver.stop()?;
        Ok(())
    }
}

/// Replays the log and starts the driver.
pub(super) fn assemble(
    config: &Config,
    opened: Opened,
    client: peers::Client,
    rights: Arc<Rights>,
    metrics: Arc<Metrics>,
) -> Result<(Assembled, Prepared)> {
    let Opened { data_dir, io, replication, store, opening, first } = opened;
    let links = Links::new(config, first, client, &metrics);
    let log_watch = replication.wal.watch.clone();
    let sizes = Arc::<StoreSizes>::default();
    sizes.set(&store);
    let (quota, verdict) = quota::settle(&config.storage, data_dir.quota_file(), Arc::clone(&sizes));
    let common = Common::new(config, opening.identity(), store.reader(), quota, sizes, (rights, metrics));
    let scrub = || wal::Scrub::new(data_dir.wal_dir(), io, log_watch.clone());
    let upkeep = common.start_upkeep(config, scrub)?;
    let database_watch = upkeep.writes();
    let mut machine = common.machine(store, upkeep)?;
    let log = replay(opening, &mut machine).map_err(|error| name_both(error, &data_dir))?;
    links.follow(&common.members);
    links.removal.check()?;
    // The driver writes to the log.
    data_dir.raise_format()?;
    verdict.keep();
    let _peers_keeper = PeersKeeper::start(&data_dir, common.identity, &common.members)?;
    let carrier = common.carrier(config, &links, &data_dir);
    let driver = replication::start_with(replication, log, machine, Box::new(links.guard(carrier.clone())))
        .map_err(|error| name_both(error, &data_dir))?;
    carrier.connect(driver.peers().clone(), common.reader.clone());
    common.status.set(driver.status().clone()).expect("set once, here");

    let (member, loops) = common.into_member(config, &driver, log_watch.clone());
    let member = Arc::new(member);
    member.peering.connect(links.peers.clone());
    let watchdog = start_watchdog(config, &member, log_watch, database_watch)?;
    let attributes =
        Attributes { name: config.name.clone(), client_urls: config.clients.advertise_urls.clone() };
    let errands = Errands::start(Arc::clone(&member), attributes, config.auto_compaction)?;
    member.connect_metrics(&config.gates);
    Ok((
        Assembled { member, errands, links, carrier, driver, _watchdog: watchdog, _peers_keeper, data_dir },
        loops,
    ))
}

/// What the state machine shares with the services.
struct Common {
    identity: Identity,
    loops: Prepared,
    clock: Clock,
    reader: engine::Reader,
    lessor: Arc<Lessor>,
    members: Members,
    notices: Arc<Notices>,
    alarms: Alarms,
    rights: Arc<Rights>,
    hashes: Arc<Hashes>,
    compactions: Arc<Ended>,
    sizes: Arc<StoreSizes>,
    quota: Arc<Quota>,
    memory: Arc<Gauge>,
    defragments: Arc<Defragments>,
    hub: Arc<Hub>,
    /// There is one as soon as the driver runs.
    status: Arc<OnceLock<replication::Status>>,
    metrics: Arc<Metrics>,
    fail_stop: FailStop,
}

impl Common {
    fn new(
        config: &Config,
        identity: Identity,
        reader: engine::Reader,
        quota: Quota,
        sizes: Arc<StoreSizes>,
        (rights, metrics): (Arc<Rights>, Arc<Metrics>),
    ) -> Common {
        let loops = Loops::prepare(config.clients.loops);
        let clock: Clock = Arc::new(Instant::now);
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
        Common {
            identity,
            rights,
            lessor: Arc::new(Lessor::new(Arc::clone(&clock), config.cluster.election)),
            members: Members::new(config.membership.clone()),
            notices: Arc::default(),
            alarms: Alarms::default(),
            hashes: Arc::default(),
            compactions: Arc::default(),
            sizes,
            quota: Arc::new(quota),
            memory: Arc::default(),
            defragments: Arc::new(Defragments::new(loops.completions())),
            hub: Arc::new(Hub::new(reader.clone(), loops.inbox(), Box::new(header), options)),
            fail_stop: Arc::new(|error| fail(error)),
            loops,
            clock,
            reader,
            status,
            metrics,
        }
    }

    fn start_upkeep(&self, config: &Config, log: impl FnOnce() -> wal::Scrub) -> Result<Upkeep> {
        let storage = &config.storage;
        let parts = UpkeepParts {
            checkpoints: CheckpointPolicy {
                dirty_bytes: storage.checkpoint_bytes,
                entries: storage.snapshot_count,
                ..CheckpointPolicy::default()
            },
            auto_defragment: storage.auto_defragment,
            scrub: storage.scrub_interval.map(|interval| ScrubParts {
                interval,
                reader: self.reader.clone(),
                log: log(),
                sizes: Arc::clone(&self.sizes),
            }),
            clock: Arc::clone(&self.clock),
            metrics: Arc::clone(&self.metrics),
            gauge: Arc::clone(&self.memory),
            defragments: Arc::clone(&self.defragments),
            long_view: LONG_VIEW,
            events: Arc::new(|_| {}),
        };
        Upkeep::start(parts).context("no thread for upkeep")
    }

    fn machine(&self, store: engine::Store, upkeep: Upkeep) -> Result<Machine> {
        let parts = Parts {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            completions: self.loops.completions(),
            events: Box::new(HubSink(Arc::clone(&self.hub))),
            lessor: Arc::clone(&self.lessor),
            members: self.members.clone(),
            notices: Arc::clone(&self.notices),
            alarms: self.alarms.clone(),
            rights: Arc::clone(&self.rights),
            hashes: Arc::clone(&self.hashes),
            compactions: Arc::clone(&self.compactions),
            sizes: Arc::clone(&self.sizes),
            quota: Arc::clone(&self.quota),
            metrics: Arc::clone(&self.metrics),
            clock: Arc::clone(&self.clock),
            upkeep,
            fail_stop: Arc::clone(&self.fail_stop),
        };
        Ok(Machine::new(store, parts)?)
    }

    fn carrier(&self, config: &Config, links: &Links, data_dir: &DataDir) -> Carrier {
        let (metrics, fail_stop) = (Arc::clone(&self.metrics), Arc::clone(&self.fail_stop));
        Carrier::new(
            links.peers.clone(),
            data_dir.engine_file(),
            config.storage.lock_memory,
            metrics,
            fail_stop,
        )
    }

    fn into_member(self, config: &Config, driver: &Driver<Machine>, log: wal::Watch) -> (Member, Prepared) {
        let clients = &config.clients;
        let member = Member {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            rights: self.rights,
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
            log_disk: LogDisk::new(log, self.clock),
            quota: self.quota,
            memory: self.memory,
            defragments: self.defragments,
            snapshots: Snapshots::default(),
            metrics: self.metrics,
            hub: self.hub,
            completions: self.loops.completions(),
            inbox: self.loops.inbox(),
            fail_stop: self.fail_stop,
        };
        (member, self.loops)
    }
}

/// Watches the disks of log and database, unless the flag says not to.
fn start_watchdog(
    config: &Config,
    member: &Arc<Member>,
    log: wal::Watch,
    database: wal::Watch,
) -> Result<Option<Watchdog>> {
    let Some(limit) = config.storage.disk_stall_warning else { return Ok(None) };
    let stalled = Arc::clone(member);
    let on_stall: OnStall = Arc::new(move |writes, (Stall::Lasting(took) | Stall::Over(took))| {
        // A hiccup is worth a warning, and no election.
        if writes == Writes::Log && took / 5 >= limit {
            stalled.disk_stalled();
        }
    });
    let metrics = &member.metrics;
    let watched = vec![
        Watched { writes: Writes::Log, watch: log, stalls: metrics.disk_stalls_total.clone() },
        Watched { writes: Writes::Database, watch: database, stalls: metrics.database_stalls_total.clone() },
    ];
    let watchdog = Watchdog::start(watched, limit, Arc::new(Instant::now), on_stall);
    Ok(Some(watchdog.context("no thread for the watchdog")?))
}

/// Applies what the log calls committed.
fn replay(opening: Opening, machine: &mut Machine) -> Result<replication::Log, replication::Error> {
    let (begun, before) = (Instant::now(), machine.applied().index);
    let log = opening.replay(machine)?;
    info!(
        entries = machine.applied().index - before,
        proposals = log.replayed(),
        applied_index = machine.applied().index,
        took = ?begun.elapsed(),
        "read the log and applied what it calls committed"
    );
    Ok(log)
}
