//! Random schedules against a model of a member. Clients come, stall and leave, members fail and lag, history is
//! compacted, and confirmations overtake other responses as they do in etcd. Each client checks what it receives.

use std::task::Waker;

use api::etcdserverpb::{WatchCancelRequest, WatchProgressRequest};
use api::mvccpb::{Event, KeyValue};
use harness::test_size;
use harness::test_size::sized;
use net::front;
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::proxy::grpc::watch::outbox::Next;

const KEYS: [&str; 3] = ["a", "b", "c"];
/// Ten such events fill an outbox.
const LARGE_VALUE: &[u8] = &[0; 400 << 10];

#[derive(Default)]
struct Member {
    /// The key that was written at each revision, from 1.
    history: Vec<Bytes>,
    /// Below the length of `history` while it lags.
    revision: i64,
    compacted: i64,
    /// Graven's header of a slice of history names the end of the slice, and etcd's the store's revision.
    is_graven: bool,
    /// The key and cursor of each watcher.
    watchers: BTreeMap<i64, (Bytes, i64)>,
    requests: VecDeque<WatchRequest>,
    control: VecDeque<WatchResponse>,
    data: VecDeque<WatchResponse>,
}

impl Member {
    fn response(&self, watch_id: i64) -> WatchResponse {
        let header = Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() });
        WatchResponse { header, watch_id, ..WatchResponse::default() }
    }

    fn revisions(&self, key: &Bytes, from: i64, to: i64) -> Vec<i64> {
        (from..=to).filter(|revision| self.history[*revision as usize - 1] == key).collect()
    }

    fn handle_request(&mut self) {
        match self.requests.pop_front().and_then(|request| request.request_union) {
            Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key, start_revision, watch_id, ..
            })) => {
                assert!(start_revision <= self.revision, "a future revision would block progress requests");
                let cursor = if start_revision == 0 { self.revision + 1 } else { start_revision };
                self.watchers.insert(watch_id, (key, cursor));
                self.control.push_back(WatchResponse { created: true, ..self.response(watch_id) });
            }
            Some(RequestUnion::CancelRequest(cancel)) => drop(self.watchers.remove(&cancel.watch_id)),
            Some(_) if self.watchers.values().all(|(_, cursor)| *cursor > self.revision) => {
                self.data.push_back(self.response(NO_WATCHER));
            }
            _ => {}
        }
    }

    /// Sends a watcher the events of up to `batch` revisions.
    fn send_events(&mut self, id: i64, batch: i64) {
        let (key, cursor) = self.watchers[&id].clone();
        if cursor < self.compacted {
            self.watchers.remove(&id);
            let compact_revision = self.compacted;
            return self.data.push_back(WatchResponse {
                canceled: true,
                compact_revision,
                ..self.response(id)
            });
        }
        let to = self.revision.min(cursor + batch - 1);
        let event = |mod_revision| {
            let value = Bytes::from_static(if key == "ns/a" { LARGE_VALUE } else { b"" });
            Event {
                kv: Some(KeyValue { key: key.clone(), mod_revision, value, ..KeyValue::default() }),
                ..Event::default()
            }
        };
        let events: Vec<_> = self.revisions(&key, cursor, to).into_iter().map(event).collect();
        if !events.is_empty() {
            let header = Some(ResponseHeader {
                revision: if self.is_graven { to } else { self.revision },
                ..ResponseHeader::default()
            });
            self.data.push_back(WatchResponse { header, events, ..self.response(id) });
        }
        self.watchers.insert(id, (key, to + 1));
    }

    /// As in etcd, only a watcher's own responses wait for its confirmation.
    fn next_response(&mut self, prefer_control: bool) -> Option<WatchResponse> {
        let is_blocked = |next: &WatchResponse| self.control.iter().any(|ack| ack.watch_id == next.watch_id);
        if prefer_control || self.data.front().is_none_or(is_blocked) {
            self.control.pop_front()
        } else {
            self.data.pop_front()
        }
    }
}

struct TestClient {
    outbox: Arc<Outbox>,
    creating: VecDeque<WatchCreateRequest>,
    /// The key of each watcher as the member has it, and the lowest revision that it has not received.
    watchers: BTreeMap<i64, (Bytes, i64)>,
}

struct World {
    rng: ChaCha8Rng,
    session: Session,
    member: Member,
    clients: BTreeMap<ClientId, TestClient>,
    notifications: usize,
}

