//! Readers, the writer and a checkpoint under thousands of thread schedules, with a possible switch at every page
//! visit. The real code runs, including pinning, publishing and reclamation; only the scheduler is simulated. Memory
//! ordering is not explored, because it relies on `Arc` and `ArcSwap`.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use engine::{File, Options, Store};
use mutants::{EngineFault, ShortcutFault};
use shuttle::thread;

use super::campaign::{memory_file, plant, scaled};

const SCHEDULES: u64 = 10_000;
const HINT_SCHEDULES: u64 = 200;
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
    store.defragment_begin().unwrap();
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
    while !store.compact_slice(5).unwrap().done {
        if let Some(ahead) = store.compaction_read_ahead() {
            let read = ahead.read(&store.reader().view(), 4096).unwrap();
            store.finish_read_ahead(read);
        }
    }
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

/// Sixteen threads prepare hints at any time, and each round uses those of one thread.
fn one_schedule_with_hints() {
    const PREPARERS: i64 = 16;
    let options = Options { reserve_bytes: 16 << 20, grow_bytes: 16 << 10 };
    let mut store = Store::open(Arc::new(memory_file()), options).unwrap();
    // Four of these keys fill a leaf, so it cannot be extended, and hints copy it.
    let keys: Arc<[[u8; 985]]> = (0..12).map(|key| [key; 985]).collect();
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
    put_all(&mut store, 1);
    // The writer lends slots only after a request.
    drop(prepare());
    store.publish();
    let mut preparers: VecDeque<_> = (1..PREPARERS).map(|_| thread::spawn(prepare.clone())).collect();
    for round in 1..=PREPARERS {
        // The new thread is the next one in every other round, so its hints are recent.
        let preparer = thread::spawn(prepare.clone());
        let is_next = round % 2 == 0;
        if is_next {
            preparers.push_front(preparer)
        } else {
            preparers.push_back(preparer)
        }
        store.offer_hints(preparers.pop_front().unwrap().join().unwrap());
        put_all(&mut store, 2 * round);
        // A batch without hints moves each leaf back to its previous slot.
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

#[test]
fn an_outdated_copy_of_a_leaf_is_found_by_a_schedule() {
    ShortcutFault::IgnoresReuse.plant();
    assert!(std::panic::catch_unwind(|| explore(SEED, HINT_SCHEDULES, one_schedule_with_hints)).is_err());
}
