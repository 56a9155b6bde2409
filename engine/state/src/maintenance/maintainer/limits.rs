//! The limits on changes in memory, at which writes wait or are rejected.

use std::time::{Duration, Instant};

use engine::{CheckpointPolicy, Store};

use super::Maintainer;
use crate::maintenance::replay_size::ReplaySize;
use crate::memory::MemoryFollower;
use crate::space::DatabaseSpace;

impl Maintainer {
    /// From now on, the limits that depend on the memory of the process follow its changes.
    pub fn follow_memory(&mut self, follower: MemoryFollower) {
        self.memory_follower = Some(follower);
    }

    pub(crate) fn adjust_to_memory(&mut self, store: &Store, now: Instant) -> Result<(), engine::Error> {
        let Some(follower) = &mut self.memory_follower else { return Ok(()) };
        let Some(bytes) = follower.poll(now) else { return Ok(()) };
        store.set_process_memory(bytes);
        if !follower.sets_checkpoints {
            return Ok(());
        }

        let mut dirty_bytes = CheckpointPolicy::dirty_bytes_for(bytes);
        if follower.keeps_index_dirty {
            dirty_bytes = CheckpointPolicy::dirty_bytes_for_index(bytes, store.estimate_index_bytes()?);
            // An index that has just outgrown its share is still dirty, and a lower limit would stop writes at once.
            if store.checkpoint_backlog().dirty_bytes >= 2 * dirty_bytes {
                let current =
                    self.engine.dirty_bytes().min(CheckpointPolicy::max_dirty_bytes_for_index(bytes));
                dirty_bytes = dirty_bytes.max(current);
            }
        }
        self.engine.set_dirty_bytes(dirty_bytes);
        self.full_bytes = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() }.full();
        Ok(())
    }

    /// The dirty bytes at which writes are rejected.
    pub fn max_dirty_bytes(&self, store: &Store) -> usize {
        self.full_bytes.min(store.max_dirty_bytes())
    }

    /// From now on, the limit for changes also holds for the memory that a reader in another process needs for them.
    pub fn limit_replay(&mut self) {
        self.replay_size = Some(ReplaySize::default());
    }

    /// Call it for each entry that is applied. See [`Maintainer::limit_replay`].
    #[inline]
    pub fn count_entry(&mut self, index: u64, bytes: usize) {
        if let Some(size) = &mut self.replay_size {
            size.add_entry(index, bytes);
        }
    }

    /// Whether the readers in other processes need a checkpoint, so that writes need not wait for one later.
    pub(super) fn is_replay_long(&self, store: &Store) -> bool {
        self.replay_size
            .as_ref()
            .is_some_and(|size| size.bytes(store) >= self.max_dirty_bytes(store) as u64 / 2)
    }

    /// If no checkpoint fits on the disk, only deletions can end the replay's growth. So they must not wait then.
    fn is_replay_at_limit(&self, store: &Store) -> bool {
        let Some(size) = &self.replay_size else { return false };
        size.bytes(store) >= self.max_dirty_bytes(store) as u64 && !self.is_out_of_space()
    }

    /// Whether the member accepts no entries that add data, because too much dirty data is in memory, or the waiting
    /// extents or the history are at their hard limits. A leader that stays full transfers its leadership.
    pub fn is_full(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes >= self.max_dirty_bytes(store)
            || self.engine.is_backlog_at_limit()
            || self.engine.is_history_at_hard_limit(store)
    }

    /// Whether the member's own callers must wait. Unlike [`Maintainer::is_full`], it includes the short stops for a
    /// compaction, which another leader would have too.
    pub fn stops_writes(&self, store: &Store) -> bool {
        self.is_full(store) || self.engine.is_compaction_behind(store) || self.is_replay_at_limit(store)
    }

    /// See [`engine::Maintainer::write_pause`].
    pub fn write_pause(&self) -> Option<Duration> {
        self.engine.write_pause()
    }

    /// Whether the member also rejects writes that free space. They may use as much memory again.
    pub fn is_exhausted(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes / 2 >= self.max_dirty_bytes(store)
            || self.is_replay_at_limit(store)
    }

    /// Marks the oldest views as expired if views pin too much memory.
    pub(super) fn expire_views(&mut self, store: &Store) {
        // Views may pin as much as changes may take. The last quarter is for the time until their readers have ended.
        let max_pinned_bytes = self.max_dirty_bytes(store) as u64 / 4 * 3;
        store.expire_views(max_pinned_bytes);
        self.background.drop_expired_hash();
    }

    /// While the database's disk is full: the bytes that writes may still add. See `space`.
    pub fn memory_left_on_full_disk(&self, store: &Store) -> Option<u64> {
        DatabaseSpace::room(store, &self.engine, self.max_dirty_bytes(store))
    }

    /// Whether the last checkpoint found no space.
    pub fn is_out_of_space(&self) -> bool {
        self.engine.is_out_of_space()
    }
}
