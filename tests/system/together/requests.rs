//! The requests of a run: the valid ones of the twin run's generator, and the options that they must cover.

use std::collections::BTreeSet;

use api::etcdserverpb::compare::{CompareResult, CompareTarget};
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::response_op::Response as OpResponse;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};
use bytes::Bytes;
use tests::SeededRng;
use tests::twin::{RandomRequests, Request, Response};

use super::model::{Model, contains, has_filter};

/// A member sends a longer response in pieces, after a pass that measures it.
const ONE_PASS_BYTES: usize = 4 << 20;
/// Below `--max-txn-ops`.
pub(crate) const MAX_OPS: usize = 100;
/// Larger deletions would soon leave an empty store.
const MAX_DELETED_KEYS: usize = 8;

/// An operation that the member has executed.
enum Executed<'a> {
    Range(&'a RangeRequest, &'a RangeResponse),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest, i64),
    NestedTxn,
    Stream,
}

type RequestOption = (&'static str, fn(&Executed<'_>) -> bool);

/// Each option must have an effect under each feature.
const OPTIONS: &[RequestOption] = {
    use Executed::{Delete, NestedTxn, Put, Range, Stream};
    &[
        ("ignore_value", |op| matches!(op, Put(put) if put.ignore_value)),
        ("ignore_lease", |op| matches!(op, Put(put) if put.ignore_lease)),
        ("put with prev_kv", |op| matches!(op, Put(put) if put.prev_kv)),
        ("delete with prev_kv", |op| matches!(op, Delete(delete, 1..) if delete.prev_kv)),
        ("keys_only", |op| matches!(op, Range(range, found) if range.keys_only && has_lease(found))),
        ("count_only", |op| matches!(op, Range(range, found) if range.count_only && found.count > 0)),
        ("filters", |op| matches!(op, Range(range, found) if has_filter(range) && !found.kvs.is_empty())),
        ("sorting", |op| matches!(op, Range(range, found) if range.sort_target > 0 && found.kvs.len() > 1)),
        ("pages", |op| matches!(op, Range(range, found) if range.revision > 0 && found.more)),
        ("old revision", |op| matches!(op, Range(range, found) if is_old(range, found) && found.count > 0)),
        ("long response", |op| matches!(op, Range(_, found) if value_bytes(found) > ONE_PASS_BYTES)),
        ("nested transaction", |op| matches!(op, NestedTxn)),
        ("range stream", |op| matches!(op, Stream)),
    ]
};

fn has_lease(found: &RangeResponse) -> bool {
    found.kvs.iter().any(|kv| kv.lease != 0)
}

fn is_old(range: &RangeRequest, found: &RangeResponse) -> bool {
    (1..found.header.unwrap_or_default().revision).contains(&range.revision)
}

pub(crate) fn value_bytes(found: &RangeResponse) -> usize {
    found.kvs.iter().map(|kv| kv.value.len()).sum()
}

pub(crate) fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().map(|(name, _)| *name)
}

/// Adds the options that had an effect on a response.
pub(crate) fn note_options(request: &Request, response: &Response, names: &mut BTreeSet<&'static str>) {
    let mut executed = Vec::new();
    match (request, response) {
        (Request::Range(range), Response::Range(found)) => executed.push(Executed::Range(range, found)),
        (Request::RangeStream(_), Response::RangeStream(found, _)) if !found.kvs.is_empty() => {
            executed.push(Executed::Stream);
        }
        (Request::Put(put), Response::Put(_)) => executed.push(Executed::Put(put)),
        (Request::DeleteRange(delete), Response::DeleteRange(done)) => {
            executed.push(Executed::Delete(delete, done.deleted));
        }
        (Request::Txn(txn), Response::Txn(done)) => {
            let mut txns = vec![(txn, done)];
            while let Some((txn, done)) = txns.pop() {
                let ops = if done.succeeded { &txn.success } else { &txn.failure }.iter();
                let responses = done.responses.iter().flat_map(|op| &op.response);
                executed.extend(ops.flat_map(|op| &op.request).zip(responses).map(|pair| match pair {
                    (Op::RequestRange(range), OpResponse::ResponseRange(found)) => {
                        Executed::Range(range, found)
                    }
                    (Op::RequestPut(put), _) => Executed::Put(put),
                    (Op::RequestDeleteRange(delete), OpResponse::ResponseDeleteRange(done)) => {
                        Executed::Delete(delete, done.deleted)
                    }
                    (Op::RequestTxn(nested), OpResponse::ResponseTxn(done)) => {
                        txns.push((nested, done));
                        Executed::NestedTxn
                    }
                    _ => unreachable!("the response equals the model's"),
                }));
            }
        }
        _ => {}
    }
    names.extend(OPTIONS.iter().filter(|(_, is_used)| executed.iter().any(is_used)).map(|(name, _)| *name));
}

pub(crate) struct Requests {
    twin: RandomRequests,
    rng: SeededRng,
}

