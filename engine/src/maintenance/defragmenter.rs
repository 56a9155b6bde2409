//! Starts and paces defragmentations: at full speed if a client requested one, otherwise at a limited rate.

use std::time::{Duration, Instant};

use super::auto_defragment::{AUTO_DEFRAGMENT_RATE, AutoDefragment, would_refill};
use super::checkpoint_schedule::Urgency;
use super::defragmentation::Defragmentation;
use super::pacer::Pacer;
use super::{CheckpointPolicy, Schedules, WriteOutcome};
use crate::btree::Defragment;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::{ReadAhead, Sizes, Store};

/// The time that each step of an offline defragmentation is taken to last. Nothing waits for it.
const OFFLINE_STEP: Duration = Duration::from_millis(10);

/// An automatic erasure passes over the data up to this many times: to sweep, to fold, and to rewrite.
const ERASURE_PASSES: u64 = 3;
/// Beside writes it takes about this long, but is not slower than a quarter of [`AUTO_DEFRAGMENT_RATE`].
const ERASURE_SECONDS: u64 = 4 * 3600;
/// Without writes it is this many times as fast.
const IDLE_SPEEDUP: u64 = 4;
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// It pauses while views keep more than this, and this fraction of the store, from being reused. The file would
/// otherwise double during a backup.
const MAX_HELD_BYTES: u64 = 64 << 20;
const HELD_DIVISOR: u64 = 16;

/// The start of a defragmentation.
#[derive(Clone, Copy, Debug)]
pub struct DefragmentStarted {
    /// Whether it started without a request.
    pub automatic: bool,
    /// The sizes at the start.
    pub before: Sizes,
}

/// The end of a defragmentation.
#[derive(Clone, Copy, Debug)]
pub struct DefragmentFinished {
    /// The sizes at the start.
    pub before: Sizes,
    /// The sizes at the end.
    pub after: Sizes,
    /// The total duration, including checkpoints.
    pub took: Duration,
}

/// What a defragmentation achieves. The greater goal includes the lesser one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// It only gives space back.
    Shrink,
    /// It also erases from the file what has been deleted and compacted so far. The pages of views that are still open
    /// at its end are erased later, when these are dropped.
    Erase,
}

impl Goal {
    fn steps(self) -> Defragmentation {
        match self {
            Goal::Shrink => Defragmentation::default(),
            Goal::Erase => Defragmentation::erasing(),
        }
    }
}

/// Controls at most one defragmentation at a time.
#[derive(Default)]
pub struct Defragmenter {
    auto: Option<AutoDefragment>,
    /// A client has requested a defragmentation, which the next poll starts.
    requested: Option<Goal>,
    /// The same for an automatic erasure.
    wants_erasure: bool,
    current: Option<InProgress>,
    /// The last erasing defragmentation had no space to erase everything.
    pub was_incomplete: bool,
}

struct InProgress {
    goal: Goal,
    steps: Defragmentation,
    /// A later request has more to erase, so the steps run once more.
    repeats: bool,
    /// The rate limit of an automatic defragmentation; `None` for a requested one.
    automatic: Option<Pacer>,
    /// The earliest time of the next slice.
    not_before: Instant,
    begun: Instant,
    before: Sizes,
    /// [`Store::appended_bytes`] at the start.
    appended_before: u64,
    /// The store's revision, and when it has last changed.
    written: (i64, Instant),
}

impl InProgress {
    /// Whether it is automatic, and the writes since its start would soon take the space that it frees.
    fn is_in_vain(&self, store: &Store, now: Instant) -> bool {
        let new_bytes = store.appended_bytes().saturating_sub(self.appended_before);
        self.automatic.is_some()
            && self.goal == Goal::Shrink
            && store.working.tree.has_ample_disk_space()
            && would_refill(self.before, new_bytes, now.saturating_duration_since(self.begun))
    }

    /// Delays the next work of an automatic defragmentation by the time for `bytes`. Returns that delay.
    fn charge(&mut self, bytes: u64, store: &Store, now: Instant) -> Duration {
        let Some(pacer) = &mut self.automatic else { return Duration::ZERO };
        let mut factor = 1;
        if self.steps.only_erases {
            let for_deadline = IDLE_SPEEDUP * ERASURE_PASSES * (store.data_bytes() / ERASURE_SECONDS);
            pacer.set_rate(for_deadline.max(AUTO_DEFRAGMENT_RATE));
            if now.saturating_duration_since(self.written.1) < IDLE_AFTER {
                factor = IDLE_SPEEDUP;
            }
        }
        let pause = pacer.pause(factor * bytes, now);
        self.not_before = now + pause;
        pause
    }

