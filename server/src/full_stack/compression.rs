//! A member whose values are compressed, beside one whose values are plain.

use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::range_request::SortTarget;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::mvccpb::{Event, KeyValue};
use engine::testing::retained_records;

use super::member::{Running, Setup, get, put, run};
use super::untrusted_input::send;
use super::{concatenated, tokio_stream};

const KEYS: usize = 100;
/// Every key is written twice and one once more, and then all are deleted.
const EVENTS: usize = 3 * KEYS + 1;

/// Values are not in key order. Their deletion, with the previous values, exceeds a watch slice of the smaller budget.
fn value(round: usize, key: usize) -> String {
    format!("status {} of round {round}; ", key * 37 % KEYS).repeat(300)
}

#[derive(Default, PartialEq)]
struct Responses {
    ranges: Vec<Vec<KeyValue>>,
    txns: Vec<TxnResponse>,
    events: Vec<Event>,
    hash: u32,
}

async fn fill(member: &Running) {
    let channel = member.channel().await;
    let mut kv = KvClient::new(channel.clone());
    for round in 0..2 {
        for key in 0..KEYS {
            kv.put(put(&format!("k{key:03}"), &value(round, key))).await.unwrap();
        }
    }
    MaintenanceClient::new(channel).defragment(DefragmentRequest {}).await.unwrap();
}

/// Sends every kind of request that reads values.
async fn read_all(member: &Running) -> Responses {
    let (channel, mut responses) = (member.channel().await, Responses::default());
    let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel.clone()));
    let op = |request| RequestOp { request: Some(request) };
    // With the smaller budget, a range is sent in pieces.
    for budget_bytes in [256 << 20, 2 << 20] {
        member.metrics.front().budget().set_limit(budget_bytes);
        for (target, revision) in [(SortTarget::Key, 0), (SortTarget::Mod, 150), (SortTarget::Value, 0)] {
            let range = RangeRequest { sort_target: target as i32, revision, ..get("k", "l") };
            responses.ranges.push(kv.range(range.clone()).await.unwrap().into_inner().kvs);
            responses.ranges.push(concatenated(&mut kv, range).await.1.kvs);
        }
    }
    let compare = Compare {
        target: CompareTarget::Value as i32,
        key: "k007".into(),
        target_union: Some(TargetUnion::Value(value(1, 7).into())),
        ..Compare::default()
    };
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let keep_value = PutRequest { ignore_value: true, prev_kv: true, ..put("k008", "") };
    let range = op(Request::RequestRange(get("k000", "k005")));
    for success in [vec![range.clone()], vec![range, op(Request::RequestPut(keep_value))]] {
        let txn = TxnRequest { compare: vec![compare.clone()], success, failure: Vec::new() };
        responses.txns.push(kv.txn(txn).await.unwrap().into_inner());
    }
    for (path, json) in [
        ("keys/search", r#"{"text":"cm91bmQ="}"#),
        ("keys/history", r#"{"key":"azAwNw=="}"#),
        ("keys/changes", "{}"),
        ("usage/space", "{}"),
    ] {
        let (status, body) = send(member, "POST", &format!("/v3/graven/{path}"), "", json);
        assert_eq!(status, 200, "{path}: {body}");
    }
    kv.delete_range(delete).await.unwrap();

    // `gravenctl undo` reads the history like this.
    let (key, range_end) = ("k".into(), "l".into());
    let create =
        WatchCreateRequest { key, range_end, start_revision: 1, prev_kv: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watch = WatchClient::new(channel).watch(tokio_stream(vec![request])).await.unwrap().into_inner();
    while responses.events.len() < EVENTS {
        let response = watch.message().await.unwrap().unwrap();
        assert!(!response.canceled, "{}", response.cancel_reason);
        responses.events.extend(response.events);
    }
    responses.hash = maintenance.hash_kv(HashKvRequest { revision: 0 }).await.unwrap().into_inner().hash;
    maintenance.hash(HashRequest {}).await.unwrap();
    let mut snapshot = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while snapshot.message().await.unwrap().is_some() {}
    responses
}

/// No memory budget counts the copies in a view, and they stay until the view is dropped.
#[test]
fn responses_are_the_same_and_no_view_keeps_a_decompressed_value() {
    run(|dir| async move {
        let mut all = Vec::new();
        for compression in [None, Some(engine::Compression::except(["secret"]))] {
            let (dir, is_compressed) = (tempfile::tempdir_in(&dir).unwrap(), compression.is_some());
            let member = Running::start_with(dir.path(), Setup { compression, ..Setup::default() });
            fill(&member).await;
            let responses = read_all(&member).await;
            assert!(responses.txns.iter().all(|txn| txn.succeeded));
            all.push(responses);
            assert_eq!(retained_records(), 0);
            // This read keeps every compressed value.
            member.reader.view().changes(1).for_each(|change| _ = change.unwrap());
            assert_eq!(retained_records(), if is_compressed { 2 * KEYS } else { 0 });
            member.stop();
        }
        assert!(all[0] == all[1]);
    });
}
