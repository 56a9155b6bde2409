//! The threads that step raft and run its jobs.
//!
//! No thread owns raft. A worker locks it, steps it, takes a job, and runs the job after it has unlocked. Inputs that
//! arrive meanwhile get another thread. So one client's write stays on one thread from its entry to its response, while
//! under load, or beside a slow disk or a slow entry, log, raft and apply run side by side.
//!
//! A caller may take a worker's place, which saves two wake-ups (`Runner`). It only steps raft, so no disk can
//! stop the thread that delivers peer messages. The exception is one small proposal on a single member, which its caller
//! may write and apply.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use std::{mem, thread};

use base::mutants::fault;
use entries::{Error, RejectReason, ReplicatedState, Status};

use super::jobs::{Jobs, LogWorkers, NextApply, Sample};
use crate::clock::Due;
use crate::policy::WritePolicy;
use crate::queue::handoff::{Request, Runner};
use crate::queue::{Inputs, Queue};
use crate::raft_core::{RaftCore, StepCause};
use crate::sync::{self, Mutex, MutexGuard, Thread, ThreadPool};
use crate::transport::Flush;

pub(super) struct Pool<S: ReplicatedState> {
    state: Mutex<LockedState<S>>,
    pub(super) queue: Arc<Queue<S::Ticket>>,
    pub(super) started: Instant,
    /// The driver's own thread, which is told when the member fails or stops.
    timer: Thread,
    is_detached: bool,
    policy: WritePolicy,
    pub(super) threads: ThreadPool,
    status: Status,
    flusher: Option<Arc<dyn Flush>>,
}

/// Raft's lock. The time for which it is held is the stage `raft`.
pub(super) struct RaftGuard<'p, S: ReplicatedState> {
    _sample: Option<Sample<'p>>,
    locked: MutexGuard<'p, LockedState<S>>,
}

impl<S: ReplicatedState> Deref for RaftGuard<'_, S> {
    type Target = LockedState<S>;

    fn deref(&self) -> &LockedState<S> {
        &self.locked
    }
}

impl<S: ReplicatedState> DerefMut for RaftGuard<'_, S> {
    fn deref_mut(&mut self) -> &mut LockedState<S> {
        &mut self.locked
    }
}

/// The state behind raft's lock.
pub(super) struct LockedState<S: ReplicatedState> {
    /// Present until the driver exits.
    pub(super) core: Option<RaftCore<S>>,
    /// Empty between steps, but keeps its allocations.
    taken: Inputs<S::Ticket>,
    /// No step runs, and no job starts.
    pub(super) is_halted: bool,
    pub(super) failure: Option<Error>,
    log_workers: LogWorkers,
}

/// Halts the member if a thread panics while it has a job, which would never come back.
struct HaltOnPanic<'p, S: ReplicatedState>(&'p Pool<S>);

impl<S: ReplicatedState> Drop for HaltOnPanic<'_, S> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.halt(&mut self.0.lock(), Error::DriverEnded);
        }
    }
}

impl<S: ReplicatedState> LockedState<S> {
    fn request(&self, next_apply: NextApply) -> Request {
        let Some(core) = self.running_core() else { return Request::default() };
        let request = core.request();
        let has_job = Jobs::exist(core, &self.log_workers, next_apply);
        fault!(DriverFault::OverlooksJob, let has_job = false);
        if has_job { Request { due: Due::Now, ..request } } else { request }
    }

    /// `None` if the member is halted.
    fn running_core(&self) -> Option<&RaftCore<S>> {
        if self.is_halted { None } else { self.core.as_ref() }
    }

    pub(super) fn forbid_local_reads(&self) {
        if let Some(core) = &self.core {
            core.local_reads.forbid();
        }
    }
}

impl<S: ReplicatedState> Pool<S> {
    /// Call it on the driver's thread.
    pub(super) fn new(core: RaftCore<S>, threads: ThreadPool) -> Pool<S> {
        Pool {
            policy: core.policy,
            threads,
            queue: Arc::clone(&core.queue),
            started: sync::now(),
            timer: sync::current(),
            is_detached: core.state.is_detached(),
            status: core.status.clone(),
            flusher: core.outgoing.flusher.clone(),
            state: Mutex::new(LockedState {
                core: Some(core),
                taken: Inputs::default(),
                is_halted: false,
                failure: None,
                log_workers: LogWorkers::default(),
            }),
        }
    }

    /// The time since the start.
    pub(super) fn elapsed(&self) -> Duration {
        sync::now() - self.started
    }

