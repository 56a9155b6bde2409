//! A member that is built from the released struct literals serves clients. `tests/full_stack` uses `Components`.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{PutRequest, RangeRequest, ResponseHeader, WatchCreateRequest, WatchRequest};
use api::graven::MemberRecord;
use api::membershippb::Attributes;
use front::loops::{Listener, LoopId, Loops, PreparedLoops, Protocols, Security};
use replication::{Bootstrap, Driver, Identity, InitialMember, NoPeers};
use tonic::codegen::tokio_stream::{self, StreamExt as _};

use crate::alarm::Alarms;
use crate::apply::{Applier, FailStop, Parts, TaskNotifier};
use crate::auth::Authorizer;
use crate::cluster::{Members, encode_member};
use crate::compaction::AutoCompactionResult;
use crate::kv::{CompactionHashes, Quota, RequestIds, StoreSizes};
use crate::lease::{Clock, Lessor};
use crate::maintenance::{
    CheckpointPolicy, DefragmentRequests, LONG_VIEW_THRESHOLD, Maintainer, MaintainerParts, MemoryPressure,
};
use crate::member::{HubSink, LogDisk, Member, Peering, RequestLimits, SnapshotSlots};
use crate::metrics::Metrics;
use crate::services::Router;
use crate::tasks::BackgroundTasks;
use crate::watch::{Hub, WatchOptions};
use crate::{Auth, AutoCompaction, Config, Flags, Parsed};

const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0x3e };
const ELECTION: Duration = Duration::from_secs(1);

fn start_raft(dir: &Path, applier: Applier) -> Driver<Applier> {
    let id = IDENTITY.member_id;
    let record = MemberRecord { id, peer_urls: vec!["http://localhost:2380".into()], ..Default::default() };
    let bootstrap = Bootstrap::New(vec![InitialMember { id, context: encode_member(&record) }]);
    let fail_stop: replication::FailStop = Arc::new(|error| panic!("the log failed: {error}"));
    let mut config = replication::Config::new(IDENTITY, bootstrap, dir.to_owned(), 7, fail_stop);
    config.wal.segment_bytes = 8 << 20;
    replication::start(config, Arc::new(wal::OsIo::new()), applier, Box::new(NoPeers)).unwrap()
}

fn assemble(log_dir: &Path, loops: &PreparedLoops) -> (Member, Driver<Applier>) {
    let Identity { cluster_id, member_id } = IDENTITY;
    let file = fake_disk::Disk::new(Default::default()).file("db");
    let store = engine::Store::open(Arc::new(file), crate::transport::FAKE_DISK_OPTIONS).unwrap();
    let reader = store.reader();
    let clock: Clock = Arc::new(Instant::now);
    let fail_stop: FailStop = Arc::new(|error| panic!("storage failed: {error}"));
    let metrics = Arc::new(Metrics::new(1, crate::ETCD_VERSION));
    let lessor = Arc::new(Lessor::new(clock.clone(), ELECTION));
    let members = Members::default();
    let notices = Arc::<TaskNotifier>::default();
    let alarms = Alarms::default();
    let rights = Arc::new(Authorizer::new(&Auth::default(), 1, clock.clone()).unwrap());
    let hashes = Arc::<CompactionHashes>::default();
    let compactions = Arc::<AutoCompactionResult>::default();
    let sizes = Arc::<StoreSizes>::default();
    let quota = Arc::new(Quota::new(1 << 30, sizes.clone()));
    let memory = Arc::<MemoryPressure>::default();
    let defragments = Arc::new(DefragmentRequests::new(loops.completions()));
    let header = Box::new(|revision| ResponseHeader { revision, ..Default::default() });
    let options = WatchOptions { progress_interval: Duration::from_secs(600), fragment_bytes: 1 << 20 };
    let hub = Arc::new(Hub::new(reader.clone(), loops.inbox(), header, options));
    let upkeep = Maintainer::start(MaintainerParts {
        checkpoints: CheckpointPolicy::default(),
        auto_defragment: false,
        scrub: None,
        clock: clock.clone(),
        metrics: metrics.clone(),
        gauge: memory.clone(),
        defragments: defragments.clone(),
        long_view: LONG_VIEW_THRESHOLD,
        events: Arc::new(|_| {}),
    });
    let parts = Parts {
        cluster_id,
        member_id,
        completions: loops.completions(),
        events: Box::new(HubSink(hub.clone())),
        lessor: lessor.clone(),
        members: members.clone(),
        notices: notices.clone(),
        alarms: alarms.clone(),
        rights: rights.clone(),
        hashes: hashes.clone(),
        compactions: compactions.clone(),
        sizes: sizes.clone(),
        quota: quota.clone(),
        metrics: metrics.clone(),
        clock: clock.clone(),
        upkeep: upkeep.unwrap(),
        fail_stop: fail_stop.clone(),
    };
    let driver = start_raft(log_dir, Applier::new(store, parts).unwrap());
    let member = Member {
        cluster_id,
        member_id,
        limits: RequestLimits::new(1 << 20, 128, ELECTION),
        rights,
        ids: RequestIds::new(member_id, Duration::ZERO),
        reader,
        proposer: driver.proposer().clone(),
        reads: driver.reads().clone(),
        status: driver.status().clone(),
        lessor,
        members,
        peering: Peering::new(notices),
        alarms,
        hashes,
        compactions,
        sizes,
        log_disk: LogDisk::new(wal::SyncMonitor::default(), clock),
        quota,
        memory,
        defragments,
        snapshots: SnapshotSlots::default(),
        metrics,
        hub,
        completions: loops.completions(),
        inbox: loops.inbox(),
        fail_stop,
    };
    (member, driver)
}

