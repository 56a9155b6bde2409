//! Chooses the next read-ahead and the next background write, and applies their results. At most one of each runs at a
//! time.

use std::time::{Duration, Instant};

use base::thresholds::crossed;

use super::{Progress, Schedules};
use crate::error::Error;
use crate::maintenance::checkpoint_schedule::{Moves, Urgency, frees_much, max_early_write_bytes};
use crate::maintenance::writer::Written;
use crate::maintenance::{READ_AHEAD_BYTES, disk_space};
use crate::mvcc::{
    BackgroundWrite, BackgroundWriteDone, CheckpointBacklog, ExtentWrite, ReadAhead, Store, SweepStep, Swept,
    Write,
};
use crate::thresholds::{EARLY_WRITE_BYTES, MAX_POSTPONEMENTS, MIN_REPLACED_BYTES};

/// The outcome of a background write.
#[derive(Debug)]
pub enum WriteOutcome {
    /// The checkpoint is durable: see [`Store::durable_applied`].
    Checkpoint {
        /// The previous attempt ran out of space.
        had_no_space: bool,
    },
    /// The extents or the zeros were written, or the file has grown for later changes.
    Extents,
    /// The file could not grow. If extents were waiting for that, a checkpoint follows to free space.
    NoRoom,
    /// The checkpoint ran out of space and will be retried. Reads continue, and so do writes that free space.
    NoSpace {
        /// The cause.
        error: Error,
        /// The backoff before the retry.
        retry_in: Duration,
        /// Whether this is the first failure in a row.
        is_first: bool,
    },
}

impl Schedules {
    /// The pages that the next slices need, for a thread that calls [`ReadAhead::read`].
    pub fn begin_read(&mut self, store: &Store) -> Option<ReadAhead> {
        if self.is_reading {
            return None;
        }
        let ahead = self.defragmenter.next_read_ahead(store);
        self.is_reading = ahead.is_some();
        ahead
    }

    /// Like [`Schedules::begin_read`], but it takes the page faults of the next changes. Its thread needs a normal
    /// priority, because it holds a lock of the address space.
    pub fn begin_memory_read(&mut self, store: &mut Store) -> Option<ReadAhead> {
        if self.is_reading {
            return None;
        }
        let ahead = store.memory_read_ahead()?;
        self.is_reading = true;
        Some(ahead)
    }

    /// Takes a read-ahead that has run.
    pub fn complete_read(&mut self, store: &mut Store, ahead: ReadAhead) {
        self.is_reading = false;
        store.finish_read_ahead(ahead);
    }

    /// The next step of the sweep, if one is due and fewer than `max_steps` are running. Call it until it has none.
    pub fn begin_sweep(&mut self, store: &mut Store, max_steps: usize) -> Result<Option<SweepStep>, Error> {
        // On a small disk, new runs would take the space without which a backup must end. But no write waits for a backup.
        if store.working.tree.is_space_kept_for_view() && !self.is_sweep_behind(store) {
            return Ok(None);
        }
        let is_for_erasure = self.defragmenter.awaits_sweep() && !store.sweep.is_erasure_paused;
        // Only the sweep frees space on a full disk.
        let is_awaited = self.is_compaction_awaited
            || self.is_full_speed
            || is_for_erasure
            || !store.working.tree.disk_state().can_grow();
        // A defragmentation needs the lent pages back, and a client does not wait for a pause in the writes.
        if self.defragmenter.needs_lent_pages() {
            store.lend_pages(0)?;
        } else {
            self.sweep.lend_pages(store, self.defragmenter.is_shrinking())?;
        }
        let blanked_to = store.sweep.shortage.blanked_to;
        let step = self.sweep.begin(store, is_awaited, max_steps)?;
        if is_for_erasure && step.is_some() {
            store.sweep.count_erasure_step();
        }
        // The search for hidden values continues in the next step of maintenance.
        if store.sweep.shortage.blanked_to != blanked_to {
            self.record(Progress::Unfinished);
        }
        Ok(step)
    }

    /// Takes the result of a step of the sweep.
    pub fn complete_sweep(&mut self, store: &mut Store, swept: Swept) -> Result<(), Error> {
        self.record(Progress::Some);
        let moved_bytes = match store.end_sweep(swept) {
            Err(error) if error.is_lack_of_space() => 0,
            result => result?,
        };
        self.sweep.complete(moved_bytes);
        store.publish();
        Ok(())
    }