impl Requests {
    pub(crate) fn new(seed: u64, keys: Vec<Bytes>) -> Requests {
        Requests { twin: RandomRequests::new(seed, keys), rng: SeededRng::new(!seed) }
    }

    pub(crate) fn next(&mut self, model: &Model) -> Request {
        loop {
            let mut request = self.twin.next(model.revision, model.compacted);
            // The twin run rarely sets these.
            if let Request::Put(put) = &mut request {
                if self.rng.one_in(5) {
                    (put.ignore_value, put.value) = (true, Bytes::new());
                }
                if self.rng.one_in(5) {
                    (put.ignore_lease, put.lease) = (true, 0);
                }
            }
            if is_suitable(&request, model) {
                return request;
            }
        }
    }

    /// A range of a random kind.
    pub(crate) fn range(&mut self, model: &Model) -> RangeRequest {
        loop {
            if let Request::Range(range) = self.next(model) {
                return range;
            }
        }
    }
}

/// Whether a request is valid, is known to the model, and deletes few keys.
fn is_suitable(request: &Request, model: &Model) -> bool {
    match request {
        Request::Range(range) => is_valid_range(range),
        Request::RangeStream(range) => is_valid_range(range) && range.sort_order == 0 && !has_filter(range),
        Request::Put(put) => is_valid_put(put),
        Request::DeleteRange(delete) => is_small_delete(delete, model),
        Request::Txn(txn) => {
            is_suitable_txn(txn, model)
                && [&txn.success, &txn.failure].iter().all(|ops| writes_keys_once(ops))
        }
        Request::Compact(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseTimeToLive(_)
        | Request::LeaseLeases
        | Request::LeaseKeepAlive(_) => true,
        _ => false,
    }
}

fn is_valid_range(range: &RangeRequest) -> bool {
    !range.key.is_empty()
        && SortOrder::try_from(range.sort_order).is_ok()
        && SortTarget::try_from(range.sort_target).is_ok()
}

fn is_valid_put(put: &PutRequest) -> bool {
    !put.key.is_empty()
        && (!put.ignore_value || put.value.is_empty())
        && (!put.ignore_lease || put.lease == 0)
}

fn is_small_delete(delete: &DeleteRangeRequest, model: &Model) -> bool {
    !delete.key.is_empty() && model.keys(&delete.key, &delete.range_end).len() <= MAX_DELETED_KEYS
}

fn is_suitable_txn(txn: &TxnRequest, model: &Model) -> bool {
    let has_valid_compares = txn.compare.iter().all(|compare| {
        !compare.key.is_empty()
            && CompareTarget::try_from(compare.target).is_ok()
            && CompareResult::try_from(compare.result).is_ok()
    });
    has_valid_compares
        && txn.success.len() <= MAX_OPS
        && txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
            Some(Op::RequestRange(range)) => is_valid_range(range),
            Some(Op::RequestPut(put)) => is_valid_put(put),
            Some(Op::RequestDeleteRange(delete)) => is_small_delete(delete, model),
            Some(Op::RequestTxn(nested)) => is_suitable_txn(nested, model),
            None => false,
        })
}

/// Stricter than etcd, which lets the branches of a nested transaction write the same key.
fn writes_keys_once(branch: &[RequestOp]) -> bool {
    let (ops, mut keys) = (flatten(branch), BTreeSet::new());
    let is_deleted = |key: &[u8]| {
        ops.iter().any(|op| matches!(op, Op::RequestDeleteRange(it) if contains(&it.key, &it.range_end, key)))
    };
    ops.iter().all(|op| !matches!(op, Op::RequestPut(put) if !keys.insert(&put.key) || is_deleted(&put.key)))
}

/// The ranges, puts and deletions of a branch, with those of both branches of each nested transaction.
pub(crate) fn flatten(branch: &[RequestOp]) -> Vec<&Op> {
    let ops = branch.iter().flat_map(|op| &op.request);
    ops.flat_map(|op| match op {
        Op::RequestTxn(nested) => [flatten(&nested.success), flatten(&nested.failure)].concat(),
        _ => vec![op],
    })
    .collect()
}

/// The puts of all branches.
pub(crate) fn puts_of(request: &Request) -> Vec<&PutRequest> {
    match request {
        Request::Put(put) => vec![put],
        Request::Txn(txn) => [flatten(&txn.success), flatten(&txn.failure)]
            .concat()
            .into_iter()
            .filter_map(|op| if let Op::RequestPut(put) = op { Some(put) } else { None })
            .collect(),
        _ => Vec::new(),
    }
}

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// The range of the keys with a prefix.
pub(crate) fn prefix(prefix: &str) -> RangeRequest {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    RangeRequest { key: prefix.to_owned().into(), range_end: end.into(), ..RangeRequest::default() }
}

pub(crate) fn delete_prefix(name: &str) -> Request {
    let RangeRequest { key, range_end, .. } = prefix(name);
    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}
