//! What the transport asks of the member behind it.

use std::io::{self, Read};
use std::pin::Pin;

use front::http::{HttpAnswer, HttpRequest};
use replication::Message;

use crate::codec::SnapshotHead;

/// Where what peers send goes.
pub trait Raft: Send + Sync {
    /// Messages that are well formed and meant for this member. Must not wait; returns how many found no room.
    fn deliver(&self, messages: Vec<Message>) -> usize;

    /// Messages to this member were lost. Must not wait.
    fn unreachable(&self, member: u64);

    /// Takes a snapshot: one at a time, on a thread of its own, for as long as it takes. Reading fails, and does not just
    /// end, if the sender breaks off. The sender is told the outcome.
    fn receive(&self, head: SnapshotHead, database: &mut dyn Read) -> io::Result<()>;
}

/// An answer in the making.
pub type Page = Pin<Box<dyn Future<Output = HttpAnswer> + Send>>;

/// Everything on the peer URLs outside `/raft`.
pub trait Pages: Send + Sync {
    /// Runs on the thread that carries raft's messages, so it must never block. Dropped if the caller hangs up.
    fn page(&self, request: HttpRequest) -> Page;
}
