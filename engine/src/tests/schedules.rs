//! Readers, the writer and a checkpoint under thousands of thread schedules, with a possible switch at every page
//! visit, and at every read and write of a patch. The real code runs, including pinning, publishing and reclamation;
//! only the scheduler is simulated. Memory ordering is not explored: it relies on `Arc`, `ArcSwap`, and the release
//! stores and acquire loads of patches.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use base::mutants::{EngineFault, ShortcutFault};
use engine::{File, KeyRange, Options, Store, View};
use harness::test_size;
use shuttle::thread;

use super::campaign::{memory_file, plant, scaled};
use crate::btree::{CopyingCursor, Weight};
use crate::schema;

const SCHEDULES: u64 = 10_000;
const HINT_SCHEDULES: u64 = 200;
const PATCH_SCHEDULES: u64 = 300;
const KEYS: u8 = 8;

thread_local! {
    static EXPLORED: Cell<bool> = const { Cell::new(false) };
}

/// Called on every page visit. Under a simulated schedule, another thread may run now.
pub(crate) fn on_page_visit() {
    if EXPLORED.get() {
        thread::yield_now();
    }
}

fn overwrite(store: &mut Store, number: u8) {
    let mut write = store.begin();
    for key in 0..KEYS {
        write.put(&[key], &[number; 700], 0).unwrap();
    }
    write.finish().unwrap();
    store.publish();
}

/// Every batch overwrites every key with the batch number, so a view must show only one number.
fn one_schedule() {
    let file: Arc<dyn File> = Arc::new(memory_file());
    let mut store = Store::open(file, Options { reserve_bytes: 16 << 20, grow_bytes: 16 << 10 }).unwrap();
    overwrite(&mut store, 1);
    let readers: Vec<_> = (0..2)
        .map(|_| {
            let reader = store.reader();
            thread::spawn(move || {
                let mut newest = 0;
                for _ in 0..3 {
                    let view = reader.view();
                    assert!(view.revision() >= newest, "a view is older than the previous one");
                    newest = view.revision();
                    let number = (newest - 1) as u8;
                    for key in 0..KEYS {
                        let key = [key];
                        let item = view.get(&key, 0).unwrap().expect("no key is ever deleted");
                        assert_eq!(item.value().unwrap(), [number; 700], "a view has changed");
                    }
                }
            })
        })
        .collect();
    store.require_read_ahead();
    store.defragment_begin();
    for number in 2..6 {
        overwrite(&mut store, number);
        shorten(&mut store);
        let Some(checkpoint) = store.begin_checkpoint() else { continue };
        let running = thread::spawn(move || checkpoint.run(&mut |_| thread::yield_now()));
        overwrite_older(&mut store);
        let done = running.join().unwrap().unwrap();
        store.swap_begin(done);
        while store.swap_slice(2).unwrap() {
            store.publish();
        }
        store.publish();
    }
    for reader in readers {
        reader.join().unwrap();
    }
}

/// Runs slices of defragmentation while another thread reads ahead through its own view.
fn shorten(store: &mut Store) {
    let ahead = store.defragment_read_ahead();
    let reader = store.reader();
    let read = ahead.map(|ahead| thread::spawn(move || ahead.read(&reader.view(), 1 << 20)));
    store.defragment_slice(3).unwrap();
    store.publish();
    if let Some(read) = read {
        store.finish_read_ahead(read.join().unwrap().unwrap());
    }
    store.defragment_slice(8).unwrap();
    store.publish();
}

/// Compacts during the checkpoint, so that history pages are reclaimed too.
fn overwrite_older(store: &mut Store) {
    store.compact(store.revision() - 1).unwrap();
    while !store.compact_slice(5).unwrap().done {}
    store.publish();
}

const SEED: u64 = 1;

fn explore(seed: u64, schedules: u64, schedule: fn()) {
    EXPLORED.set(true);
    let mut config = shuttle::Config::new();
    // Pages are copied on the stack.
    config.stack_size = 1 << 20;
    let scheduler = shuttle::scheduler::RandomScheduler::new_from_seed(seed, schedules as usize);
    let runner = shuttle::Runner::new(scheduler, config);
    let explored = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runner.run(schedule)));
    EXPLORED.set(false);
    if let Err(panic) = explored {
        std::panic::resume_unwind(panic);
    }
}

#[test]
fn views_are_consistent_under_every_schedule() {
    explore(test_size::seed(SEED), scaled(SCHEDULES), one_schedule);
    println!("{} schedules", scaled(SCHEDULES));
}

#[test]
fn reuse_under_a_reader_is_found_by_a_schedule() {
    plant(EngineFault::ReuseUnderReader);
    let explored = std::panic::catch_unwind(|| explore(SEED, SCHEDULES, one_schedule));
    assert!(explored.is_err(), "a page reused under a view must be found");
}

/// Long keys, so that they need several leaves.
fn patched_key(key: u8) -> [u8; 300] {
    [key; 300]
}

/// Whether `key` exists after `batch`. Some keys are first put in a later batch, and some are deleted in every third.
fn exists_after(key: u8, batch: u8) -> bool {
    let is_deleted = key.is_multiple_of(5) && batch.is_multiple_of(3);
    (key % 4 != 1 || key / 4 < batch) && !is_deleted
}