impl World {
    fn step(&mut self, number: u64) {
        let client = self.clients.keys().copied().nth(self.rng.random_range(0..self.clients.len().max(1)));
        let key = KEYS[self.rng.random_range(0..KEYS.len())];
        let latest = self.member.history.len() as i64;
        match (self.rng.random_range(0..1000), client) {
            (0..8, _) | (_, None) => {
                let outbox = Arc::new(Outbox::new(Waker::noop().clone()));
                self.session.command(Command::Open(number, Arc::clone(&outbox)), 0);
                self.clients.insert(
                    number,
                    TestClient { outbox, creating: VecDeque::new(), watchers: BTreeMap::new() },
                );
            }
            (8..11, Some(client)) => {
                self.clients.remove(&client);
                self.session.command(Command::Close(client), 0);
            }
            (11..35, Some(client)) => {
                let start = (latest + self.rng.random_range(-30..4)).max(1);
                let start_revision = if self.rng.random() { 0 } else { start };
                let create =
                    WatchCreateRequest { key: key.into(), start_revision, ..WatchCreateRequest::default() };
                self.clients.get_mut(&client).unwrap().creating.push_back(create.clone());
                self.request(client, RequestUnion::CreateRequest(create));
            }
            (35..42, Some(client)) => {
                let watch_id = self.rng.random_range(0..4);
                self.request(client, RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            (42..70, Some(client)) => {
                self.request(client, RequestUnion::ProgressRequest(WatchProgressRequest {}))
            }
            // Every other client is slow.
            (70..120, Some(client)) if client % 2 == 0 || self.rng.random_ratio(1, 20) => self.read(client),
            (120..122, _) => {
                let Member { history, compacted, .. } = std::mem::take(&mut self.member);
                let revision = (latest - self.rng.random_range(0..5)).max(compacted).max(1);
                self.member = Member {
                    history,
                    revision,
                    compacted,
                    is_graven: self.rng.random(),
                    ..Member::default()
                };
                self.session.connected();
            }
            (122, _) => self.member.compacted = self.member.compacted.max(self.member.revision - 10),
            (123..170, _) if self.member.revision < latest => self.member.revision += 1,
            // Half of the time the store is idle.
            (123..170, _) if number % 400 < 200 => {
                self.member.history.push(format!("ns/{key}").into());
                self.member.revision += 1;
            }
            (170..220, _) => self.session.tick(),
            _ => self.run_member(),
        }
    }

    fn request(&mut self, client: ClientId, request: RequestUnion) {
        self.session.command(Command::Request(client, WatchRequest { request_union: Some(request) }, 0), 0);
    }

    fn run_member(&mut self) {
        self.member.requests.extend(self.session.take_requests());
        let behind = self.member.watchers.iter().filter(|(_, (_, cursor))| *cursor <= self.member.revision);
        let behind: Vec<i64> = behind.map(|(id, _)| *id).collect();
        match self.rng.random_range(0..4) {
            0 => self.member.handle_request(),
            1 if !behind.is_empty() => {
                let id = behind[self.rng.random_range(0..behind.len())];
                self.member.send_events(id, self.rng.random_range(1..20));
            }
            _ => {
                if let Some(response) = self.member.next_response(self.rng.random_ratio(2, 3)) {
                    self.session.response(response);
                }
            }
        }
    }

    fn read(&mut self, id: ClientId) {
        let client = self.clients.get_mut(&id).unwrap();
        loop {
            let response = match client.outbox.next() {
                Next::Frame(frame) => WatchResponse::decode(frame.message()).unwrap(),
                Next::Drained => return self.session.command(Command::Drained(id), 0),
                Next::End(status) => panic!("{status}"),
                Next::Empty => return,
            };
            let (watch_id, revision) = (response.watch_id, response.header.unwrap().revision);
            if response.created {
                let WatchCreateRequest { key, start_revision, .. } = client.creating.pop_front().unwrap();
                let cursor = if start_revision == 0 { revision + 1 } else { start_revision };
                client.watchers.insert(watch_id, ([b"ns/", &key[..]].concat().into(), cursor));
            } else if response.canceled {
                let cursor = client.watchers.remove(&watch_id).map_or(0, |(_, cursor)| cursor);
                assert!(
                    response.compact_revision == 0 || cursor < response.compact_revision,
                    "canceled without need"
                );
            } else if watch_id == NO_WATCHER {
                self.notifications += 1;
                for (key, cursor) in client.watchers.values() {
                    assert!(*cursor <= revision + 1, "progress goes backward");
                    assert_eq!(
                        self.member.revisions(key, *cursor, revision),
                        [0; 0],
                        "progress overtakes events"
                    );
                }
            } else {
                let (key, cursor) = client.watchers.get_mut(&watch_id).unwrap();
                let kvs: Vec<_> = response.events.into_iter().filter_map(|event| event.kv).collect();
                let received: Vec<i64> = kvs.iter().map(|kv| kv.mod_revision).collect();
                assert_eq!(received, self.member.revisions(key, *cursor, received[received.len() - 1]));
                assert!(kvs.iter().all(|kv| kv.key == key[3..]));
                *cursor = received[received.len() - 1] + 1;
            }
        }
    }

    /// Without further writes, every watcher receives all its events and all watchers of a key share one group.
    fn settle(&mut self) {
        self.member.revision = self.member.history.len() as i64;
        for _ in 0..300 {
            (0..100).for_each(|_| self.run_member());
            self.clients.keys().copied().collect::<Vec<_>>().into_iter().for_each(|client| self.read(client));
            self.session.tick();
        }
        let mut keys = BTreeSet::new();
        for (key, cursor) in self.clients.values().flat_map(|client| client.watchers.values()) {
            assert_eq!(
                self.member.revisions(key, *cursor, self.member.revision),
                [0; 0],
                "events are missing"
            );
            keys.insert(key);
        }
        assert!(self.clients.values().all(|client| client.creating.is_empty()));
        assert_eq!(self.member.watchers.len(), keys.len());
    }
}

#[test]
fn every_watcher_gets_each_event_once_in_any_schedule() {
    let seeds = test_size::seeds(0..sized(3, 20));
    let (metrics, mut notifications) = (Arc::new(Metrics::default()), 0);
    for seed in seeds {
        println!("seed {seed}");
        let mut world = World {
            rng: ChaCha8Rng::seed_from_u64(seed),
            session: Session::new(Namespace::new("ns/"), Arc::clone(&metrics)),
            member: Member { history: vec![Bytes::new()], revision: 1, ..Member::default() },
            clients: BTreeMap::new(),
            notifications: 0,
        };
        (0..4000).for_each(|number| world.step(number));
        world.settle();
        world.session.end_all(&Status::OK);
        notifications += world.notifications;
        assert!(
            world.session.groups.is_empty() && world.session.live.is_empty() && metrics.watchers.get() == 0
        );
    }
    if test_size::has_usual_seeds() {
        assert!(notifications > 0 && metrics.watcher_pauses.get() > 0 && metrics.events_coalescing.get() > 0);
    }
}

fn create(session: &mut Session, client: ClientId, start_revision: i64) -> Arc<Outbox> {
    let outbox = Arc::new(Outbox::new(Waker::noop().clone()));
    let create = WatchCreateRequest { start_revision, ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    session.command(Command::Open(client, Arc::clone(&outbox)), 0);
    session.command(Command::Request(client, create, 0), 0);
    outbox
}

fn responses(outbox: &Outbox) -> Vec<WatchResponse> {
    let next = || match outbox.next() {
        Next::Frame(frame) => Some(WatchResponse::decode(frame.message()).unwrap()),
        _ => None,
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn a_current_watcher_does_not_wait_for_the_history_of_a_late_one() {
    let mut session = Session::new(Namespace::new(""), Arc::default());
    let member = |revision| Member { revision, ..Member::default() };
    let event = |group, mod_revision| {
        let kv = Some(KeyValue { mod_revision, ..KeyValue::default() });
        WatchResponse {
            events: vec![Event { kv, ..Event::default() }],
            ..member(mod_revision).response(group)
        }
    };
    let outboxes = [create(&mut session, 1, 0), create(&mut session, 2, 5)];
    // Both probes, and the replay.
    (1..=3)
        .for_each(|group| session.response(WatchResponse { created: true, ..member(100).response(group) }));
    session.response(event(3, 5));
    session.response(event(1, 101));
    let last = outboxes.map(|outbox| responses(&outbox).pop());
    assert_eq!(last, [Some(event(0, 101)), Some(event(0, 5))]);
}

#[test]
fn a_cancellation_keeps_its_reason_and_has_a_compact_revision() {
    let member = Member { revision: 7, ..Member::default() };
    let denied = WatchResponse {
        canceled: true,
        cancel_reason: front::grpc::PERMISSION_DENIED.to_string(),
        ..member.response(1)
    };
    let by_member = WatchResponse { compact_revision: 3, ..denied.clone() };
    let after_failover = WatchResponse { created: true, watch_id: NO_WATCHER, ..denied.clone() };
    for response in [by_member, after_failover] {
        let mut session = Session::new(Namespace::new(""), Arc::default());
        let outbox = create(&mut session, 1, 0);
        session.response(WatchResponse { created: true, ..member.response(1) });
        if response.created {
            session.connected();
        }
        session.response(response);
        assert_eq!(
            responses(&outbox)[1..],
            [WatchResponse { watch_id: 0, compact_revision: 8, ..denied.clone() }]
        );
        assert!(session.groups.is_empty());
    }
}

#[test]
fn a_token_that_has_expired_before_a_failover_makes_the_client_reconnect() {
    let (mut session, member) = (Session::new(Namespace::new(""), Arc::default()), Member::default());
    let outbox = create(&mut session, 1, 0);
    session.response(WatchResponse { created: true, ..member.response(1) });
    session.connected();
    let cancel_reason = front::grpc::INVALID_AUTH_TOKEN.to_string();
    session.response(WatchResponse {
        created: true,
        canceled: true,
        cancel_reason,
        ..member.response(NO_WATCHER)
    });
    assert!(matches!(outbox.next(), Next::Frame(_)));
    assert!(matches!(outbox.next(), Next::End(status) if status.code == front::grpc::Code::Unavailable));
}
