//! The memory budget for responses, and the reads that leave the event loops.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::v3electionpb::election_client::ElectionClient;
use api::v3electionpb::{CampaignRequest, LeaderRequest};
use harness::test_support::until;
use net::front::grpc::{LARGE_RESPONSE_BYTES, MemoryBudget};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::member::{Running, Setup, error_of, get, metric, put, run};
use super::{concatenated, http_get, tokio_stream};

const MIB: usize = 1 << 20;
const RANGE_LABELS: &str = r#"{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;

fn budget(member: &Running, limit: usize) -> Arc<MemoryBudget> {
    let budget = Arc::clone(member.metrics.front().budget());
    budget.set_limit(limit);
    budget
}

async fn client(member: &Running) -> KvClient<Channel> {
    KvClient::new(member.channel().await).max_decoding_message_size(usize::MAX)
}

fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// Puts keys of 200 bytes below `k`. Neither their revisions nor their values are in key order.
async fn fill(kv: &mut KvClient<Channel>, keys: usize, value_bytes: usize) {
    let order: Vec<_> = (0..keys).map(|at| at * 37 % keys).collect();
    for batch in order.chunks((MIB / value_bytes).min(100)) {
        let request =
            |at: &usize| put(&format!("k{at:0199}"), &(at * 7 % 10).to_string().repeat(value_bytes));
        kv.txn(txn(batch.iter().map(request).map(Request::RequestPut))).await.unwrap();
    }
}

fn delete_all() -> DeleteRangeRequest {
    DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true }
}

/// Opens one stream with this many watchers of the keys below `k`, with their previous values.
async fn watch(member: &Running, watchers: usize) -> Streaming<WatchResponse> {
    let create =
        WatchCreateRequest { key: "k".into(), range_end: "l".into(), prev_kv: true, ..Default::default() };
    let requests = vec![WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }; watchers];
    let mut client = WatchClient::new(member.channel().await).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(tokio_stream(requests)).await.unwrap().into_inner();
    for _ in 0..watchers {
        assert!(responses.message().await.unwrap().unwrap().created);
    }
    responses
}

const JSON_RANGE: &str = r#"{"key":"aw==","range_end":"bA=="}"#;

async fn json_range(address: std::net::SocketAddr) -> serde_json::Value {
    let call =
        move || harness::test_support::http::call(address, "POST", "/v3/kv/range", &[], JSON_RANGE).unwrap();
    serde_json::from_str(&tokio::task::spawn_blocking(call).await.unwrap().body).unwrap()
}

#[test]
fn a_response_in_pieces_equals_one_that_is_built_at_once() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = client(&member).await;
        fill(&mut kv, 2000, 300).await;
        fill(&mut kv, 300, 100).await;
        let mut requests = vec![RangeRequest { count_only: true, revision: 15, ..get("k", "l") }];
        for (sort_target, sort_order) in [(0, 0), (0, 2), (1, 1), (2, 0), (3, 2), (4, 1)] {
            for (limit, keys_only, revision, min_mod_revision) in [
                (0, false, 0, 0),
                (1500, true, 0, 0),
                (1500, false, 20, 3),
                (2000, true, 0, 5),
                (1, false, 0, 22),
            ] {
                let range = RangeRequest { limit, keys_only, revision, min_mod_revision, ..get("k", "l") };
                requests.push(RangeRequest { sort_target, sort_order, ..range });
            }
        }
        let several = txn(requests.iter().take(8).cloned().map(Request::RequestRange));
        let mut results = Vec::new();
        // One pass may use an eighth of the budget.
        for limit in [256 * MIB, 2 * MIB] {
            let budget = budget(&member, limit);
            let mut ranges = Vec::new();
            for request in &requests {
                ranges.push(kv.range(request.clone()).await.unwrap().into_inner());
            }
            let txn = kv.txn(several.clone()).await.unwrap().into_inner();
            for (op, range) in txn.responses.iter().zip(&ranges) {
                let Some(response_op::Response::ResponseRange(inner)) = &op.response else {
                    panic!("a range")
                };
                assert!(RangeResponse { header: range.header, ..inner.clone() } == *range);
            }
            assert_eq!((txn.succeeded, txn.responses.len()), (true, 8));
            assert!(concatenated(&mut kv, get("k", "l")).await.1 == ranges[1]);
            let json = json_range(member.address).await;
            assert_eq!((json["kvs"].as_array().unwrap().len(), &json["count"]), (2000, &"2000".into()));
            results.push((ranges, json));
            until("the memory is returned", async || Ok(budget.used_bytes() == 0)).await.unwrap();
        }
        for (at, request) in requests.iter().enumerate() {
            assert!(results[0].0[at] == results[1].0[at], "{request:?}");
        }
        assert!(results[0].1 == results[1].1);
        member.stop();
    });
}

