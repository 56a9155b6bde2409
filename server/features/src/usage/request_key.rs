//! The key or prefix under which a request is counted.

use engine::KeyRange;
use net::front::grpc::Method;
use prost::encoding::WireType;

use crate::usage::grouping::common_len;
use crate::usage::limits::MAX_SAMPLED_KEY_BYTES;
use crate::usage::{Scope, only};

/// The search for a transaction's key stops after this many fields of a message, and ignores nested transactions.
const MAX_FIELDS: usize = 256;

// Field numbers of etcd's requests.
const KEY: u32 = 1;
const RANGE_END: u32 = 2;
const TXN_COMPARE: u32 = 1;
const COMPARE_KEY: u32 = 3;
const WATCH_CREATE: u32 = 1;
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE: u32 = 3;
const OP_TXN: u32 = 4;
/// How deep the key is looked for in nested txns.
const MAX_DEPTH: u8 = 2;

/// A key, or a prefix of all keys of a request. The default is the empty prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestKey {
    pub(crate) bytes: Box<[u8]>,
    is_whole_key: bool,
    pub(crate) is_deletion: bool,
}

impl RequestKey {
    /// Takes etcd's `key` and `range_end`.
    pub fn new(key: &[u8], range_end: &[u8]) -> RequestKey {
        let len = match range_end.split_last() {
            None => key.len(),
            Some((last, start)) => match common_len(key, start) {
                // The end of a prefix is that prefix with its last byte incremented.
                len if len == start.len() && key.get(len) == last.checked_sub(1).as_ref() => {
                    (len + 1).min(key.len())
                }
                len => len,
            },
        };
        let is_whole_key = range_end.is_empty() && len <= MAX_SAMPLED_KEY_BYTES;
        RequestKey { bytes: key[..len.min(MAX_SAMPLED_KEY_BYTES)].into(), is_whole_key, is_deletion: false }
    }

    /// The key of an encoded `PutRequest`.
    pub fn of_put(message: &[u8]) -> RequestKey {
        of_op(OP_PUT, message).0
    }

    /// The key or prefix of an encoded `DeleteRangeRequest`.
    pub fn of_delete(message: &[u8]) -> RequestKey {
        of_op(OP_DELETE, message).0
    }

    /// The key or prefix of the first write of an encoded `TxnRequest`, or else of its first read.
    pub fn of_txn(message: &[u8]) -> RequestKey {
        of_txn(message, 0).0
    }

    /// The key of an encoded request, and whether it may write. Any bytes are accepted.
    pub(crate) fn parse(method: Method, message: &[u8]) -> (RequestKey, bool) {
        match method {
            Method::Txn => of_txn(message, 0),
            Method::Put => of_op(OP_PUT, message),
            Method::DeleteRange => of_op(OP_DELETE, message),
            Method::Range | Method::RangeStream | Method::Lock | Method::Campaign => of_op(OP_RANGE, message),
            Method::Watch => of_op(OP_RANGE, field(message, WATCH_CREATE)),
            _ => Default::default(),
        }
    }

    pub(crate) fn is_visible(&self, scope: &Scope) -> bool {
        scope.is_root()
            || scope.covers(if self.is_whole_key { only(&self.bytes) } else { KeyRange::prefix(&self.bytes) })
    }
}

/// Whether an encoded range request has an end, if its fields are in the usual order and its key is short.
#[inline]
pub(crate) fn has_range_end(message: &[u8]) -> bool {
    const RANGE_END_TAG: u8 = (RANGE_END as u8) << 3 | WireType::LengthDelimited as u8;
    matches!(message, [_, len, rest @ ..] if rest.get(usize::from(*len)) == Some(&RANGE_END_TAG))
}

fn of_op(op: u32, message: &[u8]) -> (RequestKey, bool) {
    let range_end = if op == OP_PUT { &[] } else { field(message, RANGE_END) };
    (
        RequestKey { is_deletion: op == OP_DELETE, ..RequestKey::new(field(message, KEY), range_end) },
        op != OP_RANGE,
    )
}