/// Sets each key to the number of the batch, which makes the revision one more than that.
fn write_batch(store: &mut Store, batch: u8) {
    let keys: Vec<_> = (0..3 * KEYS).rev().map(patched_key).collect();
    if batch.is_multiple_of(2) {
        store.prepare_writes(keys.iter().map(|key| &key[..]));
    }
    let mut write = store.begin();
    for key in &keys {
        if exists_after(key[0], batch) {
            write.put(key, &[batch], 0).unwrap();
        } else {
            write.delete(key).unwrap();
        }
    }
    write.finish().unwrap();
    store.publish();
}

/// Reads a view by lookups, by a count, and through copies of its leaves.
fn assert_shows_one_batch(view: &View) {
    let batch = (view.revision() - 1) as u8;
    let expected: Vec<_> = (0..3 * KEYS).filter(|key| exists_after(*key, batch)).collect();
    for key in (0..3 * KEYS).map(patched_key) {
        let item = view.get(&key, 0).unwrap();
        let value = item.map(|item| item.value().unwrap().to_vec());
        assert_eq!(value, exists_after(key[0], batch).then(|| vec![batch]), "a view has changed");
    }

    let middle = KeyRange::from_etcd(vec![3].into(), vec![17].into());
    let in_middle = expected.iter().filter(|key| (3..17).contains(*key)).count();
    assert_eq!(view.count(&middle, 0).unwrap(), in_middle as u64);

    let mut cursor = CopyingCursor::new(view.txn().bucket(schema::KEYS));
    let mut copied = Vec::new();
    let mut has_more = cursor.seek(&[]).unwrap();
    while has_more {
        copied.extend((cursor.weight() == Weight::Live).then_some(cursor.key()[0]));
        has_more = cursor.next().unwrap();
    }
    assert_eq!(copied, expected, "the copy of a leaf has a later patch");
}

/// The writer patches, extends and copies the leaves that two readers are reading, also during a checkpoint.
fn one_schedule_with_patches() {
    let options = Options { reserve_bytes: 16 << 20, grow_bytes: 16 << 10 };
    let mut store = Store::open(Arc::new(memory_file()), options).unwrap();
    write_batch(&mut store, 1);
    let readers = [store.reader(), store.reader()]
        .map(|reader| thread::spawn(move || (0..4).for_each(|_| assert_shows_one_batch(&reader.view()))));
    (2..7).for_each(|batch| write_batch(&mut store, batch));

    let checkpoint = store.begin_checkpoint().unwrap();
    let running = thread::spawn(move || checkpoint.run(&mut |_| thread::yield_now()));
    write_batch(&mut store, 7);
    store.end_checkpoint(running.join().unwrap().unwrap()).unwrap();
    (8..10).for_each(|batch| write_batch(&mut store, batch));

    readers.into_iter().for_each(|reader| reader.join().unwrap());
    assert_shows_one_batch(&store.reader().view());
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
}

#[test]
fn patches_are_invisible_to_older_views_under_every_schedule() {
    explore(test_size::seed(SEED), scaled(PATCH_SCHEDULES), one_schedule_with_patches);
}

#[test]
fn a_patch_that_is_visible_too_early_is_found_by_a_schedule() {
    for fault in [ShortcutFault::IgnoresPatchEpoch, ShortcutFault::LinksUnwrittenPatch] {
        fault.plant();
        let explored = std::panic::catch_unwind(|| explore(SEED, PATCH_SCHEDULES, one_schedule_with_patches));
        assert!(explored.is_err(), "{fault:?}");
    }
}

/// Sixteen threads prepare hints at any time, and each round uses those of one thread.
fn one_schedule_with_hints() {
    const PREPARERS: i64 = 16;
    let options = Options { reserve_bytes: 16 << 20, grow_bytes: 16 << 10 };
    let mut store = Store::open(Arc::new(memory_file()), options).unwrap();
    // Four of these keys nearly fill a leaf. It has room for one short patch.
    let mut write = store.begin();
    for key in 0..12 {
        write.put(&[key; 988], b"value", 0).unwrap();
    }
    write.finish().unwrap();
    store.publish();
    let keys: Arc<[[u8; 988]]> = (0..12).step_by(4).chain([1]).map(|key| [key; 988]).collect();
    let put_all = |store: &mut Store, version: i64| {
        let mut write = store.begin();
        for key in keys.iter() {
            assert_eq!(write.put(key, b"value", 0).unwrap().version, version, "an outdated leaf");
            thread::yield_now();
        }
        write.finish().unwrap();
        store.publish();
    };
    let reader = store.reader();
    let all = Arc::clone(&keys);
    let prepare = move || reader.prepare_writes(all.iter().map(|key| &key[..]));
    let mut preparers: VecDeque<_> = (1..PREPARERS).map(|_| thread::spawn(prepare.clone())).collect();
    for round in 1..=PREPARERS {
        store.offer_hints(preparers.pop_front().unwrap().join().unwrap());
        put_all(&mut store, 2 * round);
        // The new thread is the next one in every other round, so its hints are recent.
        let preparer = thread::spawn(prepare.clone());
        let is_next = round % 2 == 0;
        if is_next {
            preparers.push_front(preparer)
        } else {
            preparers.push_back(preparer)
        }
        // A batch without hints patches the leaves that the thread may have searched.
        put_all(&mut store, 2 * round + 1);
        if round % 8 == 0 {
            store.checkpoint_now().unwrap();
        }
    }
    preparers.into_iter().for_each(|preparer| drop(preparer.join().unwrap()));
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
}

#[test]
fn hints_are_valid_under_every_schedule() {
    explore(test_size::seed(SEED), scaled(HINT_SCHEDULES), one_schedule_with_hints);
}
