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
use api::{DecodeFlat, Fields, Rejection};
use bytes::{Buf, Bytes};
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

impl Op {
    /// Its field in `RequestOp`.
    fn field(&self) -> Option<u32> {
        match self {
            Op::Range(_) => Some(RANGE),
            Op::Put(_) => Some(PUT),
            Op::DeleteRange(_) => Some(DELETE_RANGE),
            Op::Txn(_) => Some(TXN),
            Op::Unknown => None,
        }
    }
}

/// The maximum nesting of messages, including the request itself, as in Go's decoder.
pub(super) const MAX_LEVELS: usize = 10_000;

impl Txn {
    /// Decodes a client's request.
    pub fn decode_request(bytes: Bytes) -> Result<Txn, Rejection> {
        Decoder::run(bytes, MAX_LEVELS)
    }

    /// Decodes a committed `TxnRequest`, which must be applied at any depth.
    pub fn decode_committed(bytes: Bytes) -> Result<Txn, Rejection> {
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
        let delete = fields.bytes(DELETE_RANGE)?;
        Op::DeleteRange(DeleteRangeRequest::decode_part(request, delete).ok()?)
    };
    fields.end(op)
}

/// A nested transaction that is not decoded yet.
struct Nested {
    /// The index of the part that it fills.
    part: usize,
    /// Its depth in messages. The request has level 1.
    level: usize,
    bytes: Bytes,
}

/// Decodes a transaction breadth first, with a queue in place of recursion.
struct Decoder {
    parts: Vec<Part>,
    nested: VecDeque<Nested>,
    /// Nested transactions that a later field of the same operation replaced.
    replaced: Vec<usize>,
    max_levels: usize,
}

impl Decoder {
    fn run(bytes: Bytes, max_levels: usize) -> Result<Txn, Rejection> {
        let mut decoder = Decoder {
            parts: vec![Part::default()],
            nested: VecDeque::new(),
            replaced: Vec::new(),
            max_levels,
        };
        decoder.read_part(0, 1, bytes)?;
        while let Some(Nested { part, level, bytes }) = decoder.nested.pop_front() {
            decoder.read_part(part, level, bytes)?;
        }
        decoder.clear_replaced_parts();
        Ok(Txn { parts: decoder.parts })
    }

    /// Empties the replaced transactions and all that are nested in them, so that [`Txn::operations`] does not find
    /// their operations. The parts stay in the list, because other parts are referred to by their index.
    fn clear_replaced_parts(&mut self) {
        while let Some(index) = self.replaced.pop() {
            let part = std::mem::take(&mut self.parts[index]);
            for op in part.operations() {
                if let Op::Txn(nested) = op {
                    self.replaced.push(*nested);
                }
            }
        }
    }

    /// Reads a `TxnRequest` into its part.
    fn read_part(&mut self, part: usize, level: usize, mut bytes: Bytes) -> Result<(), Rejection> {
        // The fast reader checks no levels, and goes two deeper: into a `RequestOp`, and into its request.
        if self.check_level(level + 2).is_ok() {
            let read = self.parts[part].read_usual_fields(&bytes);
            bytes.advance(read);
        }

        while bytes.has_remaining() {
            let (field, wire_type) = decode_key(&mut bytes)?;
            match field {
                COMPARE => {
                    let mut compare = Compare::default();
                    self.read_leaf(level + 1, wire_type, &mut compare, &mut bytes)?;
                    self.parts[part].compare.push(compare);
                }
                SUCCESS | FAILURE => {
                    let encoded = take_contents(wire_type, &mut bytes)?;
                    let op = self.read_operation(level + 1, encoded)?;
                    let part = &mut self.parts[part];
                    let branch = if field == SUCCESS { &mut part.success } else { &mut part.failure };
                    branch.push(op);
                }
                _ => skip_field(wire_type, field, &mut bytes, DecodeContext::default())?,
            }
        }
        Ok(())
    }

    /// Reads a `RequestOp`. As in protobuf, the last request wins, and repeated requests of one kind are merged.
    fn read_operation(&mut self, level: usize, mut bytes: Bytes) -> Result<Op, Rejection> {
        self.check_level(level)?;
        let mut op = Op::Unknown;
        while bytes.has_remaining() {
            let (field, wire_type) = decode_key(&mut bytes)?;
            if !matches!(field, RANGE | PUT | DELETE_RANGE | TXN) {
                skip_field(wire_type, field, &mut bytes, DecodeContext::default())?;
                continue;
            }

            if op.field() != Some(field) {
                if let Op::Txn(part) = op {
                    self.replaced.push(part);
                }
                op = self.empty_operation(field);
            }

            match &mut op {
                Op::Range(range) => self.read_leaf(level + 1, wire_type, range, &mut bytes)?,
                Op::Put(put) => self.read_leaf(level + 1, wire_type, put, &mut bytes)?,
                Op::DeleteRange(delete) => self.read_leaf(level + 1, wire_type, delete, &mut bytes)?,
                Op::Txn(part) => {
                    self.check_level(level + 1)?;
                    let bytes = take_contents(wire_type, &mut bytes)?;
                    self.nested.push_back(Nested { part: *part, level: level + 1, bytes });
                }
                Op::Unknown => unreachable!("a known field was just found"),
            }
        }
        Ok(op)
    }

    /// The default request for a field of `RequestOp`. A transaction gets a new part.
    fn empty_operation(&mut self, field: u32) -> Op {
        match field {
            RANGE => Op::Range(RangeRequest::default()),
            PUT => Op::Put(PutRequest::default()),
            DELETE_RANGE => Op::DeleteRange(DeleteRangeRequest::default()),
            TXN => {
                self.parts.push(Part::default());
                Op::Txn(self.parts.len() - 1)
            }
            _ => Op::Unknown,
        }
    }

    /// Reads a message that contains no transactions.
    fn read_leaf<M: prost::Message>(
        &self,
        level: usize,
        wire_type: WireType,
        into: &mut M,
        bytes: &mut Bytes,
    ) -> Result<(), Rejection> {
        self.check_level(level)?;
        Ok(message::merge(wire_type, into, bytes, DecodeContext::default())?)
    }

    fn check_level(&self, level: usize) -> Result<(), Rejection> {
        if level > self.max_levels { Err(Rejection::TooDeep) } else { Ok(()) }
    }
}

/// Takes the contents of a length-delimited field.
fn take_contents(wire_type: WireType, bytes: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut contents = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut contents, bytes, DecodeContext::default())?;
    Ok(contents)
}
