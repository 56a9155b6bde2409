//! Assembles a server's member (`member/assembly.rs`) from its files and configuration, and starts its threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use api::membershippb::Attributes;
use features::usage;
use net::front::grpc::MemoryBudget;
use net::front::loops::{Listener, PreparedLoops};
use replication::{Apply as _, Driver, LogOpener, Proposer, ReadGate, Reads};
use state::data_dir::DataDir;
use state::kv::{StoreSizes, entry_filter};
use state::maintenance::{self, CheckpointPolicy, LONG_VIEW_THRESHOLD, ScrubParts};
use state::memory::{self, MemoryFollower};
use tracing::info;

use super::auto_join::{Admission, AutoJoin};
use super::cpu_monitor::CpuMonitor;
use super::force_requests::ForceRequests;
use super::hosting::Hosting;
use super::peer_links::PeerLinks;
use super::periodic_thread::PeriodicThread;
use super::repair::PeersFileWriter;
use super::replica_file::ReplicaFile;
use super::storage::{Opened, add_paths, prepare_replay};
use super::warm_up::WarmUpThread;
use super::witness_host::ServerWitnessHost;
use super::{force, quota, readiness};
use crate::Member;
use crate::apply::{Applier, Dependencies, Handles, Waiter};
use crate::audit::{self, AuditWriter};
use crate::auth::Authorizer;
use crate::config::Config;
use crate::limits::{GRPC_OVERHEAD_BYTES, response_memory_limit};
use crate::maintenance::{OnStall, Stall, Watchdog, WatchedDisk, Writes};
use crate::member::{self, RaftHandles, RequestLimits, ServerEnvironment};
use crate::metrics::{Metrics, advance_counter};
use crate::services::PeerHttpHandler;
use crate::tasks::BackgroundTasks;
use crate::transport::RaftTransport;
use crate::watch::WatchOptions;

/// A running member that accepts no connections yet. The fields are in shutdown order.
pub(super) struct Assembled {
    pub(super) member: Arc<Member>,
    warm_up: WarmUpThread,
    tasks: BackgroundTasks,
    pub(super) links: PeerLinks,
    transport: RaftTransport,
    stop_flag: StopFlag,
    driver: Driver<Applier>,
    _watchdog: Option<Watchdog>,
    _peers_file: PeersFileWriter,
    _periodic_thread: PeriodicThread,
    pub(super) data_dir: Arc<DataDir>,
    /// Shared with the thread that takes the requests to force.
    audit: Arc<OnceLock<Arc<audit::Queue>>>,
    /// This start has made the member a cluster of its own.
    is_forced: bool,
}

/// Set when it is dropped. It ends a wait of the apply stage for disk space, because the driver waits for that stage.
#[derive(Default)]
struct StopFlag(Arc<AtomicBool>);

impl Drop for StopFlag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Assembled {
    /// Gives the audit log the events of forcing.
    pub(super) fn attach_audit_log(&self, writer: Option<&AuditWriter>) {
        let Some(writer) = writer else { return };
        let audit = self.audit.get_or_init(|| Arc::clone(&writer.queue));
        if self.is_forced {
            audit.write_event("forced");
        }
    }

    /// Call it once the member serves clients.
    pub(super) fn report_forcing_complete(&self, config: &Config) {
        if self.is_forced {
            force::report_serving(&config.storage.data_dir);
        }
    }

    pub(super) fn serve_peers(&self, listeners: Vec<Listener>, join: Option<&Arc<AutoJoin>>) {
        readiness::finish_replay(&self.member);
        let mut pages: Arc<dyn peers::HttpHandler> = Arc::new(PeerHttpHandler::new(&self.member));
        if let Some(join) = join {
            pages = Arc::new(Admission::new(join, &self.member, self.links.peers.client(), pages));
        }
        self.links.peers.serve(listeners, Arc::new(self.transport.clone()), pages);
    }

    pub(super) fn wait_until_ready(
        &mut self,
        config: &Config,
        accept_clients: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let first_peers = self.data_dir.locked(&self.data_dir.first_peers_file())?;
        readiness::wait(config, &self.member, &mut self.links, &first_peers, accept_clients)
    }

