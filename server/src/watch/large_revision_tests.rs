//! Tests of revisions that are read in slices.

use std::time::Duration;

use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use api::mvccpb::Event;
use bytes::Bytes;
use net::front::grpc::Code;
use net::front::loops::LoopId;

use super::delivery::MAX_EVENTS;
use super::hub::{MAX_POSTED_EVENTS, MAX_VISITS};
use super::large_revision::{MAX_RECORDS, MAX_STEP_BYTES};
use super::test_harness::Harness;
use super::tests::{cancel, create, progress, request};
use crate::limits::UNREAD_RESPONSE_TIMEOUT;

const KEYS: usize = 5 * MAX_RECORDS as usize + 3;
const FRAGMENT_BYTES: usize = 1000;

fn keys() -> Vec<Bytes> {
    first_keys(KEYS)
}

fn first_keys(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| format!("k{number:04}").into()).collect()
}

fn prefix(watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest { range_end: "l".into(), watch_id, ..create("k") }
}

fn fragmented(watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest { fragment: true, ..prefix(watch_id) }
}

/// Has all keys at revision 2, and one stream with these watchers.
fn start(value_bytes: usize, watchers: &[WatchCreateRequest]) -> (Harness, usize) {
    start_with(Harness::open, value_bytes, watchers)
}

fn start_with(
    open: fn(&mut Harness) -> usize,
    value_bytes: usize,
    watchers: &[WatchCreateRequest],
) -> (Harness, usize) {
    let mut harness = Harness::new(FRAGMENT_BYTES);
    let keys = keys();
    harness.put_all(&Vec::from_iter(keys.iter().map(|key| &key[..])), &vec![b'v'; value_bytes]);
    harness.publish();
    let stream = open(&mut harness);
    for watcher in watchers {
        harness.request(stream, &request(watcher.clone()));
    }
    harness.responses(stream);
    (harness, stream)
}

fn delete_all(harness: &mut Harness) {
    harness.delete(&Vec::from_iter(keys().iter().map(|key| &key[..])));
}

fn with_previous(watcher: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, ..watcher }
}

/// Puts `other` twice, and compacts at the second put.
fn put_and_compact(harness: &mut Harness) {
    harness.put(b"other", b"1");
    harness.put(b"other", b"2");
    harness.compact(harness.store.revision());
}

/// The stream's client reads nothing for so long that its history is not kept.
fn release_history(harness: &mut Harness) {
    harness.turn();
    harness.release_after(Duration::ZERO);
    harness.release_after(UNREAD_RESPONSE_TIMEOUT);
}

fn events_of(responses: &[WatchResponse], watch_id: i64) -> Vec<Event> {
    let own = responses.iter().filter(|response| response.watch_id == watch_id);
    own.flat_map(|response| response.events.clone()).collect()
}

fn assert_nothing_between_fragments(responses: &[WatchResponse]) {
    for pair in responses.windows(2).filter(|pair| pair[0].fragment) {
        assert_eq!(pair[1].watch_id, pair[0].watch_id);
        assert!(!pair[1].events.is_empty());
    }
    assert!(!responses.last().unwrap().fragment);
}

#[test]
fn the_history_gives_the_same_events_as_a_post() {
    let mut watchers = vec![
        prefix(1),
        fragmented(2),
        WatchCreateRequest { prev_kv: true, ..prefix(3) },
        WatchCreateRequest { prev_kv: true, ..fragmented(4) },
        WatchCreateRequest { watch_id: 5, ..create("other") },
        WatchCreateRequest { filters: vec![1], ..prefix(6) },
        WatchCreateRequest { start_revision: 5, ..prefix(7) },
    ];
    // Enough of them for the index.
    watchers
        .extend((8..20).map(|id| WatchCreateRequest { watch_id: id, ..create(&format!("k{:04}", 16 * id)) }));

    let [posted, read] = [Harness::publish, Harness::publish_in_history].map(|publish| {
        let (mut harness, stream) = start(3, &watchers);
        harness.put(b"k0001", b"before");
        harness.put(b"other", b"before");
        delete_all(&mut harness);
        harness.put(b"k0002", b"after");
        publish(&mut harness);
        harness.turn();
        assert_eq!(harness.hub.counters().lagging.load(std::sync::atomic::Ordering::Relaxed), 0);
        harness.responses(stream)
    });
    assert_eq!(events_of(&read, 1).len(), KEYS + 2);
    for watcher in &watchers {
        assert_eq!(events_of(&read, watcher.watch_id), events_of(&posted, watcher.watch_id), "{watcher:?}");
    }
    assert!(read.iter().any(|response| response.watch_id == 1 && response.events.len() == KEYS));
    assert_nothing_between_fragments(&read);
}

