//! A transaction and all its nested transactions, as one flat list.
//!
//! etcd accepts thousands of nesting levels, so no code may recurse into a transaction: not decoding, validation,
//! execution or even `drop`. Instead, a nested transaction is an index into the list, and always comes after its
//! parent.
//!
//! ```text
//!   txn(put a, txn(put b, txn(put c)), txn(put d))
//!   0: [put a, -> 1, -> 2]    1: [put b, -> 3]    2: [put d]    3: [put c]
//! ```

use std::collections::VecDeque;

use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};
use api::{DecodeFlat, Fields};
use bytes::{Buf, Bytes};
use grpc::{Code, Status};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, message, skip_field};

// Fields of TxnRequest.
pub(super) const COMPARE: u32 = 1;
pub(super) const SUCCESS: u32 = 2;
pub(super) const FAILURE: u32 = 3;

// Fields of RequestOp.
pub(super) const RANGE: u32 = 1;
pub(super) const PUT: u32 = 2;
pub(super) const DELETE_RANGE: u32 = 3;
pub(super) const TXN: u32 = 4;

/// A transaction with all its nested transactions.
#[derive(Debug)]
pub struct Txn {
    /// The outermost transaction is first.
    parts: Vec<Part>,
}

/// One transaction, without the contents of its nested ones.
#[derive(Debug, Default)]
pub struct Part {
    pub compare: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

/// An operation of a transaction.
#[derive(Debug)]
pub enum Op {
    /// A read.
    Range(RangeRequest),
    /// A put.
    Put(PutRequest),
    /// A deletion.
    DeleteRange(DeleteRangeRequest),
    /// The index of a nested transaction in the parts.
    Txn(usize),
    /// An empty or unknown operation.
    Unknown,
}

/// Why a transaction cannot be decoded.
#[derive(Debug)]
pub enum Undecodable {
    Malformed(DecodeError),
    TooDeep,
}

impl From<DecodeError> for Undecodable {
    fn from(error: DecodeError) -> Undecodable {
        Undecodable::Malformed(error)
    }
}

impl From<Undecodable> for Status {
    fn from(error: Undecodable) -> Status {
        match error {
            Undecodable::Malformed(error) => Status::undecodable(&error),
            Undecodable::TooDeep => TOO_DEEP,
        }
    }
}

pub(super) const TOO_DEEP: Status = Status::fixed(
    Code::Internal,
    "grpc: error unmarshalling request: proto: exceeded maximum recursion depth",
);

/// The maximum nesting of messages, including the request itself, as in Go's decoder.
pub(super) const MAX_LEVELS: usize = 10_000;

impl Txn {
    /// Decodes a client's request.
    pub fn decode_request(bytes: Bytes) -> Result<Txn, Undecodable> {
        Decoder::run(bytes, MAX_LEVELS)
    }

    /// Decodes a committed `TxnRequest`, which must be applied at any depth.
    pub fn decode_committed(bytes: Bytes) -> Result<Txn, Undecodable> {
        Decoder::run(bytes, usize::MAX)
    }

    /// All transactions, each before its nested ones.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The transaction that contains all others.
    pub fn outermost(&self) -> &Part {
        &self.parts[0]
    }

    /// All operations, at any depth.
    pub fn operations(&self) -> impl Iterator<Item = &Op> {
        self.parts.iter().flat_map(Part::operations)
    }
}

impl Part {
    pub fn operations(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }

    /// Reads the start of a `TxnRequest` quickly, and returns its length. It stops at a nested transaction, an error or
    /// an unusual encoding.
    fn read_usual_fields(&mut self, request: &Bytes) -> usize {
        let mut fields = Fields(request);
        let compare = |compare: &[u8]| Compare::decode_part(request, compare).ok();
        fields.append_repeated(COMPARE, &mut self.compare, compare);
        fields.append_repeated(SUCCESS, &mut self.success, |op| usual_operation(request, op));
        fields.append_repeated(FAILURE, &mut self.failure, |op| usual_operation(request, op));
        request.len() - fields.0.len()
    }
}

/// A `RequestOp` within `request` that has one field, which is not a transaction.
fn usual_operation(request: &Bytes, op: &[u8]) -> Option<Op> {
    let mut fields = Fields(op);
    let op = if let Some(put) = fields.bytes(PUT) {
        Op::Put(PutRequest::decode_part(request, put).ok()?)
    } else if let Some(range) = fields.bytes(RANGE) {
        Op::Range(RangeRequest::decode_part(request, range).ok()?)
    } else {
        Op::DeleteRange(DeleteRangeRequest::decode_part(request, fields.bytes(DELETE_RANGE)?).ok()?)
    };
    fields.end(op)
}

/// A nested transaction that is not decoded yet.
struct Nested {
    part: usize,
    level: usize,
    bytes: Bytes,
}

struct Decoder {
    parts: Vec<Part>,
    nested: VecDeque<Nested>,
    /// Nested transactions that a later field of the same operation replaced.
    replaced: Vec<usize>,
    max_levels: usize,
}

impl Decoder {
    fn run(bytes: Bytes, max_levels: usize) -> Result<Txn, Undecodable> {
        let mut decoder = Decoder {
            parts: vec![Part::default()],
            nested: VecDeque::new(),
            replaced: Vec::new(),
            max_levels,
        };
        decoder.part(0, 1, bytes)?;
        while let Some(Nested { part, level, bytes }) = decoder.nested.pop_front() {
            decoder.part(part, level, bytes)?;
        }
        while let Some(replaced) = decoder.replaced.pop() {
            let part = std::mem::take(&mut decoder.parts[replaced]);
            decoder.replaced.extend(part.operations().filter_map(|op| match op {
                Op::Txn(at) => Some(*at),
                _ => None,
            }));
        }
        Ok(Txn { parts: decoder.parts })
    }