    pub(super) fn stop(self) -> Result<()> {
        drop(self.warm_up);
        drop(self.tasks);
        drop(self.links);
        drop(self.stop_flag);
        let mut machine = self.driver.stop()?;
        machine.checkpoint_before_stop()?;
        self.data_dir.record_stop(machine.store());
        Ok(())
    }
}

/// What starts between the state machine and the member. The fields are in shutdown order.
struct Raft {
    stop_flag: StopFlag,
    driver: Driver<Applier>,
    transport: RaftTransport,
    peers_file: PeersFileWriter,
}

/// Replays the log and starts the driver.
pub(super) fn assemble(
    config: &Config,
    opened: Opened,
    client: peers::Client,
    authorizer: Arc<Authorizer>,
    metrics: Arc<Metrics>,
    hosting: &Hosting,
) -> Result<(Assembled, PreparedLoops)> {
    let Opened { data_dir, io, replication, store, opener, first, is_forced } = opened;
    let data_dir = Arc::new(data_dir);
    hosting.register(|resources| resources.data_dir = Some(Arc::clone(&data_dir)));
    let periodic_thread = PeriodicThread::start(Arc::clone(&data_dir), hosting.fail_stop())?;
    let links = PeerLinks::new(config, first, client, &replication, &metrics, hosting);
    let log_watch = replication.wal.watch.clone();
    let compression = entry_filter(&config.storage.compression);
    report_log_compression(log_watch.clone(), &metrics);
    let sizes = Arc::<StoreSizes>::default();
    sizes.set(&store);
    let quota_file = data_dir.locked(&data_dir.quota_file())?;
    let (quota, decision) = quota::initial_quota(&config.storage, quota_file, Arc::clone(&sizes));
    let identity = opener.identity();
    // Another program may run several members, and lines must not name the wrong one.
    if !hosting.is_embedded() {
        crate::logging::events::set_member(identity, &data_dir.engine_file());
    }
    let scrub = config.storage.scrub_interval.map(|interval| ScrubParts {
        interval,
        reader: store.reader(),
        log: wal::Scrub::new(data_dir.wal_dir(), io, log_watch.clone()),
        sizes: Arc::clone(&sizes),
    });
    let clock = Arc::new(Instant::now);
    let fail_stop = hosting.fail_stop_in(&data_dir);
    let dependencies = Dependencies { identity, authorizer, sizes, quota, metrics, clock, fail_stop };
    let environment = Box::new(ServerEnvironment {
        peers: Some(links.peers.clone()),
        witness_host: Some(Arc::new(ServerWitnessHost::new(config.witness.clone(), &data_dir)?)),
        max_read_threads: Some(config.clients.read_threads),
    });
    let replica_path = ReplicaFile::path(&data_dir)?;
    let start_raft = |mut machine: Applier, handles: &Handles| {
        if config.cluster.allow_outdated_etcd {
            handles.members.allow_outdated_etcd();
        }
        machine.maintainer_mut().join_on_drop();
        machine.set_data_dir(Arc::clone(&data_dir));
        let stop_flag = StopFlag::default();
        let is_stopping = Arc::clone(&stop_flag.0);
        let is_interrupted = hosting.interruption();
        machine.end_waits_when(Box::new(move || is_stopping.load(Ordering::Relaxed) || is_interrupted()));
        let proposer = Arc::<OnceLock<_>>::default();
        let follower = memory_follower(config, Arc::clone(&handles.budget), Arc::clone(&proposer));
        machine.maintainer_mut().follow_memory(follower);
        let reject_duplicate = || {
            links
                .reject_duplicate(&handles.members, &config.name)
                .with_context(|| format!("cannot start on {}", config.storage.data_dir.display()))
        };
        let opener = prepare_replay(opener, &data_dir, reject_duplicate)?;
        let mut log = replay(opener, &mut machine).map_err(|error| add_paths(error, &data_dir))?;
        let changes = log
            .membership_changes(machine.last_applied().index)
            .map_err(|error| add_paths(error, &data_dir))?;
        links.expect(&changes);
        links.follow(&handles.members);
        links.check()?;
        reject_duplicate()?;
        // A promoted replica may keep its flag.
        let is_pair =
            handles.members.witness().is_some() && handles.members.get().member(identity.member_id).is_some();
        ensure!(
            !config.is_replica || !is_pair || replica_path.exists(),
            "--replica cannot be combined with a witness: this member is one of its two voters"
        );
        // The driver writes to the log.
        data_dir.raise_format()?;
        data_dir.forget_stop()?;
        if let Some(filter) = compression {
            log.compress(filter);
        }
        decision.keep();
        let peers_file = PeersFileWriter::start(&data_dir, identity, &handles.members);
        let transport = RaftTransport::new(
            links.peers.clone(),
            config.storage.compression.uncompressed_prefixes().to_vec(),
            Arc::clone(data_dir.member()),
            hosting.file_setup(config),
            crate::transport::disk_catch_up(data_dir.wal_dir().into(), config.cluster.catch_up_entries),
            Arc::clone(&handles.metrics),
            Arc::clone(&handles.fail_stop),
        );
        if config.is_replica {
            log.is_replica = true;
        }
        let witness = handles.members.witness().as_deref().cloned();
        let forced_witness = force::last_witness(witness, changes.into_iter().map(|logged| logged.change))
            .filter(|_| is_forced);
        let retired =
            forced_witness.map(|witness| force::retire_record(config, identity.cluster_id, &witness));
        let guarded = Box::new(links.guard(transport.clone(), Arc::clone(&handles.witness)));
        let driver = replication::start(replication, log, machine, guarded, config.cores)
            .map_err(|error| add_paths(error, &data_dir))?;
        handles.witness.connect(driver.peers.clone());
        proposer.get_or_init(|| driver.proposer.clone());
        transport.connect(driver.peers.clone(), handles.reader.clone());
        let raft = RaftHandles::of(&driver, log_watch.clone());
        force::finish(config, &data_dir, is_forced, retired.as_deref())?;
        Ok((Raft { stop_flag, driver, transport, peers_file }, raft))
    };
    let warm_up = WarmUpThread::start(store.reader());
    let options = member_options(config, scrub, &data_dir)?;
    let compression_threads = store.compression_threads();
    let member::AssembledMember { member, raft, loops, database_writes } =
        member::assemble(store, options, dependencies, environment, start_raft)?;
    info!(
        cores = config.cores.get(),
        write_mode = raft.driver.policy.name(),
        loops = loops.inbox().loops(),
        compression_threads,
        password_threads = member.authorizer().passwords.threads.max_threads(),
        "configured threads"
    );

    links.removal.attach(&member);
    hosting.register(|resources| resources.member = Some(Arc::clone(&member)));
    let cpu_monitor = CpuMonitor::new(log_watch.clone(), config.cores);
    let watchdog = start_watchdog(config, &member, log_watch, database_writes)?;
    let force_requests = ForceRequests::new(config, &data_dir, links.peers.client().clone(), hosting)?;
    let audit = Arc::clone(&force_requests.audit);
    // A diverged replica stays so without its flag.
    let replica_file = ReplicaFile::load(replica_path, &member);
    if config.is_replica {
        crate::tasks::start_replica(&member);
    }
    let statistics = start_statistics(config, &member, &data_dir)?;
    periodic_thread.attach(&member, statistics, force_requests, replica_file, cpu_monitor);
    let attributes =
        Attributes { name: config.name.clone(), client_urls: config.clients.advertise_urls.clone() };
    if config.compact_before_quota {
        member.start_quota_compaction();
    }
    let tasks = BackgroundTasks::spawn(Arc::clone(&member), attributes, config.auto_compaction)?;
    member.connect_metrics(&config.gates);
    member.start_health_history(config);
    Ok((
        Assembled {
            member,
            warm_up,
            tasks,
            links,
            transport: raft.transport,
            stop_flag: raft.stop_flag,
            driver: raft.driver,
            _watchdog: watchdog,
            _peers_file: raft.peers_file,
            _periodic_thread: periodic_thread,
            data_dir,
            audit,
            is_forced,
        },
        loops,
    ))
}

