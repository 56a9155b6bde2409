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
//!
//! This file has the state and the order of a step. `run_slices.rs` has the work on the owner's thread,
//! `background_writes.rs` starts and completes the work of the background writer, and `input_output.rs` has what the
//! owner passes and gets.

mod background_writes;
mod input_output;
mod run_slices;
mod spills;
#[cfg(test)]
mod tests;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub use input_output::{BackgroundWriteOutcome, MaintenanceInput, MaintenanceOutput, TimedSlice};

use super::auto_defragment::AutoDefragment;
use super::backpressure::Backpressure;
use super::checkpoint_policy::{CheckpointPolicy, MemoryPressure};
use super::checkpoint_schedule::Schedule;
use super::compaction_lag::CompactionLag;
use super::defragmenter::{Defragmenter, Goal};
use super::disk_space::{self, GrowthSchedule};
use super::next_step::NextStep;
use super::pacer::{CHECKPOINT_RATE, Inflow};
use super::slices::SliceScheduler;
use crate::error::Error;
use crate::mvcc::{ReadAhead, Slice, Store};

/// The time between two calls of [`Store::expire_verifications`]: the longest that a read relies on an earlier
/// verification of a page. Reads that touch 1 GiB in this time spend about 2 % of one core on checksums.
pub const VERIFICATION_LIFETIME: Duration = Duration::from_secs(5);

/// The maintenance state of one store.
pub struct Maintainer {
    schedule: Schedule,
    slices: SliceScheduler,
    defragmenter: Defragmenter,
    growth: GrowthSchedule,
    /// See [`Maintainer::rate`].
    rate: Arc<AtomicU64>,
    inflow: Inflow,
    /// See [`Maintainer::set_full_speed`].
    is_full_speed: bool,
    /// When the verifications of pages last expired.
    expired_at: Instant,
    /// Whether they must expire again, as of the last step.
    needs_expiry: bool,
    /// A background write has started, and no step has received its result.
    is_writing: bool,
    /// The outcome of a background write that a spill has completed, until a step reports it. Its error would
    /// cost this type its unwind safety, but is never changed.
    completed_by_spill: AssertUnwindSafe<Option<BackgroundWriteOutcome>>,
    /// A read-ahead has started, and no step has received its result.
    is_reading: bool,
    /// The swap after a checkpoint is in progress.
    is_swapping: bool,
    /// A swap has just ended, so its memory can be released.
    has_memory_to_release: bool,
    /// The compression jobs that have run since a checkpoint became due.
    postponed: u32,
    /// The sum of the slices of [`Maintainer::compact_while_waiting`] that no step has reported.
    compacted: Option<(Slice, TimedSlice)>,
    /// The time until a checkpoint is due, as of the last step. `None` also during a write or a swap.
    checkpoint_in: Option<Duration>,
    lag: CompactionLag,
    backpressure: Backpressure,
    next_step: NextStep,
    /// See [`Maintainer::is_erasing`]. It is as of the last step.
    is_erasing: bool,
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
            is_full_speed: false,
            expired_at: now,
            needs_expiry: true,
            is_writing: false,
            completed_by_spill: AssertUnwindSafe(None),
            is_reading: false,
            is_swapping: false,
            has_memory_to_release: false,
            postponed: 0,
            compacted: None,
            checkpoint_in: None,
            lag: CompactionLag::new(now),
            backpressure: Backpressure::new(now),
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
    pub fn should_share_device(&self, store: &Store) -> bool {
        self.inflow.is_light() && !self.is_compaction_overdue(store) && store.tree.disk_state().can_grow()
    }

    /// While this is set, maintenance prefers its own speed to the latency of requests. The owner sets it while a
    /// caller waits for maintenance, and no other request needs the store.
    pub fn set_full_speed(&mut self, is_full_speed: bool) {
        self.is_full_speed = is_full_speed;
    }

    /// The current [`CheckpointPolicy::dirty_bytes`].
    pub fn dirty_bytes(&self) -> usize {
        self.schedule.policy().dirty_bytes
    }

    /// Replaces [`CheckpointPolicy::dirty_bytes`].
    pub fn set_dirty_bytes(&mut self, bytes: usize) {
        self.schedule.set_dirty_bytes(bytes);
    }

    /// The memory pressure at `bytes` bytes in memory.
    pub fn load(&self, bytes: usize) -> MemoryPressure {
        self.schedule.policy().load(bytes)
    }

    /// Whether history grows faster than compaction removes it. Compaction then gets more time than its share.
    pub fn is_compaction_overdue(&self, store: &Store) -> bool {
        self.lag.is_overdue(store)
    }

    /// Whether writes that add data must wait for a compaction, as they do at [`MemoryPressure::Full`].
    pub fn is_compaction_behind(&self, store: &Store) -> bool {
        self.lag.is_behind(store)
    }

