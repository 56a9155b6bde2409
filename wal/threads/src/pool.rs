//! Threads of one kind whose number follows their work.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use std::{io, mem};

use crate::Kind;
use crate::sync::{self, Condvar, JoinHandle, Mutex, MutexGuard};

/// After a failed start, a pool tries no further thread for this long, unless a job would have none.
const START_BACKOFF: Duration = Duration::from_millis(10);

type Job = Box<dyn FnOnce() + Send>;

/// Starts jobs in the order of their arrival. After it is dropped, its threads finish the queued jobs and end.
pub struct Pool(Arc<Shared>);

struct Shared {
    kind: Kind,
    max_threads: usize,
    state: Mutex<State>,
    /// `threads` or `starting` has fallen.
    has_changed: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    /// The threads that take jobs, with those that are being started.
    threads: usize,
    /// The starts whose result is not yet known. The lock is not held during a start.
    starting: usize,
    /// Set if the last start has failed.
    retry_at: Option<Instant>,
    required: usize,
    /// The last one is woken first, so that the others reach their timeout under a light load.
    sleeping: Vec<Arc<Condvar>>,
    handles: Vec<JoinHandle<()>>,
    is_closed: bool,
    /// The last [`Hold`] is gone, so the present threads end without a timeout.
    is_released: bool,
}

impl Pool {
    /// Starts no thread yet. With `max_threads` of 1, jobs run one after another.
    pub fn new(kind: Kind, max_threads: usize) -> Pool {
        let max_threads = max_threads.max(1);
        Pool(Arc::new(Shared { kind, max_threads, state: Mutex::default(), has_changed: Condvar::new() }))
    }

    /// Makes at least `count` threads required: they start now, and stay.
    pub fn keep(&self, count: usize) -> io::Result<()> {
        let mut state = self.0.state();
        state.required = state.required.max(count.min(self.0.max_threads));
        loop {
            if state.starting > 0 {
                state = wait(&self.0.has_changed, state);
            } else if state.threads < state.required && !state.is_closed {
                self.start_thread(state, None)?;
                state = self.0.state();
            } else {
                return Ok(());
            }
        }
    }

    /// Queues `job`. If the pool has no thread and none can start, the caller runs it; [`Pool::keep`] prevents that. After
    /// [`Pool::join`] it is dropped.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        self.push(Box::new(job));
    }

    fn push(&self, job: Job) {
        let mut state = self.0.state();
        if state.is_closed {
            return;
        }
        state.queue.push_back(job);
        if let Some(thread) = state.sleeping.pop() {
            drop(state);
            thread.notify_one();
        } else if state.threads == 0 || self.may_grow(&state) {
            // After a failure, the job waits for another thread.
            let _ = self.start_thread(state, None);
        }
    }

    /// Drops `job` and returns false, unless a thread can start it now.
    pub fn try_run(&self, job: impl FnOnce() + Send + 'static) -> bool {
        let mut state = self.0.state();
        let Some(thread) = state.sleeping.pop() else {
            let may_start = !state.is_closed && self.may_grow(&state);
            return may_start && self.start_thread(state, Some(Box::new(job))).is_ok();
        };
        state.queue.push_back(Box::new(job));
        drop(state);
        thread.notify_one();
        true
    }

    /// Whether a job has not got its thread yet.
    pub fn has_waiting_jobs(&self) -> bool {
        !self.0.state().queue.is_empty()
    }

    /// Makes one more thread of a shared pool required, while the result lives.
    pub fn hold(&self) -> io::Result<Hold> {
        let hold = Hold(Arc::clone(&self.0));
        self.0.state().required += 1;
        self.keep(0).map(|()| hold)
    }

    fn may_grow(&self, state: &State) -> bool {
        state.threads < self.0.max_threads && state.retry_at.is_none_or(|at| sync::now() >= at)
    }

    fn start_thread(&self, mut state: MutexGuard<'_, State>, first: Option<Job>) -> io::Result<()> {
        state.threads += 1;
        state.starting += 1;
        drop(state);
        let shared = Arc::clone(&self.0);
        let started = sync::spawn(self.0.kind, move || {
            first.map(|job| catch_unwind(AssertUnwindSafe(job)));
            shared.work();
        });
        let mut state = self.0.state();
        let result = started.map(|handle| state.handles.push(handle));
        state.retry_at = result.is_err().then(|| sync::now() + START_BACKOFF);
        if result.is_err() {
            while state.threads == 1 && !state.queue.is_empty() {
                state = self.0.run_next(state);
            }
            state.threads -= 1;
        }
        state.starting -= 1;
        self.0.has_changed.notify_all();
        result
    }

    /// Undoes [`Pool::keep`] for the threads beyond `count`. They end when they are idle.
    pub fn keep_at_most(&self, count: usize) {
        let mut state = self.0.state();
        if state.required > count {
            state.required = count;
            state.sleeping.iter().for_each(|thread| thread.notify_one());
        }
    }

    /// Waits for the queued jobs, and for the end of the threads. A job of this pool must not call it.
    pub fn join(&self) {
        let mut state = self.close();
        while state.threads + state.starting > 0 {
            state = wait(&self.0.has_changed, state);
        }
        let handles = mem::take(&mut state.handles);
        drop(state);
        handles.into_iter().for_each(|handle| _ = handle.join());
    }

    fn close(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.state();
        state.is_closed = true;
        state.sleeping.drain(..).for_each(|thread| thread.notify_one());
        state
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        drop(self.close());
    }
}

/// A required thread of a shared pool. A member inside another program leaves no thread behind.
pub struct Hold(Arc<Shared>);

impl Drop for Hold {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.required -= 1;
        state.is_released = state.required == 0 && state.threads > 0;
        state.sleeping.iter().for_each(|thread| thread.notify_one());
    }
}

fn wait<'a>(condvar: &Condvar, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
    condvar.wait(state).unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run_next(&self, mut state: MutexGuard<'_, State>) -> MutexGuard<'_, State> {
        let job = state.queue.pop_front();
        drop(state);
        // The panic is already reported, and later jobs still need this thread.
        job.map(|job| catch_unwind(AssertUnwindSafe(job)));
        self.state()
    }

    fn work(&self) {
        let wake = Arc::new(Condvar::new());
        let mut state = self.state();
        let mut is_idle = false;
        loop {
            if !state.queue.is_empty() {
                state = self.run_next(state);
                is_idle = false;
                continue;
            }
            let is_extra = state.threads > state.required;
            is_idle |= state.is_released && state.required == 0;
            // A start may still fail, and leave this thread as the required one.
            if state.is_closed || is_idle && is_extra && state.starting == 0 {
                break;
            }
            state.sleeping.push(Arc::clone(&wake));
            (state, is_idle) =
                if is_extra { sync::wait_until_idle(&wake, state) } else { (wait(&wake, state), false) };
            state.sleeping.retain(|other| !Arc::ptr_eq(other, &wake));
        }
        state.threads -= 1;
        state.is_released &= state.threads > 0;
        if !state.is_closed {
            // A thread's stack is freed only once its handle is gone.
            state.handles.retain(|handle| handle.thread().id() != sync::current().id());
        }
        self.has_changed.notify_all();
    }
}