#[test]
fn ranges_larger_than_the_budget_are_all_served_from_their_views() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let (budget, mut kv) = (budget(&member, 4 * MIB), client(&member).await);
        fill(&mut kv, 100, 100_000).await;
        let expected = kv.range(get("k", "l")).await.unwrap().into_inner();
        let mut readers = tokio::task::JoinSet::new();
        for _ in 0..10 {
            let mut kv = client(&member).await;
            readers.spawn(async move { kv.range(get("k", "l")).await.unwrap().into_inner() });
        }
        let sent = format!("grpc_server_msg_sent_total{RANGE_LABELS}");
        until("all responses have begun", async || {
            Ok({
                // A connection reports its unsent bytes late, and the two counts are not read at one instant.
                assert!(budget.used_bytes() < 8 * MIB, "{}", budget.used_bytes());
                metric(&member, &sent) == 11.0
            })
        })
        .await
        .unwrap();
        let deleted = kv.delete_range(DeleteRangeRequest { prev_kv: false, ..delete_all() }).await.unwrap();
        let revision = deleted.into_inner().header.unwrap().revision;
        kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
        assert!(readers.join_all().await.iter().all(|response| *response == expected));
        member.stop();
    });
}

#[test]
fn large_requests_wait_for_memory_and_small_ones_do_not() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let (budget, channel) = (budget(&member, 16 * MIB), member.channel().await);
        let (mut kv, mut lease) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
        fill(&mut kv, 1000, 100).await;
        let mut events = watch(&member, 1).await;
        let taken = budget.charge(16 * MIB);
        let mut waiting = tokio::task::JoinSet::new();
        let sorted = RangeRequest { sort_target: 3, sort_order: 2, limit: 1, ..get("k", "l") };
        let counted = RangeRequest { count_only: true, revision: 5, ..get("k", "l") };
        let filtered = RangeRequest { min_mod_revision: 1000, ..get("k", "l") };
        for request in [get("k", "l"), sorted] {
            let mut kv = kv.clone();
            waiting.spawn(async move { assert!(kv.range(request).await.unwrap().into_inner().count > 0) });
        }
        let read = Request::RequestRange(get("k", "l"));
        for request in [txn([read.clone()]), txn([Request::RequestPut(put("written", "")), read])] {
            let mut kv = kv.clone();
            waiting.spawn(async move { assert!(kv.txn(request).await.unwrap().into_inner().succeeded) });
        }
        let (mut streaming, address) = (kv.clone(), member.address);
        waiting
            .spawn(async move { assert!(concatenated(&mut streaming, get("k", "l")).await.1.count >= 1000) });
        waiting.spawn(async move { assert!(json_range(address).await["kvs"].is_array()) });
        kv.put(put("k-large", &"v".repeat(100_000))).await.unwrap();
        until("each waits", async || Ok(metric(&member, "graven_response_memory_waiting") == 7.0))
            .await
            .unwrap();

        let continued = RangeRequest { limit: 10, revision: 5, ..get("k", "l") };
        let last = RangeRequest { sort_order: 2, limit: 1, ..get("k", "k1") };
        for request in [counted, filtered, continued, last, get("k-large", "")] {
            assert!(kv.range(request).await.unwrap().into_inner().count > 0);
        }
        assert_eq!(kv.range(get("written", "")).await.unwrap().into_inner().count, 0);
        let page = kv.range(RangeRequest { limit: 10, ..get("k0", "l") }).await.unwrap().into_inner();
        assert_eq!((page.kvs.len(), page.count), (10, 1000));
        lease.lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
        let renewals = lease.lease_keep_alive(tokio_stream(vec![LeaseKeepAliveRequest { id: 7 }])).await;
        assert_eq!(renewals.unwrap().into_inner().message().await.unwrap().unwrap().ttl, 600);
        assert_eq!(http_get(member.address, "/readyz").0, 200);
        assert!(waiting.try_join_next().is_none());

        drop(taken);
        waiting.join_all().await;
        assert_eq!(events.message().await.unwrap().unwrap().events.len(), 1);
        assert_eq!(kv.range(get("written", "")).await.unwrap().into_inner().count, 1);
        until("the memory is returned", async || {
            Ok(metric(&member, "graven_response_memory_used_bytes") == 0.0)
        })
        .await
        .unwrap();
        member.stop();
    });
}

