//! `raftpb` messages and their framing, without I/O.
//!
//! The raft-rs decoder never sees a peer's bytes: its fields from 13 on differ from etcd's, and it has no limits. This
//! decoder allocates only for bytes that have arrived, never for a declared length or count.

mod blocks;
mod fields;
pub(crate) mod message;
mod snapshot_header;
mod stream;

pub(crate) use blocks::{BlockDecoder, BlockEncoder};
use bytes::{Bytes, BytesMut};
pub use snapshot_header::SnapshotHeader;
pub use stream::{Decoder, Encoder, StreamKind};

/// Per message. Even empty entries, which take ten times their size in memory, cannot reach this within etcd's 1 MiB.
const MAX_ENTRIES: usize = 1 << 18;

/// The destination of an encoded message.
pub(crate) trait Output {
    /// The buffer at the end of the output.
    fn buffer(&mut self) -> &mut BytesMut;

    /// Appends an entry's data, which need not be copied.
    fn put_data(&mut self, data: &Bytes);
}

impl Output for BytesMut {
    fn buffer(&mut self) -> &mut BytesMut {
        self
    }

    fn put_data(&mut self, data: &Bytes) {
        self.extend_from_slice(data);
    }
}

/// A violation of the wire protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A length or a count exceeds its limit.
    #[error("size {size} exceeds the limit of {limit}")]
    TooLarge {
        /// The declared size.
        size: u64,
        /// The limit.
        limit: usize,
    },
    /// Invalid or truncated protobuf.
    #[error("garbled or truncated message")]
    Garbled,
    /// An unknown or local message type. Later frames can still be read.
    #[error("unexpected message type {0}")]
    MessageKind(u64),
    /// A joint consensus entry, or an unknown type.
    #[error("unsupported entry type {0}")]
    EntryKind(u64),
    /// An unknown frame type on the `msgapp` stream.
    #[error("unknown frame type {0}")]
    FrameKind(u8),
    /// Fields that contradict each other.
    #[error("{0}")]
    Contradiction(&'static str),
}

pub(crate) fn check_size(size: u64, limit: usize) -> Result<usize, DecodeError> {
    usize::try_from(size).ok().filter(|size| *size <= limit).ok_or(DecodeError::TooLarge { size, limit })
}
