//! A member that cannot keep up sends its clients elsewhere. The test plays its leader.

use std::time::Duration;

use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::health::HealthCheckRequest;
use api::health::health_check_response::ServingStatus;
use api::health::health_client::HealthClient;
use replication::{Message, MessageKind};
use test_support::http;
use tonic::Code;
use tonic::codegen::tokio_stream;

use crate::member::{Running, error_of, get, put, run};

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

#[test]
fn a_lagging_member_rejects_requests_ends_watches_and_fails_its_probes() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        KvClient::new(member.channel().await).put(put("key", "old")).await.unwrap();
        let open_watch = watch(&member).await.unwrap();
        let add = MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1".into()], is_learner: false };
        let added = ClusterClient::new(member.channel().await).member_add(add).await.unwrap().into_inner();
        // The leader reports a commit index, but sends no entries.
        let heartbeat = Message {
            from: added.member.unwrap().id,
            to: added.header.unwrap().member_id,
            term: 100,
            reject_hint: 1000,
            ..Message::empty(MessageKind::Heartbeat)
        };
        let peers = member.peers();
        let leader = tokio::spawn(async move {
            loop {
                peers.deliver(vec![heartbeat.clone()]);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        check_lagging(&member, open_watch).await;
        leader.abort();
        member.stop();
    });
}
