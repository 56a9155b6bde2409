//! The handoff between the appending thread and the maintenance thread: one shared state under one lock.
//!
//! The appending thread requests one segment at a time and takes it when needed. It queues released segments and never
//! waits for them. A failed preallocation is retried with exponential backoff, and immediately when a segment is
//! released (its file can be reused) or the appending thread needs it.
//!
//! A member's thread is required. A process may have thousands of small logs, so with [`Handoff::on_demand`] the thread
//! ends with its work, which includes a retry. If the next one cannot start, the work waits for a method that may block.
//!
//! This module uses no files, and only the primitives of `sync`, so that `tests/log/handoff.rs` can compile it against
//! a scheduler that tries thousands of interleavings.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use base::threads::Kind;

use crate::sync::{Arc, Condvar, JoinHandle, Mutex, MutexGuard, Starter, lock, wait, wait_timeout};

/// Doubles after each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// Bounds the time until freed space is noticed.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The file operations of the maintenance thread.
pub(crate) trait Worker: Send + 'static {
    type Ready: Send + 'static;
    type Failure: Send + 'static;
    fn preallocate(&mut self, id: u64) -> Result<Self::Ready, Self::Failure>;
    fn release(&mut self, id: u64);
    /// Limits the number of released segments kept for reuse.
    fn set_spare_limit(&mut self, spares: usize);
    /// Removes one unneeded file, and returns whether there was one. This has the lowest priority.
    fn remove_surplus(&mut self) -> bool;
}

/// The appending thread's side. Dropping it stops the maintenance thread, which still retires released segments but
/// preallocates no more.
pub(crate) struct Handoff<W: Worker> {
    shared: Arc<HandoffState<W>>,
}

/// All that the two threads share.
struct HandoffState<W: Worker> {
    locked: Mutex<LockedState<W>>,
    /// Signals new work.
    work: Condvar,
    /// Signals a finished attempt, or that the thread is idle.
    done: Condvar,
    starter: Starter,
}

struct LockedState<W: Worker> {
    /// `None` while a thread has it.
    worker: Option<W>,
    /// The last thread, which may have ended.
    thread: Option<JoinHandle<()>>,
    /// A thread will see new work.
    is_running: bool,
    /// The thread stays when it has no work.
    is_required: bool,
    /// The segment to preallocate, until it is ready.
    requested: Option<u64>,
    /// The result of the last attempt, until it is taken.
    result: Option<Result<W::Ready, W::Failure>>,
    released: VecDeque<u64>,
    /// A limit that the worker has not seen yet.
    new_spare_limit: Option<usize>,
    /// The delay before the next attempt, after a failure.
    backoff: Option<Duration>,
    /// The thread waits for work.
    idle: bool,
    closing: bool,
    /// The thread has exited without leaving the worker.
    exited: bool,
}

pub(crate) struct Taken<W: Worker> {
    /// `None` if the thread has exited. After a failure the request stays pending.
    pub(crate) result: Option<Result<W::Ready, W::Failure>>,
    pub(crate) waited: bool,
}

impl<W: Worker> Handoff<W> {
    pub(crate) fn start(worker: W) -> io::Result<Self> {
        let handoff = Self::on_demand(worker);
        let mut state = lock(&handoff.shared.locked);
        state.is_required = true;
        state.is_running = true;
        state.idle = false;
        drop(state);
        let thread = HandoffState::spawn(&handoff.shared)?;
        lock(&handoff.shared.locked).thread = Some(thread);
        Ok(handoff)
    }

    /// The first work starts the thread.
    pub(crate) fn on_demand(worker: W) -> Self {
        let state = LockedState {
            worker: Some(worker),
            thread: None,
            is_running: false,
            is_required: false,
            requested: None,
            result: None,
            released: VecDeque::new(),
            new_spare_limit: None,
            backoff: None,
            idle: true,
            closing: false,
            exited: false,
        };
        let shared = Arc::new(HandoffState {
            locked: Mutex::new(state),
            work: Condvar::new(),
            done: Condvar::new(),
            starter: Starter::current(),
        });
        Self { shared }
    }

