//! A watch client on a member's hub. It must receive every revision once, complete and in order, or learn that history
//! was compacted. No progress notification may be ahead of the events.

use std::sync::Arc;

use api::etcdserverpb::watch_create_request::FilterType;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use api::mvccpb::Event;
use bytes::Bytes;
use net::front::loops::LoopId;
use net::front::testing::FakeStreamClient;
use prost::Message as _;
use state::lease::Clock;

use super::model::{Change, Model};
use super::request::{KEYS, Key};
use crate::watch::{Hub, WatchStream};

pub(super) struct Watcher {
    stream: Option<(WatchStream, FakeStreamClient)>,
    hub: Arc<Hub>,
    clock: Clock,
    first_key: Key,
    filter: Option<FilterType>,
    /// It has received all its events before this revision.
    pub(super) next: i64,
    /// It does not read its stream.
    pub(super) is_stalled: bool,
}

impl Watcher {
    pub(super) fn new(hub: Arc<Hub>, clock: Clock) -> Watcher {
        Watcher { stream: None, hub, clock, first_key: 0, filter: None, next: 0, is_stalled: false }
    }

    /// The key range and the filter vary with the revision.
    pub(super) fn watch_from(&mut self, revision: i64) {
        self.next = revision.max(2);
        (self.first_key, self.filter) = match revision % 6 {
            1 => (KEYS.start, Some(FilterType::Noput)),
            2 => (KEYS.start, Some(FilterType::Nodelete)),
            3 => (KEYS.start + 3, None),
            _ => (KEYS.start, None),
        };
        let end = FakeStreamClient::new(256);
        self.stream = Some((self.hub.open(end.waker()), end));
        let create = WatchCreateRequest {
            key: vec![self.first_key].into(),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.next,
            filters: self.filter.map(i32::from).into_iter().collect(),
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        self.request(RequestUnion::CreateRequest(create));
    }

    pub(super) fn request_progress(&mut self) {
        self.request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    fn request(&mut self, request: RequestUnion) {
        let (stream, end) = self.stream.as_mut().expect("opened at the start");
        end.enter((self.clock)(), |out| stream.request(WatchRequest { request_union: Some(request) }, out));
    }

    fn wanted_at(&self, revision: i64, model: &Model) -> Vec<Change> {
        let is_wanted = |(key, value): &&Change| {
            let hidden_by = if value.is_some() { FilterType::Noput } else { FilterType::Nodelete };
            key[0] >= self.first_key && self.filter != Some(hidden_by)
        };
        model.changes_at(revision).iter().filter(is_wanted).cloned().collect()
    }

    /// The next revision that has, or may get, an event for this watcher.
    pub(super) fn due(&self, model: &Model) -> i64 {
        let mut made = self.next..=model.revision();
        let found = made.find(|revision| !self.wanted_at(*revision, model).is_empty());
        found.unwrap_or(self.next.max(model.revision() + 1))
    }

    /// Runs the event loop's part, and checks what the client reads. Fails if the stream has ended.
    pub(super) fn run(&mut self, model: &Model) -> Result<(), String> {
        self.hub.deliver_posts(LoopId(0));
        let (stream, end) = self.stream.as_mut().expect("opened at the start");
        if !self.is_stalled {
            end.drain();
        }
        end.run((self.clock)(), |out| stream.advance(out));
        if let Some(status) = end.ended() {
            return Err(format!("{status:?}"));
        }
        if self.is_stalled {
            return Ok(());
        }
        let frames = end.take_sent().into_iter();
        let responses: Vec<_> = frames.map(|frame| WatchResponse::decode(frame.message()).unwrap()).collect();
        for response in responses.iter().filter(|response| !response.created) {
            if response.canceled {
                let compacted = response.compact_revision;
                assert!(
                    self.next < compacted && compacted <= model.compacted,
                    "at {}: {response:?}",
                    self.next
                );
                self.watch_from(compacted);
                break;
            }
            self.check(response, model);
        }
        Ok(())
    }

    fn check(&mut self, response: &WatchResponse, model: &Model) {
        let (reported, due) = (response.header.unwrap().revision, self.due(model));
        assert!(
            !response.events.is_empty() || reported < due,
            "progress to {reported} before the events of {due}"
        );
        for events in response.events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
            let due = self.due(model);
            assert_eq!(revision_of(&events[0]), due, "a watcher gets another revision than the next");
            let changes: Vec<Change> = events.iter().map(change_of).collect();
            assert_eq!(changes, self.wanted_at(due, model), "events of revision {due}");
            events.iter().for_each(|event| check_prev_kv(event, model));
            self.next = due + 1;
        }
    }
}

/// Checks an event's previous value, unless that is compacted, and whether it creates the key.
fn check_prev_kv(event: &Event, model: &Model) {
    let (revision, (key, value)) = (revision_of(event), change_of(event));
    let (reported, before) =
        (event.prev_kv.as_ref().map(|kv| &kv.value[..]), model.value_at(&key, revision - 1));
    assert!(
        reported == before || (reported.is_none() && revision <= model.compacted),
        "the past of {event:?}"
    );
    let is_new = event.kv.as_ref().unwrap().create_revision == revision;
    assert_eq!(is_new, value.is_some() && before.is_none(), "the creation of {event:?}");
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

fn change_of(event: &Event) -> Change {
    let kv = event.kv.as_ref().unwrap();
    (kv.key.clone(), (event.r#type == 0).then(|| kv.value.clone()))
}
