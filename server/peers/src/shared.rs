//! The state shared by all tasks of the transport.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http::HeaderMap;
use net::front::tls::ConnectError;
use replication::{Message, MessageKind};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tracing::warn;

use crate::client::{Client, Request, Response};
use crate::dial::Url;
use crate::error::Error;
use crate::headers::{self, hex};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::peer::{Peer, PeerKind, UNKNOWN_LABEL, UnflushedStreams, log};
use crate::rejection::{DUPLICATE_STATUS, LogLimiter, Rejection, Topic};
use crate::{Raft, lock};

pub(crate) struct TransportState {
    pub(crate) client: Client,
    pub(crate) options: Options,
    pub(crate) unflushed: UnflushedStreams,
    /// This member's ID, for metrics and logs.
    pub(crate) label: String,
    /// This process's [`PROCESS`](headers::PROCESS) header.
    pub(crate) process: String,
    pub(crate) metrics: Metrics,
    pub(crate) has_witness: AtomicBool,
    pub(crate) membership: Mutex<Membership>,
    pub(crate) log_limiter: LogLimiter,
    /// Present from `serve` until `stop`.
    pub(crate) raft: watch::Sender<Option<Arc<dyn Raft>>>,
    pub(crate) removed: watch::Sender<bool>,
    pub(crate) rejected_as_duplicate: Notify,
    /// `None` after `stop`.
    pub(crate) tasks: Mutex<Option<JoinSet<()>>>,
}

impl TransportState {
    pub(crate) fn has_witness(&self) -> bool {
        self.has_witness.load(Ordering::Relaxed)
    }

    /// Adds the headers that identify this process, its member and its cluster.
    pub(crate) fn with_identity(&self, request: Request) -> Request {
        request.with_identity(&self.options).header(headers::PROCESS, &self.process)
    }

    pub(crate) fn with_stored_form(&self, request: Request) -> Request {
        match &self.options.stored_form {
            Some(form) => request.header(headers::STORED_FORM, form),
            None => request,
        }
    }

    /// Whether a peer's headers name this member's stored form.
    pub(crate) fn is_own_stored_form(&self, head: &HeaderMap) -> bool {
        self.options
            .stored_form
            .as_ref()
            .is_some_and(|own| headers::text(head, headers::STORED_FORM) == Some(own.as_str()))
    }

    /// Spawns a task that is aborted when the transport stops. `None` if it already has.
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
        // The borrow is a lock, and raft may send inside the call.
        let raft = self.raft.borrow().clone();
        if let Some(raft) = raft {
            raft.unreachable(id);
        }
    }

    /// Converts an unexpected response to an error. Trusts a "removed member" response only from this cluster: a proxy
    /// uses the same status codes, and etcd also returns 403 for a message addressed to its predecessor.
    pub(crate) fn error_from(&self, response: &Response) -> Error {
        let (status, text) = (response.status, response.text());
        let is_ours = response.cluster_id() == Some(self.options.cluster_id);
        if is_ours && matches!(status, 403 | 410) && text.contains("removed member") {
            self.removed.send_replace(true);
        }
        if is_ours && status == DUPLICATE_STATUS {
            self.rejected_as_duplicate.notify_one();
        }
        Error::Refused { status, text }
    }

    /// Counts and logs the rejection of a caller that claims to be `from`. `head` has the headers of its request, if it
    /// made one.
    pub(crate) fn record_rejection(&self, from: u64, rejection: &Rejection, head: Option<&HeaderMap>) {
        let peer = lock(&self.membership).member(from);
        let label = peer.as_ref().map_or(UNKNOWN_LABEL, |peer| &peer.label);
        let topic = if peer.is_some() { Topic::Rejected } else { Topic::RejectedUnknown };
        self.metrics.received_failures.with_label_values(&[label]).inc();
        if self.log_limiter.is_due(topic, from) {
            log_rejected(self, from, rejection, head);
        }
    }
}

// The log lines about rejected requests, with etcd's messages and fields. Start scripts read some of them to learn
// whether a member still belongs to its cluster, so each appears only where etcd logs it.

/// A stream could not be opened. Each kind of error has its own rate limit: a peer that was down a moment ago must not
/// hide that it rejects this member.
pub(crate) fn log_unreachable(shared: &TransportState, peer: &Peer, error: &Error) {
    let topic = match error {
        Error::Refused { .. } => Topic::ErrorResponse,
        Error::Dial { why: ConnectError::Tls(_), .. } | Error::Tls(_) => Topic::Tls,
        _ => Topic::Unreachable,
    };
    if shared.log_limiter.is_due(topic, peer.id) {
        warn!(name: "starting", remote_peer_id = peer.label, %error, "failed to reach remote peer");
    }
}