    /// Lets this defragmentation serve a client's request too.
    fn join_request(&mut self, goal: Goal, store: &mut Store, now: Instant) {
        // One that only shrinks or only erases starts again, with the goal of the request and without a rate limit.
        if self.goal == Goal::Shrink || self.steps.only_erases {
            store.sweep.end_erasing();
            self.goal = goal;
            self.steps = goal.steps();
            self.automatic = None;
        }
        if !self.steps.covers(store) {
            self.repeats = true;
        }
        self.not_before = now;
    }
}

impl Defragmenter {
    /// From now on, defragmentations also start without a request.
    pub fn enable_automatic(&mut self, now: Instant) {
        self.auto = Some(AutoDefragment::new(now));
    }

    /// Requests a defragmentation, which the next step starts. A request during one joins it.
    pub fn request(&mut self, goal: Goal) {
        self.requested = self.requested.max(Some(goal));
    }

    /// Whether a defragmentation is requested or in progress.
    pub fn is_running(&self) -> bool {
        self.requested.is_some() || self.wants_erasure || self.current.is_some()
    }

    /// Lets the next step start an erasure with a rate limit. No defragmentation may be running, and any request ends
    /// the erasure.
    pub fn erase_automatically(&mut self) {
        self.wants_erasure = true;
    }

    /// Whether a defragmentation is requested or in progress that makes the file shorter.
    pub(super) fn is_shrinking(&self) -> bool {
        self.requested.is_some() || self.current.as_ref().is_some_and(|current| !current.steps.only_erases)
    }

    /// Keeps the work of an automatic erasure on other threads within its limits. Call it in each step.
    pub(super) fn pace_erasure(&mut self, store: &mut Store, now: Instant) {
        let bytes = std::mem::take(&mut store.sweep.erasure_bytes);
        store.sweep.is_erasure_paused = false;
        let Some(current) = self.current.as_mut().filter(|current| current.steps.only_erases) else { return };
        if current.written.0 != store.revision() {
            current.written = (store.revision(), now);
        }
        let pause = current.charge(bytes, store, now);
        // The last stages copy nothing, and the sweep lacks its lent pages until they end.
        let waits_for_views = !current.steps.needs_all_pages()
            && store.held_bytes() > MAX_HELD_BYTES + store.working.tree.in_use_bytes() / HELD_DIVISOR;
        // A full disk may need the defragmentation that follows.
        let waits_for_rate = !pause.is_zero() && store.working.tree.disk_state().can_grow();
        store.sweep.is_erasure_paused = waits_for_views || waits_for_rate;
    }

    /// Aborts the current defragmentation and disables automatic ones. Returns the duration of the aborted one.
    pub fn stop(&mut self, now: Instant) -> Option<Duration> {
        self.auto = None;
        self.requested = None;
        self.wants_erasure = false;
        self.current.take().map(|current| now.saturating_duration_since(current.begun))
    }

    /// Starts a defragmentation if one is requested or due.
    pub(super) fn poll(&mut self, store: &mut Store, now: Instant) -> Option<DefragmentStarted> {
        let requested = self.requested.take();
        let only_erases = std::mem::take(&mut self.wants_erasure) && requested.is_none();
        if let Some(current) = &mut self.current {
            if let Some(goal) = requested {
                current.join_request(goal, store, now);
            }
            return None;
        }

        let before = store.sizes();
        // On a nearly full disk a defragmentation does not wait, because the log may need the space.
        let appended = if store.working.tree.has_ample_disk_space() { store.appended_bytes() } else { 0 };
        let is_due = match &mut self.auto {
            Some(auto) => auto.is_due_under_load(now, before, store.revision(), appended),
            None => false,
        };
        if requested.is_none() && !only_erases && !is_due {
            return None;
        }

        let automatic = requested.is_none().then(|| Pacer::new(AUTO_DEFRAGMENT_RATE, now));
        let goal = requested.unwrap_or(if only_erases { Goal::Erase } else { Goal::Shrink });
        let mut steps = goal.steps();
        steps.only_erases = only_erases;
        let appended_before = store.appended_bytes();
        self.current = Some(InProgress {
            goal,
            steps,
            repeats: false,
            automatic,
            not_before: now,
            begun: now,
            before,
            appended_before,
            written: (store.revision(), now),
        });
        Some(DefragmentStarted { automatic: requested.is_none(), before })
    }

