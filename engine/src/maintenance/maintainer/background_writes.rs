//! Starting the next background write, and applying its result. At most one runs at a time.

use std::time::{Duration, Instant};

use super::{BackgroundWriteOutcome, Maintainer};
use crate::error::Error;
use crate::maintenance::checkpoint_schedule::{
    EXTENTS_BYTES, MAX_EXTENTS_BYTES, Repacking, Urgency, frees_much,
};
use crate::maintenance::disk_space;
use crate::mvcc::{BackgroundWrite, BackgroundWriteDone, CheckpointBacklog, ExtentWrite, Store};

/// A checkpoint that is due waits for at most this many batches of compression, which shrink what it writes.
const MAX_POSTPONEMENTS: u32 = 32;

impl Maintainer {
    /// Starts the most important write that is due, unless the background writer or the swap is still busy.
    pub(super) fn begin_writing(
        &mut self,
        store: &mut Store,
        now: Instant,
        wants_checkpoint: bool,
    ) -> Option<BackgroundWrite> {
        self.checkpoint_in = None;
        if self.is_writing || self.is_swapping {
            return None;
        }

        let has_changes = !store.is_checkpointed();
        let backlog = self.backlog_to_schedule(store, has_changes);
        let makes_room = self.is_full_speed && !store.compaction_is_within_list() && frees_much(backlog);
        let is_urgent = wants_checkpoint || makes_room || disk_space::needs_checkpoint(store);
        let urgency = if is_urgent { Urgency::Now } else { self.defragmenter.wants_checkpoint() };
        let due_in = self.schedule.due_in(now, backlog, urgency);
        if has_changes {
            self.checkpoint_in = due_in;
        }

        if due_in == Some(Duration::ZERO) {
            // A compaction at full speed may have deferred this.
            if store.compaction_is_within_list() {
                store.publish();
            }
            if !is_urgent && let Some(extents) = self.compress_before_checkpoint(store) {
                self.postponed += 1;
                self.is_writing = true;
                return Some(BackgroundWrite::Extents(extents));
            }
            self.postponed = 0;
            if let Some(checkpoint) = self.begin_checkpoint(store, now) {
                return Some(checkpoint);
            }
        }

        let extents = self.begin_other_write(store, backlog, now)?;
        self.is_writing = true;
        Some(BackgroundWrite::Extents(extents))
    }

    /// The store's backlog, with the entries that should cause a checkpoint.
    fn backlog_to_schedule(&self, store: &Store, has_changes: bool) -> CheckpointBacklog {
        let mut backlog = store.checkpoint_backlog();
        // The next slices would change the leaves that a checkpoint has just written. A full disk needs it anyway.
        let has_slices_left = store.compaction_pending() || self.is_defragmenting();
        let waits_for_slices = has_slices_left && store.tree.disk_state().can_grow();
        if waits_for_slices && self.is_full_speed {
            backlog.entries = 0;
        }
        if has_changes && !waits_for_slices {
            // The end of a compaction that removes nothing changes neither a page nor the applied index.
            backlog.entries = backlog.entries.max(1);
        }
        backlog
    }

    /// Starts a batch of compression in place of a checkpoint that is due, if that checkpoint may still wait.
    fn compress_before_checkpoint(&self, store: &mut Store) -> Option<ExtentWrite> {
        let may_wait = self.postponed < MAX_POSTPONEMENTS && self.schedule.had_space();
        if !may_wait || !store.has_values_to_compress() {
            return None;
        }
        store.begin_extents(EXTENTS_BYTES)
    }