/// Reports the log's bytes before and after compression.
fn report_log_compression(log: wal::SyncMonitor, metrics: &Metrics) {
    metrics.on_scrape(move |families| {
        let (uncompressed, compressed) = log.frame_bytes();
        advance_counter(&families.wal_uncompressed_bytes_total, uncompressed);
        advance_counter(&families.wal_compressed_bytes_total, compressed);
    });
}

fn member_options(config: &Config, scrub: Option<ScrubParts>, data_dir: &DataDir) -> Result<member::Options> {
    let Config { clients, storage, .. } = config;
    Ok(member::Options {
        loops: clients.loops,
        election: config.cluster.election,
        membership: config.membership.clone(),
        limits: RequestLimits::new(clients.max_request_bytes, clients.max_txn_ops, config.cluster.election),
        watch: WatchOptions {
            progress_interval: clients.progress_interval,
            fragment_bytes: clients.max_request_bytes + GRPC_OVERHEAD_BYTES,
        },
        maintenance: maintenance::Options {
            checkpoints: CheckpointPolicy {
                dirty_bytes: storage.checkpoint_bytes,
                entries: storage.snapshot_count,
                ..CheckpointPolicy::default()
            },
            auto_defragment: storage.auto_defragment,
            scrub,
            long_view: LONG_VIEW_THRESHOLD,
        },
        learner_limits_file: Some(data_dir.locked(&base::files::learner_limits(&storage.data_dir))?),
    })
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
    let metrics = member.metrics();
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
        proposals = log.replayed,
        applied_index = machine.last_applied().index,
        took = ?started.elapsed(),
        "read the log and applied what it calls committed"
    );
    Ok(log)
}

