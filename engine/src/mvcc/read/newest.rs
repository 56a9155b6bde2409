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

pub(super) struct Newest {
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

impl Newest {
    pub(super) fn new(original: Arc<Published>) -> Newest {
        static STORES: AtomicUsize = AtomicUsize::new(1);
        let current = Mutex::new(Current { original, copies: Vec::new() });
        Newest {
            store: STORES.fetch_add(1, Ordering::Relaxed),
            version: 0.into(),
            current,
            is_erasing: false.into(),
        }
    }

    #[inline]
    pub(super) fn get(&self) -> Arc<Published> {
        let copy = LAST_READS.try_with(|reads| {
            let mut last = reads[self.store % CACHED_STORES].borrow_mut();
            let version = self.version.load(Ordering::Acquire);
            if (last.store, last.version) == (self.store, version) {
                return Some(last.copy.upgrade().unwrap_or_else(|| self.add_copy(&mut last)));
            }
            *last = LastRead { store: self.store, version, copy: Weak::new() };
            None
        });
        copy.ok().flatten().unwrap_or_else(|| Arc::clone(&self.current().original))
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
