//! The requests of a soak: `graven-bench` for the rate, and short-lived clients that leave things behind.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use api::v3lockpb::LockRequest;
use cluster_tests::Client;
use harness::test_support::TestCommand;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

/// The arguments of each load, and its percentage of the rate. Their key sizes keep their keys apart.
pub(super) const LOADS: [(&str, u32); 4] = [
    ("mixed --reads 80 --key-space 5000 --key-size 16 --connections 6", 85),
    ("txn-put --operations 3 --key-space 1000 --key-size 18 --connections 3", 3),
    ("lease --keep-alives 3 --keys-per-lease 1 --key-size 20 --connections 3", 8),
    ("watch --streams 6 --watchers 60 --watched-keys 20 --prev-kv --key-size 24 --connections 3", 4),
];

/// Runs one load for a minute on new connections. Requests may fail, because the leader changes.
pub(super) async fn run_bench(bench: &Path, load: &str, rate: u32, endpoints: &str) -> anyhow::Result<()> {
    let mut command = Command::for_test(bench);
    command.args(load.split(' ')).args(["--endpoints", endpoints, "--rate", &rate.to_string()]);
    command.args(["--duration", "60s", "--allow-other-keys"]).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await?;
    let output = output.with_context(|| format!("cannot run {}", bench.display()))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(!text.contains("wrong response"), "{load}:\n{text}");
    if !matches!(output.status.code(), Some(0 | 1)) {
        println!("{load}: {}", text.lines().last().unwrap_or_default());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Uses keys and a lock that no earlier client has used, and disconnects with an open watch and a lease that must
/// expire.
pub(super) async fn short_lived_client(client: Client, name: u64) -> anyhow::Result<()> {
    let prefix = format!("/soak/{name:016x}/");
    let (_open, mut events) = watch(&client, &prefix, 3).await?;
    let lease = client.lease().lease_grant(LeaseGrantRequest { ttl: 5, id: 0 }).await?.into_inner().id;
    client.keep_alive(lease).await?;
    client.lock().lock(LockRequest { name: format!("{prefix}lock").into(), lease }).await?;
    client.kv().put(PutRequest { key: format!("{prefix}key").into(), lease, ..Default::default() }).await?;
    let (key, range_end) = ("key-".into(), "key.".into());
    client.kv().range(RangeRequest { key, range_end, limit: 300, ..Default::default() }).await?;
    events.message().await?;
    Ok(())
}

/// Opens a stream with this many watchers of ranges below `prefix`, and waits until they are created. It stays open
/// until both results are dropped.
pub(super) async fn watch(
    client: &Client,
    prefix: &str,
    watchers: usize,
) -> anyhow::Result<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
    let create = |n: usize| WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: format!("{prefix}{n}").into(),
            range_end: format!("{prefix}~").into(),
            ..Default::default()
        })),
    };
    let (sender, requests) = mpsc::channel(watchers);
    (0..watchers).try_for_each(|n| sender.try_send(create(n)))?;
    let mut responses = client.watch().watch(ReceiverStream::new(requests)).await?.into_inner();
    for _ in 0..watchers {
        responses.message().await?.context("the stream ended")?;
    }
    Ok((sender, responses))
}
