//! The maintenance step, which runs between two batches and keeps the file small and the WAL short.
//!
//! ```text
//!  from background threads      one step                              to background threads
//!  a completed write    -->     apply its result
//!                               start a defragmentation that is due
//!                               run slices, within the time budget
//!  a completed read     -->     the next read-ahead             -->   ReadAhead::read
//!                               a checkpoint or extents         -->   BackgroundWriter::begin
//! ```
//!
//! The owner of the store calls [`Maintainer::step`] on its own thread. It gets a report of what happened, and does the
//! logging and the metrics itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::auto_defragment::AutoDefragment;
use super::checkpoints::{CheckpointPolicy, EXTENTS_BYTES, MemoryPressure, Schedule, Urgency};
use super::compaction_lag::CompactionLag;
use super::defragmenter::{DefragmentFinished, DefragmentStarted, Defragmenter};
use super::disk_space::{self, GrowthSchedule};
use super::next_step::NextStep;
use super::pacer::{CHECKPOINT_RATE, Inflow};
use super::slices::{SliceKind, SliceScheduler};
use crate::error::Error;
use crate::mvcc::{BackgroundWrite, BackgroundWriteDone, ReadAhead, Slice, Store};

/// The time between two calls of [`Store::expire_verifications`]: the longest that a read relies on an earlier
/// verification of a page. Reads that touch 1 GiB in this time spend about 2 % of one core on checksums.
pub const VERIFICATION_LIFETIME: Duration = Duration::from_secs(5);

/// A checkpoint that is due waits for at most this many batches of compression, which shrink what it writes.
const MAX_POSTPONEMENTS: u32 = 32;

/// The maintenance state of one store.
pub struct Maintainer {
    schedule: Schedule,
    slices: SliceScheduler,
    defragmenter: Defragmenter,
    growth: GrowthSchedule,
    rate: Arc<AtomicU64>,
    inflow: Inflow,
    /// When the verifications of pages last expired.
    expired: Instant,
    /// Whether they must expire again, as of the last step.
    needs_expiry: bool,
    writing: bool,
    reading: bool,
    /// The swap after a checkpoint is in progress.
    swapping: bool,
    /// A swap has just ended, so its memory can be released.
    release: bool,
    /// The compression jobs that have run since a checkpoint became due.
    postponed: u32,
    /// The sum of the slices of [`Maintainer::compact_while_waiting`] that no step has reported.
    compacted: Option<(Slice, TimedSlice)>,
    /// The time until a checkpoint is due, as of the last step. `None` also during a write or a swap.
    checkpoint_in: Option<Duration>,
    lag: CompactionLag,
    next_step: NextStep,
    /// As of the last step.
    is_erasing: bool,
}

/// The input of [`Maintainer::step`].
#[derive(Default)]
pub struct MaintenanceInput {
    /// The result of [`MaintenanceOutput::write`], passed once.
    pub written: Option<Result<BackgroundWriteDone, Error>>,
    /// The completed [`MaintenanceOutput::read`].
    pub read: Option<ReadAhead>,
    /// Pauses compaction, because the obsolete records are still needed.
    pub holds_compaction: bool,
    /// Requests an immediate checkpoint.
    pub wants_checkpoint: bool,
}

/// The output of [`Maintainer::step`]: what happened, and the work for background threads.
#[derive(Default)]
pub struct MaintenanceOutput {
    /// The outcome of the background write that was passed in.
    pub taken: Option<BackgroundWriteOutcome>,
    /// The memory pressure before the slices, from the dirty pages, and from pages that views pin beyond their own
    /// limit. It is at least [`MemoryPressure::Full`] while a compaction is too far behind the writes.
    pub memory: MemoryPressure,
    /// Set if a defragmentation started.
    pub defragmenting: Option<DefragmentStarted>,
    /// Set if a defragmentation ended.
    pub defragmented: Option<DefragmentFinished>,
    /// The slices that ran, in order; at most one of each kind, after those of a wait for the log.
    pub slices: Vec<TimedSlice>,
    /// The result of the compaction slice.
    pub compacted: Option<Slice>,
    /// Whether the next step has work immediately.
    pub again: bool,
    /// A read-ahead for a background thread, which calls [`ReadAhead::read`].
    pub read: Option<ReadAhead>,
    /// A write for the background writer thread.
    pub write: Option<BackgroundWrite>,
}