    /// Ends a step, and returns the write that is due. `wants_checkpoint` requests a checkpoint at once.
    pub fn begin_write(
        &mut self,
        store: &mut Store,
        now: Instant,
        wants_checkpoint: bool,
    ) -> Result<Option<BackgroundWrite>, Error> {
        let write = self.choose_write(store, now, wants_checkpoint);
        if write.is_some() {
            self.record(Progress::Some);
        }
        self.is_erasing = store.working.tree.has_unerased_pages();
        store.working.tree.request_growth();
        // Pages count twice during a swap.
        if !self.is_swapping {
            disk_space::keep_reserve(store, write.is_some() && self.growth.is_running())?;
        }
        self.plan_next_step(store, now);
        Ok(write)
    }

    /// Starts the most important write that is due, unless the background writer or the swap is still busy.
    fn choose_write(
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
        let makes_room = self.is_full_speed && frees_much(backlog);
        if makes_room {
            crossed!(MIN_REPLACED_BYTES);
        }
        let is_urgent = wants_checkpoint || makes_room || disk_space::needs_checkpoint(store);
        let urgency = if is_urgent { Urgency::Now } else { self.defragmenter.wants_checkpoint() };
        let due_in = self.checkpoints.due_in(now, backlog, urgency);
        if has_changes {
            self.checkpoint_in = due_in;
        }

        if due_in == Some(Duration::ZERO) {
            if self.growth.is_overdue(store, now)
                && let Some(growth) = self.growth.begin(store, now, self.defragmenter.is_shrinking())
            {
                self.is_writing = true;
                return Some(growth);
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

        let write = self.begin_other_write(store, backlog, now)?;
        self.is_writing = true;
        Some(write)
    }

    /// The store's backlog, with the entries that should cause a checkpoint.
    fn backlog_to_schedule(&self, store: &Store, has_changes: bool) -> CheckpointBacklog {
        let mut backlog = store.checkpoint_backlog();
        // The next slices would change the leaves that a checkpoint has just written. A full disk needs it anyway.
        let has_slices_left = store.compaction_pending() || self.defragmenter.is_running();
        let waits_for_slices = has_slices_left && store.working.tree.disk_state().can_grow();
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
        if !self.checkpoints.had_space() || !store.has_values_to_compress() {
            return None;
        }
        if self.postponed >= MAX_POSTPONEMENTS.get() {
            crossed!(MAX_POSTPONEMENTS);
            return None;
        }
        store.begin_extents(EARLY_WRITE_BYTES.get())
    }

    /// Starts the first of these that is due: an early write of extents, the growth of the file, or the zeroing of free
    /// pages.
    fn begin_other_write(
        &mut self,
        store: &mut Store,
        backlog: CheckpointBacklog,
        now: Instant,
    ) -> Option<BackgroundWrite> {
        let is_moving = self.wants_to_defragment(store, now);
        let moves = if is_moving { Moves::Waiting } else { Moves::Idle };
        let are_extents_due = self.checkpoints.extents_are_due(backlog, moves)
            || (store.compressor.is_due(&store.working, &store.sweep) && self.checkpoints.had_space());
        let wanted_bytes =
            if self.is_full_speed { max_early_write_bytes() } else { self.checkpoints.new_extent_bytes };
        let bytes = wanted_bytes.clamp(EARLY_WRITE_BYTES.get(), max_early_write_bytes());
        if are_extents_due && let Some(growth) = self.growth.begin_before_extents(store) {
            return Some(BackgroundWrite::Extents(store.begin_compression_with(growth, bytes)));
        }
        if are_extents_due && let Some(write) = store.begin_extents(bytes) {
            self.growth.extents_begun();
            return Some(BackgroundWrite::Extents(write));
        }

        // The extents may be waiting for compression, but a defragmentation needs the space that their write reserves.
        if is_moving
            && self.checkpoints.extents_are_due(store.checkpoint_backlog(), moves)
            && let Some(write) = store.begin_extents_as_they_are(bytes)
        {
            return Some(BackgroundWrite::Extents(write));
        }

        let is_defragmenting = self.defragmenter.is_shrinking();
        if let Some(write) = self.growth.begin(store, now, is_defragmenting) {
            return Some(write);
        }
        store.working.tree.begin_zeroing().map(Box::new).map(BackgroundWrite::Zeroing)
    }

    /// Starts a checkpoint regardless of the schedule, if there is anything to write. For callers outside the step
    /// loop. No background write or swap may be in progress: see [`Schedules::finish`].
    pub fn begin_checkpoint(&mut self, store: &mut Store, now: Instant) -> Option<BackgroundWrite> {
        if let Some(checkpoint) = store.begin_checkpoint() {
            self.checkpoints.begun(now);
            self.is_writing = true;
            return Some(BackgroundWrite::Checkpoint(Box::new(checkpoint)));
        }
        // The store also starts none after a failure or with an unpublished change. Then nothing has become durable.
        if store.is_checkpointed() {
            self.checkpoints.found_nothing(now);
            self.defragmenter.checkpoint_completed();
        }
        None
    }

    /// Passes the result of a background write to the store and to the schedules.
    pub fn complete_write(
        &mut self,
        store: &mut Store,
        written: Written,
        now: Instant,
    ) -> Result<WriteOutcome, Error> {
        let outcome = self.complete_write_unpublished(store, written, now)?;
        if matches!(outcome, WriteOutcome::Extents) {
            // The published view still pins the memory of the written extents.
            store.publish();
        }
        Ok(outcome)
    }

    fn complete_write_unpublished(
        &mut self,
        store: &mut Store,
        written: Written,
        now: Instant,
    ) -> Result<WriteOutcome, Error> {
        self.is_writing = false;
        self.record(Progress::Some);
        // This is set if the write only grew the file.
        let state_before_growth = self.growth.end();
        // A growth, and a write that ran out of space, have not returned their pages with the result.
        store.working.tree.take_back_borrowed();
        match written {
            Ok(BackgroundWriteDone::Checkpoint(done)) => {
                store.swap_begin(*done);
                self.is_swapping = true;
                Ok(WriteOutcome::Checkpoint { had_no_space: self.checkpoints.completed(now) })
            }
            Ok(BackgroundWriteDone::Extents(done)) => {
                store.end_extents(done)?;
                Ok(WriteOutcome::Extents)
            }
            Ok(BackgroundWriteDone::Zeroed(done)) => {
                store.working.tree.end_zeroing(*done);
                Ok(WriteOutcome::Extents)
            }
            Ok(BackgroundWriteDone::Grown) => {
                // The disk was full, so a checkpoint that found no space may fit now.
                if state_before_growth.is_some_and(|before| !before.can_grow()) {
                    self.checkpoints.retry_now(now);
                }
                Ok(WriteOutcome::Extents)
            }
            Ok(BackgroundWriteDone::NoRoom) => {
                if state_before_growth.is_none() {
                    self.checkpoints.extents_found_no_space();
                }
                Ok(WriteOutcome::NoRoom)
            }
            Err(error) if error.is_lack_of_space() => {
                let (retry_in, is_first) = self.checkpoints.found_no_space(now);
                Ok(WriteOutcome::NoSpace { error, retry_in, is_first })
            }
            Err(error) => Err(error),
        }
    }

    /// Applies the result of a background write and completes any swap, without a time budget.
    pub fn finish(
        &mut self,
        store: &mut Store,
        written: Option<Written>,
        now: Instant,
    ) -> Result<Option<WriteOutcome>, Error> {
        let outcome = written.map(|written| self.complete_write(store, written, now)).transpose()?;
        while self.is_swapping {
            self.swap(store)?;
        }
        Ok(outcome)
    }

    /// Like [`Schedules::finish`], in the middle of a write, which can then [spill](Write::spill). It publishes nothing.
    /// Without a result, the caller has dropped any checkpoint that has not run.
    pub fn finish_within(
        &mut self,
        write: &mut Write<'_>,
        written: Option<Written>,
        now: Instant,
    ) -> Result<Option<WriteOutcome>, Error> {
        let store = write.store_mut();
        let outcome =
            written.map(|written| self.complete_write_unpublished(store, written, now)).transpose()?;
        if std::mem::take(&mut self.is_writing) {
            self.checkpoints.dropped();
        }
        while self.is_swapping {
            self.swap_unpublished(store)?;
        }
        Ok(outcome)
    }

    /// Runs a step and its background work on this thread, for a store that serves nobody.
    pub(crate) fn step_offline(
        &mut self,
        store: &mut Store,
        now: Instant,
    ) -> Result<Option<WriteOutcome>, Error> {
        self.run_slices(store, now, false, &mut || now)?;
        if let Some(ahead) = self.begin_read(store) {
            let ahead = ahead.read(&store.reader().view(), READ_AHEAD_BYTES)?;
            self.complete_read(store, ahead);
        }
        if let Some(step) = self.begin_sweep(store, 1)? {
            self.complete_sweep(store, step.run())?;
        }
        let write = self.begin_write(store, now, false)?;
        write.map(|write| self.complete_write(store, write.run(&mut |_| ()), now)).transpose()
    }
}