#[test]
fn a_slow_client_has_one_fragment_in_memory_and_nothing_comes_between_them() {
    let other = WatchCreateRequest { watch_id: 3, progress_notify: true, ..create("other") };
    let (mut harness, stream) = start(3, &[fragmented(1), fragmented(2)]);
    harness.stall(stream, true);
    delete_all(&mut harness);
    harness.publish_in_history();
    harness.turn();
    assert!((1..FRAGMENT_BYTES).contains(&harness.buffered(stream)));

    harness.request(stream, &request(other));
    harness.request(stream, &progress());
    harness.put(b"other", b"meanwhile");
    harness.publish();
    harness.post();
    harness.now += Duration::from_secs(3600);
    harness.stall(stream, false);
    harness.turn();

    let responses = harness.responses(stream);
    assert_nothing_between_fragments(&responses);
    assert_eq!([1, 2, 3].map(|watch_id| events_of(&responses, watch_id).len()), [KEYS, KEYS, 1]);
    assert!(responses.iter().find(|response| response.watch_id == 3).unwrap().created);
}

#[test]
fn a_cancellation_or_a_compaction_ends_the_fragments() {
    for is_compacted in [false, true] {
        let (mut harness, stream) = start(3, &[fragmented(1), fragmented(2)]);
        harness.stall(stream, true);
        delete_all(&mut harness);
        harness.put(b"other", b"");
        harness.publish_in_history();
        harness.turn();
        if is_compacted {
            harness.compact(4);
            harness.publish();
            release_history(&mut harness);
        } else {
            harness.request(stream, &cancel(1));
        }
        harness.stall(stream, false);
        harness.turn();

        let responses = harness.responses(stream);
        assert!(responses[0].fragment);
        let WatchResponse { watch_id, canceled, compact_revision, .. } = responses[1];
        assert_eq!((watch_id, canceled, compact_revision), (1, true, if is_compacted { 4 } else { 0 }));
        assert_eq!(events_of(&responses, 2).len(), if is_compacted { 0 } else { KEYS });
        assert_eq!(responses.last().unwrap().canceled, is_compacted);
    }
}

#[test]
fn only_a_watcher_without_fragments_or_pieces_is_canceled_for_a_revision_beyond_the_budget() {
    // The budget is exceeded within the first slice of the revision, or after it.
    for value_bytes in [8 << 10, 1 << 10] {
        let watchers = [with_previous(fragmented(1)), with_previous(prefix(2)), prefix(3)];
        let (mut harness, stream) = start(value_bytes, &watchers);
        harness.hub.budget.set_limit(64 << 10);
        delete_all(&mut harness);
        harness.publish_in_history();
        harness.turn();

        let responses = harness.responses(stream);
        assert_eq!([1, 2, 3].map(|watch_id| events_of(&responses, watch_id).len()), [KEYS, 0, KEYS]);
        let canceled = responses.iter().find(|response| response.canceled).unwrap();
        assert_eq!((canceled.watch_id, canceled.compact_revision), (2, 4));
        assert!(canceled.cancel_reason.contains("--response-memory-bytes (262144)"), "{canceled:?}");
        assert_eq!(harness.hub.budget.used_bytes(), 0);
    }
}

#[test]
fn only_the_watchers_of_its_keys_read_a_large_batch() {
    let range = |key, end: &'static str| WatchCreateRequest { range_end: end.into(), ..create(key) };
    let last = format!("k{:04}", KEYS - 1);
    let others = [create("a"), range("c", "k0000"), range("l", "z"), range("z0", "\0")];
    let affected = [create("b"), range("c", "k00000"), create("k0100"), range(&last, "l"), range("l", "\0")];
    for (watchers, lagging) in [(&others[..], 0), (&affected[..], 5)] {
        let (mut harness, _) = start(3, watchers);
        harness.put(b"k0002", b"");
        delete_all(&mut harness);
        harness.put_all(&[b"z", b"b"], b"");
        harness.publish_in_history();
        harness.post();
        assert_eq!(harness.hub.counters().lagging.load(std::sync::atomic::Ordering::Relaxed), lagging);
    }
}

