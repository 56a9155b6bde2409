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

mod admission;
mod body;
mod client;
mod codec;
mod dial;
mod error;
mod handlers;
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
mod transport;

use base::threads::lock;
pub use client::{Client, Contact, Request, Response};
pub use codec::{DecodeError, Decoder, Encoder, SnapshotHeader, StreamKind};
pub use dial::DialOptions;
pub use error::Error;
pub use handlers::{HttpFuture, HttpHandler, Raft};
pub use metrics::{Metrics, SnapshotMetrics};
pub use options::{Options, StreamCompression};
pub use server::pages::{PageServer, serve_pages};
pub use snapshot::{SnapshotForm, SnapshotSink};
pub use transport::Peers;
