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
}

impl InProgress {
    /// Whether it is automatic, and the writes since its start would soon take the space that it frees.
    fn is_in_vain(&self, store: &Store, now: Instant) -> bool {
        let new_bytes = store.appended_bytes().saturating_sub(self.appended_before);
        self.automatic.is_some()
            && store.tree.has_ample_disk_space()
            && would_refill(self.before, new_bytes, now.saturating_duration_since(self.begun))
    }

    /// Lets this defragmentation serve a client's request too.
    fn join_request(&mut self, goal: Goal, store: &Store, now: Instant) {
        // A defragmentation that only shrinks starts again, with the goal of the request and without a rate limit.
        if self.goal == Goal::Shrink {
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
        self.requested.is_some() || self.current.is_some()
    }

    /// Aborts the current defragmentation and disables automatic ones. Returns the duration of the aborted one.
    pub fn stop(&mut self, now: Instant) -> Option<Duration> {
        self.auto = None;
        self.requested = None;
        self.current.take().map(|current| now.saturating_duration_since(current.begun))
    }

    /// Starts a defragmentation if one is requested or due.
    pub(super) fn poll(&mut self, store: &Store, now: Instant) -> Option<DefragmentStarted> {
        let requested = self.requested.take();
        if let Some(current) = &mut self.current {
            if let Some(goal) = requested {
                current.join_request(goal, store, now);
            }
            return None;
        }

        let before = store.sizes();
        // On a nearly full disk a defragmentation does not wait, because the log may need the space.
        let appended = if store.tree.has_ample_disk_space() { store.appended_bytes() } else { 0 };
        let is_due = match &mut self.auto {
            Some(auto) => auto.is_due_under_load(now, before, store.revision(), appended),
            None => false,
        };
        if requested.is_none() && !is_due {
            return None;
        }

        let automatic = requested.is_none().then(|| Pacer::new(AUTO_DEFRAGMENT_RATE, now));
        let goal = requested.unwrap_or(Goal::Shrink);
        let steps = goal.steps();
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
        });
        Some(DefragmentStarted { automatic: requested.is_none(), before })
    }

    /// See [`AutoDefragment::due_in`].
    pub(super) fn due_in(&self, now: Instant) -> Option<Duration> {
        self.auto.as_ref()?.due_in(now)
    }

    pub(super) fn wants_slice(&self, store: &Store, now: Instant) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| now >= current.not_before && current.steps.wants_slice(store))
    }

    /// Whether an erasure waits for the sweep of the base.
    pub(super) fn awaits_sweep(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.steps.awaits_sweep())
    }

    /// Whether a requested defragmentation moves or overwrites pages, of which none may be lent then.
    pub(super) fn needs_lent_pages(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| current.automatic.is_none() && current.steps.needs_all_pages())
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

    /// Repacks or moves about `pages` pages. Returns whether another slice can run now, and the result if the
    /// defragmentation has ended.
    pub(super) fn slice(
        &mut self,
        store: &mut Store,
        pages: usize,
        now: Instant,
    ) -> Result<(bool, Option<DefragmentFinished>), Error> {
        let Some(current) = &mut self.current else { return Ok((false, None)) };
        if current.is_in_vain(store, now) {
            store.tree.defragment_stop();
            return Ok((false, self.end(store, now)));
        }
        match current.steps.slice(store, pages)? {
            Defragment::More => {
                let pause = match &mut current.automatic {
                    Some(pacer) => pacer.pause((pages * PAGE_BYTES) as u64, now),
                    None => Duration::ZERO,
                };
                current.not_before = now + pause;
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
        if let Some(auto) = &mut self.auto {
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
        let progress = self.compress_only_compressed_values();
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
        self.restore_progress(progress);
        self.checkpoint_now()?;
        Ok(!schedules.defragmenter.was_incomplete)
    }
}
