//! The router with 16 loops under seeded schedules. Its source file is compiled against the scheduler's atomics.

#[path = "router.rs"]
#[allow(dead_code, clippy::duplicate_mod, reason = "the product's file, of which this test uses a part")]
mod router;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::mutants::WatchFault;
use bytes::Bytes;
use engine::{Change, ChangeKind, End, KeyRange, Revision};
use harness::test_size;
use net::front::loops::{LoopId, Loops};
use shuttle::sync::atomic;
use shuttle::thread;

use self::router::{Post, Router};
use super::{changed_keys, compaction, events, filter};

const LOOPS: u16 = 16;
const KEYS: i64 = 4;
const LAST_REVISION: i64 = 5;
const SEED: u64 = 1;

struct Member {
    router: Router,
    /// The revision that readers see.
    published: atomic::AtomicI64,
    is_done: atomic::AtomicBool,
}

fn key(number: i64) -> Bytes {
    Bytes::from(vec![(number % KEYS) as u8])
}

fn apply(member: &Member) {
    for main in 1..=LAST_REVISION {
        member.published.store(main, Ordering::SeqCst);
        if member.router.has_watchers() {
            let (revision, kind, record) = (Revision::new(main, 0), ChangeKind::Put, Bytes::new());
            let change = Change { revision, kind, key: key(main), record, lease: 0, prev: None };
            member.router.route(events::EventBatch::new([change].into_iter()).unwrap());
        }
    }
    member.is_done.store(true, Ordering::SeqCst);
}

/// Watches one key, and at last waits for the last revision. Returns whether that came, and every event before it.
fn watch(Member { router, published, is_done }: &Member, id: LoopId) -> bool {
    let number = i64::from(id.0);
    while published.load(Ordering::SeqCst) < number % LAST_REVISION {}
    router.add(id, &KeyRange { start: key(number), end: End::Single });
    let start = published.load(Ordering::SeqCst);
    let (mut seen, mut received, mut turns_before_waiting) = (start, Vec::new(), number);
    loop {
        let is_last_turn = is_done.load(Ordering::SeqCst);
        // A loop that waits runs only for a post.
        if !router.is_waiting(id) {
            turns_before_waiting -= i64::from(published.load(Ordering::SeqCst) == LAST_REVISION);
            if turns_before_waiting < 0 {
                router.set_waiting(id, true);
            }
            seen = router.advance(id, seen);
        }
        router.drain(id, |post| {
            if let Post::Events(batch) = post
                && batch.last() > seen
            {
                seen = batch.last();
                received.push(seen);
            }
            seen = router.advance(id, seen);
        });
        if is_last_turn {
            let is_watched = |revision: &i64| key(*revision) == key(number);
            let expected = (start + 1..=LAST_REVISION).filter(is_watched);
            return seen == LAST_REVISION && received.into_iter().filter(is_watched).eq(expected);
        }
    }
}

/// The loops that went wrong in all schedules.
fn failed_loops(seed: u64) -> usize {
    println!("seed {seed}");
    let (inbox, failures) = (Loops::prepare(LOOPS.into()).inbox(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&failures);
    let schedule = move || {
        let (published, is_done) = (atomic::AtomicI64::new(0), atomic::AtomicBool::new(false));
        let member = Arc::new(Member { router: Router::new(&inbox), published, is_done });
        let start = |id| {
            let member = Arc::clone(&member);
            thread::spawn(move || watch(&member, LoopId(id)))
        };
        let loops: Vec<_> = (0..LOOPS).map(start).collect();
        apply(&member);
        for is_correct in loops.into_iter().map(|thread| thread.join().unwrap()) {
            counted.fetch_add(usize::from(!is_correct), Ordering::Relaxed);
        }
    };
    shuttle::check_random_with_seed(schedule, seed, test_size::sized(8, 30));
    failures.load(Ordering::Relaxed)
}

#[test]
fn no_schedule_loses_an_event_or_lets_progress_overtake_one() {
    assert_eq!(failed_loops(test_size::seed(SEED)), 0);
    for fault in [WatchFault::IgnoresQueuedBatch, WatchFault::LeavesLoopWaiting] {
        fault.plant();
        assert_ne!(failed_loops(SEED), 0, "{fault:?}");
    }
}
