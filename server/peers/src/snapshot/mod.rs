//! `POST /raft/snapshot`: a length (`u64`, big-endian), `MsgSnap`, and the database up to the end of the body.
//!
//! Other threads produce and store the database, with a few chunks buffered between them and the connection. No shared
//! thread waits for the link: the sender writes in steps (`send.rs`), and the receiver has a thread of its own, or
//! else a file (`receive.rs`). An interrupted body is never terminated normally, because nothing else shows the receiver
//! that it is incomplete.
//!
//! If the peer accepts compression, the body is a series of zstd frames with checksums: one for each chunk, and more
//! around secrets. If etcd received such a body, it would read an invalid length and reject it.
//!
//! A transfer has no time limit and no minimum rate. The receiver gives up after a long silence, and the sender as
//! `stall::watch` describes.

mod compressor;
mod producer;
mod receive;
mod reception;
mod send;
mod stall;

pub(crate) use receive::receive;
pub(crate) use reception::CurrentReception;
pub use send::SnapshotSink;
pub(crate) use send::send_in_steps;

pub(crate) const PATH: &str = "/raft/snapshot";
/// Only Graven has it.
pub(crate) const PROGRESS_PATH: &str = "/raft/snapshot/progress";

/// Chunks buffered between a thread and the connection. They cover one read of the sender's disk, which has 2 MiB.
const MAX_BUFFERED_CHUNKS: usize = 16;

/// The form of a snapshot's database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotForm {
    /// etcd's file format.
    Etcd,
    /// This member's stored form.
    Stored,
    /// The same, if most values are compressed. It has its own checksums, so it is sent as it is.
    StoredCompressed,
}