#[test]
fn a_request_waits_beyond_the_request_timeout_until_its_client_leaves() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        fill(&mut client(&member).await, 1000, 100).await;
        let revision = member.reader.view().revision();
        member.stop();
        let request_timeout = Duration::from_millis(100);
        let member = Running::start_with(dir.path(), Setup { request_timeout, ..Setup::default() });
        until("the log is replayed", async || Ok(member.reader.view().revision() == revision)).await.unwrap();
        let budget = budget(&member, 16 * MIB);
        let taken = budget.charge(16 * MIB);
        let request = RangeRequest { serializable: true, ..get("k", "l") };
        let (mut waiting, mut leaving) = (client(&member).await, client(&member).await);
        let range = tokio::spawn(async move { waiting.range(request).await });
        let delete = tokio::spawn(async move { leaving.delete_range(delete_all()).await });
        until("both wait", async || Ok(budget.waiting() == 2)).await.unwrap();
        tokio::time::sleep(3 * request_timeout).await;
        delete.abort();
        until("the deletion is dropped", async || Ok(budget.waiting() == 1)).await.unwrap();
        drop(taken);
        assert_eq!(range.await.unwrap().unwrap().into_inner().kvs.len(), 1000);
        member.stop();
    });
}

#[test]
fn what_can_never_fit_is_rejected_before_it_has_an_effect() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = client(&member).await;
        fill(&mut kv, 3000, 300).await;
        let mut events = watch(&member, 1).await;
        budget(&member, MIB);
        let text = "etcdserver: request needs more memory than --response-memory-bytes (4194304) allows";
        let expected = (Code::ResourceExhausted, text.to_owned());
        let advice =
            "a write may return 524288 bytes: omit prev_kv, or read the keys with a separate request";
        let rejected = (Code::ResourceExhausted, format!("{text}; {advice}"));
        assert_eq!(error_of(kv.delete_range(delete_all()).await), rejected);
        let writing = txn([Request::RequestPut(put("written", "")), Request::RequestRange(get("k", "l"))]);
        assert_eq!(error_of(kv.txn(writing).await), rejected);
        assert_eq!(kv.range(get("\0", "\0")).await.unwrap().into_inner().kvs.len(), 3000);

        // The estimate cannot see what the transaction itself writes, so apply drops the response.
        let own = Request::RequestPut(put("own", &"v".repeat(MIB / 2)));
        let reads = std::iter::repeat_n(Request::RequestRange(get("own", "")), 100);
        assert_eq!(error_of(kv.txn(txn([own].into_iter().chain(reads))).await), expected);
        assert_eq!(kv.range(get("own", "")).await.unwrap().into_inner().count, 1);

        // Sorts may use the whole budget, four times the limit.
        budget(&member, MIB / 4);
        let text = "etcdserver: request needs more memory than --response-memory-bytes (1048576) allows";
        let sorted = kv.range(RangeRequest { sort_order: 2, ..get("k", "l") }).await;
        assert_eq!(error_of(sorted), (Code::ResourceExhausted, text.to_owned()));
        kv.delete_range(DeleteRangeRequest { prev_kv: false, ..delete_all() }).await.unwrap();
        // A watcher gets a larger response in pieces.
        assert_eq!(events.message().await.unwrap().unwrap().events.len(), 3000);

        // The same for a revision with few records.
        budget(&member, 16 * MIB);
        fill(&mut kv, 40, 40_000).await;
        budget(&member, MIB / 4);
        let mut events = watch(&member, 1).await;
        kv.delete_range(DeleteRangeRequest { prev_kv: false, ..delete_all() }).await.unwrap();
        assert_eq!(events.message().await.unwrap().unwrap().events.len(), 40);
        member.stop();
    });
}

