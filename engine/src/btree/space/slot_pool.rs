//! Free arena slots that the writer lends to other threads, which copy leaves into them (`search::cached_positions`).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::mmap::LentSlot;

/// The lent slots that no thread is using. It has its own cache lines, because every read uses the fields around it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(in crate::btree) struct SlotPool {
    slots: Mutex<Vec<LentSlot>>,
    /// The number of slots that were requested since the writer has last asked.
    requested: AtomicUsize,
}

impl SlotPool {
    /// Takes up to `count` slots. The last ones were added last, and are the most likely to be in a CPU cache.
    pub(in crate::btree) fn take(&self, count: usize) -> Vec<LentSlot> {
        self.requested.fetch_add(count, Ordering::Relaxed);
        let mut slots = self.slots();
        let kept = slots.len().saturating_sub(count);
        slots.split_off(kept)
    }

    pub(super) fn take_requested(&self) -> usize {
        // The load avoids a write to the cache line if nothing was requested.
        match self.requested.load(Ordering::Relaxed) {
            0 => 0,
            _ => self.requested.swap(0, Ordering::Relaxed),
        }
    }

    pub(in crate::btree) fn slots(&self) -> MutexGuard<'_, Vec<LentSlot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
