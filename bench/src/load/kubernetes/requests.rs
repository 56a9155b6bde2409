//! The requests of the Kubernetes storage layer.

use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use api::etcdserverpb::{TxnResponse, response_op::Response};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message;

/// Puts an object if its `mod_revision` is unchanged. 0 creates it.
pub(super) fn put(key: &Bytes, mod_revision: i64, value: Bytes, lease: i64) -> Vec<u8> {
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    txn(key, TargetUnion::ModRevision(mod_revision), Request::RequestPut(put), mod_revision != 0)
}

/// Deletes an object if its `mod_revision` is unchanged.
pub(super) fn delete(key: &Bytes, mod_revision: i64) -> Vec<u8> {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    txn(key, TargetUnion::ModRevision(mod_revision), Request::RequestDeleteRange(delete), true)
}

/// A transaction that compares the version or the `mod_revision`, and optionally reads the object on failure.
fn txn(key: &Bytes, expected: TargetUnion, then: Request, reads_on_failure: bool) -> Vec<u8> {
    let target =
        if matches!(expected, TargetUnion::Version(_)) { CompareTarget::Version } else { CompareTarget::Mod };
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(expected),
        ..Compare::default()
    };
    let operation = |request| RequestOp { request: Some(request) };
    let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let failure = if reads_on_failure { vec![operation(Request::RequestRange(read))] } else { Vec::new() };
    TxnRequest { compare: vec![compare], success: vec![operation(then)], failure }.encode_to_vec()
}

/// The key that a transaction's failure branch read. All fields are zero if the key does not exist.
pub(super) fn failure_read(response: &[u8]) -> Option<KeyValue> {
    match TxnResponse::decode(response).ok()?.responses.into_iter().next()?.response? {
        Response::ResponseRange(range) => Some(range.kvs.into_iter().next().unwrap_or_default()),
        _ => None,
    }
}

/// Puts the compactor's marker key if its version is unchanged.
pub(super) fn mark(key: &Bytes, version: i64, value: Bytes) -> Vec<u8> {
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
    txn(key, TargetUnion::Version(version), Request::RequestPut(put), true)
}

/// One page of a list at `revision`. 0 means the latest.
pub(super) fn page(from: Bytes, end: Bytes, limit: i64, revision: i64) -> Vec<u8> {
    RangeRequest { key: from, range_end: end, limit, revision, ..RangeRequest::default() }.encode_to_vec()
}

pub(super) fn count(from: Bytes, end: Bytes) -> Vec<u8> {
    RangeRequest { key: from, range_end: end, count_only: true, ..RangeRequest::default() }.encode_to_vec()
}
