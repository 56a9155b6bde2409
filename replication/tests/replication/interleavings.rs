//! Runs the crate's own `handoff.rs` under a test scheduler. In every interleaving, nothing hangs, no input is lost or
//! taken twice, and each caller's inputs stay in order.

#[path = "../../src/queue/handoff.rs"]
mod handoff;

/// Replaces `src/queue/sync.rs`. A parked driver never times out.
mod sync {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use shuttle::sync::{Arc, Condvar};
    pub(crate) use shuttle::sync::{Mutex, MutexGuard};
    pub(crate) use std::sync::OnceLock;

    /// The planted fault: a wake-up reaches only a driver that is already parked.
    pub(crate) static LOSE_WAKE_UPS: AtomicBool = AtomicBool::new(false);

    #[derive(Default)]
    struct Token {
        is_set: Mutex<bool>,
        changed: Condvar,
    }

    #[derive(Clone, Default)]
    pub(crate) struct Thread(Arc<Token>);

    shuttle::thread_local! {
        static CURRENT: Thread = Thread::default();
    }

    pub(crate) fn current() -> Thread {
        CURRENT.with(Thread::clone)
    }

    pub(crate) fn park_timeout(_: Duration) {
        let Thread(token) = current();
        let mut is_set = token.is_set.lock().unwrap();
        if LOSE_WAKE_UPS.load(Ordering::Relaxed) {
            *is_set = false;
        }
        while !*is_set {
            is_set = token.changed.wait(is_set).unwrap();
        }
        *is_set = false;
    }

    impl Thread {
        pub(crate) fn unpark(&self) {
            *self.0.is_set.lock().unwrap() = true;
            self.0.changed.notify_one();
        }
    }
}

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use handoff::{Handoff, Input, Wake};
use shuttle::rand::{Rng, thread_rng};

const CALLERS: u64 = 3;
const EACH: u64 = 3;
const SCHEDULES: usize = 10_000;

/// The planted fault is global, so the tests run one at a time.
static SERIAL: Mutex<()> = Mutex::new(());

#[derive(Default)]
struct Items {
    items: Vec<(u64, u64)>,
    stop: bool,
}

impl Input for Items {
    fn is_empty(&self) -> bool {
        self.items.is_empty() && !self.stop
    }
}

/// The processed inputs in order, and the number of inline iterations.
#[derive(Default)]
struct Work {
    done: Vec<(u64, u64)>,
    inline: u64,
}

type TestHandoff = Handoff<Items, &'static str, Work>;

/// Limits an iteration to two items.
fn put_back(taken: &mut Items, remaining: &mut Items) {
    if taken.items.len() > 2 {
        remaining.items.extend(taken.items.drain(2..));
    }
}

fn drive(handoff: &TestHandoff) {
    handoff.attach();
    loop {
        handoff.wait(Duration::from_secs(1));
        let mut slot = handoff.lock_worker();
        handoff.take(&mut slot, put_back);
        let handoff::WorkerSlot { worker, taken } = &mut *slot;
        worker.done.append(&mut taken.items);
        if std::mem::take(&mut taken.stop) {
            break;
        }
    }
    handoff.close("stopped");
    loop {
        let mut slot = handoff.lock_worker();
        handoff.take(&mut slot, put_back);
        let handoff::WorkerSlot { worker, taken } = &mut *slot;
        if taken.is_empty() {
            return;
        }
        worker.done.append(&mut taken.items);
        taken.stop = false;
    }
}

/// Adds a caller's items, some with a deferred wake-up. Returns how many were accepted before the handoff closed.
fn call(handoff: &TestHandoff, caller: u64) -> u64 {
    for number in 0..EACH {
        let wake = if thread_rng().gen_bool(0.5) { Wake::Deferred } else { Wake::Now };
        if handoff.put(wake, |items| items.items.push((caller, number))).is_err() {
            return number;
        }
        if wake == Wake::Deferred {
            let one = |items: &Items, _: &_| items.items.len() == 1 && !items.stop;
            handoff.run_inline_or_wake(one, |slot| {
                slot.worker.done.append(&mut slot.taken.items);
                slot.worker.inline += 1;
            });
        }
    }
    EACH
}

fn run_scenario(stop_early: bool, inline: &AtomicU64, rejected: &AtomicU64) {
    let handoff = shuttle::sync::Arc::new(TestHandoff::new(Work::default()));
    let driver = {
        let handoff = handoff.clone();
        shuttle::thread::spawn(move || drive(&handoff))
    };
    let callers: Vec<_> = (0..CALLERS)
        .map(|caller| {
            let handoff = handoff.clone();
            shuttle::thread::spawn(move || call(&handoff, caller))
        })
        .collect();
    let stop = || handoff.put(Wake::Now, |items| items.stop = true).unwrap();
    if stop_early {
        stop();
    }
    let taken: Vec<u64> = callers.into_iter().map(|caller| caller.join().unwrap()).collect();
    if !stop_early {
        stop();
    }
    driver.join().unwrap();
    // As when the driver exits. No accepted input may remain.
    handoff.clear();
    let slot = handoff.lock_worker();
    for (caller, taken) in (0..).zip(taken) {
        let own: Vec<u64> =
            slot.worker.done.iter().filter(|(of, _)| *of == caller).map(|(_, n)| *n).collect();
        assert!(
            own.iter().copied().eq(0..taken),
            "caller {caller} added 0..{taken}, but the worker processed {own:?}"
        );
        rejected.fetch_add(EACH - taken, Ordering::Relaxed);
    }
    inline.fetch_add(slot.worker.inline, Ordering::Relaxed);
}

#[test]
fn every_input_is_processed_once_and_in_order() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    for stop_early in [false, true] {
        let counts = Arc::new((AtomicU64::new(0), AtomicU64::new(0)));
        let seen = Arc::clone(&counts);
        shuttle::check_random(move || run_scenario(stop_early, &seen.0, &seen.1), SCHEDULES);
        let (inline, rejected) = (counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed));
        assert!(inline > SCHEDULES as u64 / 100, "some iterations run inline: {inline}");
        assert_eq!(rejected > 0, stop_early, "{rejected} rejected");
    }
}

#[test]
fn detects_a_lost_wake_up() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    sync::LOSE_WAKE_UPS.store(true, Ordering::Relaxed);
    let run = || {
        shuttle::check_random(|| run_scenario(false, &AtomicU64::new(0), &AtomicU64::new(0)), SCHEDULES);
    };
    let result = catch_unwind(AssertUnwindSafe(run));
    sync::LOSE_WAKE_UPS.store(false, Ordering::Relaxed);
    assert!(result.is_err(), "no schedule deadlocked");
}
