//! Collects the responses of a transaction's operations.
//!
//! The response of a nested transaction has a length prefix, and so has each enclosing one. Writing them in place would
//! move the inner bytes once for each level. So the responses of operations are stored back to back, with marks where
//! nested transactions begin and end, and are wrapped at the end with one copy each.

use bytes::{BufMut, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::kv::{Failure, RESPONSES, SUCCEEDED, TXN_HEADER};
use crate::wire;

// Field of ResponseOp.
const RESPONSE_TXN: u32 = 4;

#[derive(Default)]
pub(super) struct Responses {
    bytes: BytesMut,
    marks: Vec<Mark>,
}

/// The beginning or end of a nested transaction's responses.
struct Mark {
    at: usize,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Begin {
        succeeded: bool,
        /// The length of the `TxnResponse`; set by `measure`.
        length: usize,
    },
    End,
}

impl Responses {
    /// Bytes so far, without the envelopes of nested transactions.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Wraps the message that `body` appends in a `ResponseOp`.
    pub(super) fn response(
        &mut self,
        field: u32,
        body: impl FnOnce(&mut BytesMut) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        wire::nested(&mut self.bytes, RESPONSES, |out| wire::nested(out, field, body))
    }

    /// Starts a nested transaction, which lasts until its `end`.
    pub(super) fn begin(&mut self, succeeded: bool) {
        self.marks.push(Mark { at: self.bytes.len(), kind: Kind::Begin { succeeded, length: 0 } });
    }

    pub(super) fn end(&mut self) {
        self.marks.push(Mark { at: self.bytes.len(), kind: Kind::End });
    }

    /// Appends the field `responses` of the outermost `TxnResponse`.
    pub(super) fn append_to(mut self, out: &mut BytesMut) {
        self.measure();
        let mut done = 0;
        for mark in &self.marks {
            out.extend_from_slice(&self.bytes[done..mark.at]);
            done = mark.at;
            if let Kind::Begin { succeeded, length } = mark.kind {
                encode_key(RESPONSES, WireType::LengthDelimited, out);
                encode_varint(wire::bytes_len(length) as u64, out);
                encode_key(RESPONSE_TXN, WireType::LengthDelimited, out);
                encode_varint(length as u64, out);
                // An empty header.
                encode_key(TXN_HEADER, WireType::LengthDelimited, out);
                out.put_u8(0);
                wire::bool(out, SUCCEEDED, succeeded);
            }
        }
        out.extend_from_slice(&self.bytes[done..]);
    }

    /// Computes the length of every nested `TxnResponse`.
    fn measure(&mut self) {
        let mut open: Vec<(usize, usize)> = Vec::new();
        let mut done = 0;
        for at in 0..self.marks.len() {
            let mark = &self.marks[at];
            if let Some((_, length)) = open.last_mut() {
                *length += mark.at - done;
            }
            done = mark.at;
            match mark.kind {
                Kind::Begin { succeeded, .. } => {
                    const EMPTY_HEADER: usize = 2;
                    open.push((at, EMPTY_HEADER + wire::int64_len(SUCCEEDED, i64::from(succeeded))));
                }
                Kind::End => {
                    let (begin, whole) = open.pop().expect("the operation has begun");
                    if let Kind::Begin { length, .. } = &mut self.marks[begin].kind {
                        *length = whole;
                    }
                    if let Some((_, length)) = open.last_mut() {
                        *length += wire::bytes_len(wire::bytes_len(whole));
                    }
                }
            }
        }
    }
}
