//! The work of reads and of the validation is linear, whatever the transaction or the pending ones have written.

use std::cell::Cell;
use std::sync::Arc;

use harness::test_support;

use super::Transaction;
use super::pending::{Outcome, Pending};
use super::writes::Writes;
use crate::key_range::successor;
use crate::{Batch, KeyRange, Options, Store};

thread_local! {
    /// The keys and ranges that this thread has visited.
    pub(super) static STEPS: Cell<u32> = const { Cell::new(0) };
    /// The searches that this thread's cursors have begun in the view and the sorted files.
    pub(super) static SEEKS: Cell<u32> = const { Cell::new(0) };
}

const KEYS: u32 = 400;
/// Quadratic work would take 200.
const MAX_STEPS_PER_KEY: u32 = 20;

fn key(number: u32) -> Vec<u8> {
    format!("queue/{number:05}").into()
}

/// Runs `work` in a transaction on the keys below `KEYS`, and commits that after another write.
#[track_caller]
fn assert_linear(name: &str, work: impl FnOnce(&mut Transaction)) {
    let dir = test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    let mut batch = Batch::new();
    (0..KEYS).for_each(|number| _ = batch.put(key(number), ""));
    store.write(&batch).unwrap();
    let mut txn = store.begin().unwrap();
    store.put("other", "").unwrap();
    STEPS.set(0);
    work(&mut txn);
    txn.pending = None;
    txn.put("result", "").unwrap();
    txn.commit().unwrap();
    let steps = STEPS.get();
    assert!((KEYS / 2..=MAX_STEPS_PER_KEY * KEYS).contains(&steps), "{name}: {steps} steps");
}

fn first(txn: &Transaction, is_backward: bool) -> Option<Vec<u8>> {
    let mut queue = txn.prefix("queue/");
    if is_backward { queue.next_back() } else { queue.next() }.map(|pair| pair.unwrap().0)
}

/// The key at a position of the queue, seen from one side.
fn nth(position: u32, is_backward: bool) -> Vec<u8> {
    key(if is_backward { KEYS - 1 - position } else { position })
}

#[test]
fn emptying_a_queue_takes_linear_work() {
    type Remove = fn(&mut Transaction, &[u8], bool);
    let removals: [(&str, Remove); 5] = [
        ("keys", |txn, key, _| txn.delete(key).unwrap()),
        ("small ranges", |txn, key, _| txn.delete_range(KeyRange::prefix(key)).unwrap()),
        ("growing ranges", |txn, key, is_backward| match is_backward {
            true => txn.delete_range(key..b"queue0").unwrap(),
            false => txn.delete_range(&b"queue/"[..]..=key).unwrap(),
        }),
        ("puts between", |txn, key, is_backward| {
            let urgent = if is_backward { "queue/z" } else { "queue/" };
            txn.delete(key).and_then(|()| txn.put(urgent, "")).unwrap();
            assert_eq!(first(txn, is_backward).unwrap(), urgent.as_bytes());
            txn.delete(urgent).and_then(|()| txn.put([b"done/", key].concat(), "")).unwrap();
        }),
        ("counts between", |txn, key, _| {
            let before = txn.count(KeyRange::prefix("queue/")).unwrap();
            txn.delete(key).unwrap();
            assert_eq!(txn.count(KeyRange::prefix("queue/")), Ok(before - 1));
        }),
    ];
    for (name, remove) in removals {
        for sides in [[false, false], [true, true], [false, true]] {
            assert_linear(&format!("{name}, backward {sides:?}"), |txn| {
                let mut taken = [0; 2];
                for is_backward in sides.into_iter().cycle().take(KEYS as usize) {
                    let key = first(txn, is_backward).unwrap();
                    assert_eq!(key, nth(taken[usize::from(is_backward)], is_backward));
                    taken[usize::from(is_backward)] += 1;
                    remove(txn, &key, is_backward);
                }
                assert_eq!(first(txn, false), None);
            });
        }
    }
}

