//! A member with `--replica`. `tests/cluster/run replica` has its faults and measurements.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    LeaseGrantRequest, RangeRequest, SnapshotRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use api::v3electionpb::election_client::ElectionClient;
use api::v3electionpb::{CampaignRequest, LeaderRequest};
use api::v3lockpb::LockRequest;
use bytes::Bytes;
use cluster_tests::{Client, Cluster, Member, Plan, Role, eventually};
use harness::test_support::{TIMEOUT, http, server_binary};
use tests::{enable_auth, raw, visible_state};
use tokio::time::timeout;
use tonic::codegen::tokio_stream;
use tonic::{Code, Request, Streaming};

use super::snapshots::etcd;

/// With an empty request, these would wait forever.
const WAITING: [&str; 4] = ["Watch/Watch", "Lock/Lock", "Election/Campaign", "Election/Observe"];

/// The replica is the last member, and has written `key`.
async fn start(voters: Plan) -> Result<Cluster> {
    let mut cluster = voters.flags(&["--strict-reconfig-check=false", "--bcrypt-cost=4"]).start().await?;
    let replica = cluster.join(server_binary(), Role::Replica).await?;
    cluster[replica].client().put("key", "first").await?;
    Ok(cluster)
}

/// Watches `key`, and requires a leader as Kubernetes does.
async fn watch(client: &Client) -> Result<Streaming<WatchResponse>> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
    let mut request = Request::new(tokio_stream::once(WatchRequest { request_union: Some(create) }));
    request.metadata_mut().insert("hasleader", "true".parse()?);
    let mut responses = client.watch().watch(request).await?.into_inner();
    assert!(responses.message().await?.context("the watch has ended")?.created);
    Ok(responses)
}

/// The age in milliseconds that a serializable read reports.
async fn staleness(client: &Client) -> Result<String> {
    let request = RangeRequest { key: "key".into(), serializable: true, ..Default::default() };
    let response = client.kv().range(request).await?;
    Ok(response.metadata().get("graven-staleness-ms").context("no header")?.to_str()?.to_owned())
}

