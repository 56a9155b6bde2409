//! Spills of ordinary writes, whose owner has them in a log and cannot reject them.
//!
//! Such a write may move all changes to the file between any two of its keys, as an exclusive write does
//! (`btree::checkpoint::spill`). But it begins at any state, the observer sees its changes, and it is not durable before
//! the next checkpoint. Readers keep their view until [`Store::publish`], which also ends the spills.
//!
//! The list of deferred changes would grow with the write too, so a spill drops it. The changes are in the history.

use super::{Store, Write};
use crate::error::Error;

impl Store {
    /// The memory of the dirty pages, and the memory that the events of the deferred changes would take.
    #[inline]
    pub fn changed_bytes(&self) -> usize {
        self.tree.dirty_bytes() + self.reporter.deferred_bytes()
    }

    /// Call it when the changes are published.
    #[cold]
    pub(super) fn end_spills(&mut self) {
        self.has_spills = false;
        self.tree.end_spills();
        self.compress_stored_history();
    }
}

impl Write<'_> {
    /// The store with the changes so far. Its revision is still the one before this write.
    #[inline]
    pub fn store(&self) -> &Store {
        self.store
    }

    /// The caller must neither publish nor change a key.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        self.store
    }

    /// Moves all changes from memory to the file. No background write may be in progress. `pace` and the errors are as
    /// in [`Checkpoint::run`](super::Checkpoint::run), and the reserve of the file counts as used. After any spill, the
    /// owner calls [`Store::discard_incomplete_changes`] when it has published.
    pub fn spill(&mut self, pace: &mut dyn FnMut(u64)) -> Result<(), Error> {
        let store = &mut *self.store;
        assert!(store.exclusive.is_none(), "an exclusive write has its own spills");
        if !store.has_spills {
            store.has_spills = true;
            store.tree.begin_spills();
        }
        store.reporter.drop_deferred();
        store.close_tail_or_poison()?;
        store.tree.spill(pace)
    }
}