#[test]
fn the_keys_of_a_lease_are_listed_only_within_the_budget() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = client(&member).await;
        let mut leases = LeaseClient::new(member.channel().await);
        leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 1000 }).await.unwrap();
        for number in 0..6 {
            let key = format!("{number}{}", "k".repeat(100_000));
            kv.put(PutRequest { lease: 1, ..put(&key, "") }).await.unwrap();
        }
        let request = LeaseTimeToLiveRequest { id: 1, keys: true };
        assert_eq!(leases.lease_time_to_live(request).await.unwrap().into_inner().keys.len(), 6);

        budget(&member, MIB / 4);
        let text = "etcdserver: request needs more memory than --response-memory-bytes (1048576) allows; ask for the \
                    lease without its keys";
        let expected = (Code::ResourceExhausted, text.to_owned());
        assert_eq!(error_of(leases.lease_time_to_live(request).await), expected);
        member.stop();
    });
}

#[test]
fn a_sort_and_a_revision_larger_than_the_budget_are_served_beside_a_slow_reader() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = client(&member).await;
        fill(&mut kv, 3000, 300).await;
        let newest =
            RangeRequest { sort_target: 3, sort_order: 2, limit: 1, keys_only: true, ..get("k", "l") };
        let expected = kv.range(newest.clone()).await.unwrap().into_inner();
        let mut events = watch(&member, 1).await;
        let budget = budget(&member, MIB);
        let _slow_reader = budget.charge(MIB / 4);
        assert_eq!(kv.range(newest).await.unwrap().into_inner(), expected);
        kv.delete_range(DeleteRangeRequest { prev_kv: false, ..delete_all() }).await.unwrap();
        assert_eq!(events.message().await.unwrap().unwrap().events.len(), 3000);
        member.stop();
    });
}

#[test]
fn descending_key_order_keeps_only_the_last_keys() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = client(&member).await;
        fill(&mut kv, 1000, 10).await;
        let all = kv.range(get("k", "l")).await.unwrap().into_inner().kvs;
        for (limit, more) in [(1, true), (7, true), (999, true), (1000, false)] {
            let last =
                kv.range(RangeRequest { sort_order: 2, limit, ..get("k", "l") }).await.unwrap().into_inner();
            assert!(last.kvs.iter().eq(all.iter().rev().take(limit as usize)), "{limit}");
            assert_eq!((last.more, last.count), (more, 1000));
        }
        member.stop();
    });
}

#[test]
fn the_watchers_of_one_stream_get_a_large_revision_in_turns() {
    const WATCHERS: usize = 30;
    run(|dir| async move {
        let member = Running::start(dir.path());
        let (budget, mut kv) = (budget(&member, 8 * MIB), client(&member).await);
        fill(&mut kv, 20, 100_000).await;
        let mut responses = watch(&member, WATCHERS).await;
        kv.delete_range(DeleteRangeRequest { prev_kv: false, ..delete_all() }).await.unwrap();
        let mut served = Vec::new();
        for _ in 0..WATCHERS {
            let response = responses.message().await.unwrap().unwrap();
            assert!(
                response.events.len() == 20 && response.events.iter().all(|event| event.prev_kv.is_some())
            );
            assert!(budget.used_bytes() < 12 * MIB, "{}", budget.used_bytes());
            served.push(response.watch_id as usize);
        }
        served.sort_unstable();
        assert!(served.into_iter().eq(0..WATCHERS));
        member.stop();
    });
}

