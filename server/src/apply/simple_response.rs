//! The response to a simple write: a few numbers, which any thread can encode after the write is applied.

use bytes::{Bytes, BytesMut};
use prost::encoding::WireType;
use server_base::grpc::framing;
use server_base::grpc::header::Header;
use state::apply::SimpleResult;
use state::kv::Operation;

use super::responses::RESPONSE_PUT;
use crate::kv::{RESPONSES, SUCCEEDED};
use crate::wire;

/// A field's key and the length of a short message take one byte each.
const KEY_AND_LENGTH_BYTES: u8 = 2;
/// A field's key, and the longest varint.
const MAX_REVISION_BYTES: usize = 1 + 10;

/// The size of a put's response within that of a transaction: a revision, inside a `ResponseHeader`, a `PutResponse`
/// and a `ResponseOp`.
pub(super) const MAX_PUT_RESPONSE_BYTES: usize = 3 * KEY_AND_LENGTH_BYTES as usize + MAX_REVISION_BYTES;

/// The result of [`StateMachine::apply_simple`](state::apply::StateMachine::apply_simple).
#[derive(Clone, Copy, Debug)]
pub(super) struct SimpleResponse {
    pub(super) header: Header,
    pub(super) result: SimpleResult,
}

impl SimpleResponse {
    /// The kind of the request.
    #[inline]
    pub(super) fn operation(&self) -> Operation {
        match self.result {
            SimpleResult::Put => Operation::Put,
            SimpleResult::Txn { .. } => Operation::Txn,
        }
    }

    /// The header, if the message has no other field.
    #[inline]
    pub(super) fn only_header(&self) -> Option<Header> {
        match self.result {
            SimpleResult::Put => Some(self.header),
            SimpleResult::Txn { .. } => None,
        }
    }

    /// The message with gRPC's prefix.
    pub(super) fn encode(&self, arena: &mut BytesMut) -> Bytes {
        framing::begin(arena);
        arena.extend_from_slice(&self.header.encode());
        if let SimpleResult::Txn { succeeded, puts } = self.result {
            wire::bool(arena, SUCCEEDED, succeeded);
            append_put_responses(arena, self.header.revision, puts);
        }
        framing::finish(arena, 0)
    }
}

/// Appends the `ResponseOp` of each put of a transaction. They are all the same, because each has only the revision.
#[inline]
fn append_put_responses(arena: &mut BytesMut, revision: i64, puts: usize) {
    let put_response = Header { revision, ..Header::default() }.encode();
    let put_length = put_response.len() as u8;
    let op_length = put_length + KEY_AND_LENGTH_BYTES;
    let envelope = [message_key(RESPONSES), op_length, message_key(RESPONSE_PUT), put_length];
    for _ in 0..puts {
        arena.extend_from_slice(&envelope);
        arena.extend_from_slice(&put_response);
    }
}

/// The key of a message field with a number below 16.
const fn message_key(field: u32) -> u8 {
    (field << 3 | WireType::LengthDelimited as u32) as u8
}
