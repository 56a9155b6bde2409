//! Tests of the exact responses that watchers receive.

use std::time::Duration;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use api::mvccpb::event::EventType;
use bytes::Bytes;
use net::front::loops::LoopId;

use super::test_harness::Harness;
use crate::limits::MAX_WATCHERS;

pub(super) fn create(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..WatchCreateRequest::default() }
}

pub(super) fn request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

pub(super) fn cancel(watch_id: i64) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) }
}

pub(super) fn progress() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

/// One line a response: `#id rN [created] [canceled[=reason]] [compacted=N] [more] events`.
fn lines(responses: &[WatchResponse]) -> Vec<String> {
    responses.iter().map(line).collect()
}

fn line(r: &WatchResponse) -> String {
    let mut text = format!("#{} r{}", r.watch_id, r.header.as_ref().map_or(-1, |h| h.revision));
    if r.created {
        text.push_str(" created");
    }
    if r.canceled {
        text.push_str(" canceled");
    }
    if !r.cancel_reason.is_empty() {
        text.push_str(&format!("={}", r.cancel_reason));
    }
    if r.compact_revision != 0 {
        text.push_str(&format!(" compacted={}", r.compact_revision));
    }
    if r.fragment {
        text.push_str(" more");
    }
    for event in &r.events {
        let kv = event.kv.as_ref().expect("an event has a key");
        let key = String::from_utf8_lossy(&kv.key);
        match event.r#type() {
            EventType::Put => {
                text.push_str(&format!(
                    " {key}={}@{}v{}",
                    String::from_utf8_lossy(&kv.value),
                    kv.mod_revision,
                    kv.version
                ));
            }
            EventType::Delete => text.push_str(&format!(" -{key}@{}", kv.mod_revision)),
        }
        if let Some(previous) = &event.prev_kv {
            text.push_str(&format!(
                "(was {}@{})",
                String::from_utf8_lossy(&previous.value),
                previous.mod_revision
            ));
        }
    }
    text
}

fn step(h: &mut Harness) {
    h.publish();
    h.turn();
}

#[test]
fn live_events_come_one_revision_a_response() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &request(WatchCreateRequest { range_end: Bytes::from_static(b"c"), ..create("a") }));
    h.put(b"a", b"1");
    h.put_all(&[b"b", b"a"], b"2");
    h.put(b"c", b"3");
    h.delete(&[b"a", b"b", b"c"]);
    step(&mut h);
    assert_eq!(
        lines(&h.responses(s)),
        ["#0 r1 created", "#0 r2 a=1@2v1", "#0 r3 b=2@3v1 a=2@3v2", "#0 r5 -a@5 -b@5"]
    );
}

#[test]
fn history_comes_first_and_then_what_is_new() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    for value in [b"1", b"2", b"3"] {
        h.put(b"a", value);
    }
    step(&mut h);
    h.request(s, &request(WatchCreateRequest { start_revision: 3, prev_kv: true, ..create("a") }));
    h.put(b"a", b"4");
    step(&mut h);
    assert_eq!(
        lines(&h.responses(s)),
        ["#0 r4 created", "#0 r4 a=2@3v2(was 1@2) a=3@4v3(was 2@3)", "#0 r5 a=4@5v4(was 3@4)"]
    );
}

#[test]
fn a_future_start_is_silent_until_then() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &request(WatchCreateRequest { start_revision: 4, ..create("a") }));
    h.request(s, &progress());
    for value in [b"1", b"2", b"3"] {
        h.put(b"a", value);
        step(&mut h);
    }
    assert_eq!(lines(&h.responses(s)), ["#0 r1 created", "#0 r4 a=3@4v3"]);
}

#[test]
fn rejected_creations_leave_the_stream_open() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    let before_start = WatchCreateRequest { start_revision: -1, ..create("a") };
    let empty = WatchCreateRequest { range_end: Bytes::from_static(b"a"), ..create("b") };
    let chosen = WatchCreateRequest { watch_id: 7, ..create("a") };
    for create in [before_start, empty, chosen.clone(), chosen, create("a")] {
        h.request(s, &request(create));
    }
    assert_eq!(
        lines(&h.responses(s)),
        [
            "#-1 r1 created canceled=etcdserver: mvcc: required revision has been compacted",
            "#-1 r1 created canceled=mvcc: watcher range is empty",
            "#7 r1 created",
            "#-1 r1 created canceled=mvcc: duplicate watch ID provided on the WatchStream",
            "#0 r1 created",
        ]
    );
    assert!(h.ended(s).is_none());
    assert_eq!(h.hub.counters().watchers.load(std::sync::atomic::Ordering::Relaxed), 2);
}

