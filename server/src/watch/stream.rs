//! One watch stream: handles its requests, and sends events and progress notifications.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use base::mutants::fault;
use bytes::Bytes;
use engine::{KeyRange, View};
use net::front::grpc::{Code, Status, StreamOut};
use net::front::loops::LoopId;
use net::spans::{Span, text_value};

use super::delivery::{Progress, deliver};
use super::hub::{Hub, LoopState};
use super::response::NO_WATCHER;
use super::stream_state::{WatchClient, Watcher};
use super::{catch_up, large_revision};
use crate::limits::MAX_WATCHERS;

/// The stream is closed if the client leaves more responses unread. Events do not count, because they wait in the
/// store.
const MAX_UNREAD_RESPONSES: usize = 64 * 1024;

/// A slice of history visits every unsynced watcher. With more of them, a request leaves it to the stream's next run.
const MAX_UNSYNCED_IN_REQUEST: usize = 16;

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const TOO_MANY: &str = "etcdserver: too many watchers";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

pub(crate) struct WatchStream {
    hub: Arc<Hub>,
    id: LoopId,
    number: u64,
    next_auto_id: i64,
    unread_responses: usize,
    progress: Progress,
    /// The watcher whose response is being sent in pieces, if its client has canceled it.
    deferred_cancel: Option<i64>,
    /// That watcher may get no further piece. Only the end of the stream can cut a response short.
    is_interrupted: bool,
    span: Option<Span>,
}

impl WatchStream {
    pub(super) fn new(hub: Arc<Hub>, id: LoopId, number: u64) -> WatchStream {
        let progress = Progress::new(hub.options.progress_interval, number);
        WatchStream {
            hub,
            id,
            number,
            next_auto_id: 0,
            unread_responses: 0,
            progress,
            deferred_cancel: None,
            is_interrupted: false,
            span: None,
        }
    }

    /// Gives each watcher a child span of `span`.
    pub(crate) fn traced(mut self, span: Option<Span>) -> WatchStream {
        self.span = span;
        self
    }

    pub(crate) fn with_client_address(self, address: Option<IpAddr>) -> WatchStream {
        self.update_client(|client| client.address = address);
        self
    }

    pub(crate) fn set_user(&self, user: &str) {
        self.update_client(|client| user.clone_into(&mut client.user));
    }

    fn update_client(&self, update: impl FnOnce(&mut WatchClient)) {
        let mut state = self.hub.state(self.id);
        let stream = state.streams.get_mut(&self.number).expect("the stream is registered while it lives");
        update(&mut stream.client);
    }

