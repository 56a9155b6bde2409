//! etcd's protocol between members: streams, pipeline, snapshots, probes. HTTP/1.1 on the peer URLs.
//!
//! ```text
//!                  outlet.rs    the answer to the peer's GET /raft/stream/..  ->
//!   Peers      ->  pipeline.rs  POST /raft, while the peer has no stream open ->
//!                  snapshot/    POST /raft/snapshot                           ->   peer
//!   Raft       <-  reader.rs    the answer to our GET /raft/stream/..         <-
//!   Raft, Pages <- server.rs -> routes.rs -> admission.rs                     <-
//! ```
//!
//! Streams run backwards: who wants to receive asks, and the other writes into an answer that never ends. There are two to
//! each peer, so that a heartbeat never waits behind entries.
//!
//! - Cluster, versions and sender are checked before a body is read; lengths before memory is taken (`codec/`).
//! - Every queue is bounded. What does not fit is dropped, counted, and raft is told: it sends again.
//! - Nothing is sent twice, for a forwarded proposal would be applied twice.
//! - Whatever a peer sends costs it at most a connection (`refusals.rs`). Only "you were removed", said by a member of the
//!   same cluster, reaches further.
//!
//! One thread, `graven-peers`, has all connections. This crate does not know what entries or snapshots hold.

mod admission;
mod body;
mod client;
mod codec;
mod dial;
mod error;
mod headers;
mod meters;
mod outlet;
mod peer;
mod pipeline;
mod probe;
mod reader;
mod refusals;
mod roster;
mod routes;
mod seams;
mod server;
mod snapshot;
#[cfg(test)]
mod tests;
mod transport;
mod url;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use client::{Answer, Client, Request};
pub use codec::{Decoder, Encoder, Malformed, SnapshotHead, StreamKind};
pub use dial::Dialing;
pub use error::Error;
pub use meters::{Meters, SnapshotMeters};
pub use seams::{Page, Pages, Raft};
pub use transport::{Options, Peers};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