#[test]
fn automatic_ids_skip_chosen_ones() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    for watch_id in [1, 0, 0, 0] {
        h.request(s, &request(WatchCreateRequest { watch_id, ..create("a") }));
    }
    let ids: Vec<_> = h.responses(s).iter().map(|r| r.watch_id).collect();
    assert_eq!(ids, [1, 0, 2, 3]);
}

#[test]
fn a_start_before_the_compaction_is_canceled_with_its_revision() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    for value in [b"1", b"2", b"3"] {
        h.put(b"a", value);
    }
    h.compact(3);
    step(&mut h);
    for start_revision in [2, 3] {
        h.request(s, &request(WatchCreateRequest { start_revision, prev_kv: true, ..create("a") }));
    }
    assert_eq!(
        lines(&h.responses(s)),
        ["#0 r4 created", "#0 r0 canceled compacted=3", "#1 r4 created", "#1 r4 a=2@3v2 a=3@4v3(was 2@3)"]
    );
}

#[test]
fn the_id_of_a_compacted_watcher_stays_taken_until_it_is_canceled() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    for value in [b"1", b"2"] {
        h.put(b"a", value);
    }
    h.compact(3);
    step(&mut h);
    let lost = WatchCreateRequest { start_revision: 2, watch_id: 1, ..create("a") };
    h.request(s, &request(lost.clone()));
    h.request(s, &request(lost));
    for _ in 0..2 {
        h.request(s, &request(create("a")));
    }
    h.request(s, &progress());
    for _ in 0..2 {
        h.request(s, &cancel(1));
    }
    h.request(s, &progress());
    assert_eq!(
        lines(&h.responses(s)),
        [
            "#1 r3 created",
            "#1 r0 canceled compacted=3",
            "#-1 r3 created canceled=mvcc: duplicate watch ID provided on the WatchStream",
            "#0 r3 created",
            "#2 r3 created",
            "#1 r3 canceled",
            "#-1 r3",
        ]
    );
}

#[test]
fn cancel_responds_once_and_only_for_known_ids() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &request(create("a")));
    h.put(b"a", b"1");
    h.publish();
    for id in [5, 0, 0] {
        h.request(s, &cancel(id));
    }
    h.turn();
    assert_eq!(lines(&h.responses(s)), ["#0 r1 created", "#0 r2 canceled"]);
    assert_eq!(h.hub.counters().watchers.load(std::sync::atomic::Ordering::Relaxed), 0);
}

#[test]
fn filters_drop_events_and_empty_responses() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    for filters in [vec![0], vec![1], vec![0, 1], vec![9]] {
        h.request(s, &request(WatchCreateRequest { filters, ..create("a") }));
    }
    h.put(b"a", b"1");
    h.delete(&[b"a"]);
    step(&mut h);
    let mut seen = lines(&h.responses(s)).split_off(4);
    seen.sort();
    assert_eq!(seen, ["#0 r3 -a@3", "#1 r2 a=1@2v1", "#3 r2 a=1@2v1", "#3 r3 -a@3"]);
}

#[test]
fn progress_waits_for_events_in_flight() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &progress());
    h.request(s, &request(create("a")));
    h.request(s, &progress());
    h.put(b"a", b"1");
    h.put(b"b", b"1");
    h.publish();
    h.request(s, &progress());
    assert_eq!(lines(&h.responses(s)), ["#0 r1 created", "#-1 r1"]);
    h.turn();
    assert_eq!(lines(&h.responses(s)), ["#0 r2 a=1@2v1", "#-1 r3"]);
}

#[test]
fn progress_is_never_older_than_an_event_before_it() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &request(WatchCreateRequest { progress_notify: true, ..create("b") }));
    h.request(s, &request(create("a")));
    // Requested at revision 2, before that reaches the loop, and sent after revision 3 has arrived.
    h.put(b"a", b"1");
    h.publish();
    h.request(s, &progress());
    h.put(b"a", b"2");
    step(&mut h);
    assert_eq!(
        lines(&h.responses(s)),
        ["#0 r1 created", "#1 r1 created", "#1 r2 a=1@2v1", "#1 r3 a=2@3v2", "#-1 r3"]
    );
    // History is read from the store, ahead of the posts.
    h.put(b"a", b"3");
    h.publish();
    h.request(s, &request(WatchCreateRequest { start_revision: 4, ..create("a") }));
    h.now += Duration::from_secs(661);
    h.wake(s);
    assert_eq!(lines(&h.responses(s)), ["#2 r4 created", "#2 r4 a=3@4v3"], "no progress at revision 3");
    h.turn();
    assert_eq!(lines(&h.responses(s)), ["#1 r4 a=3@4v3", "#0 r4"]);
}

