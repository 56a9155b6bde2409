//! The state of a watch session. Commands from clients and responses from the member go in; frames in the clients'
//! outboxes and requests for the member come out.

mod clients;
mod groups;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use bytes::{Bytes, BytesMut};
use net::front::grpc::{Frame, Status};

use super::outbox::Outbox;
use crate::proxy::grpc::metrics::Metrics;
use crate::proxy::grpc::namespace::Namespace;
use crate::proxy::grpc::sessions::ClientId;

/// The watch id of a response that belongs to no watcher.
const NO_WATCHER: i64 = -1;

/// A group's watch id on the stream to the member. It is never reused, so late responses are recognized.
type GroupId = i64;
/// A client, and its id for a watcher.
type WatcherId = (ClientId, i64);

pub(in crate::proxy::grpc) enum Command {
    Open(ClientId, Arc<Outbox>),
    /// With its share of `Outbox::queued_request_bytes`.
    Request(ClientId, WatchRequest, usize),
    /// The client has read everything, after its outbox was full.
    Drained(ClientId),
    Close(ClientId),
}

pub(super) struct Session {
    namespace: Namespace,
    metrics: Arc<Metrics>,
    clients: BTreeMap<ClientId, Client>,
    groups: BTreeMap<GroupId, Group>,
    live: HashMap<Arc<Target>, GroupId>,
    last_group: GroupId,
    /// The groups whose creation the member has yet to confirm. It responds in order, and a rejection has no id.
    creating: VecDeque<GroupId>,
    requests: Vec<WatchRequest>,
    progress: progress::Progress,
    /// The latest from the member, for responses that the session makes itself.
    header: ResponseHeader,
}

/// What watchers must have in common to share a group.
#[derive(PartialEq, Eq, Hash)]
struct Target {
    key: Bytes,
    range_end: Bytes,
    filters: Vec<i32>,
    prev_kv: bool,
}

struct Client {
    outbox: Arc<Outbox>,
    watchers: BTreeMap<i64, Watcher>,
    /// A create request that waits for the member. Later requests wait in `queue`, so that responses keep their order.
    creating: Option<WatchCreateRequest>,
    queue: VecDeque<(WatchRequest, usize)>,
    next_auto_id: i64,
    /// The highest revision in a response. A progress notification must not be lower.
    sent_revision: i64,
}

struct Watcher {
    target: Arc<Target>,
    state: WatcherState,
    /// In a group, the higher of this and the group's cursor counts.
    cursor: i64,
    start_revision: i64,
    progress_notify: bool,
    fragment: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WatcherState {
    Group(GroupId),
    /// Until the client has read its outbox.
    Paused,
    /// As at a member, it keeps its id until the client cancels it.
    Compacted,
}

struct Group {
    target: Arc<Target>,
    state: State,
    /// Zero while a new watcher without a start revision is probing.
    cursor: i64,
    watchers: BTreeSet<WatcherId>,
    /// The client whose create request is the reason for this probe.
    opener: Option<ClientId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Probing,
    Replaying {
        /// The number of progress requests that were sent before the replay.
        earlier_requests: u64,
        /// The member's revision when it confirmed the replay.
        created_at: Option<i64>,
    },
    Live,
}

impl Session {
    pub(super) fn new(namespace: Namespace, metrics: Arc<Metrics>) -> Session {
        Session {
            namespace,
            metrics,
            clients: BTreeMap::new(),
            groups: BTreeMap::new(),
            live: HashMap::new(),
            last_group: 0,
            creating: VecDeque::new(),
            requests: Vec::new(),
            progress: progress::Progress::default(),
            header: ResponseHeader::default(),
        }
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    pub(super) fn take_requests(&mut self) -> Vec<WatchRequest> {
        std::mem::take(&mut self.requests)
    }

    /// A new stream to a member is open. The requests for the previous one are void.
    pub(super) fn connected(&mut self) {
        self.requests.clear();
        self.creating.clear();
        self.live.clear();
        self.progress.restart();
        self.metrics.watch_groups.add(-(self.groups.len() as i64));
        for (_, group) in std::mem::take(&mut self.groups) {
            self.create_group(Group { state: State::Probing, ..group });
        }
    }

    /// `revision` is the highest that the proxy has seen in other calls.
    pub(super) fn command(&mut self, command: Command, revision: i64) {
        self.header.revision = self.header.revision.max(revision);
        match command {
            Command::Open(id, outbox) => drop(self.clients.insert(id, Client::new(outbox))),
            Command::Request(id, request, bytes) => {
                let Some(client) = self.clients.get_mut(&id) else { return };
                client.queue.push_back((request, bytes));
                self.run_queue(id);
            }
            Command::Drained(id) => self.resume(id),
            Command::Close(id) => self.remove_client(id),
        }
    }

    pub(super) fn response(&mut self, response: WatchResponse) {
        let header = response.header.unwrap_or_default();
        self.header = ResponseHeader { revision: header.revision.max(self.header.revision), ..header };
        match response {
            WatchResponse { created: true, .. } => self.created(header, response),
            WatchResponse { canceled: true, .. } => self.canceled(&response),
            WatchResponse { watch_id: NO_WATCHER, .. } => self.stream_progress(header),
            WatchResponse { watch_id, events, .. } if events.is_empty() => {
                self.group_progress(watch_id, header)
            }
            WatchResponse { watch_id, events, .. } => self.deliver(watch_id, header, events),
        }
    }

    /// Ends the streams of all clients.
    pub(super) fn end_all(&mut self, status: &Status) {
        while let Some((&id, _)) = self.clients.first_key_value() {
            self.end_client(id, status);
        }
    }

    fn request(&mut self, request: RequestUnion) {
        self.requests.push(WatchRequest { request_union: Some(request) });
    }
}

impl Drop for Session {
    /// Probes of clients that have left may remain.
    fn drop(&mut self) {
        self.metrics.watch_groups.add(-(self.groups.len() as i64));
    }
}

impl Client {
    fn new(outbox: Arc<Outbox>) -> Client {
        let (watchers, queue) = (BTreeMap::new(), VecDeque::new());
        Client { outbox, watchers, creating: None, queue, next_auto_id: 0, sent_revision: 0 }
    }

    fn send(&self, response: &WatchResponse) {
        self.outbox.push(Frame::encode(response, &mut BytesMut::new()));
    }
}

/// Finds a watcher that is in a group.
fn watcher_of(clients: &mut BTreeMap<ClientId, Client>, (client, id): WatcherId) -> &mut Watcher {
    let watcher = clients.get_mut(&client).and_then(|client| client.watchers.get_mut(&id));
    watcher.expect("a watcher leaves its group before it is removed")
}