    /// Reads a `TxnRequest` into its part.
    fn part(&mut self, part: usize, level: usize, mut bytes: Bytes) -> Result<(), Undecodable> {
        if self.check_level(level + 2).is_ok() {
            let read = self.parts[part].read_usual_fields(&bytes);
            bytes.advance(read);
        }
        while bytes.has_remaining() {
            let (field, wire_type) = decode_key(&mut bytes)?;
            match field {
                COMPARE => {
                    let mut compare = Compare::default();
                    self.leaf(level + 1, wire_type, &mut compare, &mut bytes)?;
                    self.parts[part].compare.push(compare);
                }
                SUCCESS | FAILURE => {
                    let op = contents(wire_type, &mut bytes)?;
                    let op = self.operation(level + 1, op)?;
                    let part = &mut self.parts[part];
                    if field == SUCCESS { part.success.push(op) } else { part.failure.push(op) }
                }
                _ => skip_field(wire_type, field, &mut bytes, DecodeContext::default())?,
            }
        }
        Ok(())
    }

    /// Reads a `RequestOp`. As in protobuf, the last request wins, and repeated requests of one kind are merged.
    fn operation(&mut self, level: usize, mut bytes: Bytes) -> Result<Op, Undecodable> {
        self.check_level(level)?;
        let mut op = Op::Unknown;
        while bytes.has_remaining() {
            let (field, wire_type) = decode_key(&mut bytes)?;
            match (field, &op) {
                (RANGE, Op::Range(_)) | (PUT, Op::Put(_)) | (DELETE_RANGE, Op::DeleteRange(_)) => {}
                (TXN, Op::Txn(_)) => {}
                (RANGE..=TXN, before) => {
                    if let Op::Txn(at) = before {
                        self.replaced.push(*at);
                    }
                    op = match field {
                        RANGE => Op::Range(RangeRequest::default()),
                        PUT => Op::Put(PutRequest::default()),
                        DELETE_RANGE => Op::DeleteRange(DeleteRangeRequest::default()),
                        _ => {
                            self.parts.push(Part::default());
                            Op::Txn(self.parts.len() - 1)
                        }
                    };
                }
                _ => {
                    skip_field(wire_type, field, &mut bytes, DecodeContext::default())?;
                    continue;
                }
            }
            match &mut op {
                Op::Range(range) => self.leaf(level + 1, wire_type, range, &mut bytes)?,
                Op::Put(put) => self.leaf(level + 1, wire_type, put, &mut bytes)?,
                Op::DeleteRange(delete) => self.leaf(level + 1, wire_type, delete, &mut bytes)?,
                Op::Txn(part) => {
                    self.check_level(level + 1)?;
                    let bytes = contents(wire_type, &mut bytes)?;
                    self.nested.push_back(Nested { part: *part, level: level + 1, bytes });
                }
                Op::Unknown => unreachable!("a known field was just found"),
            }
        }
        Ok(op)
    }

    /// Reads a message that contains no transactions.
    fn leaf<M: prost::Message>(
        &self,
        level: usize,
        wire_type: WireType,
        into: &mut M,
        bytes: &mut Bytes,
    ) -> Result<(), Undecodable> {
        self.check_level(level)?;
        Ok(message::merge(wire_type, into, bytes, DecodeContext::default())?)
    }

    fn check_level(&self, level: usize) -> Result<(), Undecodable> {
        if level > self.max_levels { Err(Undecodable::TooDeep) } else { Ok(()) }
    }
}

fn contents(wire_type: WireType, bytes: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut contents = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut contents, bytes, DecodeContext::default())?;
    Ok(contents)
}
