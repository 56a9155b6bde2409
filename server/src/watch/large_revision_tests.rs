//! Tests of revisions that are read in slices.

use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use api::mvccpb::Event;
use bytes::Bytes;

use super::large_revision::MAX_RECORDS;
use super::test_harness::Harness;
use super::tests::{cancel, create, progress, request};

const KEYS: usize = 5 * MAX_RECORDS as usize + 3;
const FRAGMENT_BYTES: usize = 1000;

fn keys() -> Vec<Bytes> {
    (0..KEYS).map(|number| format!("k{number:04}").into()).collect()
}

fn prefix(watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest { range_end: "l".into(), watch_id, ..create("k") }
}

fn fragmented(watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest { fragment: true, ..prefix(watch_id) }
}

/// Has all keys at revision 2, and one stream with these watchers.
fn start(value_bytes: usize, watchers: &[WatchCreateRequest]) -> (Harness, usize) {
    let mut harness = Harness::new(FRAGMENT_BYTES);
    let keys = keys();
    harness.put_all(&Vec::from_iter(keys.iter().map(|key| &key[..])), &vec![b'v'; value_bytes]);
    harness.publish();
    let stream = harness.open();
    for watcher in watchers {
        harness.request(stream, &request(watcher.clone()));
    }
    harness.responses(stream);
    (harness, stream)
}

fn delete_all(harness: &mut Harness) {
    harness.delete(&Vec::from_iter(keys().iter().map(|key| &key[..])));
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
    harness.now += std::time::Duration::from_secs(3600);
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
fn only_a_watcher_without_fragments_is_canceled_for_a_revision_beyond_the_budget() {
    // The budget is exceeded within the first slice of the revision, or after it.
    for value_bytes in [8 << 10, 1 << 10] {
        let with_previous = |watcher| WatchCreateRequest { prev_kv: true, ..watcher };
        let watchers = [with_previous(fragmented(1)), with_previous(prefix(2)), prefix(3)];
        let (mut harness, stream) = start(value_bytes, &watchers);
        harness.hub.budget.set_limit(64 << 10);
        delete_all(&mut harness);
        harness.publish_in_history();
        harness.turn();

        let responses = harness.responses(stream);
        assert_eq!([1, 2, 3].map(|watch_id| events_of(&responses, watch_id).len()), [KEYS, 0, KEYS]);
        let canceled = responses.iter().find(|response| response.canceled).unwrap();
        assert_eq!(canceled.watch_id, 2);
        assert!(canceled.cancel_reason.contains("--response-memory-bytes (262144)"), "{canceled:?}");
        assert_eq!(harness.hub.budget.used_bytes(), 0);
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
