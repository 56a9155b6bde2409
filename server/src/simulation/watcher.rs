//! A client that watches all keys through a member's hub. It must see every revision once, whole and in order, or be told
//! that history was compacted; and no progress notification may be ahead of the events.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use api::mvccpb::Event;
use bytes::Bytes;
use engine::Reader;
use front::loops::{LoopId, Loops, Prepared};
use front::testing::StreamEnd;
use prost::Message as _;

use super::model::{Change, Model};
use super::mutants::Mutant;
use crate::apply::EventSink;
use crate::lease::Clock;
use crate::member::HubSink;
use crate::watch::{Hub, WatchOptions, WatchStream};

pub(super) struct Watcher {
    stream: Option<(WatchStream, StreamEnd)>,
    hub: Arc<Hub>,
    loops: Prepared,
    reader: Reader,
    clock: Clock,
    start: i64,
    /// The revision that it has to see next.
    pub(super) next: i64,
    /// It reads nothing.
    pub(super) is_stalled: bool,
    mutant: Option<Mutant>,
}

impl Watcher {
    pub(super) fn new(reader: Reader, clock: Clock, mutant: Option<Mutant>) -> Watcher {
        let loops = Loops::prepare(1);
        let header = Box::new(|revision| ResponseHeader { revision, ..ResponseHeader::default() });
        let options = WatchOptions { progress_interval: Duration::from_secs(1), fragment_bytes: 1 << 20 };
        let hub = Arc::new(Hub::new(reader.clone(), loops.inbox(), header, options));
        Watcher { stream: None, hub, loops, reader, clock, start: 0, next: 0, is_stalled: false, mutant }
    }

    pub(super) fn sink(&self) -> Box<dyn EventSink> {
        Box::new(HubSink(Arc::clone(&self.hub)))
    }

    pub(super) fn watch_from(&mut self, revision: i64) {
        (self.start, self.next) = (revision.max(2), revision.max(2));
        match self.mutant {
            Some(Mutant::FutureWatchedEarly) => self.open(self.start.min(self.reader.view().revision() + 1)),
            _ => self.open(self.start),
        }
    }

    fn open(&mut self, start_revision: i64) {
        let (end, all) = (StreamEnd::new(256), Bytes::from_static(b"\0"));
        self.stream = Some((self.hub.open(end.waker()), end));
        let create = WatchCreateRequest {
            key: all.clone(),
            range_end: all,
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        self.request(RequestUnion::CreateRequest(create));
    }

    pub(super) fn ask_for_progress(&mut self) {
        self.request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn request(&mut self, request: RequestUnion) {
        let (stream, end) = self.stream.as_mut().expect("opened at the start");
        end.enter((self.clock)(), |out| stream.request(WatchRequest { request_union: Some(request) }, out));
    }

    pub(super) fn installed(&mut self) {
        if self.mutant == Some(Mutant::HistoryRepeated) {
            self.open(self.start);
        }
    }

    /// Does what the loop would, and checks what the client reads.
    pub(super) fn run(&mut self, model: &Model) {
        front::testing::posts(&self.loops).into_iter().for_each(|post| self.hub.on_post(LoopId(0), post));
        let (stream, end) = self.stream.as_mut().expect("opened at the start");
        if !self.is_stalled {
            end.drain();
        }
        end.run((self.clock)(), |out| stream.advance(out));
        assert_eq!(end.ended(), None, "a watch stream has ended");
        if self.is_stalled {
            return;
        }
        let frames = end.take_sent().into_iter();
        let mut responses: Vec<_> =
            frames.map(|frame| WatchResponse::decode(frame.message()).unwrap()).collect();
        self.mutate(&mut responses);
        for response in responses.iter().filter(|response| !response.created) {
            if response.canceled {
                let compacted = response.compact_revision;
                assert!(
                    self.next < compacted && compacted <= model.compacted,
                    "at {}: {response:?}",
                    self.next
                );
                return if self.mutant == Some(Mutant::CompactionNotTold) {
                    self.open(compacted)
                } else {
                    self.watch_from(compacted)
                };
            }
            self.check(response, model);
        }
    }

    fn check(&mut self, response: &WatchResponse, model: &Model) {
        let told = response.header.unwrap().revision;
        assert!(
            !response.events.is_empty() || told < self.next,
            "progress to {told} before the events of {}",
            self.next
        );
        for events in response.events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
            assert_eq!(revision_of(&events[0]), self.next, "a watcher gets another revision than the next");
            let changes: Vec<Change> = events.iter().map(change_of).collect();
            assert_eq!(changes, model.changes_at(self.next), "events of revision {}", self.next);
            self.next += 1;
        }
    }

    fn mutate(&self, responses: &mut [WatchResponse]) {
        if self.mutant == Some(Mutant::ProgressOvertakes) {
            responses.sort_by_key(|response| response.canceled || !response.events.is_empty());
        }
        for WatchResponse { events, .. } in responses {
            match (self.mutant, &events[..]) {
                (Some(Mutant::TombstoneCompacted), _) => {
                    let compacted = self.reader.view().compact_revision();
                    events.retain(|event| revision_of(event) != compacted || change_of(event).1.is_some());
                }
                (Some(Mutant::EventsDoubled), [one, other]) if revision_of(one) == revision_of(other) => {
                    events.extend_from_within(..)
                }
                _ => {}
            }
        }
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

fn change_of(event: &Event) -> Change {
    let kv = event.kv.as_ref().unwrap();
    (kv.key[0], (event.r#type == 0).then(|| kv.value.clone()))
}