    /// Tells the thread about new work, or starts one. Returns false if that fails.
    fn wake(&self, mut state: MutexGuard<'_, LockedState<W>>) -> bool {
        if state.is_running {
            self.shared.work.notify_one();
            return true;
        }
        state.is_running = true;
        state.idle = false;
        let ended = state.thread.take();
        drop(state);
        if let Some(ended) = ended {
            // That thread has left the worker, so it has not panicked.
            let _ = ended.join();
        }

        let thread = HandoffState::spawn(&self.shared).ok();
        let is_started = thread.is_some();
        let mut state = lock(&self.shared.locked);
        state.thread = thread;
        if !is_started {
            state.is_running = false;
            state.idle = true;
        }
        is_started
    }

    /// Tells the thread about new work, or starts one. If that fails, does the work on this thread.
    fn wake_or_run(&self, state: MutexGuard<'_, LockedState<W>>) {
        let has_thread = self.wake(state);
        if !has_thread {
            self.shared.run(Runner::Caller);
        }
    }

    /// Starts the work for which there was no thread. It may block.
    pub(crate) fn resume(&self) {
        let state = lock(&self.shared.locked);
        if !state.is_running && !state.is_idle() {
            self.wake_or_run(state);
        }
    }

    /// Stores a segment that is already preallocated.
    pub(crate) fn put(&self, ready: W::Ready) {
        lock(&self.shared.locked).result = Some(Ok(ready));
    }

    pub(crate) fn request(&self, id: u64) {
        let mut state = lock(&self.shared.locked);
        assert!(
            state.requested.is_none() && state.result.is_none(),
            "segments are preallocated one at a time"
        );
        state.requested = Some(id);
        self.wake(state);
    }

    pub(crate) fn release(&self, ids: impl IntoIterator<Item = u64>) {
        let mut state = lock(&self.shared.locked);
        state.released.extend(ids);
        if !state.released.is_empty() {
            self.wake(state);
        }
    }

    /// Takes effect before any later release.
    pub(crate) fn set_spare_limit(&self, spares: usize) {
        let mut state = lock(&self.shared.locked);
        state.new_spare_limit = Some(spares);
        self.wake(state);
    }

    /// Inspects the next segment, if it can be taken without waiting.
    pub(crate) fn peek<T>(&self, inspect: impl FnOnce(&mut W::Ready) -> T) -> Option<T> {
        let mut state = lock(&self.shared.locked);
        match &mut state.result {
            Some(Ok(ready)) => Some(inspect(ready)),
            Some(Err(_)) | None => None,
        }
    }

    /// Takes the requested segment. Waits if it is not ready, and for a new attempt if the last one failed.
    pub(crate) fn take(&self) -> Taken<W> {
        let mut state = lock(&self.shared.locked);
        assert!(
            state.requested.is_some() || state.result.is_some(),
            "a segment is requested before it is taken"
        );
        let waited = !matches!(state.result, Some(Ok(_)));
        if waited {
            // An earlier failure is discarded, and the next attempt begins without its delay.
            state.result = None;
            state.backoff = None;
            self.wake_or_run(state);
            state = lock(&self.shared.locked);
            while state.result.is_none() && !state.exited {
                state = wait(&self.shared.done, state);
            }
        }
        Taken { result: state.result.take(), waited }
    }

    /// Whether [`Handoff::await_idle`] would return at once.
    pub(crate) fn is_idle(&self) -> bool {
        let state = lock(&self.shared.locked);
        state.exited || state.is_idle()
    }

    /// Waits until the requested segment is ready or has failed, released segments are retired, and surplus files are
    /// removed.
    pub(crate) fn await_idle(&self) {
        self.resume();
        let mut state = lock(&self.shared.locked);
        while !(state.exited || state.is_idle()) {
            state = wait(&self.shared.done, state);
        }
    }
}

impl<W: Worker> LockedState<W> {
    fn is_idle(&self) -> bool {
        let backing_off = self.requested.is_some() && self.backoff.is_some();
        self.idle
            && self.released.is_empty()
            && self.new_spare_limit.is_none()
            && (self.requested.is_none() || backing_off)
    }
}

impl<W: Worker> Drop for Handoff<W> {
    fn drop(&mut self) {
        lock(&self.shared.locked).closing = true;
        self.shared.work.notify_one();
        let thread = lock(&self.shared.locked).thread.take();
        if let Some(thread) = thread {
            // A panic was already reported by its thread.
            let _ = thread.join();
        }
        // Released segments may be left if no thread could start.
        let has_worker = lock(&self.shared.locked).worker.is_some();
        if has_worker {
            self.shared.run(Runner::Caller);
        }
    }
}

