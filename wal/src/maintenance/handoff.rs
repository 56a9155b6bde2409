//! The handoff between the appending thread and the maintenance thread: one shared state under one lock.
//!
//! The appending thread requests one segment at a time and takes it when needed. It queues released segments and never
//! waits for them. A failed preallocation is retried with exponential backoff, and immediately when a segment is
//! released (its file can be reused) or the appending thread needs it.
//!
//! This module uses no files, and only the primitives of `sync`, so that `tests/log/handoff.rs` can compile it against
//! a scheduler that tries thousands of interleavings.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use crate::sync::{Arc, Condvar, JoinHandle, Mutex, lock, spawn, wait, wait_timeout};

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
    shared: Arc<Shared<W::Ready, W::Failure>>,
    thread: Option<JoinHandle<()>>,
}

struct Shared<R, F> {
    state: Mutex<State<R, F>>,
    /// Signals new work.
    work: Condvar,
    /// Signals a finished attempt, or that the thread is idle.
    done: Condvar,
}

struct State<R, F> {
    /// The segment to preallocate, until it is ready.
    requested: Option<u64>,
    /// The result of the last attempt, until it is taken.
    result: Option<Result<R, F>>,
    released: VecDeque<u64>,
    set_spare_limit: Option<usize>,
    /// The delay before the next attempt, after a failure.
    backoff: Option<Duration>,
    /// The thread waits for work.
    idle: bool,
    closing: bool,
    /// The thread has exited.
    exited: bool,
}

pub(crate) struct Taken<W: Worker> {
    /// `None` if the thread has exited. After a failure the request stays pending.
    pub(crate) result: Option<Result<W::Ready, W::Failure>>,
    pub(crate) waited: bool,
}

impl<W: Worker> Handoff<W> {
    pub(crate) fn start(worker: W) -> io::Result<Self> {
        let state = State {
            requested: None,
            result: None,
            released: VecDeque::new(),
            set_spare_limit: None,
            backoff: None,
            idle: false,
            closing: false,
            exited: false,
        };
        let shared =
            Arc::new(Shared { state: Mutex::new(state), work: Condvar::new(), done: Condvar::new() });
        let theirs = ExitGuard(Arc::clone(&shared));
        let thread = spawn("wal-maintenance", move || theirs.0.run(worker))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Stores a segment that is already preallocated.
    pub(crate) fn put(&self, ready: W::Ready) {
        lock(&self.shared.state).result = Some(Ok(ready));
    }

    pub(crate) fn request(&self, id: u64) {
        let mut state = lock(&self.shared.state);
        assert!(
            state.requested.is_none() && state.result.is_none(),
            "segments are preallocated one at a time"
        );
        state.requested = Some(id);
        self.shared.work.notify_one();
    }

    pub(crate) fn release(&self, ids: impl IntoIterator<Item = u64>) {
        let mut state = lock(&self.shared.state);
        state.released.extend(ids);
        if !state.released.is_empty() {
            self.shared.work.notify_one();
        }
    }

    /// Takes effect before any later release.
    pub(crate) fn set_spare_limit(&self, spares: usize) {
        lock(&self.shared.state).set_spare_limit = Some(spares);
        self.shared.work.notify_one();
    }

    /// Whether the next segment can be taken without waiting.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(lock(&self.shared.state).result, Some(Ok(_)))
    }

    /// Takes the requested segment. Waits if it is not ready, and for a new attempt if the last one failed.
    pub(crate) fn take(&self) -> Taken<W> {
        let mut state = lock(&self.shared.state);
        assert!(
            state.requested.is_some() || state.result.is_some(),
            "a segment is requested before it is taken"
        );
        let waited = !matches!(state.result, Some(Ok(_)));
        if waited {
            state.result = None;
            state.backoff = None;
            self.shared.work.notify_one();
            while state.result.is_none() && !state.exited {
                state = wait(&self.shared.done, state);
            }
        }
        Taken { result: state.result.take(), waited }
    }

    /// Waits until the requested segment is ready or has failed, released segments are retired, and surplus files are
    /// removed.
    pub(crate) fn await_idle(&self) {
        let mut state = lock(&self.shared.state);
        while !(state.exited || state.is_idle()) {
            state = wait(&self.shared.done, state);
        }
    }
}

impl<R, F> State<R, F> {
    fn is_idle(&self) -> bool {
        let backing_off = self.requested.is_some() && self.backoff.is_some();
        self.idle
            && self.released.is_empty()
            && self.set_spare_limit.is_none()
            && (self.requested.is_none() || backing_off)
    }
}

impl<W: Worker> Drop for Handoff<W> {
    fn drop(&mut self) {
        lock(&self.shared.state).closing = true;
        self.shared.work.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic was already reported by its thread.
            let _ = thread.join();
        }
    }
}

/// Reports the thread's exit, also by a panic, so that the appending thread does not wait forever.
struct ExitGuard<R, F>(Arc<Shared<R, F>>);

impl<R, F> Drop for ExitGuard<R, F> {
    fn drop(&mut self) {
        lock(&self.0.state).exited = true;
        self.0.done.notify_one();
    }
}

enum Job {
    SetSpareLimit(usize),
    Release(u64),
    Preallocate(u64),
    RemoveSurplus,
}

impl<R, F> Shared<R, F> {
    fn run<W: Worker<Ready = R, Failure = F>>(&self, mut worker: W) {
        let mut next_backoff = INITIAL_BACKOFF;
        let mut remove_surplus = true;
        while let Some(job) = self.next_job(remove_surplus) {
            match job {
                Job::SetSpareLimit(spares) => {
                    worker.set_spare_limit(spares);
                    remove_surplus = true;
                }
                Job::Release(id) => {
                    worker.release(id);
                    remove_surplus = true;
                    // Retries now, because the released file can be reused.
                    lock(&self.state).backoff = None;
                }
                Job::Preallocate(id) => {
                    let result = worker.preallocate(id);
                    remove_surplus = true;
                    let mut state = lock(&self.state);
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
                Job::RemoveSurplus => remove_surplus = worker.remove_surplus(),
            }
        }
    }

    /// Waits for work. Returns `None` when the log is closing and all released segments are retired.
    fn next_job(&self, remove_surplus: bool) -> Option<Job> {
        let mut state = lock(&self.state);
        loop {
            if let Some(spares) = state.set_spare_limit.take() {
                return Some(Job::SetSpareLimit(spares));
            }
            if let Some(id) = state.released.pop_front() {
                return Some(Job::Release(id));
            }
            if state.closing {
                return None;
            }
            match (state.requested, state.backoff) {
                (Some(id), None) => return Some(Job::Preallocate(id)),
                _ if remove_surplus => return Some(Job::RemoveSurplus),
                (requested, backoff) => {
                    state.idle = true;
                    self.done.notify_one();
                    match backoff.filter(|_| requested.is_some()) {
                        Some(time) => {
                            let timed_out;
                            (state, timed_out) = wait_timeout(&self.work, state, time);
                            if timed_out {
                                state.backoff = None;
                            }
                        }
                        None => state = wait(&self.work, state),
                    }
                    state.idle = false;
                }
            }
        }
    }
}
