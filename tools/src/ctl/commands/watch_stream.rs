//! Multiplexes watchers over one stream. After a reconnect or a login, each watcher resumes after its last revision.

use std::collections::VecDeque;

use api::etcdserverpb as pb;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status, Streaming};

use crate::ctl::client::{CallError, Client, next_message};
use crate::ctl::renewal::Renewal;

/// The server uses this watch id both for a failed creation and for a response to all watchers.
const NO_WATCHER: i64 = -1;

/// A local id, never reused.
pub(super) type WatcherId = usize;

struct Watcher {
    request: pb::WatchCreateRequest,
    /// The watch id, once the server has assigned one.
    watch_id: Option<i64>,
    finished: bool,
}

struct Connection {
    endpoint: usize,
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

pub(super) struct WatchStream<'c> {
    client: &'c Client,
    watchers: Vec<Watcher>,
    /// Watchers whose create request on this connection awaits its response, in order.
    pending: VecDeque<WatcherId>,
    connection: Option<Connection>,
    /// The watchers end when all endpoints report that they have no leader.
    needs_leader: bool,
    renewal: Renewal,
    /// The server has rejected the token of the last stream.
    needs_login: bool,
}

pub(super) struct WatchUpdate {
    pub(super) watcher: WatcherId,
    /// Only the parts that etcd's client passes on.
    pub(super) response: pb::WatchResponse,
    /// Why the watcher has ended. If set, `response.canceled` is true.
    pub(super) end: Option<String>,
}

impl<'c> WatchStream<'c> {
    pub(super) fn new(client: &'c Client) -> WatchStream<'c> {
        WatchStream {
            client,
            watchers: Vec::new(),
            pending: VecDeque::new(),
            connection: None,
            needs_leader: false,
            renewal: Renewal::default(),
            needs_login: false,
        }
    }

    /// A stream with one watcher.
    pub(super) fn of_range(client: &'c Client, key: Bytes, range_end: Bytes, start_revision: i64) -> Self {
        let mut stream = WatchStream::new(client);
        stream.watch(pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() });
        stream
    }