/// Holds the worker while a thread runs. If it is dropped with the worker, also by a panic, it reports the exit, so that
/// the appending thread does not wait forever.
struct Running<'a, W: Worker> {
    shared: &'a HandoffState<W>,
    worker: Option<W>,
    may_have_surplus: bool,
}

impl<W: Worker> Drop for Running<'_, W> {
    fn drop(&mut self) {
        if self.worker.take().is_some() {
            lock(&self.shared.locked).exited = true;
            self.shared.done.notify_one();
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    Thread,
    /// The appending thread, which does not wait for a retry.
    Caller,
}

enum Job {
    SetSpareLimit(usize),
    Release(u64),
    Preallocate(u64),
    RemoveSurplus,
}

impl<W: Worker> HandoffState<W> {
    fn spawn(shared: &Arc<Self>) -> io::Result<JoinHandle<()>> {
        let for_thread = Arc::clone(shared);
        shared.starter.spawn(Kind::Log, move || for_thread.run(Runner::Thread))
    }

    /// Takes the worker and runs jobs, until `next_job` has no more.
    fn run(&self, runner: Runner) {
        let worker = lock(&self.locked).worker.take();
        let mut running = Running { shared: self, worker, may_have_surplus: true };
        let mut next_backoff = INITIAL_BACKOFF;
        while let Some(job) = self.next_job(&mut running, runner) {
            let worker = running.worker.as_mut().expect("one thread runs at a time");
            // Any job but a removal may leave a surplus file.
            running.may_have_surplus = true;
            match job {
                Job::SetSpareLimit(spares) => worker.set_spare_limit(spares),
                Job::Release(id) => {
                    worker.release(id);
                    // Retries now, because the released file can be reused.
                    lock(&self.locked).backoff = None;
                }
                Job::Preallocate(id) => {
                    let result = worker.preallocate(id);
                    let mut state = lock(&self.locked);
                    if result.is_err() && !state.released.is_empty() {
                        // The failure is outdated: the next attempt can reuse a file that was released meanwhile.
                        continue;
                    }
                    if result.is_ok() {
                        state.requested = None;
                        next_backoff = INITIAL_BACKOFF;
                    } else {
                        state.backoff = Some(next_backoff);
                        next_backoff = (next_backoff * 2).min(MAX_BACKOFF);
                    }
                    state.result = Some(result);
                    self.done.notify_one();
                }
                Job::RemoveSurplus => running.may_have_surplus = worker.remove_surplus(),
            }
        }
    }

    /// Waits for work. Returns `None` when the log is closing and all released segments are retired, and after
    /// leaving the worker for a later thread.
    fn next_job(&self, running: &mut Running<'_, W>, runner: Runner) -> Option<Job> {
        let mut state = lock(&self.locked);
        loop {
            // The limit decides what a release does, and a released file can serve the preallocation. Hence this order.
            if let Some(spares) = state.new_spare_limit.take() {
                return Some(Job::SetSpareLimit(spares));
            }
            if let Some(id) = state.released.pop_front() {
                return Some(Job::Release(id));
            }
            if state.closing {
                return None;
            }
            if let Some(id) = state.requested
                && state.backoff.is_none()
            {
                return Some(Job::Preallocate(id));
            }
            if running.may_have_surplus {
                return Some(Job::RemoveSurplus);
            }

            // There is nothing to do now.
            state.idle = true;
            self.done.notify_one();
            let retry_after = if state.requested.is_some() { state.backoff } else { None };
            let stays = runner == Runner::Thread && (state.is_required || retry_after.is_some());
            if !stays {
                state.worker = running.worker.take();
                state.is_running = false;
                return None;
            }
            state = self.wait_for_work(state, retry_after);
            state.idle = false;
        }
    }

    /// Also returns when a retry is due, and then ends the backoff.
    fn wait_for_work<'a>(
        &self,
        state: MutexGuard<'a, LockedState<W>>,
        retry_after: Option<Duration>,
    ) -> MutexGuard<'a, LockedState<W>> {
        let Some(delay) = retry_after else { return wait(&self.work, state) };
        let (mut state, timed_out) = wait_timeout(&self.work, state, delay);
        if timed_out {
            state.backoff = None;
        }
        state
    }
}
