//! Threads of one kind whose number follows their work.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use std::{io, mem};

use super::sync::{self, Condvar, JoinHandle, Mutex, MutexGuard, Retry, Starter};
use super::{Kind, inherited};

/// After a failed start, a pool tries no further thread for this long, unless a job would have none.
const START_BACKOFF: Duration = Duration::from_millis(10);

type Job = Box<dyn FnOnce() + Send>;

/// Starts jobs in the order of their arrival. After it is dropped, its threads finish the queued jobs and end.
pub struct Pool(Arc<PoolState>);

struct PoolState {
    kind: Kind,
    max_threads: usize,
    starter: Starter,
    state: Mutex<LockedState>,
    /// `threads` or `starting` has fallen.
    has_changed: Condvar,
}

#[derive(Default)]
struct LockedState {
    queue: VecDeque<Job>,
    /// The threads that take jobs, with those that are being started.
    threads: usize,
    /// The starts whose result is not yet known. The lock is not held during a start.
    starting: usize,
    /// Set if the last start has failed.
    retry_at: Option<Instant>,
    /// Set once any start has failed. From then on, `retry_starts` calls it.
    retry: Option<Arc<Retry>>,
    /// How many threads stay without work.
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
        Pool(Arc::new(PoolState {
            kind,
            max_threads,
            starter: Starter::current(),
            state: Mutex::default(),
            has_changed: Condvar::new(),
        }))
    }

    /// Makes at least `count` threads required: they start now, and stay.
    pub fn keep(&self, count: usize) -> io::Result<()> {
        let mut state = self.0.state();
        state.required = state.required.max(count.min(self.0.max_threads));
        loop {
            if state.starting > 0 {
                state = wait(&self.0.has_changed, state);
            } else if state.threads < state.required && !state.is_closed {
                self.0.start_thread(state, None)?;
                state = self.0.state();
            } else {
                return Ok(());
            }
        }
    }

    /// Queues `job`. If the pool has no thread and none can start, the caller runs it; [`Pool::keep`] prevents that. After
    /// [`Pool::join`] it is dropped.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        self.push(Box::new(inherited(job)));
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
        } else if state.threads == 0 || self.0.may_grow(&state) {
            // After a failure, the job waits for another thread, or for `retry_starts`.
            let _ = self.0.start_thread(state, None);
        }
    }

    /// Drops `job` and returns false, unless a thread can start it now.
    pub fn try_run(&self, job: impl FnOnce() + Send + 'static) -> bool {
        let job = inherited(job);
        let mut state = self.0.state();
        if let Some(thread) = state.sleeping.pop() {
            state.queue.push_back(Box::new(job));
            drop(state);
            thread.notify_one();
            return true;
        }
        if state.is_closed || !self.0.may_grow(&state) {
            return false;
        }
        self.0.start_thread(state, Some(Box::new(job))).is_ok()
    }

    /// Whether a job has not got its thread yet.
    pub fn has_waiting_jobs(&self) -> bool {
        !self.0.state().queue.is_empty()
    }

    /// Makes one more thread of a shared pool required, while the result lives.
    pub fn hold(&self) -> io::Result<Hold> {
        // After an error, dropping the hold undoes the count.
        let hold = Hold(Arc::clone(&self.0));
        self.0.state().required += 1;
        self.keep(0)?;
        Ok(hold)
    }

    /// Undoes [`Pool::keep`] for the threads beyond `count`. They end when they are idle.
    pub fn keep_at_most(&self, count: usize) {
        let mut state = self.0.state();
        if state.required > count {
            state.required = count;
            state.notify_sleeping();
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
        for handle in handles {
            let _ = handle.join();
        }
    }

    fn close(&self) -> MutexGuard<'_, LockedState> {
        let mut state = self.0.state();
        state.is_closed = true;
        state.notify_sleeping();
        state.sleeping.clear();
        state
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        drop(self.close());
    }
}

/// A required thread of a shared pool. A member inside another program leaves no thread behind.
pub struct Hold(Arc<PoolState>);

