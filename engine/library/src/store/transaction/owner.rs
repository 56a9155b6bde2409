//! Keeps all other writes waiting for an exclusive transaction, and reports a thread that waits for its own.
//!
//! Moving a value runs no code. So the thread that has used the transaction last may still hold it, or may have passed it
//! on, as a thread of a pool does. That thread's writes wait until another thread uses or ends the transaction, and fail
//! if none does that in time.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::Phase;
use crate::member;
use crate::store::Store;
use crate::{Error, Result};

/// The number of no thread.
const NONE: u64 = 0;
/// How often a waiting owner looks for a new owner, and for a store that is closed or poisoned.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

thread_local! {
    /// It is assigned at its first use. The variable has no destructor, so that it also serves those of others.
    static THREAD_NUMBER: Cell<u64> = const { Cell::new(NONE) };
}

/// The thread that has used a store's exclusive transaction last.
pub(super) struct OwningThread {
    /// [`NONE`] if there is no such transaction.
    number: AtomicU64,
    /// The thread that has waited for all of `timeout` since the transaction's last use. It does not wait again.
    timed_out: AtomicU64,
    is_of_closure: AtomicBool,
    /// See [`Options::deadlock_timeout`](crate::Options::deadlock_timeout).
    timeout: Duration,
}

/// What ends an exclusive transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EndsWith {
    /// The return from the closure of [`Store::transaction`].
    Closure,
    /// A commit or a drop, on any thread.
    Call,
}

/// The sole right to write to a store.
pub(super) struct Ownership {
    // Declared first, so that it ends before the guard's clone of the store, which may be the last one.
    pub(super) writer: member::Exclusive,
    pub(super) guard: OwnerGuard,
}

/// Keeps other transactions from validating their reads. They would miss the writes that are committed before theirs.
pub(super) struct OwnerGuard {
    store: Store,
    thread: u64,
}

impl OwningThread {
    pub(super) fn new(timeout: Duration) -> OwningThread {
        OwningThread {
            number: AtomicU64::new(NONE),
            timed_out: AtomicU64::new(NONE),
            is_of_closure: AtomicBool::new(false),
            timeout,
        }
    }

    fn is_this_thread(&self) -> bool {
        let number = self.number.load(Ordering::Relaxed);
        number != NONE && number == THREAD_NUMBER.get()
    }
}

impl Store {
    pub(crate) fn is_in_own_exclusive_transaction(&self) -> bool {
        self.sequencer.owner.is_this_thread()
    }

    /// Call it before anything that waits for an exclusive transaction, and without a lock of the store.
    pub(in crate::store) fn check_may_wait(&self) -> Result<()> {
        if self.is_in_own_exclusive_transaction() { self.wait_for_new_owner() } else { Ok(()) }
    }

    #[cold]
    fn wait_for_new_owner(&self) -> Result<()> {
        let sequencer = &self.sequencer;
        let owner = &sequencer.owner;
        let is_in_own_closure = owner.is_of_closure.load(Ordering::Relaxed) && sequencer.is_in_closure();
        let has_timed_out = owner.timed_out.load(Ordering::Relaxed) == thread_number();
        let mut time_left = if is_in_own_closure || has_timed_out { Duration::ZERO } else { owner.timeout };

        while owner.is_this_thread() {
            self.member.check()?;
            if time_left.is_zero() {
                owner.timed_out.store(thread_number(), Ordering::Relaxed);
                return Err(Error::WouldDeadlock);
            }
            // The pauses are added up instead of reading a clock, so the time of a stopped process does not count.
            let pause = time_left.min(POLL_INTERVAL);
            std::thread::sleep(pause);
            time_left -= pause;
        }
        Ok(())
    }
}

impl Ownership {
    /// Waits for the writes in flight, and for an earlier exclusive transaction.
    pub(super) fn acquire(store: &Store, ends_with: EndsWith) -> Result<Ownership> {
        store.check_may_wait()?;
        // The member makes the other writes of this phase wait, and checks their conditions only afterward.
        let in_flight = store.sequencer.phases.enter(Phase::Direct);
        let writer = store.member.begin_exclusive()?;
        // The guard leaves the phase.
        std::mem::forget(in_flight);
        let owner = &store.sequencer.owner;
        owner.is_of_closure.store(ends_with == EndsWith::Closure, Ordering::Relaxed);
        let mut guard = OwnerGuard { store: store.clone(), thread: NONE };
        guard.move_to_this_thread();
        Ok(Ownership { writer, guard })
    }

    /// Lets the other writes continue after `commit` has returned.
    pub(super) fn end<T>(self, commit: impl FnOnce(member::Exclusive) -> T) -> T {
        let result = commit(self.writer);
        drop(self.guard);
        result
    }
}

impl OwnerGuard {
    /// Call it at each use of the transaction.
    pub(super) fn move_to_this_thread(&mut self) {
        let owner = &self.store.sequencer.owner;
        owner.timed_out.store(NONE, Ordering::Relaxed);
        let thread = thread_number();
        if thread != self.thread {
            self.thread = thread;
            owner.number.store(thread, Ordering::Relaxed);
        }
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        // In the child of a `fork`, the lock of the phases may be held forever.
        if self.store.member.shared.check_process().is_err() {
            return;
        }
        let sequencer = &self.store.sequencer;
        // The writer has ended, so another thread may be the owner already.
        let _ =
            sequencer.owner.number.compare_exchange(self.thread, NONE, Ordering::Relaxed, Ordering::Relaxed);
        sequencer.phases.leave();
    }
}

/// No other thread of this process ever has the same number.
fn thread_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(NONE + 1);
    if THREAD_NUMBER.get() == NONE {
        THREAD_NUMBER.set(NEXT.fetch_add(1, Ordering::Relaxed));
    }
    THREAD_NUMBER.get()
}