    /// See [`AutoDefragment::due_in`].
    pub(super) fn due_in(&self, now: Instant) -> Option<Duration> {
        self.auto.as_ref()?.due_in(now)
    }

    pub(super) fn wants_slice(&self, store: &Store, now: Instant) -> bool {
        let is_ready = |current: &InProgress| now >= current.not_before && current.steps.wants_slice(store);
        !store.sweep.is_erasure_paused && self.current.as_ref().is_some_and(is_ready)
    }

    /// Whether an erasure waits for the sweep of the base.
    pub(super) fn awaits_sweep(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.steps.awaits_sweep())
    }

    /// Whether an erasure or a requested defragmentation moves or overwrites pages, of which none may be lent then.
    pub(super) fn needs_lent_pages(&self) -> bool {
        self.current.as_ref().is_some_and(|current| {
            (current.automatic.is_none() || current.steps.only_erases) && current.steps.needs_all_pages()
        })
    }

    pub(super) fn next_read_ahead(&self, store: &Store) -> Option<ReadAhead> {
        self.current.as_ref()?.steps.next_read_ahead(store)
    }

    pub(super) fn wants_checkpoint(&self) -> Urgency {
        let Some(current) = &self.current else { return Urgency::No };
        if !current.steps.wants_checkpoint() {
            return Urgency::No;
        }
        // A client waits for a requested defragmentation.
        if current.automatic.is_some() { Urgency::Soon } else { Urgency::Now }
    }

    pub(super) fn checkpoint_completed(&mut self) {
        if let Some(current) = &mut self.current {
            current.steps.checkpoint_completed();
        }
    }

    /// Cleans or moves about `pages` pages. Returns whether another slice can run now, and the result if the
    /// defragmentation has ended.
    pub(super) fn slice(
        &mut self,
        store: &mut Store,
        pages: usize,
        now: Instant,
    ) -> Result<(bool, Option<DefragmentFinished>), Error> {
        let Some(current) = &mut self.current else { return Ok((false, None)) };
        if current.is_in_vain(store, now) {
            store.working.tree.defragment_stop();
            return Ok((false, self.end(store, now)));
        }
        match current.steps.slice(store, pages)? {
            Defragment::More => {
                let pause = current.charge((pages * PAGE_BYTES) as u64, store, now);
                let is_next_ready = pause.is_zero() && current.steps.wants_slice(store);
                Ok((is_next_ready, None))
            }
            Defragment::NeedsCheckpoint => Ok((false, None)),
            Defragment::Done if current.repeats => {
                current.steps = current.goal.steps();
                current.repeats = false;
                Ok((true, None))
            }
            Defragment::Done => Ok((false, self.end(store, now))),
        }
    }

    fn end(&mut self, store: &Store, now: Instant) -> Option<DefragmentFinished> {
        let InProgress { begun, before, steps, goal, .. } = self.current.take()?;
        if goal == Goal::Erase {
            self.was_incomplete = steps.is_incomplete;
        }
        let after = store.sizes();
        if let Some(auto) = self.auto.as_mut().filter(|_| !steps.only_erases) {
            auto.ended(now, before, after);
        }
        Some(DefragmentFinished { before, after, took: now.saturating_duration_since(begun) })
    }
}

impl Store {
    /// Runs a whole defragmentation that erases, and closes the store. The settings of compression are unknown, so the
    /// values that are compressed get new dictionaries, and the others stay plain. Returns false if the disk was too
    /// full to erase everything.
    pub fn erase_offline(mut self, mut now: Instant) -> Result<bool, Error> {
        let progress = self.compressor.compress_only_compressed_values(&self.working, &mut self.sweep);
        let dirty_bytes = CheckpointPolicy::dirty_bytes_for(crate::process_memory());
        let mut schedules =
            Schedules::new(CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() }, now);
        schedules.defragmenter.request(Goal::Erase);
        while schedules.defragmenter.is_running() {
            now += OFFLINE_STEP;
            if let Some(WriteOutcome::NoSpace { error, .. }) = schedules.step_offline(&mut self, now)? {
                return Err(error);
            }
        }

        schedules.finish(&mut self, None, now)?;
        self.compressor.restore_progress(&mut self.working, progress);
        self.checkpoint_now()?;
        Ok(!schedules.defragmenter.was_incomplete)
    }
}