#[test]
fn a_compaction_cancels_no_watcher_that_was_up_to_date() {
    // The revision is not posted, or its previous values do not fit the budget.
    for publish in [Harness::publish_in_history, Harness::publish] {
        let watchers = [with_previous(prefix(1)), WatchCreateRequest { watch_id: 2, ..create("other") }];
        let (mut harness, stream) = start_with(Harness::open_with_pieces, 1 << 10, &watchers);
        let other_stream = harness.open();
        // This key is among the deleted ones, but does not exist.
        harness.request(other_stream, &request(create("k0000/")));
        harness.request(other_stream, &request(watchers[1].clone()));
        harness.hub.budget.set_limit(64 << 10);
        let taken = harness.hub.budget.charge(64 << 10);
        delete_all(&mut harness);
        publish(&mut harness);
        harness.post();
        harness.wake(stream);
        put_and_compact(&mut harness);
        drop(taken);
        // The streams see the compaction before its post.
        harness.turn();
        harness.publish();
        harness.post();
        harness.request(stream, &request(WatchCreateRequest { start_revision: 3, ..prefix(3) }));
        harness.turn();

        let responses = harness.responses(stream);
        let canceled = responses.iter().filter(|response| response.canceled);
        assert_eq!(Vec::from_iter(canceled.map(|r| (r.watch_id, r.compact_revision))), [(3, 5)]);
        assert_eq!([1, 2, 3].map(|watch_id| events_of(&responses, watch_id).len()), [KEYS, 2, 0]);
        assert!(events_of(&responses, 1).iter().all(|event| event.prev_kv.is_some()));
        let responses = harness.responses(other_stream);
        assert!(responses.iter().all(|response| !response.canceled));
        assert_eq!(events_of(&responses, 2).len(), 2);
        assert!(!harness.holds_history());
    }
}

/// The client has the first piece of the deletion, and does not read.
fn between_pieces() -> (Harness, usize) {
    let (mut harness, stream) = start_with(Harness::open_with_pieces, 1 << 10, &[with_previous(prefix(1))]);
    harness.hub.budget.set_limit(16 << 10);
    harness.stall(stream, true);
    delete_all(&mut harness);
    harness.put(b"k0001", b"later");
    harness.publish_in_history();
    harness.turn();
    assert!((1..=65 << 10).contains(&harness.buffered(stream)));
    assert_eq!(harness.responses(stream), []);
    (harness, stream)
}

#[test]
fn a_response_beyond_the_budget_comes_in_pieces_and_nothing_interrupts_it() {
    type Interruption = fn(&mut Harness, usize);
    let cases: [(Interruption, _); 4] = [
        (|_, _| {}, (false, 0, 1)),
        (|harness, stream| harness.request(stream, &cancel(1)), (true, 0, 0)),
        (|harness, _| harness.compact(3), (false, 0, 1)),
        (|harness, _| put_and_compact(harness), (false, 0, 1)),
    ];
    for (interrupt, expected) in cases {
        let (mut harness, stream) = between_pieces();
        interrupt(&mut harness, stream);
        harness.publish();
        harness.stall(stream, false);
        harness.turn();

        let [whole, next] = harness.responses(stream).try_into().unwrap();
        assert_eq!((whole.header.unwrap().revision, whole.fragment), (3, false));
        assert_eq!(Vec::from_iter(whole.events.into_iter().map(|event| event.prev_kv.unwrap().key)), keys());
        assert_eq!((next.canceled, next.compact_revision, next.events.len()), expected);
        assert_eq!(harness.hub.budget.used_bytes(), 0);
    }
}

#[test]
fn a_revoked_watcher_gets_no_further_piece() {
    for has_canceled in [false, true] {
        let (mut harness, stream) = between_pieces();
        if has_canceled {
            harness.request(stream, &cancel(1));
        }
        harness.deny(stream);
        harness.stall(stream, false);
        harness.turn();
        assert_eq!(harness.responses(stream), []);
        assert_eq!(harness.ended(stream).unwrap().code, Code::Unavailable);
    }
}

