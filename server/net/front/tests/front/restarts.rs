//! The end and the restart of 16 loops under seeded schedules: no item stays in the inbox of a loop without a thread.
//! The product's own source file is compiled against the scheduler's atomics.

#[path = "../../src/call/inbox/parking.rs"]
mod under_test;

use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use mutants::{DriverFault, plant_fault};
use shuttle::sync::atomic::{AtomicBool, AtomicUsize};
use test_size::sized;

use self::under_test::Parking;

const LOOPS: usize = 16;
const SENDERS: usize = 2;
const SEED: u64 = 1;
const SCHEDULES: usize = 200;

#[derive(Default)]
struct Inbox {
    items: AtomicUsize,
    parking: Parking,
}

/// All threads of one loop, whose idle timeout is zero. Returns when each sender's item has arrived.
fn run_loop(Inbox { items, parking }: &Inbox) {
    let has_work = || items.load(Ordering::SeqCst) > 0;
    let mut received = items.swap(0, Ordering::SeqCst);
    while received < SENDERS {
        parking.before_park(has_work);
        let is_woken = parking.notified().now_or_never().is_some();
        parking.after_unpark();
        if !is_woken && parking.try_end(has_work) {
            shuttle::future::block_on(parking.needs_restart());
            assert!(parking.is_deferred(), "loop 0 would not start a thread");
            parking.set_started();
        }
        received += items.swap(0, Ordering::SeqCst);
    }
}

/// The scheduler reports a lost restart as a deadlock.
fn run_loops() {
    for _ in 0..LOOPS {
        let inbox = Arc::<Inbox>::default();
        for _ in 0..SENDERS {
            let inbox = Arc::clone(&inbox);
            shuttle::thread::spawn(move || {
                // Otherwise most items would arrive before the loop first becomes idle.
                (0..6).for_each(|_| shuttle::thread::yield_now());
                inbox.items.fetch_add(1, Ordering::SeqCst);
                inbox.parking.wake_if_parked();
            });
        }
        shuttle::thread::spawn(move || run_loop(&inbox));
    }
}

#[test]
fn no_schedule_loses_the_restart_of_a_loop() {
    println!("seed {SEED}");
    let explore = |schedules| shuttle::check_random_with_seed(run_loops, SEED, schedules);
    explore(sized(SCHEDULES / 10, SCHEDULES));
    plant_fault(Some(DriverFault::LoopEndsWithItem.into()));
    let result = catch_unwind(|| explore(SCHEDULES));
    plant_fault(None);
    let panic = result.expect_err("the planted fault is not found");
    assert!(panic.downcast_ref::<String>().is_some_and(|text| text.contains("deadlock")));
}
