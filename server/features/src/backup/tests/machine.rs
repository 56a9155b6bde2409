//! Simulated time: one true time for each test thread, and machines whose clocks may be wrong.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::backup::clock::{Clock, micros};
use crate::backup::point::Time;

thread_local! {
    /// 2027-01-15T08:00:00Z at the start.
    static NOW: Cell<Time> = const { Cell::new(Time(1_800_000_000_000_000)) };
    static DEADLINES: Rc<RefCell<Vec<Time>>> = Rc::default();
    static BOOTS: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn true_time() -> Time {
    NOW.get()
}

pub(super) fn advance(duration: Duration) {
    NOW.set(NOW.get().plus(micros(duration)));
}

/// A time strictly after all earlier events and before all later ones.
pub(super) fn distinct_time() -> Time {
    advance(Duration::from_millis(1));
    let time = true_time();
    advance(Duration::from_millis(1));
    time
}

/// Ends without waiting when no other sleep ends earlier, and advances the time to its end.
pub(super) fn sleep(duration: Duration) -> BoxFuture<'static, ()> {
    struct Deadline(Time);
    impl Drop for Deadline {
        fn drop(&mut self) {
            DEADLINES.with(|all| {
                let position = all.borrow().iter().position(|deadline| *deadline == self.0);
                all.borrow_mut().swap_remove(position.unwrap());
            });
        }
    }
    let (deadline, mut polls) = (Deadline(true_time().plus(micros(duration))), 0);
    DEADLINES.with(|all| all.borrow_mut().push(deadline.0));
    Box::pin(std::future::poll_fn(move |context| {
        let Deadline(end) = &deadline;
        // Other futures get a turn first, in which they may start shorter sleeps.
        polls += 1;
        if polls > 2 && DEADLINES.with(|all| all.borrow().iter().all(|other| end <= other)) {
            NOW.set(true_time().max(*end));
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }))
}

#[derive(Debug, Default)]
pub(super) struct Machine {
    error_seconds: AtomicI64,
    boot: AtomicU64,
    booted: AtomicI64,
}

impl Machine {
    pub(super) fn new() -> Arc<Machine> {
        let machine = Arc::new(Machine::default());
        machine.reboot();
        machine
    }

    pub(super) fn reboot(&self) {
        BOOTS.set(BOOTS.get() + 1);
        self.boot.store(BOOTS.get(), Relaxed);
        self.booted.store(true_time().0 - 60_000_000, Relaxed);
    }

    /// Sets the wall clock this many seconds ahead of the true time.
    pub(super) fn set_error(&self, seconds: i64) {
        self.error_seconds.store(seconds, Relaxed);
    }
}

impl Clock for Machine {
    fn wall(&self) -> Time {
        true_time().plus(self.error_seconds.load(Relaxed) * 1_000_000)
    }

    fn uptime(&self) -> Time {
        true_time().plus(-self.booted.load(Relaxed))
    }

    fn boot(&self) -> u64 {
        self.boot.load(Relaxed)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        sleep(duration)
    }
}