#[test]
fn iterators_that_begin_where_others_have_stopped_need_no_search() {
    // The second size fills the buffer about ten times.
    for (buffer_bytes, max_seeks) in [(1 << 20, 3), (8 << 10, 30)] {
        let dir = test_support::memory_dir();
        let store = Options::new()
            .member_options(|member| member.buffer_bytes = Some(buffer_bytes))
            .open(&dir)
            .unwrap();
        let mut batch = Batch::new();
        (0..KEYS).for_each(|number| _ = batch.put(key(number), key(number)));
        store.write(&batch).unwrap();
        let mut txn = store.begin_exclusive().unwrap();
        SEEKS.set(0);

        let mut last = b"queue/".to_vec();
        for number in 0..KEYS {
            let (found, value) = txn.range(successor(&last)..).next().unwrap().unwrap();
            assert_eq!((&found, value), (&key(number), key(number)));
            if number % 2 == 1 {
                txn.delete(&found).unwrap();
            }
            last = found;
        }
        for position in 0..KEYS / 4 {
            for (is_backward, number) in [(false, 2 * position), (true, KEYS - 2 - 2 * position)] {
                assert_eq!(first(&txn, is_backward), Some(key(number)));
                txn.delete(key(number)).unwrap();
            }
        }
        assert_eq!(first(&txn, false), None);
        assert_eq!(txn.state().sorted_files.is_empty(), max_seeks == 3);
        assert!(SEEKS.get() <= max_seeks, "{} searches", SEEKS.get());
    }
}

#[test]
fn emptying_more_queues_than_there_are_cursors_takes_linear_work() {
    const QUEUES: u32 = 5;
    const QUEUE_KEYS: u32 = KEYS / QUEUES;
    for is_backward in [false, true] {
        assert_linear(&format!("backward {is_backward}"), |txn| {
            for taken in 0..KEYS {
                let start = taken % QUEUES * QUEUE_KEYS;
                let position = taken / QUEUES;
                let mut queue = txn.keys(key(start)..key(start + QUEUE_KEYS));
                let found = if is_backward { queue.next_back() } else { queue.next() }.unwrap().unwrap();
                assert_eq!(
                    found,
                    key(start + if is_backward { QUEUE_KEYS - 1 - position } else { position })
                );
                txn.delete(found).unwrap();
            }
        });
    }
}

#[test]
fn keys_that_are_overwritten_or_deleted_by_pending_writes_are_skipped_once() {
    for is_backward in [false, true] {
        for is_pending in [false, true] {
            assert_linear(&format!("backward {is_backward}, pending {is_pending}"), |txn| {
                let mut pending = Pending::default();
                let mut writes = Writes::default();
                for position in 0..KEYS / 2 {
                    match is_pending {
                        true => writes.set(&nth(position, is_backward), None, None).unwrap(),
                        false => txn.put(nth(position, is_backward), "new").unwrap(),
                    }
                }
                pending.add(writes, &Outcome::default());
                pending.remove_finished();
                txn.pending = Some(Arc::clone(&pending.values));
                for position in if is_pending { KEYS / 2..KEYS } else { 0..KEYS } {
                    assert_eq!(first(txn, is_backward), Some(nth(position, is_backward)));
                    txn.delete(nth(position, is_backward)).unwrap();
                }
                let read = txn.state().reads.among(&pending.values).len();
                assert_eq!(read, if is_pending { KEYS as usize / 2 } else { 0 });
            });
        }
    }
}

