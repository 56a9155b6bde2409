//! The response to a simple write: a few numbers, which any thread can encode after the write is applied.

use bytes::{Bytes, BytesMut};
use grpc::framing;
use grpc::header::Header;
use prost::encoding::WireType;

use super::txn::RESPONSE_PUT;
use crate::kv::{Operation, RESPONSES, SUCCEEDED};
use crate::wire;

/// The size of a put's response within that of a transaction: three messages around a revision.
pub(super) const MAX_PUT_RESPONSE_BYTES: usize = 3 * 2 + 1 + 10;

/// The result of [`StateMachine::apply_simple`](super::StateMachine::apply_simple).
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct SimpleResponse {
    pub(super) header: Header,
    pub(super) kind: ResponseKind,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ResponseKind {
    Put,
    Txn { succeeded: bool, puts: usize },
}

impl SimpleResponse {
    /// The kind of the request.
    #[inline]
    pub fn operation(&self) -> Operation {
        match self.kind {
            ResponseKind::Put => Operation::Put,
            ResponseKind::Txn { .. } => Operation::Txn,
        }
    }

    /// The header, if the message has no other field.
    #[inline]
    pub fn only_header(&self) -> Option<Header> {
        matches!(self.kind, ResponseKind::Put).then_some(self.header)
    }

    /// The message with gRPC's prefix.
    pub fn encode(&self, arena: &mut BytesMut) -> Bytes {
        framing::begin(arena);
        arena.extend_from_slice(&self.header.encode());
        if let ResponseKind::Txn { succeeded, puts } = self.kind {
            wire::bool(arena, SUCCEEDED, succeeded);
            let put = Header { revision: self.header.revision, ..Header::default() }.encode();
            let key = |field: u32| (field << 3 | WireType::LengthDelimited as u32) as u8;
            let length = put.len() as u8;
            let envelope = [key(RESPONSES), length + 2, key(RESPONSE_PUT), length];
            for _ in 0..puts {
                arena.extend_from_slice(&envelope);
                arena.extend_from_slice(&put);
            }
        }
        framing::finish(arena, 0)
    }
}
