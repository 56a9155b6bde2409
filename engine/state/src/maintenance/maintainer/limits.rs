//! The limits on changes in memory, at which writes wait or are rejected.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use engine::{CheckpointPolicy, Store};

use super::Maintainer;
use super::log_limit::{LogLevel, LogLimit};
use crate::memory::{self, MemoryFollower};

impl Maintainer {
    /// From now on, the limits that depend on the memory of the process follow its changes.
    pub fn follow_memory(&mut self, follower: MemoryFollower) {
        self.memory_follower = Some(follower);
    }

    pub(crate) fn adjust_to_memory(&mut self, store: &Store, now: Instant) {
        let Some(follower) = &mut self.memory_follower else { return };
        let Some(bytes) = follower.poll(now, store.checkpoint_backlog().dirty_bytes) else { return };
        store.set_process_memory(bytes);
        if !follower.sets_checkpoints {
            return;
        }
        if follower.is_for_library
            && let Some(limit_bytes) = memory::limit_if_small(bytes)
        {
            return self.set_small_limit(limit_bytes);
        }

        let dirty_bytes = if follower.is_for_library {
            CheckpointPolicy::max_dirty_bytes_for_index(bytes)
        } else {
            CheckpointPolicy::dirty_bytes_for(bytes)
        };
        self.schedules.checkpoints.set_dirty_bytes(dirty_bytes);
        self.full_bytes = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() }.full();
    }

    /// Sets the result of [`memory::limit_if_small`], with the ratios of the usual default.
    pub fn set_small_limit(&mut self, limit_bytes: usize) {
        self.schedules.checkpoints.set_dirty_bytes(limit_bytes / 8);
        self.full_bytes = limit_bytes / 2;
    }

    /// See [`MemoryFollower::wants_checkpoint`]. Under a small limit, writes would wait before the policy is pressed.
    pub(super) fn is_short_of_memory(&self, store: &Store) -> bool {
        let Some(follower) = &self.memory_follower else { return false };
        let dirty_bytes = store.checkpoint_backlog().dirty_bytes;
        let has_small_limit =
            follower.is_for_library && self.full_bytes < self.schedules.checkpoints.policy().full();
        follower.wants_checkpoint(dirty_bytes) || (has_small_limit && dirty_bytes >= self.full_bytes / 2)
    }

    /// Whether the sweep's runs, with the extents, take much of the memory limit. A full disk has its own rules.
    pub(super) fn has_many_unwritten_runs(&self, store: &Store) -> bool {
        let backlog = store.checkpoint_backlog();
        backlog.dirty_bytes >= self.full_bytes / 2
            && backlog.whole_bytes >= self.full_bytes / 8
            && !self.is_out_of_space()
            && store.room_on_full_disk().is_none()
    }

    /// The dirty bytes at which writes are rejected.
    pub fn max_dirty_bytes(&self, store: &Store) -> usize {
        self.full_bytes.min(store.max_dirty_bytes())
    }

    /// From now on, the limit for changes also holds for the memory that a reader in another process needs for them.
    pub fn limit_replay(&mut self) {
        self.replay_size = Some(ReplaySize::default());
    }

    /// From now on, the files stay in proportion to the data: see `log_limit.rs`.
    pub fn limit_files(&mut self, store: &Store) -> Result<(), engine::Error> {
        self.schedules.forbid_lag();
        self.log_limit = Some(LogLimit::new(store)?);
        Ok(())
    }

    /// A full disk has its own rules for writes.
    pub(super) fn log_level(&self) -> LogLevel {
        match &self.log_limit {
            Some(limit) if !self.is_out_of_space() => limit.level(),
            _ => LogLevel::Short,
        }
    }

    /// Call it for each entry that is applied. See [`Maintainer::limit_replay`] and [`Maintainer::limit_files`].
    #[inline]
    pub fn count_entry(&mut self, index: u64, bytes: usize) {
        if let Some(size) = &mut self.replay_size {
            size.add_entry(index, bytes);
        }
        if let Some(limit) = &mut self.log_limit {
            limit.add_entry(bytes);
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
    /// extents are at their hard limit. A leader that stays full transfers its leadership.
    pub fn is_full(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes >= self.max_dirty_bytes(store)
            || self.schedules.backpressure.is_at_limit()
    }

    /// Whether the member's own callers must wait. Unlike [`Maintainer::is_full`], it includes the short stops for the
    /// sweep, which another leader would have too.
    pub fn stops_writes(&self, store: &Store) -> bool {
        self.is_full(store)
            || self.schedules.is_sweep_behind(store)
            || self.is_replay_at_limit(store)
            || self.log_level() == LogLevel::AtLimit
    }

    /// How long the writes that add data should wait after the last step, because extents wait to be written.
    pub fn write_pause(&self) -> Option<Duration> {
        self.schedules.backpressure.pause()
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
        let in_file = match store.room_on_full_disk() {
            Some(bytes) => bytes,
            // The last checkpoint has failed, so the changes stay in memory, and only that limits them.
            None if self.is_out_of_space() => u64::MAX,
            None => return None,
        };
        // An eighth of the memory is for the entries in flight.
        let usable_memory = self.max_dirty_bytes(store) / 8 * 7;
        let in_memory = usable_memory.saturating_sub(store.checkpoint_backlog().dirty_bytes);
        Some(in_file.min(in_memory as u64))
    }

    /// The most changes that may stay in memory while the disk has no space for them: half of the process's memory, but
    /// at least what writes that free space may always take.
    pub(crate) fn max_unspilled_bytes(&mut self, store: &Store) -> usize {
        let memory = self.memory_follower.as_mut().map_or(u64::MAX, |follower| follower.read_now());
        let half = usize::try_from(memory / 2).unwrap_or(usize::MAX);
        half.max(self.full_bytes.saturating_mul(2)).min(2 * store.max_dirty_bytes())
    }

    /// Whether the last checkpoint found no space.
    pub fn is_out_of_space(&self) -> bool {
        self.schedules.checkpoints.is_out_of_space()
    }
}

/// About the memory of an entry that was read from the log, beyond its bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// The memory that another process needs to read a shared store. Such a reader applies the entries after the last
/// checkpoint in its own memory. It can neither store them nor ask for a checkpoint, so the writer keeps them few.
#[derive(Default)]
pub(super) struct ReplaySize {
    /// The index of each entry that the last checkpoint may lack, and `total_bytes` before that entry.
    entries: VecDeque<(u64, u64)>,
    /// The memory of all entries so far.
    total_bytes: u64,
}

impl ReplaySize {
    fn add_entry(&mut self, index: u64, bytes: usize) {
        self.entries.push_back((index, self.total_bytes));
        self.total_bytes += bytes as u64 + ENTRY_OVERHEAD_BYTES;
    }

    pub(super) fn forget_checkpointed(&mut self, store: &Store) {
        self.entries.drain(..self.count_checkpointed(store));
    }

    /// The memory of the entries after the last checkpoint, and of their changes.
    fn bytes(&self, store: &Store) -> u64 {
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

/// Backpressure on writes when too much dirty data is in memory, or too many extents wait to be written.
///
/// The driver sets it between batches, and the event loops read it for each proposal.
#[derive(Debug, Default)]
pub struct MemoryPressure {
    level: AtomicU8,
    is_due_to_compaction: AtomicBool,
    stops: AtomicU64,
}

/// A proposal's effect on the memory that waits for a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryEffect {
    /// Adds data.
    Grows,
    /// Eventually frees memory: deletes, compactions and revocations.
    Frees,
}

impl MemoryPressure {
    /// Sets the level, and records why writes are stopped, if they are.
    pub fn set(&self, level: engine::MemoryPressure, is_due_to_compaction: bool) {
        if level >= engine::MemoryPressure::Full {
            self.is_due_to_compaction.store(is_due_to_compaction, Ordering::Relaxed);
            let was_stopped = self.rejects(MemoryEffect::Grows);
            if !was_stopped {
                self.stops.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.level.store(level as u8, Ordering::Relaxed);
    }

    /// Whether writes were last stopped for a compaction, and not for a checkpoint.
    pub fn is_due_to_compaction(&self) -> bool {
        self.is_due_to_compaction.load(Ordering::Relaxed)
    }

    /// How often writes that add data were stopped.
    pub fn stops(&self) -> u64 {
        self.stops.load(Ordering::Relaxed)
    }

    /// Whether a proposal must wait until earlier writes are checkpointed.
    pub fn rejects(&self, memory_effect: MemoryEffect) -> bool {
        let bound = match memory_effect {
            MemoryEffect::Grows => engine::MemoryPressure::Full,
            MemoryEffect::Frees => engine::MemoryPressure::Overfull,
        };
        self.level.load(Ordering::Relaxed) >= bound as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_requests_that_free_memory_last() {
        let pressure = MemoryPressure::default();
        let cases = [
            (engine::MemoryPressure::Normal, false, false),
            (engine::MemoryPressure::Pressed, false, false),
            (engine::MemoryPressure::Urgent, false, false),
            (engine::MemoryPressure::Full, true, false),
            (engine::MemoryPressure::Overfull, true, true),
        ];
        for (load, takes, frees) in cases {
            pressure.set(load, false);
            assert_eq!(
                (pressure.rejects(MemoryEffect::Grows), pressure.rejects(MemoryEffect::Frees)),
                (takes, frees),
                "{load:?}"
            );
        }
    }
}