    pub(crate) fn request(&mut self, request: WatchRequest, out: &mut StreamOut<'_>) {
        // Events posted before this request are sent before its response.
        self.run(MAX_UNSYNCED_IN_REQUEST, out);
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create, out),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id, String::new(), out),
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(),
            None => tracing::warn!("watch request of unknown type"),
        }
        self.run(MAX_UNSYNCED_IN_REQUEST, out);
    }

    /// Rejects a create request that failed authorization.
    pub(crate) fn reject(&mut self, reason: String, out: &mut StreamOut<'_>) {
        self.run(MAX_UNSYNCED_IN_REQUEST, out);
        let current = self.hub.reader.view().revision();
        let reply = WatchResponse {
            header: Some((self.hub.header)(current)),
            watch_id: NO_WATCHER,
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..WatchResponse::default()
        };
        self.reply(reply, out);
    }

    /// Cancels every watcher for which `may` fails, with that reason, before it gets further events.
    pub(crate) fn cancel_unless(
        &mut self,
        may: impl Fn(&KeyRange) -> Result<(), String>,
        out: &mut StreamOut<'_>,
    ) {
        let hub = self.hub.clone();
        let mut rejected: Vec<(i64, String)> = {
            let state = hub.state(self.id);
            let stream = state.streams.get(&self.number).expect("the stream is registered while it lives");
            let rejection = |(id, watcher): (&i64, &Watcher)| Some((*id, may(&watcher.range).err()?));
            stream.watchers.iter().filter_map(rejection).collect()
        };
        rejected.sort_unstable();
        for (watch_id, reason) in rejected {
            self.cancel(watch_id, reason, out);
        }
    }

    fn create(&mut self, request: &WatchCreateRequest, out: &mut StreamOut<'_>) {
        let hub = self.hub.clone();
        let range = watched_range(request);
        hub.expect_events(self.id, &range);
        let view = hub.reader.view();
        let current = view.revision();
        let mut state = hub.state(self.id);
        if state.index.is_empty() {
            // This loop had no watchers, so earlier batches were not posted and are not needed.
            state.seen = state.seen.max(current);
        }
        let accepted = self.accept(request, &range, &view, &mut state);
        drop(state);
        let mut reply = WatchResponse {
            header: Some((hub.header)(current)),
            watch_id: NO_WATCHER,
            created: true,
            ..WatchResponse::default()
        };
        match accepted {
            Ok(watch_id) => reply.watch_id = watch_id,
            Err(reason) => {
                hub.forget(self.id, &range);
                reply.canceled = true;
                reply.cancel_reason = reason.to_owned();
            }
        }
        self.reply(reply, out);
        // etcd's proxy would drop a rejection, and leave its client waiting.
        if let Ok(watch_id) = accepted
            && hub.counters.watchers.load(Ordering::Relaxed) > MAX_WATCHERS
        {
            self.cancel(watch_id, TOO_MANY.to_owned(), out);
        }
        if request.progress_notify {
            self.progress.start_ticks(out.now());
        }
    }

    fn accept(
        &mut self,
        request: &WatchCreateRequest,
        range: &KeyRange,
        view: &View,
        state: &mut LoopState,
    ) -> Result<i64, &'static str> {
        if request.start_revision < 0 {
            return Err(COMPACTED);
        }
        if range.is_empty() {
            return Err(EMPTY_RANGE);
        }
        let stream = state.streams.get_mut(&self.number).expect("the stream is registered while it lives");
        let watch_id = match request.watch_id {
            0 => {
                while stream.knows(self.next_auto_id) {
                    self.next_auto_id += 1;
                }
                self.next_auto_id += 1;
                self.next_auto_id - 1
            }
            id if stream.knows(id) => return Err(DUPLICATE_ID),
            id => id,
        };
        if stream.watchers.is_empty() {
            // The loop may have got no posts.
            stream.known_compaction = view.contents().compact_revision();
        }
        let mut watcher = Watcher::new(range.clone(), request, view.revision());
        watcher.span = self.span.as_ref().map(|span| describe(span, request));
        if !watcher.synced {
            self.hub.counters.lagging.fetch_add(1, Ordering::Relaxed);
        }
        watcher.registration = state.index.register(&watcher.range, (self.number, watch_id));
        stream.insert(watch_id, watcher);
        Ok(watch_id)
    }

    /// `cancel_reason` is empty if the client has asked for it.
    fn cancel(&mut self, watch_id: i64, cancel_reason: String, out: &mut StreamOut<'_>) {
        let hub = self.hub.clone();
        let state = hub.state(self.id);
        let stream = &state.streams[&self.number];
        if stream.large_revision.as_ref().is_some_and(|large| large.is_between_pieces_of(watch_id)) {
            self.deferred_cancel = Some(watch_id);
            self.is_interrupted |= !cancel_reason.is_empty();
            return;
        }
        let next =
            stream.watchers.get(&watch_id).filter(|_| !cancel_reason.is_empty()).map(|watcher| watcher.next);
        drop(state);
        if !remove(&hub, self.id, self.number, watch_id) {
            return;
        }
        let view = hub.reader.view();
        let reply = WatchResponse {
            header: Some((hub.header)(view.revision())),
            watch_id,
            canceled: true,
            compact_revision: next.map_or(0, |next| next.max(view.contents().oldest_change())),
            cancel_reason,
            ..WatchResponse::default()
        };
        self.reply(reply, out);
    }

    fn request_progress(&mut self) {
        let current = self.hub.reader.view().revision();
        let mut state = self.hub.state(self.id);
        let stream = state.streams.get_mut(&self.number).expect("the stream is registered while it lives");
        if stream.is_synced_at(current) {
            stream.progress_requested_at = Some(current);
        }
    }

    /// Sends posted events, progress notifications, and history for unsynced watchers.
    pub(crate) fn advance(&mut self, out: &mut StreamOut<'_>) {
        self.run(usize::MAX, out);
    }

    /// Like `advance`, but reads history only if at most `max_unsynced` watchers need it.
    fn run(&mut self, max_unsynced: usize, out: &mut StreamOut<'_>) {
        if self.is_interrupted {
            out.finish(large_revision::INTERRUPTED);
        } else if let Err(error) = self.send(max_unsynced, out) {
            self.close_with_error(&error, out);
        } else if let Some(watch_id) = self.deferred_cancel.take() {
            self.cancel(watch_id, String::new(), out);
        }
    }

    /// Closes the stream because storage is corrupt. The store has already recorded the error.
    #[cold]
    fn close_with_error(&mut self, error: &engine::Error, out: &mut StreamOut<'_>) {
        tracing::error!(%error, "watch can not read history");
        let reason = format!("etcdserver: {error}");
        // etcd's proxy neither resumes after this status, nor passes it on.
        self.cancel_unless(|_| Err(reason.clone()), out);
        out.finish(Status::new(Code::DataLoss, reason));
    }

    fn send(&mut self, max_unsynced: usize, out: &mut StreamOut<'_>) -> Result<(), engine::Error> {
        let hub = &*self.hub;
        let mut state = hub.state(self.id);
        let LoopState { seen, streams, index, await_progress, .. } = &mut *state;
        let stream = streams.get_mut(&self.number).expect("the stream is registered while it lives");
        // Only a slice that still waits puts it back, because it blocks all later claims.
        let claim = stream.claim.take();
        fault!(Mutant::ProgressOvertakes, self.progress.send(hub, stream, seen, out));
        deliver(hub, stream, out)?;
        let mut pending_progress = self.progress.send(hub, stream, seen, out);
        let mut behind = false;
        if stream.unsynced.len() > max_unsynced {
            stream.claim = claim;
            behind = true;
        } else if !stream.unsynced.is_empty()
            && let newest = hub.reader.view()
            && !stream.awaits_compaction(&newest)
        {
            if !stream.compactions.is_empty() && out.ready() {
                stream.compactions.iter().for_each(|compaction| compaction.mark_used());
            }
            if stream.large_revision.is_some() {
                let claim = claim.map(|(claim, _)| claim);
                large_revision::slice(hub, &newest, self.number, stream, index, claim, out)?;
            } else {
                catch_up::slice(hub, &newest, self.number, stream, index, claim, out)?;
            }
            stream.send_held_replies(out);
            behind = !stream.unsynced.is_empty() && stream.claim.is_none() && !stream.is_fetching();
            pending_progress = self.progress.send(hub, stream, seen, out);
        }
        stream.update_delay(out);
        let is_building = stream.large_revision.as_ref().is_some_and(|large| large.is_building());
        match pending_progress {
            Some(from) => hub.await_revision(self.id, &mut state, self.number, from),
            None => _ = await_progress.remove(&self.number),
        }
        drop(state);
        if behind && (is_building || out.ready()) {
            out.wake_at(out.now());
        } else if let Some(at) = self.progress.next_tick().filter(|at| *at > out.now()) {
            out.wake_at(at);
        }
        Ok(())
    }

    fn reply(&mut self, reply: WatchResponse, out: &mut StreamOut<'_>) {
        let named = reply.header.as_ref().map_or(0, |header| header.revision);
        let mut state = self.hub.state(self.id);
        let stream = state.streams.get_mut(&self.number).expect("the stream is registered while it lives");
        stream.sent_revision = stream.sent_revision.max(named);
        let is_read = out.ready() && !stream.is_between_parts();
        self.unread_responses = if is_read { 0 } else { self.unread_responses + 1 };
        stream.held_replies.push(reply);
        stream.send_held_replies(out);
        drop(state);
        if self.unread_responses > MAX_UNREAD_RESPONSES {
            out.finish(Status::new(Code::ResourceExhausted, "etcdserver: too many unread watch responses"));
        }
    }
}