/// The outcome of a background write.
#[derive(Debug)]
pub enum BackgroundWriteOutcome {
    /// The checkpoint is durable: see [`Store::durable_applied`].
    Checkpoint {
        /// The previous attempt ran out of space.
        had_no_space: bool,
    },
    /// The extents were written, or the file has grown for later changes.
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

/// The timing of one slice, by the clock passed to the step.
#[derive(Clone, Copy, Debug)]
pub struct TimedSlice {
    /// The kind of slice.
    pub work: SliceKind,
    /// When it began.
    pub began: Instant,
    /// When it ended.
    pub ended: Instant,
}

impl Maintainer {
    /// `auto` enables automatic defragmentation.
    pub fn new(policy: CheckpointPolicy, auto: Option<AutoDefragment>, now: Instant) -> Maintainer {
        Maintainer {
            schedule: Schedule::new(policy, now),
            slices: SliceScheduler::new(now),
            defragmenter: Defragmenter::new(auto),
            growth: GrowthSchedule::new(now),
            rate: Arc::new(AtomicU64::new(CHECKPOINT_RATE)),
            inflow: Inflow::default(),
            expired: now,
            needs_expiry: true,
            writing: false,
            reading: false,
            swapping: false,
            release: false,
            postponed: 0,
            compacted: None,
            checkpoint_in: None,
            lag: CompactionLag::new(now),
            next_step: NextStep::After(Duration::ZERO),
            is_erasing: false,
        }
    }

    /// The checkpoint rate in bytes per second, updated by every step: [`CheckpointPolicy::rate`], or more if new
    /// records need that.
    pub fn rate(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.rate)
    }

    /// The argument for [`BackgroundWriter::share_device`](super::BackgroundWriter::share_device) after a step.
    #[doc(hidden)]
    pub fn should_share_device(&self, store: &Store) -> bool {
        self.inflow.is_light() && !self.is_compaction_overdue(store) && store.tree.disk_state().can_grow()
    }

    /// Replaces [`CheckpointPolicy::dirty_bytes`].
    #[doc(hidden)]
    pub fn set_dirty_bytes(&mut self, bytes: usize) {
        self.schedule.set_dirty_bytes(bytes);
    }

    /// The memory pressure at `bytes` bytes in memory.
    pub fn load(&self, bytes: usize) -> MemoryPressure {
        self.schedule.policy().load(bytes)
    }

    /// Whether history grows faster than compaction removes it. Compaction then gets more time than its share.
    #[doc(hidden)]
    pub fn is_compaction_overdue(&self, store: &Store) -> bool {
        self.lag.is_overdue(store)
    }

    /// Whether writes that add data must wait for a compaction, as they do at [`MemoryPressure::Full`].
    #[doc(hidden)]
    pub fn is_compaction_behind(&self, store: &Store) -> bool {
        self.lag.is_behind(store)
    }

    /// Whether only a compaction has made the last step report [`MemoryPressure::Full`].
    #[doc(hidden)]
    pub fn is_pressure_due_to_compaction(&self) -> bool {
        self.lag.stops_writes
    }

    /// Whether the compaction is so far behind that these writes may have to wait for more than half a second.
    #[doc(hidden)]
    pub fn is_history_at_hard_limit(&self, store: &Store) -> bool {
        self.lag.is_at_hard_limit(store)
    }

    /// Whether the last checkpoint ran out of space.
    pub fn is_out_of_space(&self) -> bool {
        self.schedule.is_out_of_space()
    }

    /// Requests a defragmentation, which the next step starts. A request during a run joins that run.
    ///
    /// It also erases from the file what has been deleted and compacted so far. The pages of views that are still open
    /// at its end are erased later, when these are dropped.
    pub fn defragment(&mut self) {
        self.defragmenter.request();
    }

    /// Whether the last requested defragmentation has left pages of views, which later steps erase.
    #[doc(hidden)]
    pub fn is_erasing(&self) -> bool {
        self.is_erasing
    }

    /// Whether the disk was too full for the last requested defragmentation to erase everything.
    #[doc(hidden)]
    pub fn is_erasure_incomplete(&self) -> bool {
        self.defragmenter.was_incomplete
    }

