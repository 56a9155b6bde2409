//! A member that cannot keep up sends its clients elsewhere. The test plays its leader.

use std::time::Duration;

use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::health::HealthCheckRequest;
use api::health::health_check_response::ServingStatus;
use api::health::health_client::HealthClient;
use api::v3lockpb::LockRequest;
use api::v3lockpb::lock_client::LockClient;
use harness::test_support::{http, until};
use replication::{Message, MessageKind};
use tokio::task::JoinHandle;
use tonic::Code;
use tonic::codegen::tokio_stream;

use super::member::{Running, error_of, get, metric, put, run};

async fn watch(member: &Running) -> Result<tonic::Streaming<WatchResponse>, tonic::Status> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
    let mut request = tonic::Request::new(tokio_stream::once(WatchRequest { request_union: Some(create) }));
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut stream = WatchClient::new(member.channel().await).watch(request).await?.into_inner();
    stream.message().await?;
    Ok(stream)
}

async fn check_lagging(member: &Running, mut open_watch: tonic::Streaming<WatchResponse>) {
    let mut health = HealthClient::new(member.channel().await);
    let mut statuses = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    while statuses.message().await.unwrap().unwrap().status() != ServingStatus::NotServing {}
    let checked = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(checked.status(), ServingStatus::NotServing);

    let reason = "this member is more than two election timeouts behind the leader";
    let mut kv = KvClient::new(member.channel().await);
    let not_proposed = (Code::Unavailable, "there is no connection available".to_owned());
    assert_eq!(error_of(kv.put(put("key", "new")).await), not_proposed);
    assert_eq!(
        error_of(kv.txn(TxnRequest { success: vec![range_op()], ..Default::default() }).await),
        not_proposed
    );
    let rejected_read = (Code::Unavailable, format!("etcdserver: {reason}; use another member"));
    assert_eq!(error_of(kv.range(get("key", "")).await), rejected_read);
    assert_eq!(
        kv.range(RangeRequest { serializable: true, ..get("key", "") }).await.unwrap().into_inner().count,
        1
    );
    let status = MaintenanceClient::new(member.channel().await).status(StatusRequest {}).await.unwrap();
    assert!(status.into_inner().errors.iter().any(|error| error == reason));

    let no_leader = (Code::Unavailable, "etcdserver: no leader".to_owned());
    assert_eq!(error_of(open_watch.message().await), no_leader);
    assert_eq!(error_of(watch(member).await), no_leader);
    assert_eq!(http::get(member.address, "/livez").unwrap().status, 200);
    assert_eq!(http::get(member.address, "/health").unwrap().status, 503);
    let readyz = http::get(member.address, "/readyz").unwrap();
    assert!(readyz.status == 503 && readyz.body.contains(reason), "{}", readyz.body);
}

fn range_op() -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestRange(get("key", ""))) }
}

/// Adds a second voter. Returns the template of its messages.
async fn add_voter(member: &Running) -> Message {
    let add = MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: false };
    let added = ClusterClient::new(member.channel().await).member_add(add).await.unwrap().into_inner();
    let (from, to) = (added.member.unwrap().id, added.header.unwrap().member_id);
    Message { from, to, ..Message::empty(MessageKind::Heartbeat) }
}

/// Plays a leader that reports a commit index, but sends no entries.
fn lead_without_entries(member: &Running, voter: &Message) -> JoinHandle<()> {
    let (peers, heartbeat) = (member.peers(), Message { term: 100, reject_hint: 1000, ..voter.clone() });
    tokio::spawn(async move {
        loop {
            peers.deliver(vec![heartbeat.clone()]);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
}

/// Plays one step of a follower that elects the member and acknowledges its entries.
fn follow(member: &Running, voter: &Message) {
    let status = member.status();
    let (term, index) = (status.term(), status.last_index());
    let message = |kind, term| Message { kind, term, ..voter.clone() };
    member.peers().deliver(match status.is_leader() {
        true => vec![Message { index, ..message(MessageKind::AppendResponse, term) }],
        false => {
            vec![message(MessageKind::TimeoutNow, term + 1), message(MessageKind::VoteResponse, term + 2)]
        }
    });
}

#[test]
fn a_lagging_member_rejects_requests_ends_watches_and_fails_its_probes() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        KvClient::new(member.channel().await).put(put("key", "old")).await.unwrap();
        let open_watch = watch(&member).await.unwrap();
        let leader = lead_without_entries(&member, &add_voter(&member).await);
        check_lagging(&member, open_watch).await;
        leader.abort();
        member.stop();
    });
}

#[test]
fn a_lagging_member_deletes_the_key_of_a_departed_lock_waiter_once_it_has_caught_up() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let channel = member.channel().await;
        let (mut kv, mut locks) = (KvClient::new(channel.clone()), LockClient::new(channel.clone()));
        LeaseClient::new(channel).lease_grant(LeaseGrantRequest { id: 1, ttl: 3600 }).await.unwrap();
        kv.put(put("lock/holder", "")).await.unwrap();
        let waiter =
            tokio::spawn(async move { locks.lock(LockRequest { name: "lock".into(), lease: 1 }).await });
        let watchers = || metric(&member, "etcd_debugging_mvcc_watcher_total");
        until("the waiter watches", async || Ok(watchers() > 0.0)).await.unwrap();
        let voter = add_voter(&member).await;
        let leader = lead_without_entries(&member, &voter);
        until("the member lags", async || Ok(member.status().lag().is_some())).await.unwrap();

        waiter.abort();
        until("the waiter has left", async || Ok(watchers() == 0.0)).await.unwrap();
        let queue = RangeRequest { serializable: true, ..get("lock/", "lock0") };
        assert_eq!(kv.range(queue.clone()).await.unwrap().into_inner().count, 2);
        leader.abort();
        until("its key is deleted", async || {
            follow(&member, &voter);
            Ok(kv.range(queue.clone()).await?.into_inner().count == 1)
        })
        .await
        .unwrap();
        member.stop();
    });
}