#[test]
fn periodic_progress_goes_to_quiet_watchers_that_want_it() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    for (key, progress_notify) in [("a", true), ("b", true), ("c", false)] {
        h.request(s, &request(WatchCreateRequest { progress_notify, ..create(key) }));
    }
    h.put(b"a", b"1");
    step(&mut h);
    h.responses(s);
    h.now += Duration::from_secs(661);
    h.turn();
    assert_eq!(lines(&h.responses(s)), ["#1 r2"]);
    h.now += Duration::from_secs(661);
    h.turn();
    assert_eq!(lines(&h.responses(s)), ["#0 r2", "#1 r2"]);
}

#[test]
fn a_stalled_client_blocks_no_other_and_catches_up() {
    let mut h = Harness::new(usize::MAX);
    let (slow, fast) = (h.open(), h.open());
    for s in [slow, fast] {
        h.request(s, &request(create("a")));
        h.responses(s);
    }
    h.stall(slow, true);
    for n in 0..500 {
        h.put(b"a", format!("{n:0100}").as_bytes());
        step(&mut h);
    }
    assert_eq!(h.responses(fast).len(), 500);
    assert!(h.buffered(slow) < 1024, "{} bytes wait for a client that reads nothing", h.buffered(slow));
    let early = h.responses(slow);
    h.stall(slow, false);
    h.turn();
    let late = h.responses(slow);
    let revisions: Vec<_> = early
        .iter()
        .chain(&late)
        .flat_map(|r| &r.events)
        .map(|e| e.kv.as_ref().unwrap().mod_revision)
        .collect();
    assert_eq!(revisions, (2..502).collect::<Vec<_>>());
    assert_eq!(h.hub.counters().lagging.load(std::sync::atomic::Ordering::Relaxed), 0);
}

#[test]
fn closing_leaves_nothing_behind() {
    let mut h = Harness::new(usize::MAX);
    for _ in 0..3 {
        let s = h.open();
        for key in ["a", "b"] {
            h.request(s, &request(WatchCreateRequest { start_revision: 1, ..create(key) }));
        }
        h.close(s);
    }
    let counters = h.hub.counters();
    for counter in [&counters.streams, &counters.watchers, &counters.lagging] {
        assert_eq!(counter.load(std::sync::atomic::Ordering::Relaxed), 0);
    }
    assert!(!h.hub.has_watchers());
}

#[test]
fn a_post_wakes_only_the_streams_it_concerns() {
    let mut harness = Harness::new(1 << 20);
    for at in 0..1000 {
        let stream = harness.open();
        harness.request(stream, &request(create(&format!("k{at}"))));
    }
    harness.turn();
    harness.put(b"k7", b"1");
    harness.put(b"nobody's", b"1");
    harness.put(b"k500", b"1");
    harness.put(b"k7", b"2");
    harness.publish();
    // This request waits for the post, although no event is for its watcher.
    harness.request(800, &progress());
    harness.post();
    assert_eq!(harness.woken(), [7, 500, 800]);
    harness.turn();
    assert_eq!(harness.woken(), [0; 0]);
    for (stream, responses) in [(7, 3), (500, 2), (800, 2), (9, 1)] {
        assert_eq!(harness.responses(stream).len(), responses, "stream {stream}");
    }
    // A progress request gets only one response.
    harness.put(b"k9", b"1");
    harness.publish();
    harness.post();
    assert_eq!(harness.woken(), [9]);
}

#[test]
fn a_batch_is_posted_only_to_the_loops_that_watch_its_keys() {
    let mut h = Harness::with_loops(usize::MAX, 70);
    for at in 0..70 {
        let stream = h.open();
        let prefix =
            WatchCreateRequest { range_end: format!("/{at:02}0").into(), ..create(&format!("/{at:02}/")) };
        h.request(stream, &request(if at % 2 == 0 { prefix } else { create(&format!("/{at:02}/k")) }));
    }
    h.request(8, &cancel(0));
    h.request(8, &request(create("other")));
    h.put_all(&[b"/02/k", b"/03/k", b"/05/other", b"/08/k", b"/66/k"], b"1");
    h.publish();
    let posts = |at: &u16| {
        let mut posts = 0;
        h.hub.router.drain(LoopId(*at), |_| posts += 1);
        posts
    };
    assert_eq!(Vec::from_iter((0..70).filter(|at| posts(at) > 0)), [2, 3, 66]);
    h.request(9, &progress());
    assert_eq!(lines(&h.responses(9)), ["#0 r1 created", "#-1 r2"]);
}

