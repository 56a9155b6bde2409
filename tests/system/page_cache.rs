//! A member whose values are not in the page cache. The kernel's counters show which threads read from the device.
//! The temporary directory must be on a disk.

use std::fs;
use std::path::Path;
use std::process::Command;

use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, request_op,
};
use bytes::Bytes;
use harness::test_support::{MetricsPage, Server, incompressible, server_binary, wait_until};
use rustix::fs::{Advice, fadvise};
use tests::Clients;
use tonic::codegen::tokio_stream;

const KEYS: usize = 200;
const VALUE_BYTES: usize = 40_000;

fn key(number: usize) -> Bytes {
    format!("key{number:03}").into()
}

/// The bytes that the threads with this name have read from the device.
fn read_by(server: &Server, name: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten();
    let bytes = threads.filter_map(|thread| {
        let read = |file| fs::read_to_string(thread.path().join(file)).ok();
        read("comm").filter(|found| found.starts_with(name))?;
        read("io")?.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<usize>().ok())
    });
    bytes.sum()
}

/// Restarts with an empty page cache, waits for the warm-up, and drops the pages again that are not mapped.
async fn restart_uncached(server: &mut Server) -> Clients {
    server.terminate().unwrap();
    let file = fs::File::open(server.data_dir().join("member/db")).unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    server.restart().unwrap();
    wait_until("the warm-up", || server.log().contains("loaded the database into the page cache"));
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    Clients::connect(&server.endpoint()).await.unwrap()
}

/// The warm-up leaves parts of the values mapped. The loops' own counters would include pages of the program.
fn assert_read_by(server: &Server, name: &str, values: usize) {
    let bytes = read_by(server, name);
    println!("{name} has read {bytes} bytes for {values} values");
    assert!(bytes >= values * VALUE_BYTES / 4);
}

/// Whether the warm-up of the last start in this log has ended.
pub(crate) fn has_warmed_up(log: &str) -> bool {
    log.rfind("into the page cache") > log.rfind("starting an etcd server")
}

/// Removes all of the database from the page cache, also the mapped pages: a direct write of the same bytes does that.
pub(crate) fn evict_all(pid: u32, data_dir: &Path) {
    let run = |command: &mut Command| assert!(command.status().unwrap().success());
    let (pid, file) = (pid.to_string(), data_dir.join("member/db").display().to_string());
    run(Command::new("kill").args(["-STOP", &pid]));
    wait_until("all threads have stopped", || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        threads.all(|thread| {
            fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T "))
        })
    });
    let options = ["bs=64K", "iflag=direct", "oflag=direct", "conv=notrunc", "status=none"];
    run(Command::new("dd").arg(format!("if={file}")).arg(format!("of={file}")).args(options));
    run(Command::new("kill").args(["-CONT", &pid]));
}

/// Neither request is applied to the keys, so only its admission reads them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn admission_reads_the_index_on_a_fetch_thread() {
    let mut server = Server::builder(server_binary()).on_disk().start(&["--bcrypt-cost=4"]).unwrap();
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    clients.lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 100_000 }).await.unwrap();
    for number in 0..KEYS {
        let key = [&key(number)[..], &[b'.'; 200]].concat().into();
        clients.kv.put(PutRequest { key, lease: 7, ..Default::default() }).await.unwrap();
    }
    server.terminate().unwrap();
    server.restart().unwrap();
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    wait_until("the end of the warm-up", || has_warmed_up(&server.log()));
    evict_all(server.pid(), &server.data_dir());
    let before = read_by(&server, "graven-io");
    let delete = DeleteRangeRequest { key: key(50), range_end: key(150), ..Default::default() };
    let failure = vec![RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }];
    let response = clients.kv.txn(TxnRequest { failure, ..Default::default() }).await.unwrap();
    assert!(response.get_ref().succeeded);
    assert!(read_by(&server, "graven-io") > before, "the count of a deletion");

    let mut auth = AuthClient::new(tests::connect(&server.endpoint()).await.unwrap());
    for name in ["root", "guest"] {
        let user = AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
    }
    auth.user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
        .await
        .unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let login = AuthenticateRequest { name: "guest".into(), password: "secret".into() };
    let token = auth.authenticate(login).await.unwrap().into_inner().token;
    let before = read_by(&server, "graven-io");
    let mut request = tonic::Request::new(LeaseTimeToLiveRequest { id: 7, keys: true });
    request.metadata_mut().insert("token", token.parse().unwrap());
    let status = clients.lease.lease_time_to_live(request).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status}");
    assert!(read_by(&server, "graven-io") > before, "the keys of a lease");
}

