//! Keeps all other writes waiting for an exclusive transaction, and knows the thread that must not wait for it.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use state::local;

use super::{Mode, Phase, Transaction};
use crate::store::Store;
use crate::{Error, Result};

/// The number of no thread.
const NONE: u64 = 0;

thread_local! {
    /// It is assigned at its first use. The variable has no destructor, so that it also serves those of others.
    static THREAD_NUMBER: Cell<u64> = const { Cell::new(NONE) };
}

/// The thread that has used a store's exclusive transaction last, if there is such a transaction and it is not
/// detached.
#[derive(Default)]
pub(super) struct OwningThread(AtomicU64);

/// The sole right to write to a store.
pub(super) struct Ownership {
    // Declared first, so that it ends before the guard's clone of the store, which may be the last one.
    pub(super) writer: local::Exclusive,
    pub(super) guard: OwnerGuard,
}

/// Keeps other transactions from validating their reads. They would miss the writes that are committed before theirs.
pub(super) struct OwnerGuard {
    store: Store,
    thread: u64,
}

impl Store {
    /// Call it before anything that waits for an exclusive transaction.
    pub(in crate::store) fn check_may_wait(&self) -> Result<()> {
        let owner = self.shared.sequencer.owner.0.load(Ordering::Relaxed);
        if owner != NONE && owner == THREAD_NUMBER.get() {
            self.shared.member.check().map_err(Error::from_member)?;
            return Err(Error::WouldDeadlock);
        }
        Ok(())
    }
}

impl Transaction {
    /// Tells the store that another thread will continue this transaction. Call it at the end of each job that uses an
    /// [exclusive transaction](Store::begin_exclusive) on a pool of threads, such as tokio's `spawn_blocking`.
    ///
    /// The transaction then has no owner until its next call. So the writes of this thread's later jobs wait for it, instead
    /// of failing with [`Error::WouldDeadlock`]. Those jobs keep their threads meanwhile, so the pool must have a further one
    /// for the transaction. This does nothing to a transaction that is not exclusive.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let mut txn = store.begin_exclusive()?;
    /// txn.put("rows/1", "")?;
    /// let txn = txn.detach();
    /// let committer = std::thread::spawn(move || txn.commit());
    /// assert_eq!(store.put("other", "")?, 3);
    /// assert_eq!(committer.join().unwrap()?, 2);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn detach(self) -> Transaction {
        // In the child of a `fork`, the lock of the state may be held forever.
        if self.store.shared.member.check_process().is_ok()
            && let Mode::Exclusive(ownership) = &mut self.state().mode
        {
            ownership.guard.move_to(NONE);
        }
        self
    }
}

impl Ownership {
    /// Waits for the writes in flight, and for an earlier exclusive transaction.
    pub(super) fn acquire(store: &Store) -> Result<Ownership> {
        store.check_may_wait()?;
        // The member makes the other writes of this phase wait, and checks their conditions only afterward.
        let in_flight = store.shared.sequencer.phases.enter(Phase::Direct);
        let writer = store.shared.member.begin_exclusive().map_err(Error::from_member)?;
        // The guard leaves the phase.
        std::mem::forget(in_flight);
        let mut guard = OwnerGuard { store: store.clone(), thread: NONE };
        guard.move_to_this_thread();
        Ok(Ownership { writer, guard })
    }

    /// Lets the other writes continue after `commit` has returned.
    pub(super) fn end<T>(self, commit: impl FnOnce(local::Exclusive) -> T) -> T {
        let result = commit(self.writer);
        drop(self.guard);
        result
    }
}

impl OwnerGuard {
    pub(super) fn move_to_this_thread(&mut self) {
        self.move_to(thread_number());
    }

    fn move_to(&mut self, thread: u64) {
        if thread != self.thread {
            self.thread = thread;
            self.store.shared.sequencer.owner.0.store(thread, Ordering::Relaxed);
        }
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        // In the child of a `fork`, the lock of the phases may be held forever.
        if self.store.shared.member.check_process().is_err() {
            return;
        }
        let sequencer = &self.store.shared.sequencer;
        // The writer has ended, so another thread may be the owner already.
        let _ = sequencer.owner.0.compare_exchange(self.thread, NONE, Ordering::Relaxed, Ordering::Relaxed);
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