#[test]
fn a_snapshot_does_not_repeat_the_history_that_a_loop_has_skipped() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &request(create("a")));
    (0..3).for_each(|_| h.put(b"b", b"1"));
    h.compact(4);
    step(&mut h);
    h.put(b"a", b"1");
    h.make_visible();
    h.hub.installed(5, Default::default());
    h.turn();
    assert_eq!(lines(&h.responses(s)), ["#0 r1 created", "#0 r5 a=1@5v1"]);
}

#[test]
fn the_previous_value_is_that_before_the_transaction() {
    let mut h = Harness::with_loops(usize::MAX, 2);
    for s in [h.open(), h.open()] {
        h.request(s, &request(WatchCreateRequest { prev_kv: true, ..create("a") }));
    }
    h.put_all(&[b"a", b"a"], b"1");
    h.put_all(&[b"a", b"a"], b"2");
    h.delete(&[b"a"]);
    step(&mut h);
    let expected =
        ["#0 r2 a=1@2v1 a=1@2v2", "#0 r3 a=2@3v3(was 1@2) a=2@3v4(was 1@2)", "#0 r4 -a@4(was 2@3)"];
    (0..2).for_each(|s| assert_eq!(lines(&h.responses(s))[1..], expected));
    assert_eq!(h.hub.counters().events.load(std::sync::atomic::Ordering::Relaxed), 10);
}

#[test]
fn a_slice_of_history_names_the_last_revision_that_it_covers() {
    let mut h = Harness::new(usize::MAX);
    (0..3).for_each(|_| h.put(b"a", &vec![b'v'; 300_000]));
    h.put(b"b", b"");
    h.publish();
    let s = h.open();
    h.request(s, &request(WatchCreateRequest { start_revision: 2, ..create("a") }));
    h.turn();
    let headers = h.responses(s).into_iter().map(|r| (r.header.unwrap().revision, r.events.len()));
    assert_eq!(Vec::from_iter(headers), [(5, 0), (3, 2), (5, 1)]);
}

#[test]
fn a_lost_permission_names_the_revision_from_which_the_watch_can_continue() {
    let mut h = Harness::new(usize::MAX);
    let s = h.open();
    h.request(s, &request(create("a")));
    h.put(b"a", b"1");
    step(&mut h);
    h.put(b"a", b"2");
    h.publish();
    h.post();
    h.deny(s);
    h.turn();
    assert_eq!(lines(&h.responses(s))[1..], ["#0 r2 a=1@2v1", "#0 r3 canceled=denied compacted=3"]);
}

#[test]
fn limits_the_number_of_watchers() {
    let mut harness = Harness::new(1 << 20);
    let streams = [harness.open(), harness.open()];
    for number in 0..MAX_WATCHERS {
        harness.request(streams[usize::from(number % 2 == 0)], &request(create("k")));
    }
    assert!(streams.iter().all(|stream| harness.responses(*stream).iter().all(|reply| !reply.canceled)));
    harness.request(streams[0], &request(create("k")));
    let rejected = harness.responses(streams[0]);
    assert_eq!(
        lines(&rejected),
        ["#1000 r1 created", "#1000 r1 canceled=etcdserver: too many watchers compacted=2"]
    );
    // Closing a stream frees its watchers.
    harness.close(streams[1]);
    harness.request(streams[0], &request(create("k")));
    assert!(!harness.responses(streams[0])[0].canceled);
}

/// If each record were compared with each watcher, a slice would end after 131 revisions.
#[test]
fn many_watchers_of_a_stream_catch_up_in_few_slices() {
    const WATCHERS: i64 = 2000;
    let mut harness = Harness::new(1 << 20);
    let stream = harness.open();
    let key = |number: i64| format!("k{number:04}");
    (0..900).for_each(|number| harness.put(key(number).as_bytes(), b""));
    harness.publish();
    harness.stall(stream, true);
    // The first responses fill the buffer, so no later watcher reads its history yet.
    (0..50).for_each(|_| harness.request(stream, &request(create("other"))));
    for number in 0..WATCHERS {
        let range_end = key(number + 500).into();
        let create = WatchCreateRequest { start_revision: 1, range_end, ..create(&key(number)) };
        harness.request(
            stream,
            &request(if number % 100 == 0 {
                create
            } else {
                WatchCreateRequest { range_end: Default::default(), ..create }
            }),
        );
    }
    harness.responses(stream);
    harness.stall(stream, false);
    harness.turn();
    let events = Vec::from_iter(harness.responses(stream).iter().map(|response| response.events.len()));
    assert_eq!((events.len(), events.iter().sum::<usize>()), (900, 891 + 5 * 500 + 400 + 300 + 200 + 100));
}
