//! The traits that the member implements for the transport.

use std::fs::File;
use std::io::{self, Read};
use std::pin::Pin;

use net::front::http::{HttpRequest, HttpResponse};
use replication::Message;

use crate::codec::SnapshotHeader;

/// Receives input from peers (etcd: `rafthttp.Raft`).
pub trait Raft: Send + Sync {
    /// Delivers valid messages addressed to this member, all those of one read together. Must not block, but may send.
    /// Returns how many were dropped.
    fn deliver(&self, messages: Vec<Message>) -> usize;

    /// Reports that messages to `member` were lost, possibly inside [`Peers::queue`](crate::Peers::queue). Must not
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