    /// How long the writes that add data should wait after the last step, because extents wait to be written. Meanwhile
    /// the steps report [`MemoryPressure::Full`].
    pub fn write_pause(&self) -> Option<Duration> {
        self.backpressure.pause()
    }

    /// Whether so many extents waited at the last step that these writes must stop.
    pub fn is_backlog_at_limit(&self) -> bool {
        self.backpressure.is_at_limit()
    }

    /// Whether only a compaction has made the last step report [`MemoryPressure::Full`].
    pub fn is_pressure_due_to_compaction(&self) -> bool {
        self.lag.stops_writes
    }

    /// Whether the compaction is so far behind that these writes may have to wait for more than half a second.
    pub fn is_history_at_hard_limit(&self, store: &Store) -> bool {
        self.lag.is_at_hard_limit(store)
    }

    /// Whether the last checkpoint ran out of space.
    pub fn is_out_of_space(&self) -> bool {
        self.schedule.is_out_of_space()
    }

    /// Requests a defragmentation, which the next step starts. A request during one joins it.
    ///
    /// It also erases from the file what has been deleted and compacted so far. The pages of views that are still open
    /// at its end are erased later, when these are dropped.
    pub fn defragment(&mut self) {
        self.defragmenter.request(Goal::Erase);
    }

    /// Requests a defragmentation that only gives space back, like an automatic one without its rate limit.
    pub fn shrink(&mut self) {
        self.defragmenter.request(Goal::Shrink);
    }

    /// Whether the last requested defragmentation has left pages of views, which later steps erase.
    pub fn is_erasing(&self) -> bool {
        self.is_erasing
    }

    /// Whether the disk was too full for the last requested defragmentation to erase everything.
    pub fn is_erasure_incomplete(&self) -> bool {
        self.defragmenter.was_incomplete
    }

    /// Whether a defragmentation is requested or in progress.
    pub fn is_defragmenting(&self) -> bool {
        self.defragmenter.is_running()
    }

    /// Aborts the current defragmentation and disables automatic ones. Returns the duration of the aborted one.
    pub fn stop_defragmenting(&mut self, now: Instant) -> Option<Duration> {
        self.defragmenter.stop(now)
    }

    /// A read-ahead that takes the page faults of the next changes, unless one of a step is unfinished. Its thread needs
    /// a normal priority, because it holds a lock of the address space. Pass the result to the next step.
    pub fn memory_read_ahead(&mut self, store: &mut Store) -> Option<ReadAhead> {
        if self.is_reading {
            return None;
        }
        let ahead = store.memory_read_ahead()?;
        self.is_reading = true;
        Some(ahead)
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
        self.configure(store);

        // The results of background threads are first, because they decide what may run next.
        if let Some(ahead) = read {
            self.is_reading = false;
            store.finish_read_ahead(ahead);
        }
        let now = clock();
        self.expire_verifications_if_due(store, now);
        output.taken = self.completed_by_spill.take();
        if let Some(written) = written {
            output.taken = Some(self.complete_write(store, written, now)?);
        }
        // Writes that were admitted earlier still arrive, and only the swap frees memory for them.
        while self.is_swapping && self.memory_pressure(store) == MemoryPressure::Overfull {
            self.swap(store)?;
        }

        // Measure the load.
        self.slices.observe_applied(store.applied().index, now);
        self.schedule.observe_applied(store.applied().index, now);
        self.schedule.records_to_replay = store.records_to_replay();
        self.schedule.new_extent_bytes = store.tree.appended_early_bytes();
        output.defragmenting = self.defragmenter.poll(store, now);
        store.tree.set_prefers_short_file(self.is_defragmenting());
        let dirty_bytes = store.checkpoint_backlog().dirty_bytes;
        output.memory = self.update_pressure(store, now);
        self.update_rate(store, dirty_bytes, now);

        // Work on this thread.
        let is_overdue = self.is_compaction_overdue(store);
        let has_had_its_share = !is_overdue && self.slices.is_compaction_ahead(now);
        let holds_compaction = holds_compaction || has_had_its_share;
        let is_pressed = is_overdue || self.load(dirty_bytes) >= MemoryPressure::Urgent;
        if let Some(budget) = self.slices.budget(now, is_pressed) {
            self.run_slices(store, now, budget, holds_compaction, clock, &mut output)?;
        }
        if self.is_erasing {
            output.again |= store.tree.reclaim_pages();
            self.defragmenter.was_incomplete |= store.tree.zeroing_lacked_space();
        }

        // The work for background threads follows the slices, so that it includes their changes.
        output.read = self.next_read_ahead(store);
        output.write = self.begin_writing(store, now, wants_checkpoint);
        self.is_erasing = store.tree.has_unerased_pages();
        store.tree.request_growth();
        // Pages count twice during a swap.
        if !self.is_swapping {
            let is_growing = output.write.is_some() && self.growth.is_running();
            disk_space::keep_reserve(store, is_growing)?;
        }

        self.plan_next_step(store, &output, now);
        Ok(output)
    }

