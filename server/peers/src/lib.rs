//! etcd's peer protocol (`rafthttp`): streams, pipeline, snapshots and probes, over HTTP/1.1 on the peer URLs.
//!
//! ```text
//!                    stream_writer/     the response to the peer's GET /raft/stream/..  ->
//!   Peers        ->  tasks/mod.rs  POST /raft, while the peer has no stream open   ->
//!                    snapshot/          POST /raft/snapshot                             ->  peer
//!   Raft         <-  tasks/reader.rs    the response to our GET /raft/stream/..         <-
//!   Raft, HttpHandler <- server/        the peer's requests                             <-
//! ```
//!
//! The receiver opens a stream, and the sender writes into a response that never ends. Each peer has two streams, so
//! that a heartbeat never waits behind entries.
//!
//! - Cluster, versions and sender are checked before a body is read, and lengths before memory is allocated (`codec/`).
//! - Every queue is bounded. Excess messages are dropped, counted, and reported to raft, which retries.
//! - Only one process at a time may send messages with a member's ID (`transport.rs`).
//! - No message is sent twice, because a forwarded proposal would be applied twice.
//! - Bad input costs a peer at most its connection (`rejection.rs`). The only exception is a "removed member" response
//!   from the same cluster.
//!
//! Raft sends in two steps, and holds its lock only for the first, [`Peers::queue`]. The thread that then flushes
//! writes to the stream's socket itself (`stream_writer/`). One thread, `graven-peers`, writes what is left and does
//! all other I/O. It holds no lock while it calls [`Raft`], so raft may run and send inside those calls.
//!
//! This crate does not know the contents of entries or snapshots.

mod body;
mod client;
mod codec;
mod dial;
mod error;
mod headers;
mod metrics;
mod options;
mod peer;
mod rejection;
mod server;
mod shared;
mod snapshot;
mod stream_reader;
mod stream_writer;
mod tasks;
#[cfg(test)]
mod tests;
mod timeouts;
mod transport;

use std::fs::File;
use std::io::{self, Read};
use std::pin::Pin;

use base::threads::lock;
pub use client::{Client, Contact, Request, Response};
pub use codec::{DecodeError, Decoder, Encoder, SnapshotHeader, StreamKind};
pub use dial::DialOptions;
pub use error::Error;
pub use metrics::{Metrics, SnapshotMetrics};
use net::front::http::{HttpRequest, HttpResponse};
pub use options::{Options, StreamCompression};
use replication::Message;
pub use server::{PageServer, serve_pages};
pub use snapshot::{SnapshotForm, SnapshotSink};
pub use transport::Peers;

/// Receives input from peers (etcd: `rafthttp.Raft`).
pub trait Raft: Send + Sync {
    /// Delivers valid messages addressed to this member, all those of one read together. Must not block, but may send.
    /// Returns how many were dropped.
    fn deliver(&self, messages: Vec<Message>) -> usize;

    /// Reports that messages to `member` were lost, possibly inside [`Peers::queue`]. Must not
    /// block.
    fn unreachable(&self, member: u64);

    /// Reports that the process of `member` seems to have ended: its connections were closed, and it accepts no new
    /// one. Repeated while that lasts. Must not block.
    fn gone(&self, _member: u64) {}

    /// Stores a snapshot. Runs on its own thread, one at a time, and may block. If the sender disconnects, reading
    /// fails instead of returning EOF. The sender gets the result.
    fn receive(&self, head: SnapshotHeader, database: &mut dyn Read) -> io::Result<()>;

    /// Creates a file without a name. If no thread can start for [`Raft::receive`], the snapshot arrives in this file,
    /// and a shared thread reads it from there. May block.
    fn create_spool(&self) -> io::Result<File> {
        Err(io::Error::other("cannot start a thread for the snapshot"))
    }
}

/// The future of an HTTP response.
pub type HttpFuture = Pin<Box<dyn Future<Output = HttpResponse> + Send>>;

/// Handles all requests to the peer URLs outside `/raft`.
pub trait HttpHandler: Send + Sync {
    /// Must not block, because it runs on the raft message thread. The future is dropped if the client disconnects.
    fn page(&self, request: HttpRequest) -> HttpFuture;
}
