//! Collects the responses of a transaction's operations.
//!
//! The response of a nested transaction has a length prefix, and so has each enclosing one. Writing them in place would
//! move the inner bytes once for each level. So the responses of operations are stored back to back, with marks where
//! nested transactions begin and end, and are wrapped at the end with one copy each.

use bytes::{BufMut, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::kv::{RESPONSES, SUCCEEDED, TXN_HEADER};
use crate::wire;

// Field of ResponseOp.
const RESPONSE_TXN: u32 = 4;

/// The size of a nested transaction's header: a key, and a length of zero.
const EMPTY_HEADER_BYTES: usize = 2;

#[derive(Default)]
pub(super) struct Responses {
    bytes: BytesMut,
    marks: Vec<Mark>,
}

/// The beginning or end of a nested transaction's responses.
struct Mark {
    /// The position in [`Responses::bytes`].
    offset: usize,
    kind: MarkKind,
}

#[derive(Clone, Copy)]
enum MarkKind {
    Begin {
        succeeded: bool,
        /// The length of the `TxnResponse`; set by `measure`.
        length: usize,
    },
    End,
}

/// A nested transaction whose end `measure` has not reached.
struct OpenTxn {
    /// The index of the mark at its beginning.
    begin: usize,
    /// The length of its `TxnResponse` so far.
    length: usize,
}

impl Responses {
    /// Bytes so far, without the envelopes of nested transactions.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Wraps the message that `body` appends in a `ResponseOp`.
    pub(super) fn response<E>(
        &mut self,
        field: u32,
        body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), E> {
        wire::nested(&mut self.bytes, RESPONSES, |out| wire::nested(out, field, body))
    }

    /// Starts a nested transaction, which lasts until its `end`.
    pub(super) fn begin(&mut self, succeeded: bool) {
        self.marks.push(Mark { offset: self.bytes.len(), kind: MarkKind::Begin { succeeded, length: 0 } });
    }

    pub(super) fn end(&mut self) {
        self.marks.push(Mark { offset: self.bytes.len(), kind: MarkKind::End });
    }

    /// Appends the field `responses` of the outermost `TxnResponse`.
    pub(super) fn append_to(mut self, out: &mut BytesMut) {
        self.measure();

        let mut copied = 0;
        for mark in &self.marks {
            out.extend_from_slice(&self.bytes[copied..mark.offset]);
            copied = mark.offset;
            if let MarkKind::Begin { succeeded, length } = mark.kind {
                // The `ResponseOp`, and the `TxnResponse` within it.
                encode_key(RESPONSES, WireType::LengthDelimited, out);
                encode_varint(api::bytes_len(length) as u64, out);
                encode_key(RESPONSE_TXN, WireType::LengthDelimited, out);
                encode_varint(length as u64, out);
                // An empty header.
                encode_key(TXN_HEADER, WireType::LengthDelimited, out);
                out.put_u8(0);
                wire::bool(out, SUCCEEDED, succeeded);
            }
        }
        out.extend_from_slice(&self.bytes[copied..]);
    }

    /// Computes the length of every nested `TxnResponse`.
    fn measure(&mut self) {
        let mut open: Vec<OpenTxn> = Vec::new();
        let mut measured = 0;
        for index in 0..self.marks.len() {
            let Mark { offset, kind } = self.marks[index];

            // The responses since the previous mark belong to the innermost open transaction.
            if let Some(innermost) = open.last_mut() {
                innermost.length += offset - measured;
            }
            measured = offset;

            match kind {
                MarkKind::Begin { succeeded, .. } => {
                    let length = EMPTY_HEADER_BYTES + wire::int64_len(SUCCEEDED, i64::from(succeeded));
                    open.push(OpenTxn { begin: index, length });
                }
                MarkKind::End => {
                    let ended = open.pop().expect("the operation has begun");
                    if let MarkKind::Begin { length, .. } = &mut self.marks[ended.begin].kind {
                        *length = ended.length;
                    }
                    if let Some(parent) = open.last_mut() {
                        let response_op_bytes = api::bytes_len(ended.length);
                        parent.length += api::bytes_len(response_op_bytes);
                    }
                }
            }
        }
    }
}