/// Adjusts the member's limits when the memory of its process changes. Those that a flag has set stay.
/// The caller sets `proposer` once raft runs.
fn memory_follower(
    config: &Config,
    budget: Arc<MemoryBudget>,
    proposer: Arc<OnceLock<Proposer<Waiter>>>,
) -> MemoryFollower {
    let (response_bytes, mut known) = (config.clients.response_memory_bytes, memory::bytes());
    let mut follower = MemoryFollower::new(move || {
        let bytes = memory::bytes();
        if std::mem::replace(&mut known, bytes) != bytes {
            tracing::info!(bytes, "the memory limit has changed");
        }
        budget.change_limit(response_memory_limit(response_bytes, bytes));
        proposer.get().inspect(|proposer| proposer.set_process_memory(bytes));
        bytes
    });
    follower.sets_checkpoints = config.storage.checkpoint_bytes_is_default;
    follower
}

/// In `member/`. No other file refers to it, and it may be deleted.
const REVISION_TIMES: &str = "revision-times";

/// Starts the statistics of the service `gravenpb.Usage`.
/// Call this before clients connect, and drop the result before `data_dir`.
fn start_statistics(
    config: &Config,
    member: &Member,
    data_dir: &DataDir,
) -> Result<usage::StatisticsUpdater> {
    let statistics = Arc::clone(&member.metrics().statistics);
    if !config.clients.count_requests {
        statistics.stop_counting_requests();
    }
    let path = data_dir.member().resolve(&data_dir.member().path().join(REVISION_TIMES))?;
    let file = (path, [member.cluster_id(), member.member_id()]);
    let reads = member.reads.raft_reads.clone();
    let read_index = Box::new(move || start_read_index(&reads));
    let activity = Arc::clone(&member.handles.activity);
    let last_idle = Box::new(move || activity.last_idle_ms());
    Ok(usage::StatisticsUpdater::open(statistics, member.reader().clone(), file, read_index, last_idle))
}

/// Starts a ReadIndex request that confirms the time of a revision. `None` if the member needs no confirmation.
fn start_read_index(reads: &Reads) -> Option<Receiver<()>> {
    let ReadGate::Wait(waiter) = reads.read_index() else { return None };
    let (confirm, response) = channel();
    waiter.then(move |result| {
        if result.is_ok() {
            // The channel is closed only after the statistics have stopped.
            let _ = confirm.send(());
        }
    });
    Some(response)
}