fn of_txn(message: &[u8], depth: u8) -> (RequestKey, bool) {
    let ops =
        || fields(message).filter(|(tag, _)| *tag != TXN_COMPARE).filter_map(|(_, op)| fields(op).next());
    let write = ops().find(|(op, _)| matches!(*op, OP_PUT | OP_DELETE));
    if write.is_none()
        && depth < MAX_DEPTH
        && let Some((_, nested)) = ops().find(|(op, _)| *op == OP_TXN)
    {
        return of_txn(nested, depth + 1);
    }
    match write.or_else(|| ops().find(|(op, _)| *op == OP_RANGE)) {
        Some((op, request)) => of_op(op, request),
        None => (RequestKey::new(field(field(message, TXN_COMPARE), COMPARE_KEY), &[]), false),
    }
}

/// The length-delimited fields of a message, up to the first malformed one.
fn fields(message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    api::fields(message).take(MAX_FIELDS).filter_map(|(tag, _, bytes)| Some((tag, bytes?)))
}

fn field(message: &[u8], tag: u32) -> &[u8] {
    fields(message).find(|field| field.0 == tag).map_or(&[], |field| field.1)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use prost::Message;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn txn(ops: Vec<Request>) -> Vec<u8> {
        let compare = vec![Compare { key: "c".into(), result: 1, ..Compare::default() }];
        let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        TxnRequest { compare, success, failure: Vec::new() }.encode_to_vec()
    }

    fn get_and_put() -> [Request; 2] {
        [
            Request::RequestRange(RangeRequest { key: "r".into(), ..RangeRequest::default() }),
            Request::RequestPut(PutRequest { key: "p".into(), value: "v".into(), ..PutRequest::default() }),
        ]
    }

    #[test]
    fn a_range_counts_under_the_prefix_of_all_its_keys() {
        for (key, end, expected) in [
            ("/a/b", "", "/a/b"),
            ("/a/", "/a0", "/a/"),
            ("/a/page/2\0", "/a0", "/a/"),
            ("/a/1", "/a/5", "/a/"),
            ("a", "\0", ""),
            ("", "\0", ""),
        ] {
            assert_eq!(*RequestKey::new(key.as_bytes(), end.as_bytes()).bytes, *expected.as_bytes());
        }
        let long = RequestKey::new(&[7; 5000], b"");
        assert_eq!((long.bytes.len(), long.is_whole_key), (MAX_SAMPLED_KEY_BYTES, false));
    }

    #[test]
    fn a_txn_counts_under_its_first_write() {
        for (ops, key, writes) in [(2, b"p", true), (1, b"r", false), (0, b"c", false)] {
            let message = txn(get_and_put()[..ops].to_vec());
            assert_eq!(RequestKey::parse(Method::Txn, &message), (RequestKey::new(key, b""), writes));
        }
    }

    #[test]
    fn any_bytes_have_a_key() {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut message = txn(get_and_put().to_vec());
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..message.len());
                message[at] = rng.random();
            }
            message.truncate(rng.random_range(0..40));
            has_range_end(&message);
            for method in [Method::Txn, Method::Put, Method::Range] {
                assert!(RequestKey::parse(method, &message).0.bytes.len() <= message.len());
            }
        }
    }

    #[test]
    fn a_nested_write_counts_under_its_key() {
        let txn = |request| TxnRequest {
            success: vec![RequestOp { request: Some(request) }],
            ..Default::default()
        };
        let put = txn(Request::RequestPut(PutRequest { key: "/a/b".into(), ..Default::default() }));
        let (key, is_write) = RequestKey::parse(Method::Txn, &txn(Request::RequestTxn(put)).encode_to_vec());
        assert_eq!((&key.bytes[..], is_write), (&b"/a/b"[..], true));
    }
}