    /// After a panic the member is halted, and the core is only dropped.
    pub(super) fn lock(&self) -> RaftGuard<'_, S> {
        let locked = match self.state.lock() {
            Ok(locked) => locked,
            Err(poisoned) => {
                let mut locked = PoisonError::into_inner(poisoned);
                self.halt(&mut locked, Error::DriverEnded);
                locked
            }
        };
        self.guard(locked)
    }

    fn guard<'p>(&'p self, locked: MutexGuard<'p, LockedState<S>>) -> RaftGuard<'p, S> {
        RaftGuard { _sample: Sample::start(&self.status.cells().raft_time), locked }
    }

    /// Only the first error is kept.
    pub(super) fn halt(&self, locked: &mut LockedState<S>, error: Error) {
        self.queue.close(RejectReason::Stopped);
        locked.forbid_local_reads();
        if !locked.is_halted {
            locked.is_halted = true;
            locked.failure = Some(error);
            self.timer.unpark();
        }
    }

    /// Runs `work` unless the member is halted, and halts it on an error.
    fn with_core<R>(
        &self,
        locked: &mut LockedState<S>,
        work: impl FnOnce(&mut RaftCore<S>, &mut Inputs<S::Ticket>) -> Result<R, Error>,
    ) -> Option<R> {
        if locked.is_halted {
            return None;
        }
        match work(locked.core.as_mut()?, &mut locked.taken) {
            Ok(result) => Some(result),
            Err(error) => {
                self.halt(locked, error);
                None
            }
        }
    }

    /// Steps raft with all inputs. The thread must be active.
    pub(super) fn step(&self, locked: &mut LockedState<S>, cause: StepCause) {
        if cause == StepCause::Tick {
            locked.log_workers.tick(&self.threads);
        }
        self.with_core(locked, |core, taken| {
            self.take_inputs(taken);
            core.step(taken, self.elapsed(), cause)
        });
    }

    /// Like `step`, for a worker that has just woken. If that was only for a job, the step after the job is enough.
    fn step_unless_woken_for_job(&self, locked: &mut LockedState<S>) {
        let has_job = locked
            .core
            .as_ref()
            .is_some_and(|core| Jobs::exist(core, &locked.log_workers, NextApply::AnyWorker));
        self.with_core(locked, |core, taken| {
            self.take_inputs(taken);
            if taken.is_empty() && has_job {
                return Ok(());
            }
            core.step(taken, self.elapsed(), StepCause::Event)
        });
    }

    fn take_inputs(&self, taken: &mut Inputs<S::Ticket>) {
        self.queue.take(taken);
        fault!(DriverFault::ReversesBatches, taken.proposals.make_contiguous().reverse());
    }

    /// Unlocks raft, wakes the thread that has to go on, and sends the messages of this thread's steps.
    pub(super) fn leave(&self, mut locked: RaftGuard<'_, S>, next_apply: NextApply) {
        let needs_flush = locked.core.as_mut().is_some_and(|core| mem::take(&mut core.outgoing.needs_flush));
        let wakeup = self.queue.leave(Some(locked.request(next_apply)));
        // The lock is released first, because the thread that wakes needs it.
        drop(locked);
        fault!(DriverFault::SkipsWakeup, return);
        wakeup.send();
        fault!(DriverFault::SkipsFlush, return);
        if needs_flush && let Some(flusher) = &self.flusher {
            let _sample = Sample::start(&self.status.cells().send_time);
            flusher.flush();
        }
    }

    /// Runs the jobs outside the lock, steps raft with their results, and returns with the lock.
    fn run<'p>(&'p self, mut locked: RaftGuard<'p, S>, mut jobs: Jobs<S>) -> RaftGuard<'p, S> {
        if !self.is_detached {
            self.apply_under_lock(&mut locked, &mut jobs);
        }
        if !jobs.is_empty() {
            if let Some(write) = &jobs.write {
                locked.log_workers.begin_job(write.is_read());
            }
            self.leave(locked, jobs.next_apply);

            jobs.run(self.status.cells(), self.policy);

            self.queue.enter();
            locked = self.lock();
            if jobs.write.is_some() {
                locked.log_workers.end_job();
            }
            self.complete(&mut locked, jobs);
        }
        self.step(&mut locked, StepCause::Event);
        locked
    }

    /// Any step may call an attached state machine, so it must stay under the lock; see `raft_core/state.rs`.
    fn apply_under_lock(&self, locked: &mut LockedState<S>, jobs: &mut Jobs<S>) {
        if jobs.apply.is_some()
            && let Some(core) = &mut locked.core
        {
            core.outgoing.flush_now();
        }
        jobs.apply(self.status.cells(), self.policy);
        self.complete(locked, Jobs::new(None, jobs.apply.take()));
    }

    /// Returns the jobs that have run to the core.
    fn complete(&self, locked: &mut LockedState<S>, jobs: Jobs<S>) {
        let Jobs { write, mut apply, concurrent, .. } = jobs;
        self.with_core(locked, |core, _| {
            if let Some(stage) = apply.take() {
                core.complete_apply(stage)?;
            }
            if let Some(write) = write {
                core.complete_write(write)?;
            }
            Ok(())
        });

        let Some(core) = &mut locked.core else { return };
        if concurrent.is_some() {
            core.concurrent.complete_job();
        }
        fault!(DriverFault::LosesStateMachine, apply = None);
        // A halted member still returns its state machine.
        if let Some(stage) = apply {
            core.state.put_back(stage);
        }
        fault!(DriverFault::SkipsTimerWakeup, return);
        if locked.is_halted || core.shutdown.is_stopping {
            self.timer.unpark();
        }
    }

    /// `None` if a worker has nothing to do, or the member is halted.
    fn next_jobs(&self, locked: &mut LockedState<S>) -> Option<Jobs<S>> {
        if locked.is_halted {
            return None;
        }
        match Jobs::take(locked.core.as_mut()?, &locked.log_workers) {
            Ok(jobs) if jobs.is_empty() => None,
            Ok(jobs) => Some(jobs),
            Err(error) => {
                self.halt(locked, error);
                None
            }
        }
    }

    /// Like `run`, for the start of a thread.
    fn add_log_worker<'p>(&'p self, mut locked: RaftGuard<'p, S>) -> RaftGuard<'p, S> {
        let count = locked.log_workers.begin_adding();
        self.leave(locked, NextApply::AnyWorker);
        let has_started = self.threads.keep(count).is_ok();
        self.queue.enter();
        locked = self.lock();
        locked.log_workers.end_adding(has_started);
        self.step(&mut locked, StepCause::Event);
        locked
    }

    /// Runs on a worker, which is active at first, until there is nothing to do.
    fn work(&self) {
        let _guard = HaltOnPanic(self);
        loop {
            let mut locked = self.lock();
            self.step_unless_woken_for_job(&mut locked);
            if locked.log_workers.can_add() && locked.core.as_ref().is_some_and(RaftCore::has_log_job) {
                locked = self.add_log_worker(locked);
            }
            while let Some(jobs) = self.next_jobs(&mut locked) {
                locked = self.run(locked, jobs);
            }

            let Some(core) = locked.running_core() else { return };
            if core.shutdown.is_stopping {
                self.timer.unpark();
            }
            if core.outgoing.needs_flush {
                // Other threads step raft meanwhile, and none waits for this one.
                return self.leave(locked, NextApply::AnyWorker);
            }
            let wakeup = self.queue.leave_unless_due(locked.request(NextApply::AnyWorker));
            // Also without a pause: the timer and the end of a job need the lock.
            drop(locked);
            if let Some(wakeup) = wakeup {
                return wakeup.send();
            }
        }
    }

    /// For a caller that is active but must not wait for the lock. If it gets `None`, it is no longer active.
    fn try_lock(&self) -> Option<RaftGuard<'_, S>> {
        if let Ok(locked) = self.state.try_lock() {
            return Some(self.guard(locked));
        }
        fault!(DriverFault::CallerStaysActive, return None);
        self.queue.leave(None).send();
        None
    }
}

