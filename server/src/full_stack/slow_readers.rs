//! Clients that do not read a long response keep older states of the store. The oldest of them end, and writes go on.

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::{PutRequest, SnapshotRequest};
use bytes::Bytes;
use harness::test_support::until;
use prost::Message;
use state::maintenance::CheckpointPolicy;
use tonic::transport::Channel;

use super::member::{Running, Setup, get, metric, put, run};

const VALUE_BYTES: usize = 500_000;
const SNAPSHOT: &str = "Maintenance/Snapshot";

/// Starts a call on a connection of its own, and waits for the first bytes of the response.
async fn start_call(member: &Running, method: &str, request: &impl Message) -> h2::RecvStream {
    let socket = tokio::net::TcpStream::connect(member.address).await.unwrap();
    let (client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let head = http::Request::post(format!("http://member/etcdserverpb.{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let mut client = client.ready().await.unwrap();
    let (response, mut body) = client.send_request(head.body(()).unwrap(), false).unwrap();
    let message: Bytes =
        [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat().into();
    body.send_data(message, true).unwrap();
    response.await.unwrap().into_body()
}

/// Reads the rest of a response. Returns whether the call has succeeded.
async fn succeeds(mut response: h2::RecvStream) -> bool {
    while let Some(Ok(data)) = response.data().await {
        response.flow_control().release_capacity(data.len()).unwrap();
    }
    matches!(response.trailers().await, Ok(Some(trailers)) if trailers["grpc-status"] == "0")
}

/// Checkpoints may fall behind on a busy machine, but not for long.
async fn write(kv: &KvClient<Channel>, request: PutRequest) {
    until("a put succeeds", async || Ok(kv.clone().put(request.clone()).await.is_ok())).await.unwrap();
}

async fn ends_the_oldest_calls(dir: tempfile::TempDir, method: &str, request: impl Message) {
    // Views may pin 24 MiB.
    let checkpoints = CheckpointPolicy { dirty_bytes: 8 << 20, ..CheckpointPolicy::default() };
    let member = Running::start_with(dir.path(), Setup { checkpoints, ..Setup::default() });
    let (kv, value) = (KvClient::new(member.channel().await), "v".repeat(VALUE_BYTES));
    for key in 0..16 {
        write(&kv, put(&format!("k{key}"), &value)).await;
    }
    let oldest = start_call(&member, method, &request).await;
    write(&kv, put("w", "")).await;
    let (after_oldest, mut calls) = (member.reader.view(), Vec::new());
    // The views of snapshots have priority at first, so the view after the oldest one says nothing about it.
    let has_oldest_expired = || match method {
        SNAPSHOT => metric(&member, "etcd_disk_backend_snapshot_duration_seconds_count") > 0.0,
        _ => after_oldest.is_expired(),
    };
    while !has_oldest_expired() {
        for _ in 0..6 {
            write(&kv, put("w", &value)).await;
        }
        calls.push(start_call(&member, method, &request).await);
        assert!(calls.len() < 60, "no view expires");
    }
    drop(after_oldest);
    // A call checks its view before it sends more.
    assert!(!succeeds(oldest).await);
    assert!(succeeds(calls.pop().unwrap()).await);
    drop(calls);
    member.stop();
}

#[test]
fn the_oldest_slow_range_ends() {
    run(|dir| ends_the_oldest_calls(dir, "KV/Range", get("k", "l")));
}

#[test]
fn the_oldest_slow_snapshot_ends() {
    run(|dir| ends_the_oldest_calls(dir, SNAPSHOT, SnapshotRequest {}));
}
