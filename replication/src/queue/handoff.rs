//! The handoff from many callers to one driver. Callers add inputs; the holder of the worker lock takes them all.
//!
//! The `parked` flag shares the inputs' lock, so a wake-up is never lost and never sent to a running driver. Inputs can
//! only be taken under the worker lock, which keeps them in order. The driver holds that lock while it works, but not
//! while it is parked.
//!
//! A caller with one small input can process it inline. It adds the input without waking the driver. Later it either
//! takes the worker lock, if the driver is still parked, or wakes the driver.
//!
//! This file uses only the primitives in `sync`, so that `tests/replication/interleavings.rs` can compile it against a test scheduler.

use std::mem;
use std::time::Duration;

use super::sync::{Mutex, MutexGuard, OnceLock, Thread, current, park_timeout};

pub(crate) trait Input: Default {
    fn is_empty(&self) -> bool;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    Now,
    /// No later than the caller's next `run_inline_or_wake`, which must follow soon.
    Deferred,
}

/// `G` holds the inputs, `C` is the reason for closing, and `W` is the worker.
pub(crate) struct Handoff<G, C, W> {
    shared: Mutex<Shared<G, C>>,
    slot: Mutex<WorkerSlot<G, W>>,
    driver: OnceLock<Thread>,
}

pub(crate) struct WorkerSlot<G, W> {
    pub(crate) worker: W,
    /// The inputs being processed. Empty between iterations, but keeps its allocations.
    pub(crate) taken: G,
}

struct Shared<G, C> {
    inputs: G,
    parked: bool,
    /// An input was added without waking the driver.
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
        self.shared.lock().expect("no thread panics under the input lock")
    }

    /// Registers the calling thread as the driver.
    pub(crate) fn attach(&self) {
        let _ = self.driver.set(current());
    }

    pub(crate) fn wake(&self) {
        if let Some(driver) = self.driver.get() {
            driver.unpark();
        }
    }

    /// Adds an input, unless the handoff is closed.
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

    /// Handles a deferred wake-up. If the driver is parked and `can_run` accepts the queued inputs, runs `work` on this
    /// thread and returns its result. Otherwise wakes the driver.
    pub(crate) fn run_inline_or_wake<R>(
        &self,
        can_run: impl FnOnce(&G, &W) -> bool,
        work: impl FnOnce(&mut WorkerSlot<G, W>) -> R,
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
                Some(work(&mut slot))
            }
            _ => {
                shared.parked = false;
                drop(shared);
                self.wake();
                None
            }
        }
    }

    /// Parks the driver until an input arrives or `time` has passed.
    pub(crate) fn wait(&self, time: Duration) {
        let mut shared = self.shared();
        if shared.inputs.is_empty() && !time.is_zero() {
            shared.parked = true;
            drop(shared);
            park_timeout(time);
            self.shared().parked = false;
        }
    }

    #[cfg(test)]
    #[allow(dead_code, reason = "for the tests of the queue; the interleaving test does not use it")]
    pub(crate) fn is_parked(&self) -> bool {
        self.shared().parked
    }

    pub(crate) fn lock_worker(&self) -> MutexGuard<'_, WorkerSlot<G, W>> {
        self.slot.lock().expect("a panic under the worker lock also stops the driver")
    }

    /// Moves all inputs into the slot. `put_back` may return some of them to the queue.
    pub(crate) fn take(&self, slot: &mut WorkerSlot<G, W>, put_back: impl FnOnce(&mut G, &mut G)) {
        debug_assert!(slot.taken.is_empty());
        let mut shared = self.shared();
        mem::swap(&mut shared.inputs, &mut slot.taken);
        put_back(&mut slot.taken, &mut shared.inputs);
    }

    /// Rejects further inputs. Inputs already queued can still be taken.
    pub(crate) fn close(&self, why: C) {
        self.shared().closed = Some(why);
    }

    pub(crate) fn clear(&self) {
        // Destructors may run arbitrary code, so drop outside the lock.
        let left = mem::take(&mut self.shared().inputs);
        drop(left);
    }
}