    /// Whether a defragmentation is requested or in progress.
    pub fn is_defragmenting(&self) -> bool {
        self.defragmenter.is_running()
    }

    /// Aborts the current defragmentation and disables automatic ones. Returns the duration of the aborted run.
    pub fn stop_defragmenting(&mut self, now: Instant) -> Option<Duration> {
        self.defragmenter.stop(now)
    }

    /// A read-ahead that takes the page faults of the next changes, unless one of a step is unfinished. Its thread needs
    /// a normal priority, because it holds a lock of the address space. Pass the result to the next step.
    #[doc(hidden)]
    pub fn memory_read_ahead(&mut self, store: &mut Store) -> Option<ReadAhead> {
        if self.reading {
            return None;
        }
        store.memory_read_ahead().inspect(|_| self.reading = true)
    }

    /// Runs a short slice of compaction while the owner waits for the log, and returns whether another may follow. It
    /// publishes nothing, so the store may have changes that are not yet durable. The owner publishes before the next
    /// step, which reports the work.
    #[doc(hidden)]
    pub fn compact_while_waiting(
        &mut self,
        store: &mut Store,
        clock: &mut dyn FnMut() -> Instant,
    ) -> Result<bool, Error> {
        let began = clock();
        // So a compaction that is not yet published waits for the next step.
        store.require_read_ahead();
        // On a full disk, only a step checks the reserve after a slice.
        let is_wanted =
            store.tree.disk_state().can_grow() && self.is_wanted(SliceKind::Compact, store, began);
        let Some(size) = self.slices.size_while_waiting(began).filter(|_| is_wanted) else {
            return Ok(false);
        };
        let (slice, more) = self.compact(store, size, began)?;
        let time = clock().saturating_duration_since(began);
        self.slices.took_while_waiting(began, time, more);
        let empty = TimedSlice { work: SliceKind::Compact, began, ended: began };
        let (sum, timed) = self.compacted.get_or_insert((Slice::default(), empty));
        *sum = Slice { removed: sum.removed + slice.removed, done: slice.done };
        timed.ended += time;
        Ok(more)
    }

    /// Runs one maintenance step, which takes at most about a millisecond unless a compaction is overdue. Fails if any
    /// thread has found a corrupt page, so that the owner of the store learns of it even if that thread only reports the
    /// error to a client.
    pub fn step(
        &mut self,
        store: &mut Store,
        input: MaintenanceInput,
        clock: &mut dyn FnMut() -> Instant,
    ) -> Result<MaintenanceOutput, Error> {
        let MaintenanceInput { written, read, holds_compaction, wants_checkpoint } = input;
        let mut output = MaintenanceOutput::default();
        if let Some((slice, timed)) = self.compacted.take() {
            output.compacted = Some(slice);
            output.slices.push(timed);
        }
        store.check_corruption()?;
        store.require_read_ahead();
        store.tree.keep_reserve();
        self.schedule.limit_to(store.max_dirty_bytes());
        self.schedule.exceeds_memory = store.contents().exceeds_memory();
        self.schedule.in_use_bytes = store.tree.in_use_bytes();
        if let Some(ahead) = read {
            self.reading = false;
            store.finish_read_ahead(ahead);
        }
        let now = clock();
        if now.saturating_duration_since(self.expired) >= VERIFICATION_LIFETIME {
            self.expired = now;
            store.expire_verifications();
        }
        if let Some(written) = written {
            output.taken = Some(self.complete_write(store, written, now)?);
        }
        // Writes that were admitted earlier still arrive, and only the swap frees memory for them.
        while self.swapping && self.memory_pressure(store) == MemoryPressure::Overfull {
            self.swap(store, self.slices.size(SliceKind::Swap))?;
        }
        self.slices.observe_applied(store.applied().index, now);
        self.schedule.observe_applied(store.applied().index, now);
        output.defragmenting = self.defragmenter.poll(store, now);
        store.tree.prefers_short_file = self.is_defragmenting();
        let dirty_bytes = store.checkpoint_backlog().dirty_bytes;
        self.lag.observe(store, now);
        output.memory = self.memory_pressure(store);
        self.lag.stops_writes = output.memory < MemoryPressure::Full && self.lag.is_behind(store);
        if self.lag.stops_writes {
            output.memory = MemoryPressure::Full;
        }
        let needed_rate = self.inflow.needed_rate(store.appended_bytes(), now);
        self.rate.store(self.schedule.policy().rate(dirty_bytes).max(needed_rate), Ordering::Relaxed);
        let is_overdue = self.is_compaction_overdue(store);
        let holds_compaction = holds_compaction || (!is_overdue && self.slices.is_compaction_ahead(now));
        let is_pressed = is_overdue || self.load(dirty_bytes) >= MemoryPressure::Urgent;
        if let Some(budget) = self.slices.budget(now, is_pressed) {
            self.run_slices(store, now, budget, holds_compaction, clock, &mut output)?;
        }
        if self.is_erasing {
            output.again |= store.tree.reclaim_pages();
            self.defragmenter.was_incomplete |= store.tree.zeroing_lacked_space();
        }
        output.read = self.next_read_ahead(store);
        output.write = self.begin_writing(store, now, wants_checkpoint);
        self.is_erasing = store.tree.has_unerased_pages();
        store.tree.request_growth();
        // Pages count twice during a swap.
        if !self.swapping {
            let is_growing = output.write.is_some() && self.growth.is_running();
            disk_space::keep_reserve(store, is_growing)?;
        }
        self.needs_expiry = store.tree.needs_expiry();
        let due_in = self.checkpoint_in.into_iter().chain(self.defragmenter.due_in(now)).min();
        self.next_step = self.next_step.after_step(&output, self.has_unfinished_work(store), due_in);
        Ok(output)
    }