#[test]
fn an_election_reads_a_value_that_comes_in_pieces() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        budget(&member, 4 * MIB);
        let channel = member.channel().await;
        LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
        let (mut election, value) = (ElectionClient::new(channel), vec![7; MIB]);
        election
            .campaign(CampaignRequest { name: "e".into(), lease: 7, value: value.clone().into() })
            .await
            .unwrap();
        let leader = election.leader(LeaderRequest { name: "e".into() }).await.unwrap().into_inner();
        assert!(leader.kv.unwrap().value == value);
        member.stop();
    });
}

#[test]
fn the_long_reads_of_one_connection_do_not_fill_the_queue() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let (budget, mut greedy) = (budget(&member, 16 * MIB), client(&member).await);
        fill(&mut greedy, 1000, 100).await;
        let taken = budget.charge(16 * MIB);
        let sorted = RangeRequest { sort_target: 3, sort_order: 2, limit: 1, ..get("k", "l") };
        let mut ranges = tokio::task::JoinSet::new();
        for mut kv in std::iter::repeat_n(greedy, 100).chain([client(&member).await]) {
            let request = sorted.clone();
            ranges.spawn(async move { kv.range(request).await.unwrap().into_inner().count });
        }
        let started = format!("grpc_server_started_total{RANGE_LABELS}");
        until("only 16 of the first connection wait", async || {
            Ok(metric(&member, &started) == 101.0 && budget.waiting() == 17)
        })
        .await
        .unwrap();
        drop(taken);
        assert_eq!(ranges.join_all().await, [1000; 101]);
        member.stop();
    });
}

#[test]
fn unread_responses_do_not_count_as_long_reads_of_their_connection() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        budget(&member, 256 * MIB);
        fill(&mut client(&member).await, 50, 100_000).await;
        let socket = tokio::net::TcpStream::connect(member.address).await.unwrap();
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30);
        let (sender, connection) = builder.handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let request = net::front::grpc::Frame::encode(&get("k", "l"), &mut bytes::BytesMut::new()).message();
        let request = [&[0][..], &(request.len() as u32).to_be_bytes(), &request].concat();
        let mut unread = Vec::new();
        for _ in 0..20 {
            let head = http::Request::post("http://member/etcdserverpb.KV/Range")
                .header("content-type", "application/grpc");
            let (response, mut body) =
                sender.clone().ready().await.unwrap().send_request(head.body(()).unwrap(), false).unwrap();
            body.send_data(bytes::Bytes::from(request.clone()), true).unwrap();
            unread.push(response.await.unwrap().into_body());
        }
        // All responses have begun, and the first was not ended to make room for the last.
        let mut bytes = 0;
        while let Some(data) = unread[0].data().await {
            let length = data.unwrap().len();
            unread[0].flow_control().release_capacity(length).unwrap();
            bytes += length;
        }
        assert!(bytes > 50 * 100_000, "{bytes}");
        drop(unread);
        member.stop();
    });
}

