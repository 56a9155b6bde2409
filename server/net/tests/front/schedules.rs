//! Loops that end and wake each other, under seeded schedules. The product's own source file is
//! compiled against the scheduler's atomics. The scheduler reports what is lost as a deadlock.

#[path = "../../src/front/call/inbox/parking.rs"]
#[expect(dead_code, reason = "no thread is replaced here")]
mod parking;

use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::mutants::{DriverFault, LoopFault, plant_fault};
use base::threads::WakeRelay;
use futures_util::FutureExt as _;
use harness::test_size::sized;
use shuttle::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use self::parking::{Parking, Relay};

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
            shuttle::future::block_on(parking.late_item());
            assert!(parking.is_deferred(), "loop 0 would not take the item");
            parking.set_started();
        }
        received += items.swap(0, Ordering::SeqCst);
    }
}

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

/// The first half of the loops block in a call, after the stage has seen them parked.
fn relay_wakes() {
    let loops: Vec<Arc<Parking>> = (0..LOOPS).map(|_| Arc::default()).collect();
    let relay = Arc::new(Relay::new(&loops));
    loops.iter().for_each(|parking| parking.before_park(|| false));
    let parked: Vec<_> = (0..LOOPS).filter(|index| loops[*index].is_parked()).collect();
    let start = |(index, parking): (usize, &Arc<Parking>)| {
        let (parking, relay) = (parking.clone(), relay.clone());
        shuttle::thread::spawn(move || {
            if index >= LOOPS / 2 {
                shuttle::future::block_on(parking.notified());
            }
            relay.after_unpark(index);
        })
    };
    let _threads: Vec<_> = loops.iter().enumerate().map(start).collect();
    parked.into_iter().for_each(|index| relay.mark(index));
    relay.start();
}

/// No schedule fails, until the fault is planted.
#[expect(clippy::print_stdout, reason = "a failed test shows its seed")]
fn check(scenario: fn(), plant: fn()) {
    let seed = harness::test_size::seed(SEED);
    println!("seed {seed}");
    let explore = |seed, schedules| shuttle::check_random_with_seed(scenario, seed, schedules);
    explore(seed, sized(SCHEDULES / 10, SCHEDULES));
    plant();
    let result = catch_unwind(|| explore(SEED, SCHEDULES));
    plant_fault(None);
    let panic = result.expect_err("the planted fault is not found");
    assert!(panic.downcast_ref::<String>().is_some_and(|text| text.contains("deadlock")));
}

#[test]
fn no_schedule_leaves_an_item_with_an_ended_loop() {
    check(run_loops, || DriverFault::LoopEndsWithItem.plant());
}

#[test]
fn no_schedule_leaves_a_loop_waiting_for_a_blocked_one() {
    check(relay_wakes, || LoopFault::ReliesOnRunningLoop.plant());
}