    /// How long the owner may sleep after a step, unless the store changes or a background write ends. `None`: without
    /// a limit. An unfinished read-ahead allows no sleep. Other unfinished work is polled at least every `max_backoff`.
    #[doc(hidden)]
    pub fn time_to_next_step(&self, max_backoff: Duration) -> Option<Duration> {
        if self.reading { Some(Duration::ZERO) } else { self.next_step.delay(max_backoff) }
    }

    /// Like [`Maintainer::time_to_next_step`], for an owner that polls while any work is in progress, and that relies on
    /// the steps to expire verifications. Zero: poll. Without [`Store::wake_on_verification`] it is never unlimited.
    #[doc(hidden)]
    pub fn idle_time(&self, now: Instant) -> Duration {
        if self.writing {
            return Duration::ZERO;
        }
        let expires_in = match self.needs_expiry {
            true => (self.expired + VERIFICATION_LIFETIME).saturating_duration_since(now),
            false => Duration::MAX,
        };
        self.time_to_next_step(Duration::ZERO).map_or(expires_in, |delay| delay.min(expires_in))
    }

    fn has_unfinished_work(&self, store: &Store) -> bool {
        self.swapping
            || self.release
            || store.compaction_pending()
            || self.is_defragmenting()
            || self.is_erasing
            || self.is_out_of_space()
            || !store.tree.disk_state().can_grow()
    }

    /// No checkpoint frees the pages that views pin, so rejecting writes would not help. Their readers are ended
    /// instead ([`Store::expire_views`]). The pages count only beyond a limit of their own, because not every reader
    /// can be ended.
    fn memory_pressure(&self, store: &Store) -> MemoryPressure {
        let configured = self.schedule.policy().full();
        let full = configured.min(store.max_dirty_bytes()).max(1);
        let bytes =
            store.tree.checkpoint_memory_bytes().max(store.memory_bytes().saturating_sub(full as u64));
        // A policy has a minimum limit, which may still be too high for the address space.
        self.load(usize::try_from(bytes).unwrap_or(usize::MAX).saturating_mul(configured.div_ceil(full)))
    }

