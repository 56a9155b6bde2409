//! Between many callers and the one driver: what the callers leave gathers under one lock, and whoever has the seat takes
//! all of it.
//!
//! The `parked` mark lives under the same lock as what is gathered, so that a wake can neither be lost nor be sent to
//! a driver that is awake anyway. The seat is what the work is done with. Nobody takes anything without it, so that
//! what was left first is worked on first; the driver has it while it works, not while it is parked.
//!
//! A caller whose work is small and alone can do it itself: it leaves it without a wake, and at the end of its own turn
//! it either sits down in the empty seat of a parked driver, or wakes the driver after all.
//!
//! This file knows of threads only what `sync` offers: `tests/handoff.rs` compiles it once more, against a scheduler.

use std::mem;
use std::time::Duration;

use super::sync::{Mutex, MutexGuard, OnceLock, Thread, current, park_timeout};

/// What callers leave.
pub(crate) trait Input: Default {
    fn is_empty(&self) -> bool;
}

/// When the driver hears of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    Now,
    /// At the latest when this caller calls `run_inline_or_wake`, which it does soon.
    Deferred,
}

/// See the module. `C` says why nothing is taken any more.
pub(crate) struct Handoff<G, C, W> {
    shared: Mutex<Shared<G, C>>,
    slot: Mutex<WorkerSlot<G, W>>,
    driver: OnceLock<Thread>,
}

pub(crate) struct WorkerSlot<G, W> {
    pub(crate) worker: W,
    /// Was taken and is being worked on. Empty between turns, with memory to use again.
    pub(crate) taken: G,
}

struct Shared<G, C> {
    inputs: G,
    parked: bool,
    /// Something was left without a wake.
    wake_deferred: bool,
    closed: Option<C>,
}

impl<G: Input, C: Copy, W> Handoff<G, C, W> {
    pub(crate) fn new(worker: W) -> Handoff<G, C, W> {
        let shared = Shared { inputs: G::default(), parked: false, wake_deferred: false, closed: None };
        let slot = WorkerSlot { worker, taken: G::default() };
        Handoff { shared: Mutex::new(shared), slot: Mutex::new(slot), driver: OnceLock::new() }
    }

    fn shared(&self) -> MutexGuard<'_, Shared<G, C>> {
        self.shared.lock().expect("no caller panics while it holds the gathering")
    }

    /// The driver's thread, which is the one calling.
    pub(crate) fn attach(&self) {
        let _ = self.driver.set(current());
    }

    /// The driver looks again.
    pub(crate) fn wake(&self) {
        if let Some(driver) = self.driver.get() {
            driver.unpark();
        }
    }

    /// Leaves something.
    pub(crate) fn put(&self, wake: Wake, insert: impl FnOnce(&mut G)) -> Result<(), C> {
        let unpark = {
            let mut shared = self.shared();
            if let Some(why) = shared.closed {
                return Err(why);
            }
            insert(&mut shared.inputs);
            match wake {
                Wake::Deferred if shared.parked => {
                    shared.wake_deferred = true;
                    false
                }
                _ => mem::take(&mut shared.parked),
            }
        };
        if unpark {
            self.wake();
        }
        Ok(())
    }

    /// What was left without a wake is seen to: if it is all there is, suits whoever sits, and the driver is parked, it is
    /// worked on here and now, with the seat; else the driver is woken. Returns what `handle_ready` did.
    pub(crate) fn run_inline_or_wake<R>(
        &self,
        can_run: impl FnOnce(&G, &W) -> bool,
        handle_ready: impl FnOnce(&mut WorkerSlot<G, W>) -> R,
    ) -> Option<R> {
        let slot = self.slot.try_lock();
        let mut shared = self.shared();
        if !mem::take(&mut shared.wake_deferred) || !shared.parked {
            return None;
        }
        match slot {
            Ok(mut slot) if can_run(&shared.inputs, &slot.worker) => {
                mem::swap(&mut shared.inputs, &mut slot.taken);
                drop(shared);
                Some(handle_ready(&mut slot))
            }
            _ => {
                shared.parked = false;
                drop(shared);
                self.wake();
                None
            }
        }
    }

    /// The driver waits until there is something, or was, at most so long.
    pub(crate) fn wait(&self, time: Duration) {
        let mut shared = self.shared();
        if shared.inputs.is_empty() && !time.is_zero() {
            shared.parked = true;
            drop(shared);
            park_timeout(time);
            self.shared().parked = false;
        }
    }

    /// Whether the driver waits.
    #[cfg(test)]
    #[allow(dead_code, reason = "for the tests of the queue; tests/handover.rs does without")]
    pub(crate) fn is_parked(&self) -> bool {
        self.shared().parked
    }

    /// Sits down.
    pub(crate) fn lock_worker(&self) -> MutexGuard<'_, WorkerSlot<G, W>> {
        self.slot.lock().expect("who panics in the seat takes the driver along")
    }

    /// Who sits takes what has gathered: all of it, but for what `put_back` returns to the gathering.
    pub(crate) fn take(&self, slot: &mut WorkerSlot<G, W>, put_back: impl FnOnce(&mut G, &mut G)) {
        debug_assert!(slot.taken.is_empty());
        let mut shared = self.shared();
        mem::swap(&mut shared.inputs, &mut slot.taken);
        put_back(&mut slot.taken, &mut shared.inputs);
    }

    /// From here on nothing is taken. What is there already can be taken.
    pub(crate) fn close(&self, why: C) {
        self.shared().closed = Some(why);
    }

    /// Drops what nobody will take any more.
    pub(crate) fn clear(&self) {
        // What is dropped may do something: not under the lock.
        let left = mem::take(&mut self.shared().inputs);
        drop(left);
    }
}
