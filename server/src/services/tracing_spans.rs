//! The span attributes of requests, as in etcd's traces. They are computed only for traced calls.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use net::spans::{Attributes, Span, Value, text_value};
use prost::Message;

pub(super) fn begin(span: Option<&Span>, name: &str, describe: impl FnOnce() -> Attributes) {
    if let Some(span) = span {
        span.begin_operation(name, describe());
    }
}

pub(super) fn range(request: &RangeRequest) -> Attributes {
    let mut attributes = range_stream(request);
    attributes.push(("keys_only", request.keys_only.into()));
    attributes
}

pub(super) fn range_stream(request: &RangeRequest) -> Attributes {
    vec![
        ("range_begin", text_value(&request.key)),
        ("range_end", text_value(&request.range_end)),
        ("rev", request.revision.into()),
        ("limit", request.limit.into()),
        ("count_only", request.count_only.into()),
    ]
}

pub(super) fn put(request: &PutRequest) -> Attributes {
    vec![("key", text_value(&request.key))]
}

pub(super) fn delete_range(request: &DeleteRangeRequest) -> Attributes {
    vec![("range_begin", text_value(&request.key)), ("range_end", text_value(&request.range_end))]
}

pub(super) fn compact(request: &CompactionRequest) -> Attributes {
    vec![("is_physical", request.physical.into()), ("rev", request.revision.into())]
}

pub(super) fn lease_grant(request: &LeaseGrantRequest) -> Attributes {
    vec![("id", request.id.into()), ("ttl", request.ttl.into())]
}

pub(super) fn lease(id: i64) -> Attributes {
    vec![("id", id.into())]
}

/// Decodes the request again, because the flat `Txn` has another form.
pub(super) fn txn(request: &[u8], read_only: bool) -> Attributes {
    let TxnRequest { compare, success, failure } = TxnRequest::decode(request).unwrap_or_default();
    let first_compared = compare.iter().map(|Compare { key, .. }| key).find(|key| !key.is_empty());
    let first_key = success.iter().filter_map(key).find(|key| !key.is_empty());
    let first_lease = success.iter().find_map(|op| match &op.request {
        Some(Request::RequestPut(put)) => Some(put.lease),
        _ => None,
    });
    let length = |count: usize| Value::I64(count as i64);
    vec![
        ("compare_first_key", text_value(first_compared.map_or(&[], |key| key))),
        ("success_first_key", text_value(first_key.unwrap_or_default())),
        ("success_first_type", text_value(success.iter().find_map(kind).unwrap_or_default().as_bytes())),
        ("success_first_lease", first_lease.unwrap_or(-1).into()),
        ("compare_len", length(compare.len())),
        ("success_len", length(success.len())),
        ("failure_len", length(failure.len())),
        ("read_only", read_only.into()),
    ]
}

fn key(op: &RequestOp) -> Option<&[u8]> {
    match op.request.as_ref()? {
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestRange(range) => Some(&range.key),
        Request::RequestDeleteRange(delete) => Some(&delete.key),
        Request::RequestTxn(_) => None,
    }
}

fn kind(op: &RequestOp) -> Option<&'static str> {
    Some(match op.request.as_ref()? {
        Request::RequestPut(_) => "put",
        Request::RequestRange(_) => "range",
        Request::RequestDeleteRange(_) => "delete_range",
        Request::RequestTxn(_) => "txn",
    })
}
