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

use entries::{Error, RejectReason, ReplicatedState, Status};
use mutants::fault;

use super::cpu_time::Sample;
use super::jobs::Jobs;
use super::workers::LogWorkers;
use crate::due::Due;
use crate::policy::WritePolicy;
use crate::queue::handoff::{Request, Runner};
use crate::queue::{Inputs, Queue};
use crate::raft_core::RaftCore;
use crate::sync::{self, Mutex, MutexGuard, Thread, ThreadPool};
use crate::transport::Flush;

pub(super) struct Pool<S: ReplicatedState> {
    slot: Mutex<Slot<S>>,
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
pub(super) struct Locked<'p, S: ReplicatedState> {
    _sample: Option<Sample<'p>>,
    slot: MutexGuard<'p, Slot<S>>,
}

impl<S: ReplicatedState> Deref for Locked<'_, S> {
    type Target = Slot<S>;

    fn deref(&self) -> &Slot<S> {
        &self.slot
    }
}

impl<S: ReplicatedState> DerefMut for Locked<'_, S> {
    fn deref_mut(&mut self) -> &mut Slot<S> {
        &mut self.slot
    }
}

/// The state behind raft's lock.
pub(super) struct Slot<S: ReplicatedState> {
    /// Present until the driver exits.
    pub(super) core: Option<RaftCore<S>>,
    /// Empty between steps, but keeps its allocations.
    taken: Inputs<S::Ticket>,
    /// No step runs, and no job starts.
    pub(super) is_halted: bool,
    pub(super) failure: Option<Error>,
    /// The apply stage has waited for one write already.
    is_apply_postponed: bool,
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

impl<S: ReplicatedState> Slot<S> {
    fn request(&self, postpones_apply: bool) -> Request {
        let Some(core) = self.core.as_ref().filter(|_| !self.is_halted) else { return Request::default() };
        let request = core.request();
        let has_job = Jobs::exist(core, &self.log_workers, postpones_apply);
        fault!(DriverFault::OverlooksJob, let has_job = false);
        if has_job { Request { due: Due::Now, ..request } } else { request }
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
            slot: Mutex::new(Slot {
                core: Some(core),
                taken: Inputs::default(),
                is_halted: false,
                failure: None,
                is_apply_postponed: false,
                log_workers: LogWorkers::default(),
            }),
        }
    }

    /// The time since the start.
    pub(super) fn elapsed(&self) -> Duration {
        sync::now() - self.started
    }