/// A peer responded to a stream request with an error.
pub(crate) fn stream_rejected(shared: &TransportState, peer: &Peer, response: &Response) {
    let (local_member_id, remote_peer_id, error) = (&shared.label, &peer.label, response.text());
    let is_due = |rejection: Rejection| {
        error == rejection.to_string() && shared.log_limiter.is_due(Topic::Ignored, peer.id)
    };
    if is_due(Rejection::Cluster) {
        warn!(
            remote_peer_id,
            remote_peer_cluster_id = response.header(headers::CLUSTER),
            local_member_id,
            local_member_cluster_id = hex(shared.options.cluster_id),
            error,
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    } else if is_due(Rejection::Version) {
        let message = "request sent was ignored by remote peer due to server version incompatibility";
        warn!(local_member_id, remote_peer_id, error, "{message}");
    }
}

fn log_rejected(shared: &TransportState, from: u64, rejection: &Rejection, head: Option<&HeaderMap>) {
    let (local_member_id, cluster_id, from) = (&shared.label, hex(shared.options.cluster_id), hex(from));
    let header = |name| head.and_then(|head| headers::text(head, name));
    // Only a stream request has this header.
    let to = header(headers::TO);
    match rejection {
        Rejection::Cluster | Rejection::Version => {
            let is_version = matches!(rejection, Rejection::Version);
            warn!(
                local_member_id,
                local_member_cluster_id = cluster_id,
                local_member_server_version = shared.options.version,
                local_member_server_minimum_cluster_version = headers::OLDEST_VERSION,
                remote_peer_server_name = from,
                remote_peer_server_version = header(headers::VERSION),
                remote_peer_server_minimum_cluster_version = header(headers::MIN_VERSION),
                remote_peer_cluster_id = header(headers::CLUSTER),
                error = is_version.then(|| rejection.to_string()),
                "{}",
                if is_version { "failed version compatibility check" } else { "request cluster ID mismatch" }
            );
        }
        Rejection::Gone | Rejection::Unknown | Rejection::Receiver if to.is_some() => {
            let message = match rejection {
                Rejection::Gone => "rejected stream from remote peer because it was removed",
                Rejection::Unknown => "failed to find remote peer in cluster",
                _ => "ignored streaming request; ID mismatch",
            };
            warn!(
                name: "starting",
                local_member_id,
                remote_peer_id_stream_handler = local_member_id,
                remote_peer_id_header = to,
                remote_peer_id_from = from,
                cluster_id,
                "{message}"
            );
        }
        Rejection::Removed => {
            warn!(
                name: "starting",
                local_member_id,
                removed_member_id = from,
                "rejected Raft message from removed member"
            )
        }
        _ => warn!(
            name: "starting",
            local_member_id,
            local_member_cluster_id = cluster_id,
            remote_peer_id = from,
            error = %rejection,
            "rejected request from remote peer"
        ),
    }
}

/// The oldest is evicted.
const MAX_UNKNOWN_PEERS: usize = 8;

/// After this long without a heartbeat, the leader may be a member that this one does not know yet.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The transport's view of the membership: current peers, removed IDs, and callers not yet known as members.
#[derive(Default)]
pub(crate) struct Membership {
    members: BTreeMap<u64, Arc<Peer>>,
    /// Where the peers dial this member.
    local_urls: Vec<Url>,
    unknown_peers: VecDeque<Arc<Peer>>,
    removed: BTreeSet<u64>,
    /// When a heartbeat was last sent to or received from a known member.
    last_heartbeat: Option<Instant>,
}

impl Membership {
    pub(crate) fn set(
        &mut self,
        local_id: u64,
        members: Vec<(u64, Vec<String>)>,
        removed: &[u64],
        start_peer: impl Fn(u64, Vec<Url>) -> Arc<Peer>,
    ) {
        self.removed.extend(removed);
        for (id, urls) in members {
            let urls: Vec<_> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
            let shown: Vec<_> = urls.iter().map(Url::to_string).collect();
            if let Some(peer) = self.members.get(&id) {
                if peer.urls() != urls {
                    log::peer_updated(peer, &shown);
                }
                peer.set_urls(urls);
            } else if id == local_id {
                self.local_urls = urls;
            } else if !self.removed.contains(&id) {
                let peer = start_peer(id, urls);
                log::peer_added(&peer, &shown);
                self.members.insert(id, peer);
            }
        }
        for peer in removed.iter().filter_map(|id| self.members.remove(id)) {
            peer.stop();
            log::peer_removed(&peer);
        }
        self.unknown_peers.retain(|peer| {
            let is_known = self.members.contains_key(&peer.id) || self.removed.contains(&peer.id);
            if is_known {
                peer.stop();
            }
            !is_known
        });
    }

    pub(crate) fn stop(self) {
        self.members.values().chain(&self.unknown_peers).for_each(|peer| peer.stop());
    }

    pub(crate) fn local_urls(&self) -> Vec<Url> {
        self.local_urls.clone()
    }

    pub(crate) fn member(&self, id: u64) -> Option<Arc<Peer>> {
        self.members.get(&id).cloned()
    }

    pub(crate) fn any_peer(&self, id: u64) -> Option<Arc<Peer>> {
        self.member(id).or_else(|| self.unknown_peers.iter().find(|peer| peer.id == id).cloned())
    }

    /// Whether the stream from some member has been open since before `then`.
    pub(crate) fn has_stream_since(&self, then: Instant) -> bool {
        self.members.values().any(|peer| peer.active_since().is_some_and(|since| since < then))
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    pub(crate) fn record_heartbeat(&mut self) {
        self.last_heartbeat = Some(Instant::now());
    }

    /// Admits an unknown caller. A member that was down while others joined can learn of them only from them. A single
    /// member, a leader or a follower of a known leader has missed no member.
    pub(crate) fn admit_unknown(
        &mut self,
        id: u64,
        urls: &str,
        start_peer: impl Fn(u64, Vec<Url>) -> Arc<Peer>,
    ) -> Option<Arc<Peer>> {
        if self.members.is_empty()
            || self.last_heartbeat.is_some_and(|last| last.elapsed() < LEADERLESS_TIMEOUT)
        {
            return None;
        }
        let urls = urls.split(',').map(Url::parse).collect::<Result<_, _>>().ok()?;
        if let Some(peer) = self.any_peer(id) {
            peer.set_urls(urls);
            return Some(peer);
        }
        if self.unknown_peers.len() == MAX_UNKNOWN_PEERS {
            self.unknown_peers.pop_front()?.stop();
        }
        self.unknown_peers.push_back(start_peer(id, urls));
        self.unknown_peers.back().cloned()
    }
}

// Checks that a peer belongs to this cluster and may send a message. `replication` checks the message against the log.

pub(crate) fn check_cluster(head: &HeaderMap, options: &Options) -> Result<(), Rejection> {
    if !headers::is_compatible(head, &options.version) {
        return Err(Rejection::Version);
    }
    if headers::id(head, headers::CLUSTER) != Some(options.cluster_id) {
        return Err(Rejection::Cluster);
    }
    Ok(())
}

/// Records whether the peer can run beside a witness, and rejects it if it would have to.
pub(crate) fn check_witness(shared: &TransportState, peer: &Peer, head: &HeaderMap) -> Result<(), Rejection> {
    peer.set_supports_witness(headers::supports_witness(head));
    require_witness_support(shared, peer)
}

fn require_witness_support(shared: &TransportState, peer: &Peer) -> Result<(), Rejection> {
    if shared.has_witness() && !peer.supports_witness() { Err(Rejection::Witness) } else { Ok(()) }
}

pub(crate) fn check_message(
    shared: &TransportState,
    peer: &Peer,
    message: Message,
) -> Result<Message, Rejection> {
    use MessageKind::{Append, Heartbeat, PreVote, Propose, ReadRequest, ReadResponse, TransferLeader, Vote};
    if message.to != shared.options.member_id {
        return Err(Rejection::Receiver);
    }
    // The stream may be older than the witness.
    require_witness_support(shared, peer)?;
    // A follower forwards these to the leader with their original sender.
    let is_forwarded = matches!(message.kind, Propose | ReadRequest | TransferLeader);
    if message.from != peer.id && (!is_forwarded || lock(&shared.membership).is_removed(message.from)) {
        return Err(Rejection::Sender);
    }
    match (peer.kind, message.kind) {
        (PeerKind::Member, Heartbeat) => lock(&shared.membership).record_heartbeat(),
        (PeerKind::Member, MessageKind::AppendResponse) if !message.reject => {
            peer.set_acknowledged(message.index)
        }
        (PeerKind::Member, _) | (_, Append | Heartbeat | PreVote | Vote | ReadResponse) => {}
        (PeerKind::Unknown, _) => return Err(Rejection::Unknown),
    }
    Ok(message)
}
