//! The member under test, built from the production components, with its files in a temporary directory.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::*;
use api::graven::MemberRecord;
use api::membershippb::Attributes;
use base::threads::CoreCount;
use harness::test_support;
use harness::test_support::{MetricsPage, memory_dir, wait_until};
use net::front::loops::{Listener, Loops, Options, Protocols, Security};
use replication::{Apply as _, Bootstrap, Driver, Identity, InitialMember, LogOpener, NoPeers};
use state::cluster::{cluster_id, encode_member, member_id};
use state::kv::{Quota, StoreSizes};
use state::lease::Clock;
use state::maintenance::{self, CheckpointPolicy, LONG_VIEW_THRESHOLD, ScrubParts};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::apply::{Applier, Dependencies, FailStop};
use crate::auth::Authorizer;
use crate::config::{Auth, AutoCompaction, Config, Flags, Parsed};
use crate::limits::GRPC_OVERHEAD_BYTES;
use crate::maintenance::DefragmentRequests;
use crate::member::{self, AssembledMember, RaftHandles, RequestLimits, ServerEnvironment};
use crate::metrics::Metrics;
use crate::services::{PeerHttpHandler, Router};
use crate::tasks::BackgroundTasks;
use crate::watch::WatchOptions;

/// Differs from the default.
pub(crate) const QUOTA_BYTES: i64 = 3 << 30;

/// The settings that a test can change.
pub(crate) struct Setup {
    pub(crate) checkpoints: CheckpointPolicy,
    pub(crate) auto_defragment: bool,
    pub(crate) scrub_interval: Option<Duration>,
    /// Replaces the database file.
    pub(crate) file: Option<Arc<dyn engine::File>>,
    /// The I/O layer of the log.
    pub(crate) io: Arc<dyn wal::Io>,
    pub(crate) fail_stop: FailStop,
    pub(crate) long_view: Duration,
    pub(crate) clock: Clock,
    pub(crate) request_timeout: Duration,
    pub(crate) auth: Auth,
    pub(crate) quota_bytes: i64,
    pub(crate) auto_compaction: AutoCompaction,
    pub(crate) compression: Option<engine::Compression>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            checkpoints: CheckpointPolicy {
                entries: 50,
                spacing: Duration::ZERO,
                ..CheckpointPolicy::default()
            },
            auto_defragment: false,
            scrub_interval: None,
            file: None,
            io: Arc::new(wal::OsIo::new()),
            fail_stop: Arc::new(|error| panic!("storage failed: {error}")),
            long_view: LONG_VIEW_THRESHOLD,
            clock: Arc::new(Instant::now),
            // The tests do not retry, and a sync on a busy disk may take seconds.
            request_timeout: test_support::TIMEOUT,
            // Makes password hashes cheap.
            auth: Auth { bcrypt_cost: 4, ..Auth::default() },
            quota_bytes: QUOTA_BYTES,
            auto_compaction: AutoCompaction::Off,
            compression: None,
        }
    }
}

pub(crate) struct Running {
    loops: Loops,
    tasks: BackgroundTasks,
    driver: Driver<Applier>,
    defragments: Arc<DefragmentRequests>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) reader: engine::Reader,
    pub(crate) address: SocketAddr,
    pub(crate) services: Arc<Router>,
    pub(crate) peer_handler: PeerHttpHandler,
}

impl Running {
    pub(crate) fn start(dir: &Path) -> Running {
        Running::start_with(dir, Setup::default())
    }