    /// After a panic the member is halted, and the core is only dropped.
    pub(super) fn lock(&self) -> Locked<'_, S> {
        self.locked(self.slot.lock().unwrap_or_else(|poisoned| {
            let mut slot = PoisonError::into_inner(poisoned);
            self.halt(&mut slot, Error::DriverEnded);
            slot
        }))
    }

    fn locked<'p>(&'p self, slot: MutexGuard<'p, Slot<S>>) -> Locked<'p, S> {
        Locked { _sample: Sample::start(&self.status.cells().raft_time), slot }
    }

    pub(super) fn halt(&self, slot: &mut Slot<S>, error: Error) {
        self.queue.close(RejectReason::Stopped);
        slot.core.iter().for_each(|core| core.local_reads.permit(false));
        if !mem::replace(&mut slot.is_halted, true) {
            slot.failure = Some(error);
            self.timer.unpark();
        }
    }

    /// Runs `work` unless the member is halted, and halts it on an error.
    fn with_core<R>(
        &self,
        slot: &mut Slot<S>,
        work: impl FnOnce(&mut RaftCore<S>, &mut Inputs<S::Ticket>) -> Result<R, Error>,
    ) -> Option<R> {
        let core = slot.core.as_mut().filter(|_| !slot.is_halted)?;
        work(core, &mut slot.taken).map_err(|error| self.halt(slot, error)).ok()
    }

    /// Steps raft with all inputs. The thread must be active.
    pub(super) fn step(&self, slot: &mut Slot<S>, ticked: bool) {
        if ticked {
            slot.log_workers.tick(&self.threads);
        }
        self.with_core(slot, |core, taken| {
            self.take_inputs(taken);
            core.step(taken, self.elapsed(), ticked)
        });
    }

    /// Like `step`, for a worker that has just woken. If that was only for a job, the step after the job is enough.
    fn step_unless_woken_for_job(&self, slot: &mut Slot<S>) {
        let has_job = slot.core.as_ref().is_some_and(|core| Jobs::exist(core, &slot.log_workers, false));
        self.with_core(slot, |core, taken| {
            self.take_inputs(taken);
            if taken.is_empty() && has_job {
                return Ok(());
            }
            core.step(taken, self.elapsed(), false)
        });
    }

    fn take_inputs(&self, taken: &mut Inputs<S::Ticket>) {
        self.queue.take(taken);
        fault!(DriverFault::ReversesBatches, taken.proposals.make_contiguous().reverse());
    }

    /// Unlocks raft, wakes the thread that has to go on, and sends the messages of this thread's steps.
    pub(super) fn leave(&self, mut slot: Locked<'_, S>, postpones_apply: bool) {
        let needs_flush = slot.core.as_mut().is_some_and(|core| mem::take(&mut core.outgoing.needs_flush));
        let wakeup = self.queue.leave(Some(slot.request(postpones_apply)));
        drop(slot);
        fault!(DriverFault::SkipsWakeup, return);
        wakeup.send();
        fault!(DriverFault::SkipsFlush, return);
        if let Some(flusher) = self.flusher.as_ref().filter(|_| needs_flush) {
            let _sample = Sample::start(&self.status.cells().send_time);
            flusher.flush();
        }
    }

    /// Runs the jobs outside the lock, steps raft with their results, and returns with the lock.
    fn run<'p>(&'p self, mut slot: Locked<'p, S>, mut jobs: Jobs<S>) -> Locked<'p, S> {
        if !self.is_detached {
            // Any step may call this state machine, so it must stay under the lock; see `raft_core/state.rs`.
            slot.core.iter_mut().filter(|_| jobs.apply.is_some()).for_each(|core| core.outgoing.flush_now());
            jobs.apply(self.status.cells(), self.policy);
            self.complete(&mut slot, Jobs::new(None, jobs.apply.take()));
        }
        if !jobs.is_empty() {
            jobs.write.iter().for_each(|write| slot.log_workers.begin_job(write.is_read()));
            self.leave(slot, jobs.postpones_apply);
            jobs.run(self.status.cells(), self.policy);
            self.queue.enter();
            slot = self.lock();
            jobs.write.iter().for_each(|_| slot.log_workers.end_job());
            self.complete(&mut slot, jobs);
        }
        self.step(&mut slot, false);
        slot
    }

    fn complete(&self, slot: &mut Slot<S>, Jobs { write, mut apply, concurrent, .. }: Jobs<S>) {
        self.with_core(slot, |core, _| {
            apply.take().map_or(Ok(()), |stage| core.complete_apply(stage))?;
            write.map_or(Ok(()), |write| core.complete_write(write))
        });
        let Some(core) = &mut slot.core else { return };
        concurrent.iter().for_each(|_| core.concurrent.complete_job());
        fault!(DriverFault::LosesStateMachine, apply = None);
        // A halted member still returns its state machine.
        apply.into_iter().for_each(|stage| core.state.put_back(stage));
        fault!(DriverFault::SkipsTimerWakeup, return);
        if slot.is_halted || core.shutdown.is_stopping {
            self.timer.unpark();
        }
    }

    /// `None` if a worker has nothing to do, or the member is halted.
    fn next_jobs(&self, slot: &mut Slot<S>) -> Option<Jobs<S>> {
        let core = slot.core.as_mut().filter(|_| !slot.is_halted)?;
        let jobs = Jobs::take(core, &slot.log_workers, &mut slot.is_apply_postponed);
        jobs.map_err(|error| self.halt(slot, error)).ok().filter(|jobs| !jobs.is_empty())
    }

    /// Like `run`, for the start of a thread.
    fn add_log_worker<'p>(&'p self, mut slot: Locked<'p, S>) -> Locked<'p, S> {
        let count = slot.log_workers.begin_adding();
        self.leave(slot, false);
        let has_started = self.threads.keep(count).is_ok();
        self.queue.enter();
        slot = self.lock();
        slot.log_workers.end_adding(has_started);
        self.step(&mut slot, false);
        slot
    }

    /// Runs on a worker, which is active at first, until there is nothing to do.
    fn work(&self) {
        let _guard = HaltOnPanic(self);
        loop {
            let mut slot = self.lock();
            self.step_unless_woken_for_job(&mut slot);
            if slot.log_workers.can_add() && slot.core.as_ref().is_some_and(RaftCore::has_log_job) {
                slot = self.add_log_worker(slot);
            }
            while let Some(jobs) = self.next_jobs(&mut slot) {
                slot = self.run(slot, jobs);
            }
            let Some(core) = slot.core.as_ref().filter(|_| !slot.is_halted) else { return };
            if core.shutdown.is_stopping {
                self.timer.unpark();
            }
            if core.outgoing.needs_flush {
                // Other threads step raft meanwhile, and none waits for this one.
                return self.leave(slot, false);
            }
            let wakeup = self.queue.leave_unless_due(slot.request(false));
            // Also without a pause: the timer and the end of a job need the lock.
            drop(slot);
            if let Some(wakeup) = wakeup {
                return wakeup.send();
            }
        }
    }

    /// For a caller that is active but must not wait for the lock.
    fn try_lock(&self) -> Option<Locked<'_, S>> {
        let slot = self.slot.try_lock().ok().map(|slot| self.locked(slot));
        if slot.is_none() {
            fault!(DriverFault::CallerStaysActive, return None);
            self.queue.leave(None).send();
        }
        slot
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
        let Some(mut slot) = self.try_lock() else { return };
        Pool::step(self, &mut slot, false);
        self.leave(slot, false);
    }

    fn complete_proposal(&self) -> bool {
        // A destructor may propose while its thread unwinds.
        let _guard = (!thread::panicking()).then(|| HaltOnPanic(self));
        let Some(mut slot) = self.try_lock() else { return false };
        let write = self.with_core(&mut slot, |core, taken| {
            self.queue.take(taken);
            let bytes = taken.single_small_proposal();
            let is_allowed = bytes.is_some_and(|bytes| core.can_complete_inline(bytes));
            core.step(taken, self.elapsed(), false)?;
            if is_allowed { core.take_write() } else { Ok(None) }
        });
        let Some(write) = write.flatten() else {
            self.leave(slot, false);
            return false;
        };
        let index = write.last_index.unwrap_or_default();
        slot = self.run(slot, Jobs { postpones_apply: true, ..Jobs::new(Some(write), None) });
        // If a worker has taken the stage meanwhile, for maintenance, it also applies the entry.
        let stage = self.with_core(&mut slot, |core, _| core.take_apply(Some(index))).flatten();
        slot = self.run(slot, Jobs::new(None, stage));
        let is_complete = self.with_core(&mut slot, |core, _| {
            let is_published = index > 0 && core.status.applied() >= index;
            if is_published {
                core.status.record_inline_iteration();
            }
            Ok(is_published)
        });
        self.leave(slot, false);
        is_complete == Some(true)
    }
}
