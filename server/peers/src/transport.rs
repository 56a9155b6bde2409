//! The member's handle on its peers.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io, mem};

use front::loops::Listener;
use replication::{Message, MessageKind};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::headers::hex;
use crate::refusals::Refusals;
use crate::roster::Roster;
use crate::server::Server;
use crate::{Answer, Client, Error, Meters, Pages, Raft, Request, SnapshotHead, lock, snapshot};

/// What a message may have beyond one request of the largest size. Peers may have been given a larger one.
const MESSAGE_BYTES: usize = 64 << 20;

/// Who this member is, and its limits.
#[derive(Clone, Debug)]
pub struct Options {
    /// Its id.
    pub member_id: u64,
    /// That of its cluster.
    pub cluster_id: u64,
    /// As it advertises them.
    pub peer_urls: Vec<String>,
    /// The version of etcd that it reports, such as `3.7.1`.
    pub version: String,
    /// For how long a peer may be silent; at least 5 s beside etcd.
    pub read_timeout: Duration,
    /// For how long a peer may take nothing.
    pub write_timeout: Duration,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// Connections at once on the peer listeners; further ones are closed.
    pub max_connections: usize,
    /// A caller's certificate must be valid for the host of a peer URL of the member that it says it is.
    pub bind_ids: bool,
}

impl Options {
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.max_request_bytes.saturating_add(MESSAGE_BYTES)
    }
}

/// The transport of one member. Cheap to clone; it runs until [`Peers::stop`].
#[derive(Clone)]
pub struct Peers(Arc<Shared>);

/// What all tasks of the transport have.
pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) options: Options,
    /// This member's id, for metrics and the log.
    pub(crate) label: String,
    pub(crate) meters: Meters,
    pub(crate) roster: Mutex<Roster>,
    pub(crate) refusals: Refusals,
    /// There from `serve` to `stop`.
    raft: watch::Sender<Option<Arc<dyn Raft>>>,
    removed: watch::Sender<bool>,
    /// `None` after `stop`.
    tasks: Mutex<Option<JoinSet<()>>>,
}

impl Peers {
    /// Without any peer yet.
    pub fn new(client: Client, options: Options, meters: Meters) -> Peers {
        Peers(Arc::new(Shared {
            client,
            label: hex(options.member_id),
            options,
            meters,
            roster: Mutex::default(),
            refusals: Refusals::default(),
            raft: watch::Sender::new(None),
            removed: watch::Sender::new(false),
            tasks: Mutex::new(Some(JoinSet::new())),
        }))
    }

    /// Members by id with their peer URLs, and the ids of removed ones. Who was named once stays until it is removed: a
    /// member that joins knows more than the beginning of its log does.
    pub fn set_members(&self, members: Vec<(u64, Vec<String>)>, removed: &[u64]) {
        lock(&self.0.roster).set(&self.0, members, removed);
    }

    /// Takes over the listeners, and asks the peers for their streams.
    pub fn serve(&self, listeners: Vec<Listener>, raft: Arc<dyn Raft>, pages: Arc<dyn Pages>) {
        self.0.raft.send_replace(Some(Arc::clone(&raft)));
        let server = Arc::new(Server::new(Arc::clone(&self.0), raft, pages));
        for listener in listeners {
            self.0.spawn(Arc::clone(&server).accept(listener));
        }
    }

    /// Called once a peer has said that this member was removed from the cluster. It must not block.
    pub fn on_removed(&self, then: impl FnOnce() + Send + 'static) {
        let mut removed = self.0.removed.subscribe();
        self.0.spawn(async move {
            if removed.wait_for(|removed| *removed).await.is_ok() {
                then();
            }
        });
    }

    /// Since when this member has heard the peer without a break.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        lock(&self.0.roster).member(id)?.active_since()
    }

    /// The version that the peer gave last.
    pub fn version_of(&self, id: u64) -> Option<String> {
        lock(&self.0.roster).member(id)?.version()
    }

    /// Whose transport it is.
    pub fn member_id(&self) -> u64 {
        self.0.options.member_id
    }

    /// Asks a member at the URL that worked last, and then at its others. `patience` is for each.
    pub async fn ask(&self, id: u64, request: &Request, patience: Duration) -> Result<Answer, Error> {
        let peer = lock(&self.0.roster).member(id).ok_or(Error::Stopped)?;
        let attempt = || peer.at_url(|url| self.0.client.ask_at(url, request.clone(), patience));
        for _ in 1..peer.urls().len() {
            if let Ok(answer) = attempt().await {
                return Ok(answer);
            }
        }
        attempt().await
    }

    /// For requests to whoever is not known as a member.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Sends a snapshot, on a thread that may wait until the peer has taken it. `database` must write without pausing for
    /// seconds; its writes fail once the receiver is too slow or gone.
    pub fn send_snapshot(
        &self,
        head: &SnapshotHead,
        database: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<(), Error> {
        snapshot::send(&self.0, head, database)
    }

    /// Closes listeners and connections, and waits for that. Not to be called from a task of the client.
    pub fn stop(&self) {
        let Some(mut tasks) = lock(&self.0.tasks).take() else { return };
        let _ = self.0.client.wait_for(async move { tasks.shutdown().await });
        let roster = mem::take(&mut *lock(&self.0.roster));
        roster.stop(&self.0);
        self.0.raft.send_replace(None);
    }

    /// Takes a turn's messages and never waits. Where some are dropped, [`Raft::unreachable`] is told.
    pub fn send(&self, mut messages: Vec<Message>) {
        if messages.iter().any(|message| message.kind == MessageKind::Heartbeat) {
            lock(&self.0.roster).note_heartbeat();
        }
        while let Some(to) = messages.first().map(|message| message.to) {
            let batch: Vec<_> = messages.extract_if(.., |message| message.to == to).collect();
            let peer = lock(&self.0.roster).anybody(to);
            if peer.is_some_and(|peer| !peer.send(batch)) {
                self.0.unreachable(to);
            }
        }
    }
}

impl Shared {
    /// A task that ends with the transport at the latest; `None` if that has ended.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        let mut tasks = lock(&self.tasks);
        let tasks = tasks.as_mut()?;
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn_on(task, self.client.runtime()))
    }

    /// Waits until the member serves its peers.
    pub(crate) async fn raft(&self) -> Option<Arc<dyn Raft>> {
        self.raft.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    pub(crate) fn unreachable(&self, id: u64) {
        if let Some(raft) = &*self.raft.borrow() {
            raft.unreachable(id);
        }
    }

    /// The error for an answer that was not hoped for. Only the own cluster is believed that this member was removed: a
    /// proxy has the same codes, and etcd also says 403 to a message that was meant for its predecessor.
    pub(crate) fn refused(&self, answer: &Answer) -> Error {
        let (status, text) = (answer.status, answer.text());
        let is_ours = answer.cluster_id() == Some(self.options.cluster_id);
        if is_ours && matches!(status, 403 | 410) && text.contains("removed member") {
            self.removed.send_replace(true);
        }
        Error::Refused { status, text }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("member_id", &self.0.label).finish_non_exhaustive()
    }
}
