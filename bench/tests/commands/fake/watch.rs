//! The Watch service of the fake, and its event history.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    CompactionRequest, CompactionResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use api::mvccpb::{Event, KeyValue};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::server::SendResponse;
use http::Response;
use prost::Message;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::kv::within;
use super::{Rejection, State, framed, success};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Dropped,
    Twice,
    /// The event is sent after the next one.
    Late,
    /// The event has a different mod revision than its put.
    OtherRevision,
    NoPrevKv,
    Canceled,
    StreamEnds,
}

/// The number of past events in one response.
const BATCH: usize = 100;

#[derive(Default)]
pub(super) struct Watches {
    list: Mutex<Vec<Watch>>,
    log: Mutex<Vec<Event>>,
    sent: AtomicU64,
    compacted: AtomicU64,
}

/// Sends a message, or `None` to close the stream.
type Out = UnboundedSender<Option<Vec<u8>>>;

struct Watch {
    id: i64,
    request: WatchCreateRequest,
    /// An event that is held back to be sent late.
    held: Option<Event>,
    out: Out,
}

impl State {
    /// Appends an event to the history and notifies the matching watches.
    pub(super) fn publish(&self, event: Event) {
        self.watches.log.lock().unwrap().push(event.clone());
        let mut list = self.watches.list.lock().unwrap();
        list.retain(|watch| !watch.out.is_closed());
        for watch in list.iter_mut() {
            let WatchCreateRequest { key, range_end, .. } = &watch.request;
            if within(&event.kv.as_ref().unwrap().key, key, range_end) {
                self.send_events(watch, vec![event.clone()]);
            }
        }
    }

    fn send_events(&self, watch: &mut Watch, events: Vec<Event>) {
        let mut sent = Vec::new();
        for mut event in events {
            let count = self.watches.sent.fetch_add(1, Ordering::Relaxed) + 1;
            let fault = self.faults.watch.filter(|(_, period)| count.is_multiple_of(*period));
            if !watch.request.prev_kv {
                event.prev_kv = None;
            }
            match fault.map(|(fault, _)| fault) {
                Some(Fault::Dropped) => {}
                Some(Fault::Twice) => sent.extend([event.clone(), event]),
                Some(Fault::Late) if watch.held.is_none() => watch.held = Some(event),
                Some(Fault::OtherRevision) => {
                    event.kv.as_mut().unwrap().mod_revision += 1_000_000;
                    sent.push(event);
                }
                Some(Fault::NoPrevKv) => sent.push(Event { prev_kv: None, ..event }),
                Some(Fault::Canceled) => {
                    let compact_revision = event.kv.unwrap().mod_revision;
                    self.send_response(
                        watch,
                        WatchResponse { canceled: true, compact_revision, ..WatchResponse::default() },
                    );
                }
                Some(Fault::StreamEnds) => {
                    let _ = watch.out.send(None);
                }
                Some(Fault::Late) | None => {
                    sent.push(event);
                    sent.extend(watch.held.take());
                }
            }
        }
        if !sent.is_empty() {
            self.send_response(watch, WatchResponse { events: sent, ..WatchResponse::default() });
        }
    }

    fn send_response(&self, watch: &Watch, response: WatchResponse) {
        let response = WatchResponse { header: self.now(), watch_id: watch.id, ..response };
        let _ = watch.out.send(Some(response.encode_to_vec()));
    }

    fn create(&self, request: WatchCreateRequest, out: &Out) {
        assert!(request.watch_id > 0, "the client chooses the watch ids");
        let mut watch = Watch { id: request.watch_id, request, held: None, out: out.clone() };
        self.send_response(&watch, WatchResponse { created: true, ..WatchResponse::default() });
        let WatchCreateRequest { key, range_end, start_revision, .. } = watch.request.clone();
        if start_revision > 0 {
            let past = |event: &&Event| {
                let kv = event.kv.as_ref().unwrap();
                kv.mod_revision >= start_revision && within(&kv.key, &key, &range_end)
            };
            let past: Vec<Event> = self.watches.log.lock().unwrap().iter().filter(past).cloned().collect();
            past.chunks(BATCH).for_each(|batch| self.send_events(&mut watch, batch.to_vec()));
        }
        self.watches.list.lock().unwrap().push(watch);
    }

    pub(super) fn keys_at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut keys = BTreeMap::new();
        for event in self.watches.log.lock().unwrap().iter() {
            let kv = event.kv.clone().unwrap();
            match (kv.mod_revision <= revision, event.r#type) {
                (false, _) => break,
                (true, 0) => drop(keys.insert(kv.key.clone(), kv)),
                (true, _) => drop(keys.remove(&kv.key)),
            }
        }
        keys
    }

    pub(super) fn compact(&self, request: &[u8]) -> Result<Vec<u8>, Rejection> {
        let CompactionRequest { revision, .. } = CompactionRequest::decode(request).unwrap();
        let before = self.watches.compacted.swap(revision as u64, Ordering::Relaxed);
        assert!(revision as u64 > before, "{revision} was compacted already, with {before}");
        Ok(CompactionResponse { header: self.now() }.encode_to_vec())
    }
}

impl super::Fake {
    pub(crate) fn compacted(&self) -> u64 {
        self.state.watches.compacted.load(Ordering::Relaxed)
    }
}

/// Serves a watch stream until the client or a fault closes it.
pub(super) async fn stream(
    mut body: RecvStream,
    mut respond: SendResponse<Bytes>,
    state: Arc<State>,
    token: Option<String>,
) {
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let Ok(mut send) = respond.send_response(head, false) else { return };
    let (out, mut messages) = unbounded_channel::<Option<Vec<u8>>>();
    tokio::task::spawn_local(async move {
        while let Some(message) = messages.recv().await {
            let sent = match message {
                Some(message) => send.send_data(framed(&message), false),
                None => {
                    let _ = send.send_trailers(success());
                    return;
                }
            };
            if sent.is_err() {
                return;
            }
        }
    });
    let mut bytes = BytesMut::new();
    while let Some(message) = super::next_message(&mut body, &mut bytes).await {
        match WatchRequest::decode(message).unwrap().request_union.unwrap() {
            RequestUnion::CreateRequest(request) => match state.check_token(token.as_deref()) {
                Ok(()) => state.create(request, &out),
                Err((_, message)) => {
                    let cancel_reason = format!("rpc error: code = Unauthenticated desc = {message}");
                    let response = WatchResponse {
                        watch_id: -1,
                        created: true,
                        canceled: true,
                        cancel_reason,
                        ..WatchResponse::default()
                    };
                    let _ = out.send(Some(response.encode_to_vec()));
                }
            },
            RequestUnion::CancelRequest(cancel) => {
                let mut list = state.watches.list.lock().unwrap();
                let mine = |watch: &Watch| watch.id == cancel.watch_id && watch.out.same_channel(&out);
                let at = list.iter().position(mine).expect("the watch exists");
                let removed = list.remove(at);
                state.send_response(&removed, WatchResponse { canceled: true, ..WatchResponse::default() });
            }
            RequestUnion::ProgressRequest(_) => panic!("no load requests progress"),
        }
    }
    state.watches.list.lock().unwrap().retain(|watch| !watch.out.same_channel(&out));
}