    /// Gives the store the settings that maintenance needs, and the schedule the store's current limits.
    fn configure(&mut self, store: &mut Store) {
        store.require_read_ahead();
        let exceeds_memory = store.contents().exceeds_memory();
        // If the file exceeds the memory, a slice could read each leaf from the device while a new request waits.
        store.set_slices_may_wait(self.is_full_speed && !exceeds_memory);
        store.tree.keep_reserve();
        store.start_deferred_compression();
        self.schedule.limit_to(store.max_dirty_bytes());
        self.schedule.exceeds_memory = exceeds_memory;
        self.schedule.in_use_bytes = store.tree.in_use_bytes();
    }

    fn expire_verifications_if_due(&mut self, store: &Store, now: Instant) {
        if now.saturating_duration_since(self.expired_at) >= VERIFICATION_LIFETIME {
            self.expired_at = now;
            store.expire_verifications();
        }
    }

    /// Returns [`MaintenanceOutput::memory`], which also stops writes for waiting extents, and for a compaction that is
    /// behind.
    fn update_pressure(&mut self, store: &Store, now: Instant) -> MemoryPressure {
        // A full disk has its own rules for writes.
        let has_space = self.schedule.had_space() && store.tree.disk_state().can_grow();
        let waiting_bytes = if has_space { self.schedule.new_extent_bytes } else { 0 };
        self.backpressure.observe(waiting_bytes, store.appended_bytes(), self.schedule.policy().full(), now);
        self.lag.observe(store, now);

        let mut pressure = self.memory_pressure(store);
        if self.write_pause().is_some() || self.is_backlog_at_limit() {
            pressure = pressure.max(MemoryPressure::Full);
        }
        self.lag.stops_writes = pressure < MemoryPressure::Full && self.lag.is_behind(store);
        if self.lag.stops_writes { MemoryPressure::Full } else { pressure }
    }

    fn update_rate(&mut self, store: &Store, dirty_bytes: usize, now: Instant) {
        let for_new_records = self.inflow.needed_rate(store.appended_bytes(), now);
        let for_dirty_bytes = self.schedule.policy().rate(dirty_bytes);
        let for_extents = (CHECKPOINT_RATE as f64 * self.backpressure.factor()) as u64;
        let needed_rate = for_dirty_bytes.max(for_new_records).max(for_extents);
        let rate = if self.is_full_speed { u64::MAX } else { needed_rate };
        self.rate.store(rate, Ordering::Relaxed);
    }

    fn plan_next_step(&mut self, store: &Store, output: &MaintenanceOutput, now: Instant) {
        self.needs_expiry = store.tree.needs_expiry();
        let defragmentation_in = self.defragmenter.due_in(now);
        let due_in = [self.checkpoint_in, defragmentation_in].into_iter().flatten().min();
        self.next_step = self.next_step.after_step(output, self.has_unfinished_work(store), due_in);
    }

    /// How long the owner may sleep after a step, unless the store changes or a background write ends. `None`: without
    /// a limit. An unfinished read-ahead allows no sleep. Other unfinished work is polled at least every `max_backoff`.
    pub fn time_to_next_step(&self, max_backoff: Duration) -> Option<Duration> {
        if self.is_reading {
            return Some(Duration::ZERO);
        }
        [self.next_step.delay(max_backoff), self.write_pause()].into_iter().flatten().min()
    }

    /// Like [`Maintainer::time_to_next_step`], for an owner that polls while any work is in progress, and that relies on
    /// the steps to expire verifications. Zero: poll. Without [`Store::wake_on_verification`] it is never unlimited.
    pub fn idle_time(&self, now: Instant) -> Duration {
        if self.is_writing {
            return Duration::ZERO;
        }
        let expires_in = if self.needs_expiry {
            (self.expired_at + VERIFICATION_LIFETIME).saturating_duration_since(now)
        } else {
            Duration::MAX
        };
        let next_step_in = self.time_to_next_step(Duration::ZERO).unwrap_or(Duration::MAX);
        next_step_in.min(expires_in)
    }

    fn has_unfinished_work(&self, store: &Store) -> bool {
        self.is_swapping
            || self.has_memory_to_release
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
        let for_checkpoints = store.tree.checkpoint_memory_bytes();
        let beyond_limit_of_views = store.memory_bytes().saturating_sub(full as u64);
        let bytes = usize::try_from(for_checkpoints.max(beyond_limit_of_views)).unwrap_or(usize::MAX);
        // A policy has a minimum limit, which may still be too high for the address space. The bytes then count several
        // times.
        let scale = configured.div_ceil(full);
        self.load(bytes.saturating_mul(scale))
    }

    fn next_read_ahead(&mut self, store: &mut Store) -> Option<ReadAhead> {
        if self.is_reading {
            return None;
        }
        let ahead = store.compaction_read_ahead().or_else(|| self.defragmenter.next_read_ahead(store));
        self.is_reading = ahead.is_some();
        ahead
    }
}
