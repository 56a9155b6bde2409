//! Starts and paces defragmentation runs: at full speed if a client requested one, otherwise at a limited rate.

use std::time::{Duration, Instant};

use super::auto_defragment::{AUTO_DEFRAGMENT_RATE, AutoDefragment};
use super::checkpoint_schedule::Urgency;
use super::defragmentation::Defragmentation;
use super::pacer::Pacer;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::{Defragment, ReadAhead, Sizes, Store};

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

/// What a run achieves. The greater goal includes the lesser one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    Shrink,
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

/// Controls at most one run at a time.
pub(super) struct Defragmenter {
    auto: Option<AutoDefragment>,
    /// A client has requested a run, which the next poll starts.
    requested: Option<Goal>,
    run: Option<Run>,
    /// The last erasing run had no space to erase everything.
    pub(super) was_incomplete: bool,
}

struct Run {
    goal: Goal,
    steps: Defragmentation,
    /// A later request has more to erase, so the steps run once more.
    repeats: bool,
    /// The rate limit of an automatic run; `None` for a requested one.
    automatic: Option<Pacer>,
    /// The earliest time of the next slice.
    not_before: Instant,
    begun: Instant,
    before: Sizes,
}

impl Run {
    /// Lets this run serve a client's request too.
    fn join_request(&mut self, goal: Goal, store: &Store, now: Instant) {
        // A run that only shrinks starts again, with the goal of the request and without a rate limit.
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
    pub(super) fn new(auto: Option<AutoDefragment>) -> Defragmenter {
        Defragmenter { auto, requested: None, run: None, was_incomplete: false }
    }

    pub(super) fn request(&mut self, goal: Goal) {
        self.requested = self.requested.max(Some(goal));
    }

    pub(super) fn is_running(&self) -> bool {
        self.requested.is_some() || self.run.is_some()
    }

    /// Aborts the current run and disables automatic runs. Returns the duration of the aborted run.
    pub(super) fn stop(&mut self, now: Instant) -> Option<Duration> {
        self.auto = None;
        self.requested = None;
        self.run.take().map(|run| now.saturating_duration_since(run.begun))
    }

    /// Starts a run if one is requested or due.
    pub(super) fn poll(&mut self, store: &Store, now: Instant) -> Option<DefragmentStarted> {
        let requested = self.requested.take();
        if let Some(run) = &mut self.run {
            if let Some(goal) = requested {
                run.join_request(goal, store, now);
            }
            return None;
        }

        let before = store.sizes();
        // On a nearly full disk a run does not wait, because the log may need the space.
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
        self.run = Some(Run { goal, steps, repeats: false, automatic, not_before: now, begun: now, before });
        Some(DefragmentStarted { automatic: requested.is_none(), before })
    }

    /// See [`AutoDefragment::due_in`].
    pub(super) fn due_in(&self, now: Instant) -> Option<Duration> {
        self.auto.as_ref()?.due_in(now)
    }

    pub(super) fn wants_slice(&self, store: &Store, now: Instant) -> bool {
        self.run.as_ref().is_some_and(|run| now >= run.not_before && run.steps.wants_slice(store))
    }

    pub(super) fn next_read_ahead(&self, store: &Store) -> Option<ReadAhead> {
        self.run.as_ref()?.steps.next_read_ahead(store)
    }

    pub(super) fn wants_checkpoint(&self) -> Urgency {
        let Some(run) = &self.run else { return Urgency::No };
        if !run.steps.wants_checkpoint() {
            return Urgency::No;
        }
        // A client waits for a requested run.
        if run.automatic.is_some() { Urgency::Soon } else { Urgency::Now }
    }

    pub(super) fn checkpoint_completed(&mut self) {
        if let Some(run) = &mut self.run {
            run.steps.checkpoint_completed();
        }
    }

    /// Repacks or moves about `pages` pages. Returns whether another slice can run now, and the result if the run has
    /// ended.
    pub(super) fn slice(
        &mut self,
        store: &mut Store,
        pages: usize,
        now: Instant,
    ) -> Result<(bool, Option<DefragmentFinished>), Error> {
        let Some(run) = &mut self.run else { return Ok((false, None)) };
        match run.steps.slice(store, pages)? {
            Defragment::More => {
                let pause = match &mut run.automatic {
                    Some(pacer) => pacer.pause((pages * PAGE_BYTES) as u64, now),
                    None => Duration::ZERO,
                };
                run.not_before = now + pause;
                let is_next_ready = pause.is_zero() && run.steps.wants_slice(store);
                Ok((is_next_ready, None))
            }
            Defragment::NeedsCheckpoint => Ok((false, None)),
            Defragment::Done { .. } if run.repeats => {
                run.steps = run.goal.steps();
                run.repeats = false;
                Ok((true, None))
            }
            Defragment::Done { .. } => Ok((false, self.end(store, now))),
        }
    }

    fn end(&mut self, store: &Store, now: Instant) -> Option<DefragmentFinished> {
        let Run { begun, before, steps, goal, .. } = self.run.take()?;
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
