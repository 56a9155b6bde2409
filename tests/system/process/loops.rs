//! The event loops of a member: when they start, and what clients see if they cannot.

use std::fs;
use std::net::SocketAddr;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, WatchCreateRequest, WatchRequest,
};
use harness::test_support::{Process, TIMEOUT, http, member_command, memory_dir};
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

/// Writes, watches and renews a lease on one connection, as an API server does.
async fn write_and_watch(endpoint: String, key: &'static str) {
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
    for round in 1..=20 {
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

#[test]
fn connections_start_a_loop_for_each_core_up_to_eight_unless_the_flag_says_otherwise() {
    for (flag, expected) in [("--cores=2", 2), ("--cores=16", 8), ("--loops=9", 9)] {
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.arg(flag);
        let mut member = Process::start(command);
        let _connections = connect_to_all_loops(member.address());
        assert_eq!(loop_threads(member.pid()), expected, "{flag}");
    }
}

#[tokio::test]
async fn a_loop_that_cannot_start_changes_nothing_and_starts_later() {
    let dir = memory_dir();
    let (mut command, failing) = (member_command(&dir.path().join("data")), dir.path().join("failing"));
    command.arg("--cores=4").env("GRAVEN_TEST_FAIL_THREADS", &failing);
    let mut member = Process::start(command);
    let (address, pid) = (member.address(), member.pid());
    fs::write(&failing, "1").unwrap();
    let _on_first_loop = connect_to_all_loops(address);
    member.line("cannot start another event loop");
    write_and_watch(address.to_string(), "before").await;
    assert_eq!(loop_threads(pid), 1);

    fs::remove_file(failing).unwrap();
    let _on_other_loops = connect_to_all_loops(address);
    assert_eq!(loop_threads(pid), 4);
    write_and_watch(address.to_string(), "after").await;
}
