//! The space that a compaction frees in the sorted base.
//!
//! The sweep follows the writes, and a replaced entry stays in the base until its partition is folded. That writes least.
//! But a physical compaction and the quota need the space at once, and then all partitions with such entries are folded.

use super::StateMachine;

impl StateMachine {
    /// Frees all that the last compaction has made obsolete, at the priority of requests. Repeating it costs nothing.
    pub fn free_space(&mut self) {
        if self.freeing_to < self.store.compact_revision() {
            self.freeing_to = self.store.compact_revision();
            self.store.reclaim_base();
            self.maintainer.prioritize_compaction();
        }
    }

    /// An operator who deletes many keys and compacts expects the size to fall, although no later write may follow.
    pub(super) fn free_space_of_lost_keys(&mut self) -> Result<(), engine::Error> {
        let compact_revision = self.store.compact_revision();
        if std::mem::replace(&mut self.compact_revision, compact_revision) < compact_revision
            && self.store.has_lost_many_keys()?
        {
            self.free_space();
        }
        Ok(())
    }

    /// Whether the folds for [`StateMachine::free_space`] have not ended.
    pub(super) fn is_folding(&self) -> bool {
        self.freeing_to > 0 && self.store.is_reclaiming_base()
    }

    /// Call it after a step of maintenance, with the store's data before it.
    pub(super) fn publish_freed_space(&self, data_bytes_before: u64) {
        self.sizes.set_after_maintenance(&self.store, data_bytes_before);
        if !self.store.compaction_pending() && !self.is_folding() {
            self.sizes.set_freed_to(self.freeing_to);
        }
    }
}