/// The range of a request. An empty key means the lowest key, as in etcd.
fn watched_range(request: &WatchCreateRequest) -> KeyRange {
    let key = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
    KeyRange::from_etcd(key, request.range_end.clone())
}

/// A watcher's span, with etcd's attributes.
fn describe(stream: &Span, request: &WatchCreateRequest) -> Span {
    let attributes = vec![
        ("key", text_value(&request.key)),
        ("range_end", text_value(&request.range_end)),
        ("start_rev", request.start_revision.into()),
        ("progress_notify", request.progress_notify.into()),
        ("prev_kv", request.prev_kv.into()),
        ("fragment", request.fragment.into()),
    ];
    stream.child("watch", attributes)
}

/// Removes a watcher. Returns false if the id is unknown.
fn remove(hub: &Hub, id: LoopId, number: u64, watch_id: i64) -> bool {
    let mut state = hub.state(id);
    let LoopState { streams, index, .. } = &mut *state;
    let Some(stream) = streams.get_mut(&number) else { return false };
    if stream.compacted.remove(&watch_id) {
        return true;
    }
    let Some(watcher) = stream.remove(watch_id) else { return false };
    index.unregister(&watcher.range, watcher.registration);
    if !watcher.synced {
        hub.counters.lagging.fetch_sub(1, Ordering::Relaxed);
    }
    drop(state);
    hub.forget(id, &watcher.range);
    true
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let mut state = self.hub.state(self.id);
        let LoopState { streams, index, await_progress, .. } = &mut *state;
        let Some(stream) = streams.remove(&self.number) else { return };
        await_progress.remove(&self.number);
        for watcher in stream.watchers.values() {
            index.unregister(&watcher.range, watcher.registration);
            self.hub.forget(self.id, &watcher.range);
        }
        drop(state);
        if stream.is_fetching() {
            self.hub.fetch.cancel(stream.waker.call_id());
        }
        self.hub.counters.lagging.fetch_sub(stream.unsynced.len() as i64, Ordering::Relaxed);
        self.hub.counters.streams.fetch_sub(1, Ordering::Relaxed);
    }
}