impl Drop for Hold {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.required -= 1;
        state.is_released = state.required == 0 && state.threads > 0;
        state.notify_sleeping();
    }
}

impl LockedState {
    fn notify_sleeping(&self) {
        for thread in &self.sleeping {
            thread.notify_one();
        }
    }
}

fn run_job(job: Job) {
    // The panic is already reported, and later jobs still need this thread.
    let _ = catch_unwind(AssertUnwindSafe(job));
}

fn wait<'a>(condvar: &Condvar, state: MutexGuard<'a, LockedState>) -> MutexGuard<'a, LockedState> {
    condvar.wait(state).unwrap_or_else(PoisonError::into_inner)
}

impl PoolState {
    fn state(&self) -> MutexGuard<'_, LockedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn may_grow(&self, state: &LockedState) -> bool {
        if state.threads >= self.max_threads {
            return false;
        }
        state.retry_at.is_none_or(|retry_at| sync::now() >= retry_at)
    }

    fn start_thread(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, LockedState>,
        first: Option<Job>,
    ) -> io::Result<()> {
        state.threads += 1;
        state.starting += 1;
        drop(state);

        let pool = Arc::clone(self);
        let started = self.starter.spawn(self.kind, move || {
            if let Some(job) = first {
                run_job(job);
            }
            pool.work();
        });

        let mut state = self.state();
        let result = match started {
            Ok(handle) => {
                state.handles.push(handle);
                state.retry_at = None;
                Ok(())
            }
            Err(error) => {
                state.retry_at = Some(sync::now() + START_BACKOFF);
                state.retry.get_or_insert_with(|| self.register_retry());
                // Queued jobs may count on the thread that has failed. If there is no other, the caller runs them.
                while state.threads == 1 && !state.queue.is_empty() {
                    state = self.run_next(state);
                }
                state.threads -= 1;
                Err(error)
            }
        };
        state.starting -= 1;
        self.has_changed.notify_all();
        result
    }

    fn register_retry(self: &Arc<Self>) -> Arc<Retry> {
        let pool = Arc::downgrade(self);
        let retry: Arc<Retry> = Arc::new(move || {
            if let Some(pool) = pool.upgrade() {
                pool.start_for_waiting_jobs();
            }
        });
        sync::register_retry(Arc::downgrade(&retry));
        retry
    }

    /// Starts a thread for each job that has none, until a start fails.
    fn start_for_waiting_jobs(self: &Arc<Self>) {
        // A new thread takes its job only later, so the jobs are counted first.
        let waiting = self.state().queue.len();
        for _ in 0..waiting {
            let state = self.state();
            let needs_thread = !state.queue.is_empty() && state.sleeping.is_empty() && !state.is_closed;
            if !needs_thread || !self.may_grow(&state) {
                return;
            }
            if self.start_thread(state, None).is_err() {
                return;
            }
        }
    }

    fn run_next(&self, mut state: MutexGuard<'_, LockedState>) -> MutexGuard<'_, LockedState> {
        let job = state.queue.pop_front();
        drop(state);
        if let Some(job) = job {
            run_job(job);
        }
        self.state()
    }

    /// The body of each thread.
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

            if state.is_released && state.required == 0 {
                is_idle = true;
            }
            let is_extra = state.threads > state.required;
            // A start may still fail, and leave this thread as the required one.
            let may_end = is_idle && is_extra && state.starting == 0;
            if state.is_closed || may_end {
                break;
            }

            state.sleeping.push(Arc::clone(&wake));
            if is_extra {
                (state, is_idle) = sync::wait_until_idle(&wake, state);
            } else {
                state = wait(&wake, state);
                is_idle = false;
            }
            state.sleeping.retain(|other| !Arc::ptr_eq(other, &wake));
        }

        state.threads -= 1;
        if state.threads == 0 {
            state.is_released = false;
        }
        if !state.is_closed {
            // A thread's stack is freed only once its handle is gone.
            state.handles.retain(|handle| handle.thread().id() != sync::current().id());
        }
        self.has_changed.notify_all();
    }
}
