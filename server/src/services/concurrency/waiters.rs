//! The waiters for a lock or an election: keys under a name, ordered by create revision.

use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use net::front::grpc::{Method, Status};

use super::LocalClient;

/// The TTL in seconds of a lease that is granted for a caller without one.
const DEFAULT_TTL: i64 = 60;

pub(super) async fn lease(client: &LocalClient, given: i64) -> Result<i64, Status> {
    if given != 0 {
        return Ok(given);
    }
    let granted: LeaseGrantResponse =
        client.call(Method::LeaseGrant, &LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?;
    Ok(granted.id)
}

pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

pub(super) fn waiter_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// The range end of a prefix. The prefix ends with a slash, so incrementing its last byte cannot overflow.
fn after(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

pub(super) fn oldest(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: after(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..RangeRequest::default()
    }
}

pub(super) fn single_key(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}

pub(super) fn from(revision: i64, key: &Bytes) -> WatchCreateRequest {
    WatchCreateRequest { key: key.clone(), start_revision: revision, ..WatchCreateRequest::default() }
}

pub(super) fn below(revision: i64, prefix: &Bytes) -> WatchCreateRequest {
    WatchCreateRequest { range_end: after(prefix), ..from(revision, prefix) }
}

/// Runs `success` if the key was created at `revision`. Revision 0 means that the key does not exist.
pub(super) fn if_created(
    key: &Bytes,
    revision: i64,
    success: Vec<Request>,
    failure: Vec<Request>,
) -> TxnRequest {
    let compare = Compare {
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    };
    let ops =
        |list: Vec<Request>| list.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { compare: vec![compare], success: ops(success), failure: ops(failure) }
}

pub(super) fn put(key: &Bytes, value: &Bytes, lease: i64) -> Request {
    Request::RequestPut(PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() })
}

/// Deletes a waiter's key, if it was created at `revision`.
pub(super) fn dequeue(key: &Bytes, revision: i64) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    if_created(key, revision, vec![Request::RequestDeleteRange(delete)], Vec::new())
}

/// The first key in the response of operation `at`.
pub(super) fn found(reply: &TxnResponse, at: usize) -> Option<&KeyValue> {
    match reply.responses.get(at)?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

pub(super) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

pub(super) fn is_deletion(event: &Event) -> bool {
    event.r#type == EventType::Delete as i32
}

/// Waits until no key under the prefix is older than the waiter's own, and returns that read's header. `None` if the
/// waiter's key was deleted.
pub(super) async fn wait_for_predecessors(
    client: &LocalClient,
    prefix: &Bytes,
    own: &Bytes,
    own_revision: i64,
) -> Result<Option<ResponseHeader>, Status> {
    let before = RangeRequest {
        sort_order: SortOrder::Descend as i32,
        max_create_revision: own_revision - 1,
        ..oldest(prefix)
    };
    loop {
        let read = vec![Request::RequestRange(before.clone()), Request::RequestRange(single_key(own))];
        let read = TxnRequest { compare: Vec::new(), ..if_created(own, 0, read, Vec::new()) };
        let reply: TxnResponse = client.call(Method::Txn, &read).await?;
        if found(&reply, 1).is_none_or(|key| key.create_revision != own_revision) {
            return Ok(None);
        }
        let Some(next) = found(&reply, 0) else { return Ok(reply.header) };
        let now = revision(reply.header.as_ref());
        client.watch([from(now + 1, &next.key), from(now + 1, own)]);
        while !client.next_watch_response().await?.events.iter().any(is_deletion) {}
        client.stop_watching();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_keys_end_in_the_lease_id() {
        let cases: [(i64, &str); 4] =
            [(0x694d_71dd, "a/694d71dd"), (1, "a/1"), (-1, "a/-1"), (i64::MIN, "a/-8000000000000000")];
        for (lease, expected) in cases {
            assert_eq!(waiter_key(&prefix(b"a"), lease), expected);
        }
        assert_eq!(after(b"a/"), "a0");
    }
}
