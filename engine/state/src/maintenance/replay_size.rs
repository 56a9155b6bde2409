//! The memory that another process needs to read a shared store.
//!
//! Such a reader applies the entries after the last checkpoint in its own memory (`member/follower.rs`). It can neither
//! store them nor ask for a checkpoint, so the writer keeps them few.

use std::collections::VecDeque;

use engine::Store;

/// About the memory of an entry that was read from the log, beyond its bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

#[derive(Default)]
pub(super) struct ReplaySize {
    /// The index of each entry that the last checkpoint may lack, and `total_bytes` before that entry.
    entries: VecDeque<(u64, u64)>,
    /// The memory of all entries so far.
    total_bytes: u64,
}

impl ReplaySize {
    pub(super) fn add_entry(&mut self, index: u64, bytes: usize) {
        self.entries.push_back((index, self.total_bytes));
        self.total_bytes += bytes as u64 + ENTRY_OVERHEAD_BYTES;
    }

    pub(super) fn forget_checkpointed(&mut self, store: &Store) {
        self.entries.drain(..self.count_checkpointed(store));
    }

    /// The memory of the entries after the last checkpoint, and of their changes.
    pub(super) fn bytes(&self, store: &Store) -> u64 {
        let Some((_, bytes_before)) = self.entries.get(self.count_checkpointed(store)) else { return 0 };
        // The writer stores or compresses new records early, but a reader has all of them in memory.
        let backlog = store.checkpoint_backlog();
        let changed_bytes = backlog.record_bytes.max(backlog.dirty_bytes as u64);
        self.total_bytes - bytes_before + changed_bytes
    }

    fn count_checkpointed(&self, store: &Store) -> usize {
        let checkpointed = store.durable_applied().index;
        self.entries.partition_point(|(index, _)| *index <= checkpointed)
    }
}