    pub(crate) fn start_with(dir: &Path, setup: Setup) -> Running {
        let file = setup.file.unwrap_or_else(|| Arc::new(engine::OsFile::open(&dir.join("db")).unwrap()));
        let mut store = engine::Store::open(file, engine::Options::default()).unwrap();
        let cores = CoreCount::new(test_support::cores()).unwrap();
        store.set_cores(cores);
        store.set_compression(setup.compression);
        let reader = store.reader();
        let peer_urls = vec!["http://localhost:2380".to_string()];
        let id = member_id(&peer_urls, "etcd-cluster", None);
        let cluster = cluster_id(&[id]);
        let record = MemberRecord { id, peer_urls, ..MemberRecord::default() };
        let bootstrap = Bootstrap::New(vec![InitialMember { id, context: encode_member(&record) }]);
        let identity = Identity { cluster_id: cluster, member_id: id };
        let fail: replication::FailStop = Arc::new(|error| panic!("the log failed: {error}"));
        let mut raft = replication::Config::new(identity, bootstrap, dir.join("wal"), 7, fail);
        raft.wal.segment_bytes = 8 << 20;
        std::fs::create_dir_all(dir.join("wal")).unwrap();

        let Ok(Parsed::Run(flags)) = Flags::parse(["--loops=2".to_owned()], []) else {
            panic!("valid flags")
        };
        let Config { clients, cluster: timers, membership, .. } = Config::from_flags(&flags).unwrap();
        let Setup { io, clock, fail_stop, checkpoints, auto_defragment, long_view, .. } = setup;
        let (sizes, metrics) = (Arc::<StoreSizes>::default(), Arc::new(Metrics::new(2, "3.7.1")));
        let log_watch = raft.wal.watch.clone();
        let scrub = setup.scrub_interval.map(|interval| ScrubParts {
            interval,
            reader: reader.clone(),
            log: wal::Scrub::new(&dir.join("wal"), io.clone(), log_watch.clone()),
            sizes: sizes.clone(),
        });
        let quota = Quota::new(setup.quota_bytes, sizes.clone());
        let authorizer = Arc::new(Authorizer::new(&setup.auth, 2, cores, clock.clone()).unwrap());
        let dependencies =
            Dependencies { identity, authorizer, sizes, quota, metrics: metrics.clone(), clock, fail_stop };
        let watch = WatchOptions {
            progress_interval: clients.progress_interval,
            fragment_bytes: clients.max_request_bytes + GRPC_OVERHEAD_BYTES,
        };
        let mut limits = RequestLimits::new(clients.max_request_bytes, clients.max_txn_ops, timers.election);
        limits.request_timeout = setup.request_timeout;
        let options = member::Options {
            loops: 2,
            election: timers.election,
            membership,
            limits,
            watch,
            maintenance: maintenance::Options { checkpoints, auto_defragment, scrub, long_view },
            learner_limits_file: None,
        };
        let environment = Box::new(ServerEnvironment::default());
        let assembled = member::assemble(store, options, dependencies, environment, |mut machine, _| {
            let log = LogOpener::begin(&raft, io, machine.last_applied())?.replay(&mut machine)?;
            let driver = replication::start(raft, log, machine, Box::new(NoPeers), cores)?;
            let handles = RaftHandles::of(&driver, log_watch);
            Ok((driver, handles))
        });
        let AssembledMember { member, raft: driver, loops: prepared, .. } = assembled.unwrap();
        let defragments = member.handles.defragments.clone();
        let attributes = Attributes { name: "default".into(), client_urls: vec!["http://c".into()] };
        let tasks = BackgroundTasks::spawn(member.clone(), attributes, setup.auto_compaction).unwrap();
        wait_until("a leader", || {
            member.members().get().cluster_version.is_some() && driver.status.leader() != 0
        });
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listeners = vec![Listener {
            socket: socket.into(),
            serves: Protocols::EVERYTHING,
            security: Security::Plain,
        }];
        member.connect_metrics(&[]);
        let peer_handler = PeerHttpHandler::new(&member);
        let services = Arc::new(Router::new(member, clients.http));
        let loops = prepared.start(Options::default(), listeners, services.clone(), metrics.front()).unwrap();
        Running { loops, tasks, driver, defragments, metrics, reader, address, services, peer_handler }
    }

    pub(crate) async fn channel(&self) -> Channel {
        Channel::from_shared(format!("http://{}", self.address)).unwrap().connect().await.unwrap()
    }

    pub(crate) fn peers(&self) -> replication::PeerInbox<state::apply::Received> {
        self.driver.peers.clone()
    }

    pub(crate) fn status(&self) -> replication::Status {
        self.driver.status.clone()
    }

    /// The writes that an event loop executed instead of the driver.
    pub(crate) fn inline_writes(&self) -> u64 {
        self.driver.status.inline_iterations()
    }

    pub(crate) fn stop(self) {
        self.defragments.close();
        self.loops.stop(Duration::from_secs(1));
        drop(self.tasks);
        self.driver.stop().unwrap();
    }
}

pub(crate) fn run<F: Future<Output = ()>>(test: impl FnOnce(tempfile::TempDir) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let limit = Duration::from_secs(300);
    runtime.block_on(async { tokio::time::timeout(limit, test(memory_dir())).await.unwrap() });
}

pub(crate) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_string().into(), value: value.to_string().into(), ..PutRequest::default() }
}

pub(crate) fn get(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

pub(crate) fn error_of<T: std::fmt::Debug>(result: Result<T, Status>) -> (Code, String) {
    let status = result.unwrap_err();
    (status.code(), status.message().to_string())
}

pub(crate) fn metric(member: &Running, name: &str) -> f64 {
    MetricsPage::new(member.metrics.render()).value(name).unwrap_or_else(|| panic!("no {name}"))
}