    /// Runs one slice of each kind that has work, until the time budget is used.
    fn run_slices(
        &mut self,
        store: &mut Store,
        begun: Instant,
        budget: Duration,
        holds_compaction: bool,
        clock: &mut dyn FnMut() -> Instant,
        output: &mut MaintenanceOutput,
    ) -> Result<(), Error> {
        let mut now = begun;
        for kind in self.slices.order() {
            if !self.is_wanted(kind, store, now) || (kind == SliceKind::Compact && holds_compaction) {
                continue;
            }
            if now.saturating_duration_since(begun) >= budget {
                output.again = true;
                break;
            }
            let mut full = self.slice(kind, store, now, output)?;
            let mut ended = clock();
            self.slices.took(kind, ended.saturating_duration_since(now), budget, full);
            // A batch can add more history than the largest slice removes.
            while kind == SliceKind::Compact
                && self.is_compaction_overdue(store)
                && ended.saturating_duration_since(begun) < budget.max(self.lag.budget())
                && self.is_wanted(kind, store, ended)
            {
                full = self.slice(kind, store, ended, output)?;
                ended = clock();
            }
            output.again |= full;
            output.slices.push(TimedSlice { work: kind, began: now, ended });
            now = ended;
        }
        self.slices.ended(now, now.saturating_duration_since(begun));
        Ok(())
    }

    fn is_wanted(&self, kind: SliceKind, store: &Store, now: Instant) -> bool {
        match kind {
            SliceKind::Swap => self.swapping,
            SliceKind::Compact => {
                store.compaction_pending()
                    && !store.compaction_awaits_read_ahead()
                    && (!store.compaction_is_repacking() || self.may_repack(store))
                    // If the checkpoint does not fit, only compaction can make it smaller.
                    && (self.is_out_of_space() || !disk_space::pauses_compaction(store))
            }
            SliceKind::Defragment => self.may_repack(store) && self.defragmenter.wants_slice(store, now),
            // Under load, free memory is needed again before the next checkpoint.
            SliceKind::Release => self.release || self.slices.is_idle(now),
        }
    }

    fn may_repack(&self, store: &Store) -> bool {
        !self.swapping && self.schedule.may_repack(store.checkpoint_backlog())
    }

    /// Runs one slice. Returns whether more work of this kind is ready.
    fn slice(
        &mut self,
        kind: SliceKind,
        store: &mut Store,
        now: Instant,
        output: &mut MaintenanceOutput,
    ) -> Result<bool, Error> {
        let size = self.slices.size(kind);
        match kind {
            SliceKind::Swap => self.swap(store, size),
            SliceKind::Compact => {
                let (slice, more) = self.compact(store, size, now)?;
                let removed = slice.removed + output.compacted.map_or(0, |earlier| earlier.removed);
                output.compacted = Some(Slice { removed, ..slice });
                // Emptied pages are freed only after a publish. And if no entry is applied for a long time, only this
                // publish lets the end of the scan become durable.
                store.publish();
                Ok(more)
            }
            SliceKind::Defragment => {
                let (more, ended) = self.defragmenter.slice(store, size, now)?;
                output.defragmented = ended;
                Ok(more)
            }
            SliceKind::Release => {
                self.release = false;
                let is_idle =
                    self.slices.is_idle(now) && store.is_checkpointed() && !store.compaction_pending();
                Ok(if is_idle { store.release_idle_memory() } else { store.release_memory() })
            }
        }
    }

    /// Also returns whether the next slice is ready.
    fn compact(&mut self, store: &mut Store, records: usize, now: Instant) -> Result<(Slice, bool), Error> {
        let slice = store.compact_slice(records.min(disk_space::max_compaction_records(store)))?;
        if slice.done || store.compaction_is_repacking() {
            self.schedule.retry_now(now);
        }
        if slice.done {
            self.lag.reset();
        }
        Ok((slice, !slice.done && !store.compaction_awaits_read_ahead()))
    }

    fn swap(&mut self, store: &mut Store, pages: usize) -> Result<bool, Error> {
        let more = store.swap_slice(pages)?;
        // The published view still pins the memory of the written pages.
        store.publish();
        if !more {
            self.swapping = false;
            self.release = true;
            store.resume_compression();
            self.growth.checkpoint_completed();
            self.defragmenter.checkpoint_completed();
        }
        Ok(more)
    }

    fn next_read_ahead(&mut self, store: &mut Store) -> Option<ReadAhead> {
        if self.reading {
            return None;
        }
        let ahead = store.compaction_read_ahead().or_else(|| self.defragmenter.next_read_ahead(store));
        self.reading = ahead.is_some();
        ahead
    }