#[test]
fn long_lists_of_leases_and_of_their_keys_wait_for_memory() {
    const LEASES: i64 = 8000;
    run(|dir| async move {
        let member = Running::start(dir.path());
        let (mut kv, mut lease) = (client(&member).await, LeaseClient::new(member.channel().await));
        let mut grants = tokio::task::JoinSet::new();
        for first in (0..LEASES).step_by(100) {
            let mut lease = lease.clone();
            grants.spawn(async move {
                for id in first..first + 100 {
                    lease.lease_grant(LeaseGrantRequest { ttl: 3600, id: i64::MAX - id }).await.unwrap();
                }
            });
        }
        grants.join_all().await;
        let attached =
            |at| Request::RequestPut(PutRequest { lease: i64::MAX, ..put(&format!("{at:01000}"), "") });
        kv.txn(txn((0..100).map(attached))).await.unwrap();
        let budget = budget(&member, 16 * MIB);
        let taken = budget.charge(16 * MIB);
        let (mut first, mut second) = (lease.clone(), lease.clone());
        let leases = tokio::spawn(async move { first.lease_leases(LeaseLeasesRequest {}).await });
        let keys_of = |id| LeaseTimeToLiveRequest { id, keys: true };
        let keys = tokio::spawn(async move { second.lease_time_to_live(keys_of(i64::MAX)).await });
        until("both wait", async || Ok(budget.waiting() == 2)).await.unwrap();
        assert_eq!(
            lease.lease_time_to_live(keys_of(i64::MAX - 1)).await.unwrap().into_inner().granted_ttl,
            3600
        );
        drop(taken);
        assert_eq!(leases.await.unwrap().unwrap().into_inner().leases.len(), LEASES as usize);
        assert_eq!(keys.await.unwrap().unwrap().into_inner().keys.len(), 100);
        until("the memory is returned", async || Ok(budget.used_bytes() == 0)).await.unwrap();
        member.stop();
    });
}

mod long {
    use super::*;

    /// Each connection sends all but the end of one large request, over HTTP/2 or to the gateway.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn incomplete_requests_of_many_connections_are_bounded_and_expire() {
        run(|dir| async move {
            let member = Running::start(dir.path());
            let (budget, mut kv) = (budget(&member, 2 * MIB), client(&member).await);
            let mut stalled = Vec::new();
            for _ in 0..12 {
                let socket = tokio::net::TcpStream::connect(member.address).await.unwrap();
                let (sender, connection) = h2::client::handshake(socket).await.unwrap();
                tokio::spawn(connection);
                let head = http::Request::post("http://member/etcdserverpb.KV/Put")
                    .header("content-type", "application/grpc");
                let (response, mut body) =
                    sender.ready().await.unwrap().send_request(head.body(()).unwrap(), false).unwrap();
                let mut message = vec![0; MIB];
                message[1..5].copy_from_slice(&(MIB as u32).to_be_bytes());
                body.send_data(message.into(), false).unwrap();
                stalled.push((tokio::spawn(response), body));
                // On a busy machine the first requests may already have expired.
                let held = || stalled.iter().filter(|(response, _)| !response.is_finished()).count();
                until("it is held or reset", async || {
                    Ok(budget.request_bytes() >= held() * (MIB - LARGE_RESPONSE_BYTES))
                })
                .await
                .unwrap();
            }
            assert!(budget.request_bytes() <= 4 * MIB + 2 * LARGE_RESPONSE_BYTES);
            kv.put(put("small", "")).await.unwrap();
            until("stalled requests are reset", async || Ok(budget.request_bytes() <= 2 * MIB))
                .await
                .unwrap();
            kv.put(put("large", &"v".repeat(MIB))).await.unwrap();
            for (response, _) in stalled.into_iter().filter(|(response, _)| response.is_finished()) {
                assert_eq!(
                    response.await.unwrap().unwrap_err().reason(),
                    Some(h2::Reason::ENHANCE_YOUR_CALM)
                );
            }

            // The server has read this whole body when it rejects it, so closing does not discard the
            // response.
            budget.set_limit(1);
            let (address, body) =
                (member.address, format!("{{\"key\":\"{}", "A".repeat(LARGE_RESPONSE_BYTES - 8)));
            let request =
                format!("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: {MIB}\r\n\r\n{body}");
            let response =
                tokio::task::spawn_blocking(move || harness::test_support::http::raw(address, request)).await;
            assert!(response.unwrap().unwrap().starts_with("HTTP/1.1 429"));
            member.stop();
        });
    }
}
