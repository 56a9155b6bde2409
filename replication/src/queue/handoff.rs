//! The handoff from many callers to the threads that step raft.
//!
//! A thread is *active* from `enter` to `leave`: it will look at the inputs before it goes away. A caller that adds an
//! input while no thread is active wakes a worker, or becomes active itself. The last thread to leave does the same for
//! inputs that came meanwhile. One lock covers the inputs and the count, so a wake-up is never lost and never sent while
//! a thread is active. If no worker is idle, the timer thread starts one, which counts as active from the request on.
//!
//! Raft can ask for some inputs to be *held*: they wake no thread, because another step follows soon and takes them as
//! one batch. If that step is not certain, the hold has a deadline, which the timer thread keeps.

use std::time::Duration;
use std::{iter, mem};

use mutants::fault;

use super::idle_workers::{IdleWorkers, WorkerState};
use crate::due::Due;
use crate::sync::{Mutex, MutexGuard, Thread, current, park};

/// While there is a worker, the timer skips at most this many ticks in a row: five seconds by default.
pub(crate) const MAX_IDLE_TICKS_WITH_WORKER: u32 = 50;

pub(crate) trait Input: Default {
    /// Which inputs are held.
    type Hold: Copy + Default;

    fn due(&self, hold: Self::Hold) -> Due;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    Worker,
    /// The caller steps raft itself, if no thread is active.
    Caller,
    /// The caller must call `enter_if_due` soon.
    Deferred,
}

/// What raft wants after a step.
#[derive(Clone, Copy, Default)]
pub(crate) struct Request<H> {
    pub(crate) hold: H,
    /// The next step, apart from inputs.
    pub(crate) due: Due,
    /// The coming ticks that the timer may skip.
    pub(crate) idle_ticks: u32,
}

/// For how long the timer thread parks.
#[derive(Clone, Copy)]
pub(crate) struct Sleep {
    pub(crate) until: Duration,
    /// The ticks that it may skip meanwhile.
    pub(crate) idle_ticks: u32,
}

/// The threads to wake. They are returned so that the caller can first release raft's lock.
#[must_use]
pub(crate) struct Wakeup {
    worker: Option<Thread>,
    timer: Option<Thread>,
}

impl Wakeup {
    pub(crate) fn send(self) {
        self.worker.iter().chain(&self.timer).for_each(Thread::unpark);
    }
}

/// `G` holds the inputs, and `C` is the reason for closing.
pub(crate) struct Handoff<G: Input, C> {
    shared: Mutex<Shared<G, C>>,
}

struct Shared<G: Input, C> {
    inputs: G,
    request: Request<G::Hold>,
    active: usize,
    workers: IdleWorkers,
    /// The timer thread while it sleeps.
    timer: Option<(Thread, Sleep)>,
    closed: Option<C>,
    has_ended: bool,
}

impl<G: Input, C> Shared<G, C> {
    fn due(&self) -> Due {
        self.inputs.due(self.request.hold).min(self.request.due)
    }

    /// Makes sure that the next step takes place in time. If no worker is idle and none may start, one is about to enter.
    fn schedule(&mut self) -> Wakeup {
        let due = if self.active > 0 { Due::Never } else { self.due() };
        let worker = if due == Due::Now { self.workers.pop() } else { None };
        let starts_worker = due == Due::Now && worker.is_none() && self.workers.request();
        self.active += usize::from(worker.is_some() || starts_worker);
        fault!(DriverFault::StartsNoWorker, let starts_worker = false);
        fault!(DriverFault::MissesDeadline, let due = Due::Never);
        let idle_ticks = self.request.idle_ticks;
        fault!(DriverFault::TicksStayOff, let idle_ticks = u32::MAX);
        let is_too_long = |sleep: Sleep| {
            idle_ticks < sleep.idle_ticks || matches!(due, Due::At(time) if time < sleep.until)
        };
        let timer = self.timer.take_if(|(_, sleep)| starts_worker || is_too_long(*sleep));
        Wakeup { worker, timer: timer.map(|(thread, _)| thread) }
    }
}

impl<G: Input, C: Copy> Handoff<G, C> {
    pub(crate) fn new() -> Handoff<G, C> {
        let shared = Shared {
            inputs: G::default(),
            request: Request::default(),
            active: 0,
            workers: IdleWorkers::default(),
            timer: None,
            closed: None,
            has_ended: false,
        };
        Handoff { shared: Mutex::new(shared) }
    }

