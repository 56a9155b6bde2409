//! The transport's public handle.

mod duplicate;

use std::hash::{BuildHasher as _, RandomState};
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use net::front::loops::Listener;
use replication::{Flush, Message, MessageKind};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use self::duplicate::find_duplicate;
use crate::client::{Client, Request, Response};
use crate::codec::SnapshotHeader;
use crate::error::Error;
use crate::headers::{self, hex};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::peer::PeerKind;
use crate::rejection::LogLimiter;
use crate::server::Server;
use crate::shared::TransportState;
use crate::{HttpHandler, Raft, lock, snapshot, tasks};

/// The transport of one member. Cheap to clone; it runs until [`Peers::stop`].
#[derive(Clone)]
pub struct Peers(Arc<TransportState>);

impl Peers {
    /// Creates a transport without peers.
    pub fn new(client: Client, options: Options, metrics: Metrics) -> Peers {
        Peers(Arc::new(TransportState {
            unflushed: Mutex::default(),
            client,
            label: hex(options.member_id),
            process: format!(
                "{:x}-{:016x}",
                options.member_id,
                RandomState::new().hash_one(SystemTime::now())
            ),
            options,
            metrics,
            has_witness: Default::default(),
            membership: Mutex::default(),
            log_limiter: LogLimiter::default(),
            raft: watch::Sender::new(None),
            removed: watch::Sender::new(false),
            rejected_as_duplicate: Notify::new(),
            tasks: Mutex::new(Some(JoinSet::new())),
        }))
    }

    /// Adds or updates members with their peer URLs, and removes the IDs in `removed`. A member stays until it is
    /// removed explicitly, because a joining member knows more peers than the start of its log does.
    pub fn set_members(&self, members: Vec<(u64, Vec<String>)>, removed: &[u64]) {
        let start = |id, urls| tasks::start_peer(&self.0, id, urls, PeerKind::Member);
        lock(&self.0.membership).set(self.0.options.member_id, members, removed, start);
    }

    /// While the cluster has a witness, peers that cannot run beside one are rejected.
    pub fn set_has_witness(&self, has_witness: bool) {
        self.0.has_witness.store(has_witness, Ordering::Relaxed);
    }

    /// Starts serving the listeners, and requests the peers' streams.
    pub fn serve(&self, listeners: Vec<Listener>, raft: Arc<dyn Raft>, handler: Arc<dyn HttpHandler>) {
        self.0.raft.send_replace(Some(Arc::clone(&raft)));
        let server = Arc::new(Server::new(Arc::clone(&self.0), raft, handler));
        for listener in listeners {
            self.0.spawn(Arc::clone(&server).accept(listener));
        }
    }

    /// Calls `then` once a peer reports that this member was removed from the cluster. It must not block.
    pub fn on_removed(&self, then: impl FnOnce() + Send + 'static) {
        let mut removed = self.0.removed.subscribe();
        self.0.spawn(async move {
            if removed.wait_for(|removed| *removed).await.is_ok() {
                then();
            }
        });
    }

    /// Calls `then` with a peer URL of this member, once another process with its ID is found there. It must not block.
    pub fn on_duplicate(&self, then: impl FnOnce(String) + Send + 'static) {
        let found = find_duplicate(self.clone());
        self.0.spawn(async move { then(found.await.to_string()) });
    }

    /// Makes `request` ask its receiver for what [`Peers::is_from_duplicate`] needs.
    pub fn with_process(&self, request: Request) -> Request {
        request.header(headers::PROCESS, &self.0.process)
    }

    /// Whether another process with this member's ID has sent `response`. `None` if it lacks the header, like etcd's.
    pub fn is_from_duplicate(&self, response: &Response) -> Option<bool> {
        let process = response.header(headers::PROCESS)?;
        let has_same_id = process.split_once('-').is_some_and(|(member, _)| member == self.0.label);
        Some(
            has_same_id
                && process != self.0.process
                && response.cluster_id() == Some(self.0.options.cluster_id),
        )
    }

    /// Since when the stream from this peer has been open.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        lock(&self.0.membership).member(id)?.active_since()
    }

    /// This member's ID.
    pub fn member_id(&self) -> u64 {
        self.0.options.member_id
    }

    /// Sends a request to the member's last working URL, then to its others. `timeout` applies to each attempt.
    pub async fn request(&self, id: u64, request: &Request, timeout: Duration) -> Result<Response, Error> {
        let peer = lock(&self.0.membership).member(id).ok_or(Error::Stopped)?;
        let attempt = || peer.at_url(|url| self.0.client.request_at(url, request.clone(), timeout));
        for _ in 1..peer.urls().len() {
            if let Ok(response) = attempt().await {
                return Ok(response);
            }
        }
        attempt().await
    }

    /// The client, for requests to URLs that are not known members.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Whether a connected peer has named the same stored form as this member.
    pub fn accepts_stored_form(&self, id: u64) -> bool {
        let peer = lock(&self.0.membership).member(id);
        peer.is_some_and(|peer| peer.accepts_stored_form())
    }

    /// Whether this member has an [`Options::stored_form`].
    pub fn has_stored_form(&self) -> bool {
        self.0.options.stored_form.is_some()
    }

    /// Sends a snapshot, and resolves when the peer has stored it. It holds no thread while it waits for the peer. The
    /// future of `database` is polled on the threads for long jobs, and returns its sink at the end. It must wait for
    /// nothing, and yield after about every 128 KiB. Its writes fail if the receiver is gone or makes no progress.
    pub async fn send_snapshot_in_steps<F, E>(
        &self,
        head: &SnapshotHeader,
        form: snapshot::SnapshotForm,
        database: impl FnOnce(snapshot::SnapshotSink) -> F + Send + 'static,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<snapshot::SnapshotSink, E>> + Send + 'static,
        E: From<Error> + Send + 'static,
    {
        snapshot::send_in_steps(&self.0, head, form, database).await
    }

    /// Closes all listeners and connections, and waits for that. Must not be called from a task of the client.
    pub fn stop(&self) {
        let Some(mut tasks) = lock(&self.0.tasks).take() else { return };
        let _ = self.0.client.wait_for(async move { tasks.shutdown().await });
        let membership = mem::take(&mut *lock(&self.0.membership));
        membership.stop();
        self.0.raft.send_replace(None);
    }

    /// Fixes the order of the messages; [`Flush::flush`] must follow. Neither blocks, and both may be called from any
    /// thread or runtime, also inside [`Raft::deliver`]. Drops are reported to [`Raft::unreachable`] before this returns.
    pub fn queue(&self, mut messages: Vec<Message>) {
        if messages.iter().any(|message| message.kind == MessageKind::Heartbeat) {
            lock(&self.0.membership).record_heartbeat();
        }
        while let Some(to) = messages.first().map(|message| message.to) {
            let peer = lock(&self.0.membership).any_peer(to);
            match peer.map(|peer| peer.queue(&mut messages, &self.0.unflushed)) {
                Some(true) => {}
                Some(false) => self.0.unreachable(to),
                None => messages.retain(|message| message.to != to),
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn has_both_streams_to(&self, id: u64) -> bool {
        lock(&self.0.membership).member(id).is_some_and(|peer| peer.has_both_writers())
    }
}

impl Flush for Peers {
    fn flush(&self) {
        // One at a time, so that another thread can take the next stream meanwhile. Later ones have their own caller.
        let streams = lock(&self.0.unflushed).len();
        for _ in 0..streams {
            let Some(writer) = lock(&self.0.unflushed).pop_front() else { return };
            writer.flush();
        }
    }
}
