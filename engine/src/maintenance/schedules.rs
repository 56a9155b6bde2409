//! The state of all schedules of one store, what they measure at each step, and when they need the next one.
//!
//! A step calls these functions in this order. None of them starts a thread, waits, or writes a log line.
//!
//! | function | file |
//! |---|---|
//! | [`Schedules::complete_read`], [`Schedules::complete_write`] | `background_work.rs` |
//! | [`Schedules::complete_sweep`] | `background_work.rs` |
//! | [`Schedules::run_slices`] | `run_slices.rs` |
//! | [`Schedules::begin_sweep`], [`Schedules::begin_read`], [`Schedules::begin_write`] | `background_work.rs` |
//!
//! A checkpoint and an automatic defragmentation become due at known times. Work that has begun may wait for something
//! without a time or a notification, such as the end of a view or free space on the disk. So it is polled, with backoff.

mod background_work;
mod run_slices;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub use background_work::WriteOutcome;
pub use run_slices::{Slices, TimedSlice};

use super::backpressure::Backpressure;
use super::checkpoint_policy::{CheckpointPolicy, MemoryPressure};
use super::checkpoint_schedule::Schedule;
use super::defragmenter::Defragmenter;
use super::disk_space::GrowthSchedule;
use super::pacer::{CHECKPOINT_RATE, Inflow};
use super::slices::{IDLE_AFTER, SliceScheduler};
use super::sweep_schedule::SweepSchedule;
use crate::mvcc::Store;

/// The time between two calls of [`Store::expire_verifications`]: the longest that a read relies on an earlier
/// verification of a page. Reads that touch 1 GiB in this time spend about 2 % of one core on checksums.
pub const VERIFICATION_LIFETIME: Duration = Duration::from_secs(5);

/// By this time after the last request, the member counts as idle, and so any pause between slices has ended.
const MIN_BACKOFF: Duration = IDLE_AFTER;

/// Decides which maintenance a store gets, and when.
pub struct Schedules {
    /// When checkpoints and early writes start.
    pub checkpoints: Schedule,
    /// Takes the requests for a defragmentation.
    pub defragmenter: Defragmenter,
    /// When writes wait for their extents.
    pub backpressure: Backpressure,
    /// While this is set, maintenance prefers its own speed to the latency of requests.
    pub is_full_speed: bool,
    /// A caller waits for the end of the compaction.
    pub is_compaction_awaited: bool,
    sweep: SweepSchedule,
    slices: SliceScheduler,
    growth: GrowthSchedule,
    inflow: Inflow,
    /// As measured before the last slices.
    pressure: MemoryPressure,
    waits_only_for_sweep: bool,
    rate: u64,
    /// When the verifications of pages last expired.
    expired_at: Instant,
    /// Whether they must expire again, as of the last step.
    needs_expiry: bool,
    /// A background write has begun, and is not completed.
    is_writing: bool,
    /// The same for a read-ahead.
    is_reading: bool,
    /// The swap after a checkpoint is in progress.
    is_swapping: bool,
    /// A swap has just ended, so its memory can be released.
    has_memory_to_release: bool,
    /// The compression jobs that have run since a checkpoint became due.
    postponed: u32,
    /// The time until a checkpoint is due, as of the last step. `None` also during a write or a swap.
    checkpoint_in: Option<Duration>,
    progress: Progress,
    next_step: NextStep,
    /// As of the last step.
    is_erasing: bool,
}

/// What the current step has achieved so far.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    #[default]
    None,
    /// It may have made other work possible.
    Some,
    /// More slices are ready.
    Unfinished,
}

#[derive(Clone, Copy, Debug)]
enum NextStep {
    After(Duration),
    /// With the current backoff.
    Poll(Duration),
    /// Only a change or the end of a background write brings new work.
    Never,
}

