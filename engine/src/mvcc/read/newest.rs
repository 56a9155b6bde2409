//! The newest published state, which many threads read and one replaces.
//!
//! A shared reference count would move between the cores at every read. So a thread that reads the same state twice gets
//! a copy with a count of its own, and then takes no lock. The thread has only a weak reference, so it pins nothing while
//! it sleeps. A publication drops the copies: its cost does not depend on the threads that have not read since the last.

use std::cell::RefCell;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::btree::ReadTxn;
use crate::mvcc::layout::state::State;

/// The stores that one thread can read in turns without a lock.
const CACHED_STORES: usize = 16;

thread_local! {
    static LAST_READS: [RefCell<LastRead>; CACHED_STORES] =
        const { [const { RefCell::new(LastRead { store: 0, version: 0, copy: Weak::new() }) }; CACHED_STORES] };
}

/// What a thread remembers of its last read of a store.
struct LastRead {
    store: usize,
    version: u64,
    copy: Weak<Published>,
}

#[derive(Clone)]
pub(super) struct Published {
    pub(super) txn: ReadTxn,
    pub(super) state: State,
}

pub(super) struct NewestPublished {
    /// Unique in the process, and not 0.
    store: usize,
    /// Changes only under the lock.
    version: AtomicU64,
    current: Mutex<Current>,
    /// See `Reader::is_erasing`.
    pub(super) is_erasing: AtomicBool,
}

struct Current {
    original: Arc<Published>,
    copies: Vec<Arc<Published>>,
}

impl NewestPublished {
    pub(super) fn new(original: Arc<Published>) -> NewestPublished {
        static STORES: AtomicUsize = AtomicUsize::new(1);
        let current = Mutex::new(Current { original, copies: Vec::new() });
        NewestPublished {
            store: STORES.fetch_add(1, Ordering::Relaxed),
            version: 0.into(),
            current,
            is_erasing: false.into(),
        }
    }

    #[inline]
    pub(super) fn get(&self) -> Arc<Published> {
        // The thread-local variable may be gone in the destructor of another one.
        if let Ok(Some(copy)) =
            LAST_READS.try_with(|reads| self.copy_of_thread(&reads[self.store % CACHED_STORES]))
        {
            return copy;
        }
        Arc::clone(&self.current().original)
    }

    /// The calling thread's own copy. `None` at its first read of this state, which is only remembered.
    #[inline(always)]
    fn copy_of_thread(&self, last: &RefCell<LastRead>) -> Option<Arc<Published>> {
        let mut last = last.borrow_mut();
        let version = self.version.load(Ordering::Acquire);
        if last.store != self.store || last.version != version {
            *last = LastRead { store: self.store, version, copy: Weak::new() };
            return None;
        }
        Some(last.copy.upgrade().unwrap_or_else(|| self.add_copy(&mut last)))
    }

    #[cold]
    fn add_copy(&self, last: &mut LastRead) -> Arc<Published> {
        let Current { original, copies } = &mut *self.current();
        if copies.len() == copies.capacity() {
            // Their threads have ended, or read other stores.
            copies.retain(|copy| Arc::weak_count(copy) > 0);
        }
        let copy = Arc::new(Published::clone(original));
        last.copy = Arc::downgrade(&copy);
        copies.push(Arc::clone(&copy));
        copy
    }

    pub(super) fn set(&self, original: Arc<Published>) {
        let mut current = self.current();
        let replaced = mem::replace(&mut *current, Current { original, copies: Vec::new() });
        self.version.fetch_add(1, Ordering::Release);
        // The old state is dropped outside the lock, so that no reader waits for that.
        drop(current);
        drop(replaced);
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    pub(super) fn copies(&self) -> usize {
        self.current().copies.len()
    }
}