mod timed {
    use super::*;

    /// Each write is too large for the log, so it is rejected after its admission. A member checks the pages of writes
    /// for 5 s after a read from the device.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_write_gets_its_pages_before_it_is_proposed() {
        let flags = ["--compression=false", "--max-request-bytes=50000"];
        let mut server = Server::builder(server_binary()).on_disk().start(&flags).unwrap();
        let put = |number, bytes| PutRequest {
            key: key(number),
            value: vec![7; bytes].into(),
            prev_kv: true,
            ..Default::default()
        };
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        for number in 0..KEYS {
            clients.kv.put(put(number, VALUE_BYTES)).await.unwrap();
        }
        let mut clients = restart_uncached(&mut server).await;
        evict_all(server.pid(), &server.data_dir());
        clients.kv.range(RangeRequest { key: key(0), ..Default::default() }).await.unwrap();
        let before = read_by(&server, "graven-io");
        let status = clients.kv.put(put(50, 60_000)).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: request is too large");
        assert!(read_by(&server, "graven-io") >= before + VALUE_BYTES);
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put(100, 60_000))) }];
        clients.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap_err();
        assert!(read_by(&server, "graven-io") >= before + 2 * VALUE_BYTES);
        let previous = clients.kv.put(put(150, 1)).await.unwrap().into_inner().prev_kv.unwrap();
        assert_eq!((previous.value.len(), previous.version), (VALUE_BYTES, 1));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "timed: run by .ci/run timed"]
    async fn other_threads_read_from_the_device_for_the_event_loops() {
        let mut server = Server::builder(server_binary()).on_disk().start(&["--compression=false"]).unwrap();
        let noise = Bytes::from(incompressible(VALUE_BYTES + KEYS));
        let value = |number: usize| noise.slice(number..number + VALUE_BYTES);
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        for number in 0..KEYS {
            clients
                .kv
                .put(PutRequest { key: key(number), value: value(number), ..Default::default() })
                .await
                .unwrap();
        }

        let mut clients = restart_uncached(&mut server).await;
        let reads =
            || MetricsPage::get(server.endpoint()).unwrap().value("graven_db_device_reads_total").unwrap();
        for number in 0..KEYS / 2 {
            let found =
                clients.kv.range(RangeRequest { key: key(number), ..Default::default() }).await.unwrap();
            assert!(found.get_ref().kvs[0].value == value(number), "key {number}");
        }
        let rest = RangeRequest { key: key(KEYS / 2), range_end: key(KEYS), ..Default::default() };
        let listed = clients.kv.range(rest).await.unwrap().into_inner().kvs;
        assert!(listed.into_iter().map(|kv| kv.value).eq((KEYS / 2..KEYS).map(value)));
        assert_read_by(&server, "graven-io", KEYS / 2);
        assert_read_by(&server, "graven-read", KEYS / 2);
        assert!(reads() > 0.0);

        // A synced watcher needs the previous values. Then another one catches up with all of the history.
        for start_revision in [0, 1] {
            let mut clients = restart_uncached(&mut server).await;
            let create = WatchCreateRequest {
                key: key(0),
                range_end: key(KEYS),
                prev_kv: true,
                start_revision,
                ..Default::default()
            };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let mut responses =
                clients.watch.watch(tokio_stream::iter([request])).await.unwrap().into_inner();
            assert!(responses.message().await.unwrap().unwrap().created);
            let mut expected = Vec::new();
            for number in 0..KEYS {
                if start_revision == 0 {
                    let put =
                        PutRequest { key: key(number), prev_kv: number % 20 == 3, ..Default::default() };
                    let previous = clients.kv.put(put).await.unwrap().into_inner().prev_kv;
                    assert!(previous.map(|kv| kv.value) == (number % 20 == 3).then(|| value(number)));
                } else {
                    expected.push((value(number), None));
                }
            }
            expected.extend((0..KEYS).map(|number| (Bytes::new(), Some(value(number)))));
            let mut events = Vec::new();
            while events.len() < expected.len() {
                events.extend(responses.message().await.unwrap().unwrap().events);
            }
            let found =
                events.into_iter().map(|event| (event.kv.unwrap().value, event.prev_kv.map(|kv| kv.value)));
            assert!(found.eq(expected), "from revision {start_revision}");
            assert_read_by(&server, "graven-io", KEYS);
        }
    }
}