impl Schedules {
    /// For a store that was just opened. Automatic defragmentation is off.
    pub fn new(policy: CheckpointPolicy, now: Instant) -> Schedules {
        Schedules {
            checkpoints: Schedule::new(policy, now),
            defragmenter: Defragmenter::default(),
            backpressure: Backpressure::new(now),
            is_full_speed: false,
            is_compaction_awaited: false,
            sweep: SweepSchedule::new(now),
            slices: SliceScheduler::new(now),
            growth: GrowthSchedule::new(now),
            inflow: Inflow::default(),
            pressure: MemoryPressure::Normal,
            waits_only_for_sweep: false,
            rate: CHECKPOINT_RATE,
            expired_at: now,
            needs_expiry: true,
            is_writing: false,
            is_reading: false,
            is_swapping: false,
            has_memory_to_release: false,
            postponed: 0,
            checkpoint_in: None,
            progress: Progress::None,
            next_step: NextStep::After(Duration::ZERO),
            is_erasing: false,
        }
    }

    /// The memory pressure from the dirty pages, and from pages that views pin beyond their own limit. It is at least
    /// [`MemoryPressure::Full`] while the early writes of extents, or the sweep, are too far behind the writes.
    pub fn pressure(&self) -> MemoryPressure {
        self.pressure
    }

    /// From now on the sweep does not lag, which keeps the file smaller and makes heavy writes slower.
    pub fn forbid_lag(&mut self) {
        self.sweep.may_lag = false;
    }

    /// Whether the sweep alone has made [`Schedules::pressure`] full.
    pub fn waits_only_for_sweep(&self) -> bool {
        self.waits_only_for_sweep
    }

    /// Whether writes that add data must wait for the next step of the sweep.
    pub fn is_sweep_behind(&self, store: &Store) -> bool {
        self.sweep.is_behind(store)
    }

    /// The rate of background writes in bytes per second: [`CheckpointPolicy::rate`], or more if new records need that.
    pub fn rate(&self) -> u64 {
        self.rate
    }

    /// Whether background writes should leave the device to the log for half of the time.
    pub fn should_share_device(&self, store: &Store) -> bool {
        self.inflow.is_light() && !self.is_sweep_behind(store) && store.working.tree.disk_state().can_grow()
    }

    /// Whether the last erasure has left pages of views, which later steps erase.
    pub fn is_erasing(&self) -> bool {
        self.is_erasing
    }

    /// How long the owner may sleep after a step, unless the store changes or a background write ends. `None`: without
    /// a limit. An unfinished read-ahead allows no sleep. Other unfinished work is polled at least every `max_backoff`.
    pub fn time_to_next_step(&self, max_backoff: Duration) -> Option<Duration> {
        if self.is_reading {
            return Some(Duration::ZERO);
        }
        let delay = match self.next_step {
            NextStep::After(delay) => Some(delay),
            NextStep::Poll(backoff) => Some(backoff.min(max_backoff)),
            NextStep::Never => None,
        };
        [delay, self.backpressure.pause()].into_iter().flatten().min()
    }

    /// Like [`Schedules::time_to_next_step`], for an owner that polls while any work is in progress, and that relies on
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

    /// Gives the store the settings that maintenance needs, and the schedule the store's current limits.
    fn configure(&mut self, store: &mut Store) {
        store.require_read_ahead();
        store.working.tree.keep_reserve();
        store.start_deferred_compression();
        self.checkpoints.limit_to(store.max_dirty_bytes());
        self.checkpoints.in_use_bytes = store.working.tree.in_use_bytes();
    }

    fn expire_verifications_if_due(&mut self, store: &Store, now: Instant) {
        if now.saturating_duration_since(self.expired_at) >= VERIFICATION_LIFETIME {
            self.expired_at = now;
            store.expire_verifications();
        }
    }

    /// Tells the schedules what the writes since the last step have done.
    fn observe_load(&mut self, store: &Store, now: Instant) {
        self.slices.observe_applied(store.applied().index, now);
        self.checkpoints.observe_applied(store.applied().index, now);
        self.checkpoints.records_to_replay = store.records_to_replay();
        self.checkpoints.new_extent_bytes = store.working.tree.appended_early_bytes();

        // A full disk has its own rules for writes.
        let has_space = self.checkpoints.had_space() && store.working.tree.disk_state().can_grow();
        let waiting_bytes = if has_space { self.checkpoints.new_extent_bytes } else { 0 };
        self.backpressure.observe(
            waiting_bytes,
            store.appended_bytes(),
            self.checkpoints.policy().full(),
            now,
        );
        self.update_pressure(store);
        self.update_rate(store, now);
    }