#[test]
fn ascending_puts_move_to_a_sorted_file_only_for_another_call() {
    type Call = fn(&mut Transaction) -> crate::Result<()>;
    let calls: [Call; 11] = [
        |_| Ok(()),
        |txn| txn.put(key(1), "again"),
        |txn| txn.put(key(KEYS - 1), "again"),
        |txn| txn.put_keeping_lease(key(1), "again"),
        |txn| txn.delete(key(2)),
        |txn| txn.delete_range(key(1)..key(9)),
        |txn| txn.get(key(1)).map(|value| assert_eq!(value, Some(key(1)))),
        |txn| txn.entry(key(1)).map(|entry| assert_eq!(entry.unwrap().lease, None)),
        |txn| txn.contains(key(2)).map(|exists| assert!(exists)),
        |txn| txn.count(..).map(|count| assert_eq!(count, u64::from(KEYS))),
        |txn| txn.prefix("queue/").next().unwrap().map(|pair| assert_eq!(pair, (key(0), key(0)))),
    ];
    for (number, call) in calls.into_iter().enumerate() {
        let [large, small] = [1000, 1 << 20].map(|buffer_bytes| {
            let dir = test_support::memory_dir();
            let store = Options::new()
                .member_options(|member| member.buffer_bytes = Some(buffer_bytes))
                .open(&dir)
                .unwrap();
            store.put_with_ttl(key(1), "old", std::time::Duration::from_secs(10_000)).unwrap();
            let mut txn = store.begin_exclusive().unwrap();
            assert_eq!(first(&txn, false), Some(key(1)));
            (0..KEYS).for_each(|number| txn.put(key(number), key(number)).unwrap());
            assert!(txn.state().sorted_files.is_empty());
            assert_eq!(store.get(key(0)), Ok(None));

            call(&mut txn).unwrap();
            assert_eq!(
                txn.state().sorted_files.is_empty(),
                number == 0 || buffer_bytes > 1000,
                "call {number}"
            );
            txn.commit().and(store.close()).unwrap();
            Vec::from_iter(Store::open(&dir).unwrap().range(..).unwrap().map(Result::unwrap))
        });
        assert_eq!(large, small, "call {number}");
    }
}

#[test]
fn the_keys_of_a_finished_commit_are_not_visited_by_the_next() {
    let dir = test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    STEPS.set(0);
    for _ in 0..3 {
        store.transaction(|txn| (0..KEYS).try_for_each(|number| txn.put(key(number), ""))).unwrap();
    }
    assert_eq!(STEPS.get(), 0);
}

#[test]
fn a_commit_after_a_count_and_a_scan_of_stored_keys_have_no_steps_for_each_key() {
    let dir = test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    let mut batch = Batch::new();
    (0..KEYS).for_each(|number| _ = batch.put(key(number), ""));
    store.write(&batch).unwrap();

    STEPS.set(0);
    let mut txn = store.begin().unwrap();
    assert_eq!(txn.count(KeyRange::prefix("queue/")), Ok(KEYS.into()));
    txn.put("queue/new", "").unwrap();
    store.put(key(1), "changed").and(store.compact(store.revision().unwrap())).unwrap();
    txn.commit().unwrap();
    assert!(STEPS.get() < 10, "{} steps", STEPS.get());

    // A cursor has a step for each key.
    STEPS.set(0);
    let mut txn = store.begin().unwrap();
    for number in (0..KEYS).step_by(20) {
        assert_eq!(txn.range(key(number)..).take(10).count(), 10);
        txn.put(format!("results/{number}"), "").unwrap();
    }
    assert_eq!(txn.prefix("queue/").rev().count(), KEYS as usize + 1);
    assert_eq!(STEPS.get(), 0);
}

#[test]
fn the_scans_of_a_closure_are_merged_before_they_exceed_its_memory() {
    let dir = test_support::memory_dir();
    let store = Options::new().member_options(|member| member.buffer_bytes = Some(4000)).open(&dir).unwrap();
    store.put(key(0), "").unwrap();
    let repeat = |txn: &mut Transaction| {
        (0..KEYS).for_each(|_| assert_eq!(first(txn, false), Some(key(0))));
        Ok::<_, crate::Error>(txn.state().reads.is_incomplete())
    };
    assert_eq!(store.transaction(repeat), Ok(false));
}

#[test]
fn the_buffer_follows_the_total_memory() {
    const MIB: usize = 1 << 20;
    for (total_mib, is_shared, buffer_mib) in
        [(2048, false, 32), (256, false, 16), (64, false, 1), (64, true, 1)]
    {
        let dir = test_support::memory_dir();
        let options = Options::new().member_options(|member| member.read_memory = Arc::new(|| 64 << 30));
        let options = options.shared(is_shared && engine::ReaderLocks::IS_SUPPORTED);
        let store = options.total_memory_bytes(total_mib << 20).open(&dir).unwrap();
        assert_eq!(store.sequencer.buffer_bytes, buffer_mib * MIB, "{total_mib} MiB");
        assert_eq!(store.member.load_bytes, 2 * buffer_mib * MIB, "{total_mib} MiB");
    }
}