#[test]
fn a_client_that_stops_reading_between_pieces_must_resume_after_a_compaction() {
    // The first one removes only the previous values.
    for revision in [3, 4] {
        let (mut harness, stream) = between_pieces();
        harness.compact(revision);
        harness.publish();
        release_history(&mut harness);
        assert!(!harness.holds_history());
        harness.stall(stream, false);
        harness.turn();
        assert_eq!(harness.ended(stream).unwrap().code, Code::Unavailable);
    }
}

#[test]
fn a_whole_response_waits_for_its_memory() {
    let (mut harness, stream) = start(1 << 10, &[WatchCreateRequest { prev_kv: true, ..prefix(1) }]);
    harness.hub.budget.set_limit(1 << 20);
    let taken = harness.hub.budget.charge(1 << 20);
    delete_all(&mut harness);
    harness.publish_in_history();
    harness.turn();
    assert_eq!((harness.responses(stream).len(), harness.hub.budget.waiting()), (0, 1));

    drop(taken);
    harness.turn();
    let responses = harness.responses(stream);
    assert_eq!((responses.len(), responses[0].events.len()), (1, KEYS));
}

#[test]
fn one_step_encodes_only_a_part_of_a_posted_revision_that_is_large() {
    for (count, value_bytes, is_at_once) in
        [(MAX_EVENTS, 1, true), (MAX_EVENTS + 1, 1, false), (16, MAX_STEP_BYTES / 16, false)]
    {
        let mut harness = Harness::new(FRAGMENT_BYTES);
        let (keys, stream) = (first_keys(count), harness.open());
        let keys = Vec::from_iter(keys.iter().map(|key| &key[..]));
        harness.put_all(&keys, &vec![b'v'; value_bytes]);
        harness.publish();
        harness.request(stream, &request(with_previous(prefix(1))));
        harness.responses(stream);
        harness.delete(&keys);
        harness.publish();
        harness.post();
        harness.step(stream);
        let mut responses = harness.responses(stream);
        assert_eq!(responses.len(), usize::from(is_at_once), "{count}");

        put_and_compact(&mut harness);
        harness.publish();
        harness.turn();
        responses.extend(harness.responses(stream));
        let [whole] = responses.try_into().unwrap();
        assert_eq!(whole.events.iter().filter(|event| event.prev_kv.is_some()).count(), count);
    }
}

#[test]
fn a_loop_queues_a_bounded_number_of_events_at_once() {
    // The bound is exceeded within a revision, by many small batches, or by one batch alone.
    for (watchers, batches, count) in [(17, 1, MAX_VISITS / 16), (64, 40, 8), (1, 1, MAX_POSTED_EVENTS + 1)] {
        let mut harness = Harness::new(FRAGMENT_BYTES);
        let (keys, stream, other_stream) = (first_keys(count), harness.open(), harness.open());
        (1..=watchers).for_each(|watch_id| harness.request(stream, &request(prefix(watch_id))));
        // Its key is the last one, which the loop does not reach.
        harness.request(stream, &request(WatchCreateRequest { watch_id: -7, ..create("z") }));
        harness.request(other_stream, &request(create("m")));
        for _ in 0..batches {
            harness.put_all(&Vec::from_iter(keys.iter().map(|key| &key[..])), b"");
            harness.make_visible();
        }
        harness.put(b"z", b"");
        put_and_compact(&mut harness);
        harness.publish();
        harness.post();
        assert!(harness.queued_events() <= 1, "{watchers} watchers");
        assert!(harness.hub.state(LoopId(0)).streams.values().any(|stream| stream.unsynced.is_empty()));

        harness.turn();
        let responses = harness.responses(stream);
        for watch_id in 1..=watchers {
            let events = events_of(&responses, watch_id).into_iter().map(|event| event.kv.unwrap());
            let expected =
                (2..2 + batches).flat_map(|revision| keys.iter().map(move |key| (revision, key.clone())));
            assert!(events.map(|kv| (kv.mod_revision, kv.key)).eq(expected), "{watch_id} of {watchers}");
        }
        assert_eq!(events_of(&responses, -7).len(), 1);
    }
}