    fn shared(&self) -> MutexGuard<'_, Shared<G, C>> {
        self.shared.lock().expect("no thread panics under the input lock")
    }

    /// Adds an input, unless the handoff is closed. Returns whether the caller has become active.
    pub(crate) fn put(&self, wake: Wake, insert: impl FnOnce(&mut G)) -> Result<bool, C> {
        let mut shared = self.shared();
        if let Some(why) = shared.closed {
            return Err(why);
        }
        insert(&mut shared.inputs);
        Ok(wake != Wake::Deferred && Self::enter_or_schedule(shared, |_| wake == Wake::Caller))
    }

    /// Completes `Wake::Deferred`. The caller becomes active if no thread is, and `wants` accepts the inputs.
    pub(crate) fn enter_if_due(&self, wants: impl FnOnce(&G) -> bool) -> bool {
        Self::enter_or_schedule(self.shared(), wants)
    }

    fn enter_or_schedule(mut shared: MutexGuard<'_, Shared<G, C>>, wants: impl FnOnce(&G) -> bool) -> bool {
        if shared.active == 0 && shared.due() == Due::Now && wants(&shared.inputs) {
            shared.active = 1;
            return true;
        }
        let wakeup = shared.schedule();
        drop(shared);
        wakeup.send();
        false
    }

    pub(crate) fn enter(&self) {
        self.shared().active += 1;
    }

    /// Swaps all inputs with `taken`, which is empty. Call it under raft's lock, which keeps the inputs in order.
    pub(crate) fn take(&self, taken: &mut G) {
        mem::swap(&mut self.shared().inputs, taken);
    }

    /// Call it under raft's lock, so that the newest request counts. Without that lock, pass `None`.
    pub(crate) fn leave(&self, request: Option<Request<G::Hold>>) -> Wakeup {
        let mut shared = self.shared();
        shared.request = request.unwrap_or(shared.request);
        shared.active -= 1;
        shared.schedule()
    }

    /// Like `leave`, for a worker without a job, which then calls `wait`. It stays active and gets `None` if a step is due.
    pub(crate) fn become_idle(&self, worker: usize, request: Option<Request<G::Hold>>) -> Option<Wakeup> {
        let mut shared = self.shared();
        shared.request = request.unwrap_or(shared.request);
        if shared.due() == Due::Now {
            return None;
        }
        shared.active -= 1;
        shared.workers.push(worker, current());
        Some(shared.schedule())
    }

    /// Parks an idle worker until it is active again. Returns false if it must exit instead.
    pub(crate) fn wait(&self, worker: usize) -> bool {
        loop {
            let mut shared = self.shared();
            let state = shared.workers.take_state(worker);
            if shared.has_ended || state != WorkerState::Idle {
                return !shared.has_ended && state == WorkerState::Active;
            }
            drop(shared);
            park();
        }
    }

    /// Until this is called, no worker is requested.
    pub(crate) fn set_max_workers(&self, count: usize) {
        self.shared().workers.max_count = count;
    }

    /// The number of workers that the timer thread must start now. They are active already.
    pub(crate) fn take_requested_workers(&self) -> usize {
        mem::take(&mut self.shared().workers.requested)
    }

    /// Leaves in place of a requested worker.
    pub(crate) fn worker_not_started(&self) -> Wakeup {
        let mut shared = self.shared();
        shared.workers.count -= 1;
        shared.workers.is_start_blocked = true;
        shared.active -= 1;
        shared.schedule()
    }

    /// Lets the workers exit that have been idle since the last call, as far as `min_count` remain. Returns them.
    pub(crate) fn end_idle_workers(&self, min_count: usize) -> Vec<usize> {
        let ended = self.shared().workers.end_unused(min_count);
        ended.iter().for_each(|(_, thread)| thread.unpark());
        ended.into_iter().map(|(worker, _)| worker).collect()
    }

    /// Whether the timer thread must step raft although no tick is due: a deadline has come, or the member stops.
    pub(crate) fn needs_timer(&self, now: Duration) -> bool {
        let shared = self.shared();
        shared.closed.is_some() || matches!(shared.due(), Due::At(time) if time <= now)
    }

    /// Registers the timer thread. It may park until the next tick that raft needs, or an earlier deadline.
    pub(crate) fn arm_timer(&self, next_tick: Duration, interval: Duration) -> Sleep {
        let mut shared = self.shared();
        // Only a tick ends idle workers, or tries again to start one.
        let idle_ticks = match shared.workers.count {
            0 if !shared.workers.is_start_blocked => shared.request.idle_ticks,
            1 => shared.request.idle_ticks.min(MAX_IDLE_TICKS_WITH_WORKER),
            _ => 0,
        };
        let latest = next_tick + interval * idle_ticks;
        let until = match shared.due() {
            _ if shared.workers.requested > 0 => Duration::ZERO,
            Due::At(time) => time.min(latest),
            Due::Now | Due::Never => latest,
        };
        let sleep = Sleep { until, idle_ticks };
        shared.timer = Some((current(), sleep));
        sleep
    }

    /// Rejects further inputs. Inputs already queued can still be taken.
    pub(crate) fn close(&self, why: C) {
        self.shared().closed = Some(why);
    }

    /// Drops the inputs, and lets the workers exit.
    pub(crate) fn end(&self) {
        let mut shared = self.shared();
        shared.has_ended = true;
        let left = mem::take(&mut shared.inputs);
        let idle: Vec<_> = iter::from_fn(|| shared.workers.pop()).collect();
        // Destructors may run arbitrary code, so drop outside the lock.
        drop(shared);
        drop(left);
        idle.iter().for_each(Thread::unpark);
    }
}