#[tokio::test]
async fn a_member_of_struct_literals_serves_puts_ranges_and_watches() {
    let dir = tempfile::tempdir().unwrap();
    let loops = Loops::prepare(1);
    let (mut member, driver) = assemble(dir.path(), &loops);
    member.connect_metrics(&[]);
    member.disk_stalled();
    member.limits.max_request_bytes = 1000;
    member.limits.request_timeout = test_support::TIMEOUT;
    let member = Arc::new(member);
    let attributes = Attributes { name: "old".into(), client_urls: Vec::new() };
    let tasks = BackgroundTasks::start(member.clone(), attributes, AutoCompaction::Off).unwrap();
    let Ok(Parsed::Run(flags)) = Flags::parse([], []) else { panic!("valid flags") };
    let router = Router::new(member.clone(), Config::from_flags(&flags).unwrap().clients.browsers);
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let listener =
        Listener { socket: socket.into(), serves: Protocols::EVERYTHING, security: Security::Plain };
    let loops =
        loops.start(Default::default(), vec![listener], Arc::new(router), member.metrics.front()).unwrap();
    let mut leadership = member.peering.notifier.leadership();
    leadership.wait_for(|leadership| leadership.is_leader).await.unwrap();

    let channel = tonic::transport::Channel::from_shared(url).unwrap().connect().await.unwrap();
    let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut watch = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let mut kv = KvClient::new(channel);
    let put = |bytes| PutRequest { key: "key".into(), value: vec![b'v'; bytes].into(), ..Default::default() };
    let id_before = member.ids.next();
    kv.put(put(1)).await.unwrap();
    assert!(member.ids.next() > id_before + 1, "the services draw their ids from the field");
    let too_large = kv.put(put(2000)).await.unwrap_err();
    assert_eq!(too_large.message(), "etcdserver: request is too large");
    let found =
        kv.range(RangeRequest { key: "key".into(), ..Default::default() }).await.unwrap().into_inner();
    assert_eq!(found.kvs[0].value, "v");
    assert_eq!(watch.message().await.unwrap().unwrap().events[0].kv.as_ref(), found.kvs.first());
    assert!(member.metrics.render().contains("\netcd_debugging_mvcc_keys_total 1\n"));
    let (resumed, has_resumed) = std::sync::mpsc::channel();
    let running =
        member.hub.released_member.get().unwrap().upgrade().unwrap().downcast::<crate::Member>().unwrap();
    member.check_version().unwrap();
    assert!(!member.check_initial_hashes(test_support::TIMEOUT).unwrap(), "there is no peer to compare with");

    member.transfer_leadership_before_stop();
    loops.stop(Duration::ZERO);
    running.continuations.post(LoopId(0), move |_| resumed.send(()).unwrap());
    member.hub.drain_posts(LoopId(0));
    assert!(has_resumed.try_recv().is_ok(), "the hub resumes the member's calls");
    drop(tasks);
    driver.stop().unwrap();
}
