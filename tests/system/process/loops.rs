//! The event loops of a member: when they start, and what clients see while their connections move.

use std::fs;
use std::net::SocketAddr;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, WatchCreateRequest, WatchRequest,
};
use harness::test_support::{Process, TIMEOUT, http, member_command, memory_dir};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tests::Clients;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::tokio_stream::{self};

/// Starts up to 16 event loops, which run while the result lives.
pub(crate) fn connect_to_all_loops(address: SocketAddr) -> impl Sized {
    [(); 16].map(|()| {
        let mut connection = http::Connection::open(address).unwrap();
        connection.exchange(http::request("GET", "/version", &[("Connection", "keep-alive")], "")).unwrap();
        connection
    })
}

pub(crate) fn loop_threads(pid: u32) -> usize {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let names = threads.flat_map(|thread| fs::read_to_string(thread.path().join("comm")));
    names.filter(|name| name.starts_with("loop-")).count()
}

/// Writes, watches and renews a lease on one connection, as an API server does, until `is_done` for a round.
async fn write_and_watch(endpoint: String, key: &'static str, mut is_done: impl FnMut(i64) -> bool) {
    const WRITERS: i64 = 8;
    let mut clients = Clients::connect(&endpoint).await.unwrap();
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: key.into(), ..Default::default() });
    let watch = clients.watch.watch(tokio_stream::once(WatchRequest { request_union: Some(create) }));
    let mut events = watch.await.unwrap().into_inner();
    assert!(events.message().await.unwrap().unwrap().created);
    let id = clients.lease.lease_grant(LeaseGrantRequest { id: 0, ttl: 600 }).await.unwrap().into_inner().id;
    let (renew, requests) = unbounded_channel();
    renew.send(LeaseKeepAliveRequest { id }).unwrap();
    let mut renewals =
        clients.lease.lease_keep_alive(UnboundedReceiverStream::new(requests)).await.unwrap().into_inner();
    let (mut puts, mut version) = (JoinSet::new(), 0);
    for round in (1..).take_while(|round| !is_done(*round)) {
        for mut kv in (0..WRITERS).map(|_| clients.kv.clone()) {
            puts.spawn(
                async move { kv.put(PutRequest { key: key.into(), ..Default::default() }).await.unwrap() },
            );
        }
        renew.send(LeaseKeepAliveRequest { id }).unwrap();
        let renewal = tokio::time::timeout(TIMEOUT, renewals.message()).await.unwrap();
        assert_eq!(renewal.unwrap().unwrap().ttl, 600);
        // The puts of one round are always in flight.
        while version < (round - 1) * WRITERS {
            let response = tokio::time::timeout(TIMEOUT, events.message()).await.unwrap();
            for event in response.unwrap().unwrap().events {
                version += 1;
                assert_eq!(event.kv.unwrap().version, version);
            }
        }
    }
    tokio::time::timeout(TIMEOUT, puts.join_all()).await.unwrap();
}

#[tokio::test]
async fn connections_that_move_all_the_time_lose_nothing() {
    let dir = memory_dir();
    let mut command = member_command(&dir.path().join("data"));
    command.arg("--cores=4").env("GRAVEN_TEST_MOVES", "2");
    let mut member = Process::start(command);
    let address = member.address();
    let client =
        |key| write_and_watch(address.to_string(), key, |round| round > harness::test_size::sized(50, 1000));
    JoinSet::from_iter(["a", "b", "c", "d"].map(client)).join_all().await;
}

#[test]
fn idle_connections_start_loops_only_with_the_flag() {
    // On a slow machine, accepting them keeps the first loop busy.
    for (flag, expected) in [("--cores=16", 1..=2), ("--loops=9", 9..=9)] {
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.arg(flag).env_remove("GRAVEN_TEST_MOVES");
        let mut member = Process::start(command);
        let _connections = connect_to_all_loops(member.address());
        assert!(expected.contains(&loop_threads(member.pid())), "{flag}");
    }
}

#[tokio::test]
async fn a_loop_that_cannot_start_changes_nothing_and_starts_later() {
    let dir = memory_dir();
    let (mut command, failing) = (member_command(&dir.path().join("data")), dir.path().join("failing"));
    command.arg("--cores=16").env_remove("GRAVEN_TEST_MOVES").env("GRAVEN_TEST_FAIL_THREADS", &failing);
    let mut member = Process::start(command);
    let (address, pid) = (member.address(), member.pid());
    fs::write(&failing, "1").unwrap();
    let _idle = connect_to_all_loops(address);
    let recovery = std::thread::spawn(move || {
        member.line("cannot start another event loop");
        fs::remove_file(failing).unwrap();
        member
    });
    let (mut rounds_with_two, started) = (0, std::time::Instant::now());
    let is_done = |_| {
        rounds_with_two += usize::from(loop_threads(pid) > 1);
        assert!(rounds_with_two > 0 || started.elapsed() < TIMEOUT, "no second loop has started");
        rounds_with_two > 20
    };
    write_and_watch(address.to_string(), "key", is_done).await;
    recovery.join().unwrap();
}

#[test]
fn without_free_descriptors_connections_stay_on_their_loops() {
    // With 2 the moves fail. Without a number, the start of the second loop does.
    for (turns, line) in [("2", "cannot move to another event loop"), ("", "cannot start another event loop")]
    {
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.args(["--cores=4", "--log-level=debug"]).env("GRAVEN_TEST_MOVES", turns);
        let mut member = Process::start(command);
        let address = member.address();
        let mut connections = [(); 2].map(|()| http::Connection::open(address).unwrap());
        let mut exchange = || {
            for connection in &mut connections {
                let request = http::request("GET", "/version", &[("Connection", "keep-alive")], "");
                assert_eq!(connection.exchange(request).unwrap().status, 200);
            }
        };
        exchange();
        let limit = Rlimit { current: Some(3), maximum: Some(3) };
        prlimit(Some(Pid::from_raw(member.pid().cast_signed()).unwrap()), Resource::Nofile, limit).unwrap();
        std::thread::scope(|scope| {
            let logged = scope.spawn(|| member.line(line));
            while !logged.is_finished() {
                exchange();
            }
        });
        exchange();
    }
}
