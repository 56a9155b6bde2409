//! Checks watchers against a plain list of all events, under random stalls, compactions and progress requests.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use api::mvccpb::event::EventType;
use base::mutants::WatchFault;
use bytes::Bytes;
use harness::test_size;
use harness::test_size::sized;
use net::front::loops::LoopId;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::test_harness::Harness;
use super::tests::{cancel, progress, request};

/// Revision, key, whether it is a deletion.
type Event = (i64, Bytes, bool);

/// A watcher's request, and the events that it has received.
struct Expected {
    create: WatchCreateRequest,
    start: i64,
    /// A notification before the response to its creation says nothing about it.
    is_created: bool,
    seen: Vec<Event>,
    compacted: Option<i64>,
}

impl Expected {
    /// The events of `history` that the watcher must receive.
    fn share<'h>(&self, history: &'h [Event]) -> impl Iterator<Item = &'h Event> {
        let range = engine::KeyRange::from_etcd(self.create.key.clone(), self.create.range_end.clone());
        let (start, no_put) = (self.start, self.create.filters.contains(&0));
        history.iter().filter(move |(revision, key, delete)| {
            *revision >= start && range.contains(key) && (*delete || !no_put)
        })
    }
}

#[derive(Default)]
struct Client {
    history: Vec<Event>,
    watchers: BTreeMap<(usize, i64), Expected>,
    /// For each stream, the highest revision in any response.
    named: BTreeMap<usize, i64>,
    requested: usize,
    periodic: usize,
}