    pub(super) fn needing_leader(self) -> WatchStream<'c> {
        WatchStream { needs_leader: true, ..self }
    }

    pub(super) fn watch(&mut self, request: pb::WatchCreateRequest) -> WatcherId {
        let id = self.watchers.len();
        self.watchers.push(Watcher { request, watch_id: None, finished: false });
        if self.connection.is_some() {
            self.pending.push_back(id);
            self.send(RequestUnion::CreateRequest(self.watchers[id].request.clone()));
        }
        id
    }

    /// The server responds only if a watcher exists.
    pub(super) fn request_progress(&mut self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }

    /// Drops the request if there is no connection. All watchers are recreated on the next connection.
    fn send(&mut self, request: RequestUnion) {
        if let Some(connection) = &self.connection {
            let _ = connection.requests.send(pb::WatchRequest { request_union: Some(request) });
        }
    }

    fn active(&self) -> impl Iterator<Item = WatcherId> {
        (0..self.watchers.len()).filter(|&id| !self.watchers[id].finished)
    }

    /// Whether the server has accepted or rejected the watcher's create request.
    pub(super) fn is_acknowledged(&self, id: WatcherId) -> bool {
        self.watchers[id].finished || self.watchers[id].watch_id.is_some()
    }

    /// Waits for the next response and returns an update for each watcher that it concerns, possibly none. Never
    /// returns if there is no watcher. Cancel safe.
    pub(super) async fn next(&mut self) -> Vec<WatchUpdate> {
        let mut other_endpoints = 1..self.client.endpoints().len();
        loop {
            if self.active().next().is_none() {
                std::future::pending::<()>().await;
            }
            if self.needs_login {
                let result = self.renewal.log_in(self.client, None).await;
                self.needs_login = false;
                if let Err(failure) = result {
                    return self.end_all(&failure.to_string());
                }
            }
            let result = match &mut self.connection {
                None => match self.connect().await {
                    Ok(()) => continue,
                    Err(status) => Err(status),
                },
                Some(connection) => next_message(&mut connection.responses).await,
            };
            match result {
                Ok(response) if self.renewal.may_cure(self.client, &response.cancel_reason) => self.renew(),
                Ok(response) => return self.dispatch(response),
                Err(status) if self.renewal.may_cure(self.client, status.message()) => self.renew(),
                Err(status) => {
                    if let Some(connection) = self.close() {
                        self.client.drop_connection(connection.endpoint);
                    }
                    let is_internal = status.code() == Code::Internal;
                    let failure = CallError::from(status);
                    // etcdctl gives up at the first member without a leader.
                    let has_no_leader = self.needs_leader
                        && failure.has_message("etcdserver: no leader")
                        && other_endpoints.next().is_none();
                    if has_no_leader || !failure.has_code(Code::Unavailable) && !is_internal {
                        return self.end_all(&failure.to_string());
                    }
                }
            }
        }
    }

    /// A stream keeps the token with which it was opened, so all watchers move to a new one.
    fn renew(&mut self) {
        self.close();
        self.needs_login = true;
    }

    async fn connect(&mut self) -> Result<(), Status> {
        self.client.refresh_token().await;
        let (endpoint, channel) = self.client.connected().await;
        let (requests, receiver) = mpsc::unbounded_channel();
        // The server may delay its response headers until the first request.
        for watcher in self.watchers.iter().filter(|watcher| !watcher.finished) {
            let create = RequestUnion::CreateRequest(watcher.request.clone());
            let _ = requests.send(pb::WatchRequest { request_union: Some(create) });
        }
        let mut request = self.client.request(UnboundedReceiverStream::new(receiver), None);
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut watch = self.client.service::<WatchClient<_>>(channel);
        let responses =
            watch.watch(request).await.inspect_err(|_| self.client.drop_connection(endpoint))?.into_inner();
        self.pending = self.active().collect();
        self.connection = Some(Connection { endpoint, requests, responses });
        Ok(())
    }

    fn close(&mut self) -> Option<Connection> {
        self.pending.clear();
        self.watchers.iter_mut().for_each(|watcher| watcher.watch_id = None);
        self.connection.take()
    }

    fn end_all(&mut self, why: &str) -> Vec<WatchUpdate> {
        Vec::from_iter(self.active()).into_iter().map(|id| self.end(id, why.to_owned())).collect()
    }

    /// Ends a watcher for which the server gave only a reason.
    fn end(&mut self, watcher: WatcherId, why: String) -> WatchUpdate {
        self.watchers[watcher].finished = true;
        let response = pb::WatchResponse { canceled: true, ..Default::default() };
        WatchUpdate { watcher, response, end: Some(why) }
    }

    fn dispatch(&mut self, response: pb::WatchResponse) -> Vec<WatchUpdate> {
        if response.created {
            let Some(id) = self.pending.pop_front() else {
                return Vec::new();
            };
            if self.pending.is_empty() {
                self.renewal = Renewal::default();
            }
            if response.canceled || response.watch_id == NO_WATCHER {
                return vec![self.end(id, response.cancel_reason)];
            }
            let watcher = &mut self.watchers[id];
            watcher.watch_id = Some(response.watch_id);
            if watcher.request.start_revision == 0 {
                // After a reconnect, the watcher resumes here and misses no event.
                let now = response.header.unwrap_or_default().revision;
                watcher.request.start_revision = now + 1;
            }
            return Vec::new();
        }
        let to_all = response.watch_id == NO_WATCHER;
        let is_concerned = |id: &WatcherId| {
            self.watchers[*id].watch_id.is_some_and(|own| to_all || own == response.watch_id)
        };
        let concerned = Vec::from_iter(self.active().filter(is_concerned));
        concerned.into_iter().map(|id| self.report(id, &response)).collect()
    }

    fn report(&mut self, id: WatcherId, response: &pb::WatchResponse) -> WatchUpdate {
        let watcher = &mut self.watchers[id];
        let header = response.header.unwrap_or_default();
        let next = match response.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => kv.mod_revision + 1,
            None => header.revision + 1,
        };
        watcher.request.start_revision = watcher.request.start_revision.max(next);
        watcher.finished = response.canceled;
        // Beside a reason, the revision does not stand for a compaction.
        let compact_revision = if response.cancel_reason.is_empty() { response.compact_revision } else { 0 };
        let end = response.canceled.then(|| match (compact_revision, response.cancel_reason.as_str()) {
            (1.., _) => "etcdserver: mvcc: required revision has been compacted".to_owned(),
            (_, "") => "etcdserver: mvcc: required revision is a future revision".to_owned(),
            (_, reason) => CallError::from(Status::failed_precondition(reason)).to_string(),
        });
        let response = pb::WatchResponse {
            header: Some(header),
            events: response.events.clone(),
            compact_revision,
            canceled: response.canceled,
            cancel_reason: response.cancel_reason.clone(),
            ..Default::default()
        };
        WatchUpdate { watcher: id, response, end }
    }
}
