//! Requests for tests.

use api::Rejection;
use api::etcdserverpb::{RequestOp, TxnRequest};
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::kv::{Txn, check_txn};

/// `check_txn` for a `TxnRequest`.
pub fn check_message(request: &TxnRequest, max_ops: usize) -> Result<(), Rejection> {
    check_txn(&flat(request), max_ops)
}

/// The request in the form that apply uses.
pub fn flat(request: &TxnRequest) -> Txn {
    Txn::decode_request(request.encode_to_vec().into()).expect("it was just encoded")
}

/// A length-delimited field.
pub fn delimited(field: u32, contents: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(field, &contents.to_vec(), &mut out);
    out
}

/// A transaction that contains `op`, nested in `others` further transactions.
pub fn nest(others: usize, op: &RequestOp) -> Bytes {
    let op = op.encode_to_vec();
    let mut length = op.len();
    let mut heads = Vec::new();
    let mut wrap = |field| {
        let mut head = Vec::new();
        encode_key(field, WireType::LengthDelimited, &mut head);
        encode_varint(length as u64, &mut head);
        length += head.len();
        heads.push(head);
    };
    const SUCCESS: u32 = 2;
    const REQUEST_TXN: u32 = 4;
    wrap(SUCCESS);
    for _ in 0..others {
        wrap(REQUEST_TXN);
        wrap(SUCCESS);
    }
    heads.into_iter().rev().flatten().chain(op).collect()
}