    fn update_pressure(&mut self, store: &Store) {
        let mut pressure = self.memory_pressure(store);
        if self.backpressure.pause().is_some() || self.backpressure.is_at_limit() {
            pressure = pressure.max(MemoryPressure::Full);
        }
        self.waits_only_for_sweep = pressure < MemoryPressure::Full && self.is_sweep_behind(store);
        self.pressure = if self.waits_only_for_sweep { MemoryPressure::Full } else { pressure };
    }

    /// No checkpoint frees the pages that views pin, so rejecting writes would not help. Their readers are ended
    /// instead ([`Store::expire_views`]). The pages count only beyond a limit of their own, because not every reader
    /// can be ended.
    fn memory_pressure(&self, store: &Store) -> MemoryPressure {
        let configured = self.checkpoints.policy().full();
        let full = configured.min(store.max_dirty_bytes()).max(1);
        let for_checkpoints = store.working.tree.checkpoint_memory_bytes();
        let beyond_limit_of_views = store.memory_bytes().saturating_sub(full as u64);
        let bytes = usize::try_from(for_checkpoints.max(beyond_limit_of_views)).unwrap_or(usize::MAX);
        // A policy has a minimum limit, which may still be too high for the address space. The bytes then count several
        // times.
        let scale = configured.div_ceil(full);
        self.checkpoints.policy().load(bytes.saturating_mul(scale))
    }

    fn update_rate(&mut self, store: &Store, now: Instant) {
        let for_new_records = self.inflow.needed_rate(store.appended_bytes(), now);
        let for_dirty_bytes = self.checkpoints.policy().rate(store.checkpoint_backlog().dirty_bytes);
        let for_extents = (CHECKPOINT_RATE as f64 * self.backpressure.factor()) as u64;
        let needed_rate = for_dirty_bytes.max(for_new_records).max(for_extents);
        self.rate =
            if self.is_full_speed || self.sweep.needs_short_writes() { u64::MAX } else { needed_rate };
    }

    fn record(&mut self, progress: Progress) {
        self.progress = self.progress.max(progress);
    }

    fn plan_next_step(&mut self, store: &Store, now: Instant) {
        self.needs_expiry = store.working.tree.needs_expiry();
        let due_in = [self.checkpoint_in, self.defragmenter.due_in(now)].into_iter().flatten().min();
        let is_waiting = self.has_unfinished_work(store) || due_in == Some(Duration::ZERO);
        self.next_step = match (std::mem::take(&mut self.progress), self.next_step) {
            (Progress::Unfinished, _) => NextStep::After(Duration::ZERO),
            (Progress::None, _) if !is_waiting => due_in.map_or(NextStep::Never, NextStep::After),
            (Progress::None, NextStep::Poll(backoff)) => NextStep::Poll(backoff.saturating_mul(2)),
            (Progress::None | Progress::Some, _) => NextStep::Poll(MIN_BACKOFF),
        };
    }

    fn has_unfinished_work(&self, store: &Store) -> bool {
        self.is_swapping
            || self.has_memory_to_release
            || store.compaction_pending()
            || store.working.tree.has_lent_pages()
            || store.is_reclaiming_base()
            || self.sweep.has_idle_folds(store)
            || self.defragmenter.is_running()
            || self.is_erasing
            || self.checkpoints.is_out_of_space()
            || !store.working.tree.disk_state().can_grow()
    }
}

impl Store {
    /// Lets [`Schedules::idle_time`] be unlimited while no verification has to expire. The next verification then calls
    /// `wake` on its own thread, which may hold any lock. `wake` must only request a step. Only the first call counts,
    /// and the store does not keep `wake` alive.
    pub fn wake_on_verification(&self, wake: &Arc<dyn Fn() + Send + Sync>) {
        self.working.tree.wake_on_verification(wake);
    }
}