async fn serves_clients_of(voter: &Path) -> Result<()> {
    let cluster = start(Plan::mix(&[voter])).await?;
    let client = cluster[1].client();
    let mut events = watch(&client).await?;
    cluster.put("key", "second").await?;
    assert_eq!(client.get("key").await?.as_deref(), Some("second"));
    assert_eq!(timeout(TIMEOUT, events.message()).await??.context("the watch has ended")?.events.len(), 1);

    let lease = client.lease().lease_grant(LeaseGrantRequest { ttl: 1000, id: 0 }).await?.into_inner().id;
    assert_eq!(client.keep_alive(lease).await?, 1000);
    client.lock().lock(LockRequest { name: "lock".into(), lease }).await?;
    let mut election = ElectionClient::new(client.channel().clone());
    election.campaign(CampaignRequest { name: "election".into(), lease, value: "far".into() }).await?;
    let mut leaders = election.observe(LeaderRequest { name: "election".into() }).await?.into_inner();
    assert_eq!(leaders.message().await?.and_then(|leader| leader.kv).context("no leader")?.value, "far");
    assert!(client.status().await?.is_learner);

    enable_auth(&cluster[1].endpoint()).await?;
    let ann = client.login("ann", "ann").await?;
    ann.put("a", "allowed").await?;
    assert_eq!(ann.put("key", "forbidden").await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(visible_state(&cluster[1].endpoint()).await?, visible_state(&cluster[0].endpoint()).await?);
    Ok(())
}

#[tokio::test]
async fn serves_watches_leases_locks_elections_and_users() -> Result<()> {
    serves_clients_of(server_binary()).await
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_serves_watches_leases_locks_elections_and_users() -> Result<()> {
    serves_clients_of(&etcd()?).await
}

#[tokio::test]
async fn responds_to_every_other_method_like_a_follower() -> Result<()> {
    let cluster = start(Plan::of(2)).await?;
    let (follower, replica) = (cluster[cluster.follower().await?].client(), cluster[2].client());
    for rpc in api::METHODS.iter().filter(|rpc| !WAITING.iter().any(|name| rpc.path.ends_with(name))) {
        let mut errors = Vec::new();
        // The first call may change the response to later ones.
        for client in [&follower, &follower, &replica] {
            let result = raw::call(client.channel(), rpc.path, Bytes::new(), None).await;
            errors.push(result.err().map(|status| (status.code(), status.message().to_owned())));
        }
        assert_eq!(errors[1], errors[2], "{}", rpc.path);
    }
    Ok(())
}

#[tokio::test]
async fn restarts_without_its_voters() -> Result<()> {
    let mut cluster = start(Plan::of(1)).await?;
    cluster[1].terminate().await?;
    cluster.put("key", "second").await?;
    let missed_at = Instant::now();
    cluster[0].kill()?;
    cluster[1].start()?;
    let client = cluster[1].client();
    let value = eventually("the replica serves", async || Ok(client.get_local("key").await?)).await?;
    assert_eq!(value.as_deref(), Some("first"));
    let (age, reported) = (missed_at.elapsed().as_millis(), staleness(&client).await?);
    assert!(reported == "unknown" || reported.parse::<u128>()? >= age, "{reported}, but {age} ms old");
    assert_eq!(client.status().await?.leader, 0);
    assert!(client.maintenance().snapshot(SnapshotRequest {}).await?.into_inner().message().await?.is_some());

    cluster.start().await?;
    assert_eq!(client.get("key").await?.as_deref(), Some("second"));
    Ok(())
}

#[tokio::test]
async fn keeps_its_last_write_after_a_kill() -> Result<()> {
    let mut cluster = start(Plan::of(1)).await?;
    let client = cluster[1].client();
    client.put("key", "second").await?;
    cluster[1].kill()?;
    cluster[0].kill()?;
    cluster[1].start()?;
    let value = eventually("the replica serves", async || Ok(client.get_local("key").await?)).await?;
    assert_eq!(value.as_deref(), Some("second"));

    // Only a member that is killed leaves the file, and the only voter needs none.
    let has_file = |member: &Member| member.data_dir().join("member/wal/committed").exists();
    assert!(has_file(&cluster[1]) && !has_file(&cluster[0]));
    cluster[1].terminate().await?;
    assert!(!has_file(&cluster[1]));
    Ok(())
}

#[tokio::test]
async fn a_witness_is_refused_beside_it() -> Result<()> {
    let (hub, cluster) = (Plan::of(1).start().await?, start(Plan::of(2)).await?);
    let url = format!("{}/site", hub[0].client_url());
    for member in [&cluster[0], &cluster[2]] {
        let reason = member.ctl(&["witness", "add", &url]).await.unwrap_err().to_string();
        assert!(reason.contains("exactly two"), "{reason}");
    }
    assert_eq!(hub[0].client().get("/site").await?, None);
    assert_eq!(cluster[0].ctl(&["witness", "status"]).await?, "No witness is set.\n");
    assert_eq!(cluster[2].client().members().await?.len(), 3);
    Ok(())
}

mod timed {
    use harness::test_support::until;

    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn cut_off_it_serves_only_serializable_reads_and_reports_their_age() -> Result<()> {
        let cluster = start(Plan::of(1).proxied().real_timers()).await?;
        let client = cluster[1].client();
        until("the age is known", async || Ok(staleness(&client).await? != "unknown")).await?;
        let mut events = watch(&client).await?;
        cluster.network().isolate(&[1]);
        cluster.put("key", "second").await?;
        let missed_at = Instant::now();

        assert_eq!(timeout(TIMEOUT, events.message()).await?.unwrap_err().message(), "etcdserver: no leader");
        assert_eq!(client.status().await?.leader, 0);
        assert_eq!(client.get_local("key").await?.as_deref(), Some("first"));
        let age = missed_at.elapsed().as_millis();
        assert!(staleness(&client).await?.parse::<u128>()? >= age);
        let (read, write) = tokio::join!(client.get("key"), client.put("other", "value"));
        assert!(read.is_err() && write.is_err(), "{read:?}, {write:?}");
        assert_eq!(http::get(cluster[1].endpoint(), "/readyz")?.status, 503);

        cluster.network().heal();
        until("it is ready", async || Ok(http::get(cluster[1].endpoint(), "/readyz")?.status == 200)).await?;
        assert_eq!(client.get("key").await?.as_deref(), Some("second"));
        Ok(())
    }
}