impl<S: ReplicatedState> Runner for Pool<S> {
    fn wake_worker(self: Arc<Self>) {
        fault!(DriverFault::StartsNoWorker, return);
        let pool = Arc::clone(&self);
        self.threads.run(move || pool.work());
    }

    fn step(&self) {
        let _guard = (!thread::panicking()).then(|| HaltOnPanic(self));
        let Some(mut locked) = self.try_lock() else { return };
        Pool::step(self, &mut locked, StepCause::Event);
        self.leave(locked, NextApply::AnyWorker);
    }

    fn complete_proposal(&self) -> bool {
        // A destructor may propose while its thread unwinds.
        let _guard = (!thread::panicking()).then(|| HaltOnPanic(self));
        let Some(mut locked) = self.try_lock() else { return false };

        // The step appends the proposal. Only then does the log have a job.
        let write = self.with_core(&mut locked, |core, taken| {
            self.queue.take(taken);
            let bytes = taken.single_small_proposal();
            let is_allowed = bytes.is_some_and(|bytes| core.can_complete_inline(bytes));
            core.step(taken, self.elapsed(), StepCause::Event)?;
            if is_allowed { core.take_write() } else { Ok(None) }
        });
        let Some(write) = write.flatten() else {
            self.leave(locked, NextApply::AnyWorker);
            return false;
        };

        let index = write.last_index.unwrap_or_default();
        locked = self.run(locked, Jobs { next_apply: NextApply::ThisThread, ..Jobs::new(Some(write), None) });

        // If a worker has taken the stage meanwhile, for maintenance, it also applies the entry.
        let stage = self.with_core(&mut locked, |core, _| core.take_apply(Some(index))).flatten();
        locked = self.run(locked, Jobs::new(None, stage));

        let is_complete = self.with_core(&mut locked, |core, _| {
            let is_published = index > 0 && core.status.applied() >= index;
            if is_published {
                core.status.record_inline_iteration();
            }
            Ok(is_published)
        });
        self.leave(locked, NextApply::AnyWorker);
        is_complete == Some(true)
    }
}
