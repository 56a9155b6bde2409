//! `--namespace`. The twin run in `tests/compat/run proxy` compares a namespace with a whole etcd.

use anyhow::Result;
use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest,
};
use api::mvccpb::KeyValue;
use api::v3electionpb::election_client::ElectionClient;
use api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use api::v3lockpb::{LockRequest, UnlockRequest};
use cluster_tests::Client;

use super::{Setup, Watcher};

/// The closest keys on both sides of the namespace.
const OUTSIDE: [&str; 3] = ["n.", "n/", "n0"];

async fn setup() -> Result<Setup> {
    let setup = Setup::start(&["--namespace=n/"]).await;
    setup.direct.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 1 }).await?;
    for key in OUTSIDE {
        setup.direct.kv().put(PutRequest { key: key.into(), lease: 1, ..Default::default() }).await?;
    }
    Ok(setup)
}

fn everything() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn keys<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> Vec<String> {
    kvs.into_iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

async fn all_keys(client: &Client) -> Result<Vec<String>> {
    Ok(keys(&client.kv().range(everything()).await?.into_inner().kvs))
}

#[tokio::test]
async fn keys_ranges_transactions_events_and_leases_stay_inside() -> Result<()> {
    let setup = setup().await?;
    let (client, mut kv) = (&setup.client, setup.client.kv());
    let mut watcher = Watcher::open(
        client,
        WatchCreateRequest { range_end: "\0".into(), prev_kv: true, ..Default::default() },
    )
    .await?;
    setup.direct.put("n0", "outside").await?;
    let put =
        PutRequest { key: "a".into(), value: "1".into(), lease: 1, prev_kv: true, ..Default::default() };
    kv.put(put.clone()).await?;
    assert_eq!(keys(&kv.put(put.clone()).await?.into_inner().prev_kv), ["a"]);
    assert_eq!(all_keys(client).await?, ["a"]);
    assert_eq!(all_keys(&setup.direct).await?, ["n.", "n/", "n/a", "n0"]);
    let part = kv.range_stream(everything()).await?.into_inner().message().await?.unwrap();
    assert_eq!(keys(&part.range_response.unwrap().kvs), ["a"]);
    assert_eq!(client.put("", "").await.unwrap_err().message(), "etcdserver: key is not provided");
    let lease = client.lease().lease_time_to_live(LeaseTimeToLiveRequest { id: 1, keys: true }).await?;
    assert_eq!(lease.into_inner().keys, ["a"]);

    // Only the key inside has this value.
    let RangeRequest { key, range_end, .. } = everything();
    let compare = Compare {
        key: key.clone(),
        range_end: range_end.clone(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("1".into())),
        ..Default::default()
    };
    let ops =
        |requests: Vec<Request>| requests.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    let delete = Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true });
    let success = ops(vec![Request::RequestRange(everything()), delete]);
    let inner = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    let outer = TxnRequest { success: ops(vec![Request::RequestTxn(inner)]), ..Default::default() };
    let Some(Response::ResponseTxn(inner)) = kv.txn(outer).await?.into_inner().responses.remove(0).response
    else {
        panic!()
    };
    let responses: Vec<_> = inner.responses.into_iter().filter_map(|op| op.response).collect();
    let [Response::ResponseRange(read), Response::ResponseDeleteRange(deleted)] = &responses[..] else {
        panic!("{responses:?}")
    };
    assert_eq!([keys(&read.kvs), keys(&deleted.prev_kvs)], [["a"], ["a"]]);
    assert_eq!(all_keys(&setup.direct).await?, OUTSIDE);

    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend(watcher.next().await?.events);
    }
    assert_eq!(keys(events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv))), ["a"; 5]);
    Ok(())
}

#[tokio::test]
async fn locks_and_elections_stay_inside() -> Result<()> {
    let setup = setup().await?;
    let key = setup.client.lock().lock(LockRequest { name: "lock".into(), lease: 1 }).await?.into_inner().key;
    let mut election = ElectionClient::new(setup.client.channel().clone());
    let campaign = CampaignRequest { name: "vote".into(), lease: 1, value: "1".into() };
    let leader = election.campaign(campaign).await?.into_inner().leader.unwrap();
    assert_eq!([&key, &leader.name, &leader.key], ["lock/1", "vote", "vote/1"]);
    assert_eq!(all_keys(&setup.direct).await?, ["n.", "n/", "n/lock/1", "n/vote/1", "n0"]);

    let name = LeaderRequest { name: "vote".into() };
    let mut observed = election.observe(name.clone()).await?.into_inner();
    assert_eq!(keys(&observed.message().await?.unwrap().kv), ["vote/1"]);
    assert_eq!(setup.client.get_local("vote/1").await?.unwrap(), "1");
    election.proclaim(ProclaimRequest { leader: Some(leader.clone()), value: "2".into() }).await?;
    assert_eq!(setup.client.get_local("vote/1").await?.unwrap(), "2");
    assert_eq!(observed.message().await?.unwrap().kv.unwrap().value, "2");
    assert_eq!(keys(&election.leader(name).await?.into_inner().kv), ["vote/1"]);

    election.resign(ResignRequest { leader: Some(leader) }).await?;
    setup.client.lock().unlock(UnlockRequest { key }).await?;
    assert_eq!(all_keys(&setup.direct).await?, OUTSIDE);
    Ok(())
}
