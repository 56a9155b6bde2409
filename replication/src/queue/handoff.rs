//! The handoff from many callers to the threads that step raft.
//!
//! A thread is *active* from `enter` to `leave`: it will look at the inputs before it goes away. A caller that adds an
//! input while no thread is active wakes a worker, or becomes active itself. The last thread to leave does the same for
//! inputs that came meanwhile. One lock covers the inputs and the count, so a wake-up is never lost and never sent while
//! a thread is active. A worker counts as active from its wake-up on.
//!
//! Raft can ask for some inputs to be *held*: they wake no thread, because another step follows soon and takes them as
//! one batch. If that step is not certain, the hold has a deadline, which the timer thread keeps.

use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::mutants::fault;
use entries::RejectReason;

use super::{Hold, Inputs};
use crate::clock::Due;
use crate::sync::{Mutex, MutexGuard, Thread, current};

/// The driver, for a thread that has become active. All methods leave the handoff again.
pub(crate) trait Runner: Send + Sync {
    /// Steps raft, and runs no job.
    fn step(&self);
    /// Writes and applies the only proposal if the member is idle and has no peers. Returns whether it did.
    fn complete_proposal(&self) -> bool;
    /// A worker takes the caller's place.
    fn wake_worker(self: Arc<Self>);
}

/// Set for a thread that has become active.
pub(crate) type Entered = Option<Arc<dyn Runner>>;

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
pub(crate) struct Request {
    pub(crate) hold: Hold,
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
    worker: Entered,
    timer: Option<Thread>,
}

impl Wakeup {
    pub(crate) fn send(self) {
        if let Some(worker) = self.worker {
            worker.wake_worker();
        }
        if let Some(timer) = self.timer {
            timer.unpark();
        }
    }
}

/// `T` is the ticket. Every caller writes the handoff, so it shares no cache line.
#[repr(align(128))]
pub(crate) struct Handoff<T> {
    state: Mutex<HandoffState<T>>,
}

struct HandoffState<T> {
    inputs: Inputs<T>,
    request: Request,
    active: usize,
    /// `None` for a `Stepper`, and after the end.
    runner: Option<Weak<dyn Runner>>,
    /// The timer thread while it sleeps.
    timer: Option<(Thread, Sleep)>,
    closed: Option<RejectReason>,
}

impl<T> HandoffState<T> {
    fn due(&self) -> Due {
        self.inputs.due(self.request.hold).min(self.request.due)
    }

    fn enter(&mut self) -> Entered {
        let runner = self.runner.as_ref()?.upgrade()?;
        self.active += 1;
        Some(runner)
    }

    /// Makes sure that the next step takes place in time.
    fn schedule(&mut self) -> Wakeup {
        // An active thread will schedule the step when it leaves.
        let due = if self.active > 0 { Due::Never } else { self.due() };
        let worker = if due == Due::Now { self.enter() } else { None };

        // The timer is woken if it would sleep past a tick or a deadline that raft now needs.
        fault!(DriverFault::MissesDeadline, let due = Due::Never);
        let idle_ticks = self.request.idle_ticks;
        fault!(DriverFault::TicksStayOff, let idle_ticks = u32::MAX);
        let is_too_long = |sleep: Sleep| {
            idle_ticks < sleep.idle_ticks || matches!(due, Due::At(time) if time < sleep.until)
        };
        let timer = self.timer.take_if(|(_, sleep)| is_too_long(*sleep));
        Wakeup { worker, timer: timer.map(|(thread, _)| thread) }
    }
}

impl<T> Handoff<T> {
    pub(crate) fn new() -> Handoff<T> {
        let state = HandoffState {
            inputs: Inputs::default(),
            request: Request::default(),
            active: 0,
            runner: None,
            timer: None,
            closed: None,
        };
        Handoff { state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, HandoffState<T>> {
        self.state.lock().expect("no thread panics under the input lock")
    }

    /// Adds an input, unless the handoff is closed.
    pub(crate) fn put(
        &self,
        wake: Wake,
        insert: impl FnOnce(&mut Inputs<T>),
    ) -> Result<Entered, RejectReason> {
        let mut state = self.lock();
        if let Some(why) = state.closed {
            return Err(why);
        }
        insert(&mut state.inputs);
        if wake == Wake::Deferred {
            return Ok(None);
        }
        Ok(Self::enter_or_schedule(state, |_| wake == Wake::Caller))
    }

    /// Completes `Wake::Deferred`. The caller becomes active if no thread is, and `wants` accepts the inputs.
    pub(crate) fn enter_if_due(&self, wants: impl FnOnce(&Inputs<T>) -> bool) -> Entered {
        Self::enter_or_schedule(self.lock(), wants)
    }

    fn enter_or_schedule(
        mut state: MutexGuard<'_, HandoffState<T>>,
        wants: impl FnOnce(&Inputs<T>) -> bool,
    ) -> Entered {
        if state.active == 0 && state.due() == Due::Now && wants(&state.inputs) {
            return state.enter();
        }
        let wakeup = state.schedule();
        drop(state);
        wakeup.send();
        None
    }

    pub(crate) fn enter(&self) {
        self.lock().active += 1;
    }

    /// Swaps all inputs with `taken`, which is empty. Call it under raft's lock, which keeps the inputs in order.
    pub(crate) fn take(&self, taken: &mut Inputs<T>) {
        mem::swap(&mut self.lock().inputs, taken);
    }

    /// Call it under raft's lock, so that the newest request counts. Without that lock, pass `None`.
    pub(crate) fn leave(&self, request: Option<Request>) -> Wakeup {
        let mut state = self.lock();
        if let Some(request) = request {
            state.request = request;
        }
        state.active -= 1;
        state.schedule()
    }

    /// Like `leave`, for a worker without a job. It stays active and gets `None` if a step is due.
    pub(crate) fn leave_unless_due(&self, request: Request) -> Option<Wakeup> {
        let mut state = self.lock();
        state.request = request;
        if state.due() == Due::Now {
            return None;
        }
        state.active -= 1;
        Some(state.schedule())
    }

    pub(crate) fn set_runner(&self, runner: Weak<dyn Runner>) {
        self.lock().runner = Some(runner);
    }

    /// Whether the timer thread must step raft although no tick is due: a deadline has come, or the member stops.
    pub(crate) fn needs_timer(&self, now: Duration) -> bool {
        let state = self.lock();
        state.closed.is_some() || matches!(state.due(), Due::At(time) if time <= now)
    }

    /// Registers the timer thread. It may park until the next tick that raft needs, or an earlier deadline.
    pub(crate) fn arm_timer(&self, next_tick: Duration, interval: Duration) -> Sleep {
        let mut state = self.lock();
        let idle_ticks = state.request.idle_ticks;
        let latest = next_tick + interval * idle_ticks;
        let until = match state.due() {
            Due::At(time) => time.min(latest),
            Due::Now | Due::Never => latest,
        };
        let sleep = Sleep { until, idle_ticks };
        state.timer = Some((current(), sleep));
        sleep
    }

    /// Rejects further inputs. Inputs already queued can still be taken.
    pub(crate) fn close(&self, why: RejectReason) {
        self.lock().closed = Some(why);
    }

    /// Drops the inputs, and wakes no worker from now on.
    pub(crate) fn end(&self) {
        let mut state = self.lock();
        state.runner = None;
        let left = mem::take(&mut state.inputs);
        // Destructors may run arbitrary code, so drop outside the lock.
        drop(state);
        drop(left);
    }
}