    fn complete_write(
        &mut self,
        store: &mut Store,
        written: Result<BackgroundWriteDone, Error>,
        now: Instant,
    ) -> Result<BackgroundWriteOutcome, Error> {
        self.writing = false;
        let growth = self.growth.end();
        store.tree.take_back_borrowed();
        match written {
            Ok(BackgroundWriteDone::Checkpoint(done)) => {
                store.swap_begin(*done);
                self.swapping = true;
                Ok(BackgroundWriteOutcome::Checkpoint { had_no_space: self.schedule.completed(now) })
            }
            Ok(BackgroundWriteDone::Extents(done)) => {
                store.end_extents(done)?;
                // The published view still pins the memory of the written extents.
                store.publish();
                if growth.is_some_and(|before| !before.can_grow()) {
                    self.schedule.retry_now(now);
                }
                Ok(BackgroundWriteOutcome::Extents)
            }
            Ok(BackgroundWriteDone::NoRoom) => {
                if growth.is_none() {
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

    fn begin_writing(
        &mut self,
        store: &mut Store,
        now: Instant,
        wants_checkpoint: bool,
    ) -> Option<BackgroundWrite> {
        self.checkpoint_in = None;
        if self.writing || self.swapping {
            return None;
        }
        let is_urgent = wants_checkpoint || disk_space::needs_checkpoint(store);
        let urgency = if is_urgent { Urgency::Now } else { self.defragmenter.wants_checkpoint() };
        let mut backlog = store.checkpoint_backlog();
        // The end of a compaction that removes nothing changes neither a page nor the applied index.
        let has_changes = !store.is_checkpointed();
        backlog.entries = backlog.entries.max(u64::from(has_changes));
        let due_in = self.schedule.due_in(now, backlog, urgency);
        self.checkpoint_in = due_in.filter(|_| has_changes);
        if due_in == Some(Duration::ZERO) {
            let may_wait = !is_urgent && self.postponed < MAX_POSTPONEMENTS && self.schedule.had_space();
            if may_wait
                && store.has_values_to_compress()
                && let Some(extents) = store.begin_extents(EXTENTS_BYTES)
            {
                self.postponed += 1;
                self.writing = true;
                return Some(BackgroundWrite::Extents(extents));
            }
            self.postponed = 0;
            if let Some(checkpoint) = self.begin_checkpoint(store, now) {
                return Some(checkpoint);
            }
        }
        let repacking = store.compaction_is_repacking() || self.defragmenter.wants_slice(store, now);
        let is_due = self.schedule.extents_are_due(backlog, repacking)
            || (store.is_compression_due() && self.schedule.had_space());
        let mut extents = is_due.then(|| store.begin_extents(EXTENTS_BYTES)).flatten();
        if extents.is_none() && repacking && self.schedule.extents_are_due(store.checkpoint_backlog(), true) {
            extents = store.begin_extents_as_they_are(EXTENTS_BYTES);
        }
        let is_defragmenting = self.is_defragmenting();
        let extents = extents.or_else(|| self.growth.begin(store, now, is_defragmenting));
        let extents = extents.or_else(|| store.begin_zeroing());
        let writing = extents.map(BackgroundWrite::Extents);
        self.writing = writing.is_some();
        writing
    }

    /// Starts a checkpoint regardless of the schedule, if there is anything to write. For callers outside the step
    /// loop. No background write or swap may be in progress: see [`Maintainer::finish`].
    pub fn begin_checkpoint(&mut self, store: &mut Store, now: Instant) -> Option<BackgroundWrite> {
        match store.begin_checkpoint() {
            Some(checkpoint) => {
                self.schedule.begun(now);
                self.writing = true;
                return Some(BackgroundWrite::Checkpoint(Box::new(checkpoint)));
            }
            None if store.is_checkpointed() => {
                self.schedule.found_nothing(now);
                self.defragmenter.checkpoint_completed();
            }
            // A change is unpublished, or storage has failed. Nothing has become durable.
            None => {}
        }
        None
    }

    /// Applies the result of a background write and completes any swap, without a time budget.
    pub fn finish(
        &mut self,
        store: &mut Store,
        written: Option<Result<BackgroundWriteDone, Error>>,
        now: Instant,
    ) -> Result<Option<BackgroundWriteOutcome>, Error> {
        let taken = written.map(|written| self.complete_write(store, written, now)).transpose()?;
        while self.swapping {
            self.swap(store, self.slices.size(SliceKind::Swap))?;
        }
        Ok(taken)
    }
}

#[cfg(test)]
mod tests;