impl Client {
    fn receive(&mut self, stream: usize, response: &WatchResponse) {
        let revision = response.header.as_ref().expect("every response has a header").revision;
        let silent = response.events.is_empty() && !response.created && !response.canceled;
        if silent {
            self.note_progress(stream, response.watch_id, revision);
        }
        let named = self.named.entry(stream).or_default();
        *named = revision.max(*named);
        if silent {
            return;
        }
        let watcher = self.watchers.get_mut(&(stream, response.watch_id)).expect("the watcher exists");
        watcher.is_created |= response.created;
        if response.canceled {
            assert!(watcher.compacted.is_none());
            watcher.compacted = Some(response.compact_revision);
        }
        for event in &response.events {
            assert!(watcher.compacted.is_none(), "events after the end");
            let kv = event.kv.as_ref().expect("an event has a key");
            assert!(kv.mod_revision <= revision, "the header is older than the event");
            watcher.seen.push((kv.mod_revision, kv.key.clone(), event.r#type() == EventType::Delete));
        }
        if !response.events.is_empty() && !response.fragment {
            let due = watcher.share(&self.history).take_while(|(at, ..)| *at <= revision);
            assert!(due.eq(&watcher.seen), "the header {revision} is ahead of {:?}", watcher.seen);
        }
    }

    /// A client that resumes after `revision` must miss no event and see none twice.
    fn note_progress(&mut self, stream: usize, id: i64, revision: i64) {
        let named = self.named.get(&stream).copied().unwrap_or_default();
        assert!(revision >= named, "progress at {revision} after a response at {named}");
        let of_all = id == -1;
        if of_all {
            self.requested += 1
        } else {
            self.periodic += 1
        }
        for ((_, number), watcher) in self.watchers.range((stream, i64::MIN)..=(stream, i64::MAX)) {
            if (of_all && watcher.is_created || *number == id) && watcher.compacted.is_none() {
                let due = watcher.share(&self.history).take_while(|(at, ..)| *at <= revision);
                assert!(due.eq(&watcher.seen), "watcher {number} at progress {revision}: {:?}", watcher.seen);
            }
        }
    }

    /// Checks that every watcher has received all its events.
    fn check(&self) {
        for ((_, id), watcher) in &self.watchers {
            let mut expected: Vec<_> = watcher.share(&self.history).cloned().collect();
            if let Some(compacted) = watcher.compacted {
                // After a compaction the watcher has a prefix of its events, and the cancellation must have been
                // necessary.
                assert!(expected.starts_with(&watcher.seen), "watcher {id}: {:?}", watcher.seen);
                let missing = expected.get(watcher.seen.len()).map_or(i64::MAX, |(revision, ..)| *revision);
                let cursor_reached = watcher.seen.last().map_or(watcher.start, |(revision, ..)| revision + 1);
                assert!(
                    cursor_reached < compacted || missing < compacted,
                    "watcher {id} was canceled without need"
                );
                expected.truncate(watcher.seen.len());
            }
            assert_eq!(watcher.seen, expected, "watcher {id} {:?}", watcher.create);
        }
    }
}

#[test]
fn events_arrive_once_in_order_and_before_progress() {
    let (mut requested, mut periodic) = (0, 0);
    for seed in test_size::seeds(0..sized(6, 60)) {
        // Shown when the test fails.
        println!("seed {seed}");
        let client = run(seed);
        requested += client.requested;
        periodic += client.periodic;
    }
    if test_size::has_usual_seeds() {
        assert!(requested.min(periodic) > sized(20, 200), "{requested} and {periodic} notifications");
    }
}

fn run(seed: u64) -> Client {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut h = Harness::new(if seed.is_multiple_of(2) { usize::MAX } else { 200 });
    let streams: Vec<_> = (0..3).map(|_| h.open()).collect();
    let mut client = Client::default();
    for step in 0..600 {
        let stream = streams[rng.random_range(0..streams.len())];
        match rng.random_range(0..15) {
            0 if client.watchers.len() < 40 => watch(&mut rng, &mut h, stream, step + 1, &mut client),
            1 => h.stall(stream, rng.random_bool(0.5)),
            2 if rng.random_bool(0.2) && h.store.revision() > h.store.compact_revision().max(1) => {
                let at = rng.random_range(h.store.compact_revision().max(1) + 1..=h.store.revision());
                h.compact(at);
            }
            3 if rng.random_bool(0.2) => h.publish_in_history(),
            3 | 4 => h.publish(),
            5 | 6 => h.turn(),
            7 => h.delete(&some_keys(&mut rng, 0.5)),
            8 | 9 => h.request(stream, &progress()),
            10 => {
                h.now += Duration::from_secs(661);
                h.wake(stream);
            }
            _ => h.put_all(&some_keys(&mut rng, 0.4), &vec![b'x'; rng.random_range(0..60)]),
        }
        receive(&mut h, &streams, &mut client);
    }
    for stream in &streams {
        h.stall(*stream, false);
    }
    h.publish();
    h.turn();
    receive(&mut h, &streams, &mut client);
    client.check();
    let current = h.hub_revision();
    for stream in &streams {
        // As in etcd, a stream gets no notification while it has a compacted watcher, or one with a future start
        // revision.
        let mut watchers = client.watchers.range((*stream, i64::MIN)..=(*stream, i64::MAX)).peekable();
        let sent_revision = watchers.peek().is_some()
            && watchers.all(|(_, w)| w.compacted.is_none() && w.create.start_revision <= current);
        h.request(*stream, &progress());
        let responses: Vec<_> = h.responses(*stream).iter().map(|r| (r.watch_id, r.clone())).collect();
        assert_eq!(responses.len(), usize::from(sent_revision), "{responses:?}");
        for (id, reply) in responses {
            assert_eq!((id, reply.header.map(|header| header.revision)), (-1, Some(current)));
        }
    }
    client
}

const LOOPS: usize = 16;
const QUICK_LOOP_SEEDS: u64 = 3;
const LOOP_SEEDS: u64 = 16;

#[test]
fn progress_neither_overtakes_nor_stalls_on_many_loops() {
    (0..sized(QUICK_LOOP_SEEDS, LOOP_SEEDS)).for_each(run_on_many_loops);
}

#[test]
fn planted_faults_of_routing_are_found() {
    use WatchFault::{ClearsSharedBucket, IgnoresQueuedBatch, LeavesLoopWaiting};
    for fault in [IgnoresQueuedBatch, LeavesLoopWaiting, ClearsSharedBucket] {
        let run = std::thread::spawn(move || {
            fault.plant();
            (0..sized(QUICK_LOOP_SEEDS, LOOP_SEEDS)).for_each(run_on_many_loops);
        });
        assert!(run.join().is_err(), "{fault:?} was not found");
    }
}

/// The seed orders the steps of the apply stage and of each loop. Each loop has one stream.
fn run_on_many_loops(seed: u64) {
    println!("seed {seed}");
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut h = Harness::with_loops(usize::MAX, LOOPS);
    let streams: Vec<_> = (0..LOOPS).map(|_| h.open()).collect();
    let mut client = Client::default();
    for step in 1..300 {
        let stream = rng.random_range(0..LOOPS);
        match rng.random_range(0..12) {
            0 => watch(&mut rng, &mut h, stream, step, &mut client),
            1 => {
                // A second watcher of the same range comes and goes.
                for (_, watcher) in client.watchers.range((stream, 0)..(stream + 1, 0)) {
                    let twin =
                        WatchCreateRequest { watch_id: -2, start_revision: 0, ..watcher.create.clone() };
                    h.request(stream, &request(twin));
                    h.request(stream, &cancel(-2));
                }
                let responses = h.responses(stream);
                responses.iter().filter(|r| r.watch_id != -2).for_each(|r| client.receive(stream, r));
            }
            2 | 3 => {
                h.put_all(&some_keys(&mut rng, 0.3), b"x");
                h.make_visible();
            }
            4 | 5 => _ = h.route(),
            6 | 7 => h.hub.deliver_posts(LoopId(stream as u16)),
            8 => h.wake(stream),
            9 => streams.iter().for_each(|stream| h.request(*stream, &progress())),
            10 => h.now += Duration::from_secs(661),
            _ => {
                // These requests wait for a batch whose key no loop watches.
                h.put(b"0", b"x");
                h.make_visible();
                streams.iter().for_each(|stream| h.request(*stream, &progress()));
                h.publish();
                h.turn();
                for at in 0..LOOPS {
                    assert!(
                        h.hub.state(LoopId(at as u16)).await_progress.is_empty(),
                        "loop {at} still waits"
                    );
                }
            }
        }
        receive(&mut h, &streams, &mut client);
    }
    h.publish();
    h.turn();
    receive(&mut h, &streams, &mut client);
    client.check();
}

fn receive(h: &mut Harness, streams: &[usize], client: &mut Client) {
    client.history.extend(h.take_log());
    for stream in streams {
        for response in h.responses(*stream) {
            client.receive(*stream, &response);
        }
    }
}

fn some_keys(rng: &mut ChaCha8Rng, share: f64) -> Vec<&'static [u8]> {
    [&b"a"[..], b"b", b"c", b"d"].into_iter().filter(|_| rng.random_bool(share)).collect()
}

fn watch(rng: &mut ChaCha8Rng, h: &mut Harness, stream: usize, watch_id: i64, client: &mut Client) {
    let current = h.store.revision();
    let lowest = h.store.compact_revision().max(1);
    let start_revision = match rng.random_range(0..4) {
        0 => rng.random_range(lowest..=current.max(lowest)),
        1 => current + rng.random_range(1..5),
        _ => 0,
    };
    let key = [b"abcd"[rng.random_range(0..4)]];
    let range_end = match rng.random_range(0..3) {
        0 => Bytes::new(),
        1 => Bytes::from_static(b"\0"),
        _ => Bytes::copy_from_slice(&[key[0] + 2]),
    };
    let create = WatchCreateRequest {
        key: Bytes::copy_from_slice(&key),
        range_end,
        start_revision,
        watch_id,
        progress_notify: rng.random_bool(0.5),
        prev_kv: rng.random_bool(0.3),
        fragment: rng.random_bool(0.3),
        filters: if rng.random_bool(0.2) { vec![0] } else { vec![] },
    };
    // A new watcher starts at the published revision, not at the store's.
    let published = h.hub_revision();
    let start = if start_revision == 0 { published + 1 } else { start_revision };
    h.request(stream, &request(create.clone()));
    client.watchers.insert(
        (stream, watch_id),
        Expected { create, start, is_created: false, seen: Vec::new(), compacted: None },
    );
}
