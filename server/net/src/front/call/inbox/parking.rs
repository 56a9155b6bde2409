//! Wakes a loop that is parked, and asks loop 0 to empty the inbox of one whose thread has ended.
//!
//! A running loop checks its inbox in every iteration of a connection, and in `before_park`, which the runtime calls
//! just before it parks the thread. A sender therefore wakes the loop only if `parked` is set. Both sides use
//! sequentially consistent operations, so at least one sees the other's write. A loop whose thread has ended counts as
//! parked.
//!
//! The atomics come from the parent module, so that `tests/front/schedules.rs` can compile this file against a seeded
//! scheduler.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use base::mutants::fault;
use tokio::sync::Notify;

use super::{AtomicBool, AtomicU64};

/// The loops that the stage wakes at the end of a batch, and those that each loop wakes.
const FIRST_WAKES: usize = 2;
const FURTHER_WAKES: usize = 4;
const WORD_BITS: usize = u64::BITS as usize;

#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Parking {
    /// The loop is parked or about to park, so a sender must wake it.
    parked: AtomicBool,
    notify: Notify,
    /// The loop has no thread.
    is_deferred: AtomicBool,
    late_item: Notify,
}

impl Parking {
    pub(crate) fn defer_start(&self) {
        self.is_deferred.store(true, SeqCst);
    }

    /// On the loop's thread, which must end if this returns true. Loop 0 calls it again after late items.
    pub(crate) fn try_end(&self, has_work: impl Fn() -> bool) -> bool {
        if has_work() {
            return false;
        }
        self.defer_start();
        self.parked.store(true, SeqCst);
        fault!(DriverFault::LoopEndsWithItem, return true);
        if has_work() {
            self.late_item.notify_one();
        }
        true
    }

    /// Resolves when an item has arrived after the end of the loop's thread.
    pub(crate) async fn late_item(&self) {
        self.late_item.notified().await;
    }

    /// Loop 0 gets a new thread. The old one must not get further notifications, and may have missed one.
    pub(crate) fn repeat_late_item(&self) {
        self.late_item.notify_waiters();
        self.late_item.notify_one();
    }

    pub(crate) fn set_started(&self) {
        self.is_deferred.store(false, SeqCst);
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.is_deferred.load(SeqCst)
    }

    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Wakes the loop's main task, even if the thread is not parked.
    pub(crate) fn wake_loop(&self) {
        self.notify.notify_one();
    }

    /// On the loop's thread, just before it parks.
    pub(crate) fn before_park(&self, has_work: impl Fn() -> bool) {
        self.parked.store(true, SeqCst);
        if has_work() {
            self.parked.store(false, SeqCst);
            self.wake_loop();
        }
    }

    /// On the loop's thread, after it was unparked.
    pub(crate) fn after_unpark(&self) {
        self.parked.store(false, SeqCst);
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.parked.load(SeqCst)
    }

    /// Call it after an item was added. Returns whether it has woken the loop's own thread.
    pub(crate) fn wake_if_parked(&self) -> bool {
        // Only the sender that clears the flag wakes the loop. A second wake would waste a system call.
        if !self.parked.swap(false, SeqCst) {
            return false;
        }
        let has_thread = !self.is_deferred();
        self.wake_loop();
        if !has_thread {
            self.late_item.notify_one();
        }
        has_thread
    }
}

/// Loops wake each other, so that a serial stage makes at most four system calls for a batch (`threads::WakeBatch`).
///
/// Each loop wakes some of the marked ones when it is unparked, before it runs any task. Only a loop that was parked
/// counts as woken, so none waits for a busy or blocked one. All take from one set, so a loop that gets no core delays
/// no particular other.
pub(crate) struct Relay {
    loops: Box<[Arc<Parking>]>,
    marked: Box<[AtomicU64]>,
}

impl Relay {
    pub(crate) fn new(loops: &[Arc<Parking>]) -> Relay {
        Relay { loops: loops.into(), marked: loops.chunks(WORD_BITS).map(|_| AtomicU64::new(0)).collect() }
    }

    /// `start` must follow.
    pub(crate) fn mark(&self, index: usize) {
        self.marked[index / WORD_BITS].fetch_or(1 << (index % WORD_BITS), SeqCst);
    }

    /// On a loop's thread, after it has started or was unparked.
    pub(crate) fn after_unpark(&self, index: usize) {
        self.loops[index].after_unpark();
        self.wake(FURTHER_WAKES);
    }

    fn wake(&self, mut count: usize) {
        for (word, loops) in self.marked.iter().zip(self.loops.chunks(WORD_BITS)) {
            while count > 0
                && let Ok(bits) = word.try_update(SeqCst, SeqCst, |bits| Some(bits & bits.checked_sub(1)?))
            {
                let is_woken = loops[bits.trailing_zeros() as usize].wake_if_parked();
                fault!(LoopFault::ReliesOnRunningLoop, let is_woken = true);
                count -= usize::from(is_woken);
            }
        }
    }
}

impl base::threads::WakeRelay for Relay {
    fn start(&self) {
        self.wake(FIRST_WAKES);
    }
}