    /// Starts the first of these that is due: an early write of extents, the growth of the file, or the zeroing of free
    /// pages.
    fn begin_other_write(
        &mut self,
        store: &mut Store,
        backlog: CheckpointBacklog,
        now: Instant,
    ) -> Option<ExtentWrite> {
        let is_repacking = store.compaction_is_repacking() || self.wants_to_defragment(store, now);
        let repacking = if is_repacking { Repacking::HasWork } else { Repacking::Idle };
        let are_extents_due = self.schedule.extents_are_due(backlog, repacking)
            || (store.is_compression_due() && self.schedule.had_space());
        let wanted_bytes =
            if self.is_full_speed { MAX_EXTENTS_BYTES } else { self.schedule.new_extent_bytes };
        let bytes = wanted_bytes.clamp(EXTENTS_BYTES, MAX_EXTENTS_BYTES);
        if are_extents_due && let Some(write) = store.begin_extents(bytes) {
            return Some(write);
        }

        // The extents may be waiting for compression, but repacking needs the space that their write reserves.
        if is_repacking
            && self.schedule.extents_are_due(store.checkpoint_backlog(), repacking)
            && let Some(write) = store.begin_extents_as_they_are(bytes)
        {
            return Some(write);
        }

        let is_defragmenting = self.is_defragmenting();
        if let Some(write) = self.growth.begin(store, now, is_defragmenting) {
            return Some(write);
        }
        store.begin_zeroing()
    }

    /// Starts a checkpoint regardless of the schedule, if there is anything to write. For callers outside the step
    /// loop. No background write or swap may be in progress: see [`Maintainer::finish`].
    pub fn begin_checkpoint(&mut self, store: &mut Store, now: Instant) -> Option<BackgroundWrite> {
        if let Some(checkpoint) = store.begin_checkpoint() {
            self.schedule.begun(now);
            self.is_writing = true;
            return Some(BackgroundWrite::Checkpoint(Box::new(checkpoint)));
        }
        // The store also starts none after a failure or with an unpublished change. Then nothing has become durable.
        if store.is_checkpointed() {
            self.schedule.found_nothing(now);
            self.defragmenter.checkpoint_completed();
        }
        None
    }

    /// Passes the result of a background write to the store and to the schedules.
    pub(super) fn complete_write(
        &mut self,
        store: &mut Store,
        written: Result<BackgroundWriteDone, Error>,
        now: Instant,
    ) -> Result<BackgroundWriteOutcome, Error> {
        let outcome = self.complete_write_unpublished(store, written, now)?;
        if matches!(outcome, BackgroundWriteOutcome::Extents) {
            // The published view still pins the memory of the written extents.
            store.publish();
        }
        Ok(outcome)
    }

    pub(super) fn complete_write_unpublished(
        &mut self,
        store: &mut Store,
        written: Result<BackgroundWriteDone, Error>,
        now: Instant,
    ) -> Result<BackgroundWriteOutcome, Error> {
        self.is_writing = false;
        // This is set if the write only grew the file.
        let state_before_growth = self.growth.end();
        // A write that ran out of space has not returned the free pages with its result.
        store.tree.take_back_borrowed();
        match written {
            Ok(BackgroundWriteDone::Checkpoint(done)) => {
                store.swap_begin(*done);
                self.is_swapping = true;
                Ok(BackgroundWriteOutcome::Checkpoint { had_no_space: self.schedule.completed(now) })
            }
            Ok(BackgroundWriteDone::Extents(done)) => {
                store.end_extents(done)?;
                // The disk was full, so a checkpoint that found no space may fit now.
                if state_before_growth.is_some_and(|before| !before.can_grow()) {
                    self.schedule.retry_now(now);
                }
                Ok(BackgroundWriteOutcome::Extents)
            }
            Ok(BackgroundWriteDone::NoRoom) => {
                if state_before_growth.is_none() {
                    self.schedule.extents_found_no_space();
                }
                Ok(BackgroundWriteOutcome::NoRoom)
            }
            Err(error) if error.is_lack_of_space() => {
                let (retry_in, is_first) = self.schedule.found_no_space(now);
                Ok(BackgroundWriteOutcome::NoSpace { error, retry_in, is_first })
            }
            Err(error) => Err(error),
        }
    }

    /// Applies the result of a background write and completes any swap, without a time budget.
    pub fn finish(
        &mut self,
        store: &mut Store,
        written: Option<Result<BackgroundWriteDone, Error>>,
        now: Instant,
    ) -> Result<Option<BackgroundWriteOutcome>, Error> {
        let outcome = match written {
            Some(written) => Some(self.complete_write(store, written, now)?),
            None => None,
        };
        while self.is_swapping {
            self.swap(store)?;
        }
        Ok(outcome)
    }
}
