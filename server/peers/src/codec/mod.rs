//! `raftpb` and the frames around it, without I/O.
//!
//! raft-rs has a decoder too, and never sees a peer's bytes: its fields from 13 on mean other things than etcd's, and it
//! knows no bounds. Here memory is taken for bytes that have arrived, never for a length or a count that was announced.

mod fields;
mod head;
pub(crate) mod message;
mod stream;

pub use head::SnapshotHead;
pub use stream::{Decoder, Encoder, StreamKind};

/// In one message. etcd's 1 MiB holds fewer even of empty ones, each of which takes ten times its bytes in memory.
const ENTRIES_MAX: usize = 1 << 18;

/// What the protocol does not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// A length or a count.
    #[error("size {size} exceeds the limit of {limit}")]
    TooLarge {
        /// As it was announced.
        size: u64,
        /// What is taken.
        limit: usize,
    },
    /// Not protobuf, or cut short.
    #[error("garbled or truncated message")]
    Garbled,
    /// Unknown, or only used within a member. The frames after it can still be read.
    #[error("unexpected message type {0}")]
    MessageKind(u64),
    /// Joint consensus, or unknown.
    #[error("unsupported entry type {0}")]
    EntryKind(u64),
    /// On the stream for entries.
    #[error("unknown frame type {0}")]
    FrameKind(u8),
    /// Parts that don't go together.
    #[error("{0}")]
    Contradiction(&'static str),
}

pub(crate) fn within(size: u64, limit: usize) -> Result<usize, Malformed> {
    usize::try_from(size).ok().filter(|size| *size <= limit).ok_or(Malformed::TooLarge { size, limit })
}
