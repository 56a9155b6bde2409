//! Keys as long as a request, in every call that accepts or returns a key.

use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use bytes::Bytes;
use tonic::Code;

use super::member::{Running, error_of, run};
use super::tokio_stream;

/// Keys of 40 kB that differ in their last bytes only.
const KEYS: usize = 100;
const LEASE: i64 = 9;

fn key(number: usize) -> Bytes {
    [&vec![b'k'; 40_000][..], format!("/{number:03}").as_bytes()].concat().into()
}

fn put(key: Bytes) -> PutRequest {
    PutRequest { key, value: "v".into(), lease: LEASE, ..PutRequest::default() }
}

fn keys(response: RangeResponse) -> Vec<Bytes> {
    response.kvs.into_iter().map(|kv| kv.key).collect()
}

#[test]
fn a_key_may_be_as_long_as_the_request() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut kv = KvClient::new(member.channel().await);
        let put = |bytes: usize| PutRequest { key: vec![b'k'; bytes].into(), ..PutRequest::default() };
        kv.put(put(1_572_000)).await.unwrap();
        let rejected = error_of(kv.put(put(1_572_864)).await);
        assert_eq!(rejected, (Code::InvalidArgument, "etcdserver: request is too large".into()));
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
        let all = keys(kv.range(all).await.unwrap().into_inner());
        assert_eq!(all.iter().map(Bytes::len).collect::<Vec<_>>(), [1_572_000]);
        member.stop();
    });
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn long_keys_work_in_every_call() {
        run(|dir| async move {
            let member = Running::start(dir.path());
            let channel = member.channel().await;
            let mut kv = KvClient::new(channel.clone());
            let mut lease = LeaseClient::new(channel.clone());
            lease.lease_grant(LeaseGrantRequest { ttl: 600, id: LEASE }).await.unwrap();
            let watched = WatchCreateRequest { key: key(7), prev_kv: true, ..WatchCreateRequest::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watched)) };
            let mut watch =
                WatchClient::new(channel).watch(tokio_stream(vec![create])).await.unwrap().into_inner();
            assert!(watch.message().await.unwrap().unwrap().created);

            // Half of them one by one, the others in transactions, from both ends.
            for number in (0..KEYS).step_by(2) {
                kv.put(put(key(number))).await.unwrap();
                let ops = vec![RequestOp { request: Some(Request::RequestPut(put(key(KEYS - 1 - number)))) }];
                let txn = TxnRequest { success: ops, ..TxnRequest::default() };
                assert!(kv.txn(txn).await.unwrap().into_inner().succeeded);
            }
            let all: Vec<_> = (0..KEYS).map(key).collect();
            let event = watch.message().await.unwrap().unwrap().events.remove(0);
            assert!(event.kv.unwrap().key == all[7] && event.prev_kv.is_none());

            let range = RangeRequest { key: key(10), range_end: key(20), ..RangeRequest::default() };
            let page = RangeRequest { limit: 3, keys_only: true, ..range.clone() };
            let page = kv.range(page).await.unwrap().into_inner();
            assert_eq!((page.more, page.count), (true, 10));
            assert!(keys(page) == all[10..13]);
            let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Key.into());
            let descending = RangeRequest { sort_order, sort_target, ..range.clone() };
            let descending = keys(kv.range(descending).await.unwrap().into_inner());
            assert!(descending.iter().eq(all[10..20].iter().rev()));

            let delete = DeleteRangeRequest { key: key(10), range_end: key(15), prev_kv: true };
            let deleted = kv.delete_range(delete).await.unwrap().into_inner();
            let then = deleted.header.unwrap().revision - 1;
            assert!(deleted.deleted == 5 && deleted.prev_kvs.iter().map(|kv| &kv.key).eq(&all[10..15]));
            assert!(keys(kv.range(range.clone()).await.unwrap().into_inner()) == all[15..20]);
            let before = RangeRequest { revision: then, ..range.clone() };
            assert!(keys(kv.range(before.clone()).await.unwrap().into_inner()) == all[10..20]);
            kv.compact(CompactionRequest { revision: then + 1, physical: true }).await.unwrap();
            assert_eq!(error_of(kv.range(before).await).0, Code::OutOfRange);
            member.stop();

            let member = Running::start(dir.path());
            let channel = member.channel().await;
            let (mut kv, mut lease) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
            assert!(keys(kv.range(range).await.unwrap().into_inner()) == all[15..20]);
            let attached = LeaseTimeToLiveRequest { id: LEASE, keys: true };
            let attached = lease.lease_time_to_live(attached).await.unwrap().into_inner().keys;
            assert!(attached.iter().eq(all[..10].iter().chain(&all[15..])), "{} keys", attached.len());
            lease.lease_revoke(LeaseRevokeRequest { id: LEASE }).await.unwrap();
            let rest = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
            assert_eq!(kv.range(rest).await.unwrap().into_inner().count, 0);
            member.stop();
        });
    }
}
