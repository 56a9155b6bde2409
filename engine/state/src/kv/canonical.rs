//! The encoding in which a client's request enters the log.
//!
//! Protobuf allows unknown fields, and repeated fields of which only the last counts. Validation never sees those
//! bytes, but every member must decode them, and etcd exits if it cannot. So an entry contains only the decoded
//! request. Ordinary clients send exactly that, and their bytes are proposed without a copy.

use std::borrow::Cow;

use api::begin_field;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest};
use prost::Message;
use prost::encoding::{encoded_len_varint, key_len, message};

use super::flat_txn::{COMPARE, DELETE_RANGE, FAILURE, Op, PUT, Part, RANGE, SUCCESS, TXN, Txn};

/// A request that is too frequent to be encoded again every time.
pub trait Canonical {
    /// Encodes this validated request, which was decoded from `received`.
    fn canonical<'r>(&self, received: &'r [u8]) -> Cow<'r, [u8]>;
}

impl Canonical for PutRequest {
    fn canonical<'r>(&self, received: &'r [u8]) -> Cow<'r, [u8]> {
        shortest(self, received)
    }
}

impl Canonical for DeleteRangeRequest {
    fn canonical<'r>(&self, received: &'r [u8]) -> Cow<'r, [u8]> {
        shortest(self, received)
    }
}

/// A message without enums has no shorter encoding than prost's, so bytes of that length contain nothing else.
fn shortest<'r>(request: &impl Message, received: &'r [u8]) -> Cow<'r, [u8]> {
    if request.encoded_len() == received.len() {
        return Cow::Borrowed(received);
    }
    Cow::Owned(request.encode_to_vec())
}

impl Canonical for Txn {
    fn canonical<'r>(&self, received: &'r [u8]) -> Cow<'r, [u8]> {
        let lengths = part_lengths(self);
        if lengths[0] == received.len() && !has_negative_enum(self) {
            return Cow::Borrowed(received);
        }
        Cow::Owned(encode(self, &lengths))
    }
}

/// A negative enum can be sent in 5 bytes instead of 10, which leaves room for other fields. Only a compare can have
/// one, because validation has rejected those of ranges.
fn has_negative_enum(txn: &Txn) -> bool {
    let mut compares = txn.parts().iter().flat_map(|part| &part.compare);
    compares.any(|compare| compare.result < 0 || compare.target < 0)
}

/// The encoded length of each part, including its nested transactions.
fn part_lengths(txn: &Txn) -> Vec<usize> {
    let mut lengths = vec![0; txn.parts().len()];
    // Go backward, because a nested transaction comes after its parent.
    for (index, part) in txn.parts().iter().enumerate().rev() {
        let mut length = message::encoded_len_repeated(COMPARE, &part.compare);
        for (field, op) in branches(part) {
            length += delimited_length(field, op_length(op, &lengths));
        }
        lengths[index] = length;
    }
    lengths
}

fn op_length(op: &Op, lengths: &[usize]) -> usize {
    match op {
        Op::Range(range) => message::encoded_len(RANGE, range),
        Op::Put(put) => message::encoded_len(PUT, put),
        Op::DeleteRange(delete) => message::encoded_len(DELETE_RANGE, delete),
        Op::Txn(part) => delimited_length(TXN, lengths[*part]),
        Op::Unknown => 0,
    }
}

fn delimited_length(field: u32, contents: usize) -> usize {
    key_len(field) + encoded_len_varint(contents as u64) + contents
}

/// A part's operations, each with the field of its branch.
fn branches(part: &Part) -> impl Iterator<Item = (u32, &Op)> {
    let success = part.success.iter().map(|op| (SUCCESS, op));
    let failure = part.failure.iter().map(|op| (FAILURE, op));
    success.chain(failure)
}

/// `lengths` is the result of [`part_lengths`].
fn encode(txn: &Txn, lengths: &[usize]) -> Vec<u8> {
    let mut out = Vec::with_capacity(lengths[0]);
    message::encode_repeated(COMPARE, &txn.outermost().compare, &mut out);

    // The remaining operations of each transaction that has begun, outermost first.
    let mut open = vec![branches(txn.outermost())];
    while let Some(innermost) = open.last_mut() {
        let Some((field, op)) = innermost.next() else {
            open.pop();
            continue;
        };
        begin_field(field, op_length(op, lengths), &mut out);
        match op {
            Op::Range(range) => message::encode(RANGE, range, &mut out),
            Op::Put(put) => message::encode(PUT, put, &mut out),
            Op::DeleteRange(delete) => message::encode(DELETE_RANGE, delete, &mut out),
            Op::Txn(nested) => {
                let part = &txn.parts()[*nested];
                begin_field(TXN, lengths[*nested], &mut out);
                message::encode_repeated(COMPARE, &part.compare, &mut out);
                open.push(branches(part));
            }
            Op::Unknown => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};
    use bytes::Bytes;

    use super::*;
    use crate::testing::{delimited, nest};

    /// Field 15, a number.
    const UNKNOWN: &[u8] = b"\x78\x01";

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    fn put() -> PutRequest {
        PutRequest { key: "k".into(), value: vec![7; 300].into(), lease: -1, ..PutRequest::default() }
    }

    fn of_txn(received: &[u8]) -> Cow<'_, [u8]> {
        Txn::decode_request(Bytes::copy_from_slice(received)).unwrap().canonical(received)
    }

    #[test]
    fn a_put_is_copied_only_to_drop_other_fields() {
        let plain = put().encode_to_vec();
        assert!(matches!(put().canonical(&plain), Cow::Borrowed(_)));
        for other in [UNKNOWN, b"\x0a\x03old", b"\x20\x00"] {
            let received = [other, &plain].concat();
            assert_eq!(PutRequest::decode(&received[..]).unwrap().canonical(&received), plain);
        }
    }

    #[test]
    fn a_txn_is_copied_only_to_drop_other_fields() {
        let compare = vec![Compare { key: "c".into(), target: 2, ..Compare::default() }];
        let range = op(Request::RequestRange(RangeRequest { key: "r".into(), ..RangeRequest::default() }));
        let delete = op(Request::RequestDeleteRange(DeleteRangeRequest::default()));
        let inner = TxnRequest { compare: compare.clone(), success: vec![range], failure: vec![delete] };
        let inner = op(Request::RequestTxn(inner));
        let success = vec![inner.clone(), op(Request::RequestPut(put())), RequestOp::default()];
        let plain = TxnRequest { compare, success, failure: vec![inner] }.encode_to_vec();
        assert!(matches!(of_txn(&plain), Cow::Borrowed(_)));
        assert_eq!(of_txn(&[&plain, UNKNOWN].concat()), plain);
    }

    #[test]
    fn a_replaced_operation_is_dropped_at_any_depth() {
        let last = op(Request::RequestPut(put()));
        let deep = nest(4000, &last);
        let received = delimited(SUCCESS, &[delimited(TXN, &deep), last.encode_to_vec()].concat());
        assert_eq!(of_txn(&received)[..], nest(0, &last));
        assert_eq!(of_txn(&[&deep, UNKNOWN].concat())[..], deep);
    }

    #[test]
    fn a_short_negative_enum_leaves_no_room_for_other_fields() {
        let compare = Compare { result: -1, key: "k".into(), ..Compare::default() };
        let plain = TxnRequest { compare: vec![compare], ..TxnRequest::default() }.encode_to_vec();
        let received = delimited(COMPARE, b"\x08\xff\xff\xff\xff\x0f\x1a\x01k\x7a\x03odd");
        assert_eq!(received.len(), plain.len());
        assert_eq!(of_txn(&received), plain);
    }
}
