//! Bad input to a running server: the response is etcd's, no data changes, and the server keeps running.
//!
//! `wire.txt` has one line for each case, with the response of etcd 3.7.1. To regenerate it, run
//! `GRAVEN_BIN=/path/to/etcd GRAVEN_BLESS=1 cargo test -p graven-tests --test system bad_input::`. The flag tests have
//! their own table of texts, which is also valid for etcd.

mod cases;
mod data_dir;
mod flags;
mod raw;
mod watches;

use std::fmt::Write as _;
use std::path::Path;

use api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
};
use harness::test_support::{Server, TIMEOUT, server_binary};
use tests::Clients;
use tonic::Status;

/// The cases in which Graven's response may differ.
const ALLOWED_DIFFERENCES: &[&str] = &[
    // Go's protobuf library treats a known field with the wrong wire type as unknown. prost rejects it.
    "Range, a key that is a number: HTTP 200 13 grpc: error unmarshalling request: proto: cannot parse invalid wire-format data",
    "Range, a limit that is bytes: HTTP 200 13 grpc: error unmarshalling request: proto: cannot parse invalid wire-format data",
    // grpc-go distinguishes an end of stream inside the prefix from one after it.
    "call, a prefix truncated: HTTP 200 2 unexpected EOF",
];

#[derive(Clone, Debug)]
pub(crate) enum Call {
    Range(RangeRequest),
    RangeStream(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    Revoke(i64),
    KeepAlive(i64),
    TimeToLive(i64),
    HashKv(i64),
}

async fn send(clients: &mut Clients, call: Call) -> Result<String, Status> {
    let Clients { kv, lease, maintenance, .. } = clients;
    Ok(match call {
        Call::Range(r) => {
            let response = kv.range(r).await?.into_inner();
            format!("{} of {}, more {}", response.kvs.len(), response.count, response.more)
        }
        Call::RangeStream(r) => {
            let mut stream = kv.range_stream(r).await?.into_inner();
            let mut chunks = 0;
            while stream.message().await?.is_some() {
                chunks += 1;
            }
            format!("{chunks} chunks")
        }
        Call::Put(r) => format!("{:?}", kv.put(r).await?.into_inner().prev_kv),
        Call::DeleteRange(r) => format!("{} deleted", kv.delete_range(r).await?.into_inner().deleted),
        Call::Txn(r) => {
            let response = kv.txn(r).await?.into_inner();
            format!("succeeded {}, {} responses", response.succeeded, response.responses.len())
        }
        Call::Compact(r) => kv.compact(r).await.map(|_| String::from("compacted"))?,
        Call::Grant(r) => format!("ttl {}", lease.lease_grant(r).await?.into_inner().ttl),
        Call::Revoke(id) => {
            lease.lease_revoke(LeaseRevokeRequest { id }).await.map(|_| String::from("revoked"))?
        }
        Call::KeepAlive(id) => {
            let one = tonic::codegen::tokio_stream::once(LeaseKeepAliveRequest { id });
            let response = lease.lease_keep_alive(one).await?.into_inner().message().await?;
            format!("ttl {:?}", response.map(|response| response.ttl))
        }
        Call::TimeToLive(id) => {
            let response =
                lease.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await?.into_inner();
            format!("ttl {}, granted {}, {} keys", response.ttl, response.granted_ttl, response.keys.len())
        }
        Call::HashKv(revision) => {
            let response = maintenance.hash_kv(HashKvRequest { revision }).await?.into_inner();
            format!("hash {}", response.hash)
        }
    })
}

/// One line of the golden file. Some builds of Go's protobuf library put a no-break space into their messages.
fn line(outcome: Result<String, Status>) -> String {
    match outcome {
        Ok(text) => format!("OK {text}"),
        Err(status) => format!("{} {}", i32::from(status.code()), status.message()).replace('\u{a0}', " "),
    }
}

/// The state that must not change: the revision, all keys and the leases.
async fn everything(clients: &mut Clients) -> String {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let response = clients.kv.range(all).await.unwrap().into_inner();
    let mut leases = clients.lease.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    leases.sort_by_key(|lease| lease.id);
    format!("{:?} {:?} {leases:?}", response.header.unwrap().revision, response.kvs)
}

/// Creates a store at revision 6, compacted at 4, with key `c` deleted and key `l` on lease 7.
async fn prepare(clients: &mut Clients) {
    let put = |key: &'static str, lease| PutRequest {
        key: key.into(),
        value: "1".into(),
        lease,
        ..Default::default()
    };
    clients.lease.lease_grant(LeaseGrantRequest { ttl: 100_000, id: 7 }).await.unwrap();
    for (key, lease) in [("a", 0), ("b", 0), ("c", 0)] {
        clients.kv.put(put(key, lease)).await.unwrap();
    }
    clients.kv.delete_range(DeleteRangeRequest { key: "c".into(), ..Default::default() }).await.unwrap();
    clients.kv.put(put("l", 7)).await.unwrap();
    clients.kv.compact(CompactionRequest { revision: 4, physical: true }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn responds_like_etcd_to_invalid_requests() {
    // The expected responses contain the minimum TTL, which follows the election timeout.
    let server = Server::builder(server_binary()).real_timers().start(&[]).unwrap();
    let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
    prepare(&mut clients).await;
    let before = everything(&mut clients).await;

    let mut actual = String::new();
    let mut count = 0;
    let mut record = |name: String, outcome: String| {
        writeln!(actual, "{name}: {outcome}").unwrap();
        count += 1;
    };
    for (name, call) in cases::all() {
        let outcome = tokio::time::timeout(TIMEOUT, send(&mut clients, call)).await;
        record(name, outcome.map_or_else(|_| "no response".into(), line));
    }
    for (name, request) in raw::all() {
        let outcome = tokio::time::timeout(TIMEOUT, raw::outcome(&server.endpoint(), request)).await;
        record(name, outcome.unwrap_or_else(|_| "no response".into()));
    }
    for (name, outcome) in watches::all(&mut clients).await {
        record(name, outcome);
    }
    assert_eq!(everything(&mut clients).await, before, "a bad request changed something");
    assert!(count >= 150, "only {count} cases");
    server.terminate().unwrap();

    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("system/bad_input/wire.txt");
    if std::env::var_os("GRAVEN_BLESS").is_some() {
        std::fs::write(&golden, &actual).unwrap();
        return;
    }
    let expected = std::fs::read_to_string(&golden).unwrap();
    let mut lines = expected.lines();
    let differing: Vec<_> = actual
        .lines()
        .map(|got| (lines.next().unwrap_or("nothing"), got))
        .filter(|(expected, got)| expected != got && !ALLOWED_DIFFERENCES.contains(got))
        .map(|(expected, got)| format!("expected {expected}\n     got {got}"))
        .collect();
    assert!(differing.is_empty(), "{} of {count} cases differ:\n{}", differing.len(), differing.join("\n"));
    assert_eq!(
        expected.lines().count(),
        actual.lines().count(),
        "the table and the golden file have different cases"
    );
}
