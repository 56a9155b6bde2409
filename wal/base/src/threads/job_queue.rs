//! Jobs on a shared pool: a bound for each user, and results that asynchronous tasks await.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use crate::threads::lock;
use crate::threads::pool::Pool;

/// Starts jobs in the order of their arrival, a limited number at a time. It has no thread of its own.
#[derive(Clone)]
pub struct JobQueue(Arc<QueueState>);

struct QueueState {
    pool: &'static Pool,
    max_running: usize,
    state: Mutex<LockedState>,
    is_idle: Condvar,
}

#[derive(Default)]
struct LockedState {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    /// How many calls of `work` the pool is running or has queued.
    running: usize,
    is_closed: bool,
}

impl JobQueue {
    /// With `max_running` of 1, jobs run one after another.
    pub fn new(pool: &'static Pool, max_running: usize) -> JobQueue {
        JobQueue(Arc::new(QueueState { pool, max_running, state: Mutex::default(), is_idle: Condvar::new() }))
    }

    /// As [`Pool::run`].
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        let mut state = self.state();
        if state.is_closed {
            return;
        }
        state.jobs.push_back(Box::new(job));
        if state.running < self.0.max_running {
            state.running += 1;
            drop(state);
            self.schedule();
        }
    }

    /// The number of jobs that have not started.
    pub fn waiting(&self) -> usize {
        self.state().jobs.len()
    }

    /// Whether a new job would wait for another one of this queue.
    pub fn is_busy(&self) -> bool {
        self.state().running == self.0.max_running
    }

    /// Drops the jobs that have not started.
    pub fn clear(&self) {
        // The jobs are dropped after the lock is released.
        let jobs = std::mem::take(&mut self.state().jobs);
        drop(jobs);
    }

    /// Waits until no job is left.
    pub fn wait(&self) {
        drop(self.0.is_idle.wait_while(self.state(), |state| state.running > 0));
    }

    /// Waits for the queued jobs. Later ones are dropped.
    pub fn join(&self) {
        self.state().is_closed = true;
        self.wait();
    }

    fn state(&self) -> MutexGuard<'_, LockedState> {
        lock(&self.0.state)
    }

    fn schedule(&self) {
        let queue = self.clone();
        self.0.pool.run(move || queue.work());
    }

    fn work(&self) {
        let mut state = self.state();
        while let Some(job) = state.jobs.pop_front() {
            drop(state);
            // The panic is already reported.
            let _ = catch_unwind(AssertUnwindSafe(job));
            state = self.state();
            // The users of a pool that lacks threads take turns.
            if !state.jobs.is_empty() && self.0.pool.has_waiting_jobs() {
                drop(state);
                self.schedule();
                return;
            }
        }
        state.running -= 1;
        if state.running == 0 {
            self.0.is_idle.notify_all();
        }
    }
}

/// A job whose result an asynchronous task awaits.
///
/// The result of a job, or `None` if the job panicked or its pool was closed. If this is dropped before the job starts, the
/// job does not run.
#[must_use]
pub struct Call<T>(Arc<Mutex<ResultCell<T>>>);

struct ResultCell<T> {
    /// Set when the job has ended or was dropped.
    result: Option<Option<T>>,
    waker: Option<Waker>,
}

/// Completes the call when it is dropped, so also if the job panics or never runs.
struct Completion<T> {
    cell: Weak<Mutex<ResultCell<T>>>,
    result: Option<T>,
}

impl Pool {
    /// As [`Pool::run`], for a job with a result.
    pub fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Call<T> {
        let cell = Arc::new(Mutex::new(ResultCell { result: None, waker: None }));
        let completion = Completion { cell: Arc::downgrade(&cell), result: None };
        self.run(move || completion.run(job));
        Call(cell)
    }
}

impl<T> Completion<T> {
    fn run(mut self, job: impl FnOnce() -> T) {
        let is_awaited = self.cell.strong_count() > 0;
        if is_awaited {
            self.result = Some(job());
        }
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        let Some(cell) = self.cell.upgrade() else { return };
        let mut cell = lock(&cell);
        cell.result = Some(self.result.take());
        let waker = cell.waker.take();
        drop(cell);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Future for Call<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut cell = lock(&self.0);
        cell.waker = Some(context.waker().clone());
        cell.result.take().map_or(Poll::Pending, Poll::Ready)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::threads::Kind;

    #[test]
    fn queues_take_turns_on_one_thread_and_drop_jobs_after_joining() {
        let pool: &Pool = Box::leak(Box::new(Pool::new(Kind::Job, 1)));
        let queues = [JobQueue::new(pool, 1), JobQueue::new(pool, 1)];
        let (release, held) = channel::<()>();
        let (ran, runs) = channel();
        let run = |number: usize| {
            let ran = ran.clone();
            queues[number / 10].run(move || ran.send(number).unwrap());
        };
        pool.run(move || _ = held.recv());
        [0, 1, 2, 10, 11].into_iter().for_each(run);
        drop(release);
        queues.iter().for_each(JobQueue::join);
        run(3);
        pool.join();
        assert_eq!(runs.try_iter().collect::<Vec<_>>(), [0, 10, 1, 11, 2]);
    }

    fn poll<T>(call: &mut Call<T>) -> Poll<Option<T>> {
        Pin::new(call).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_call_ends_with_its_job_and_a_dropped_one_does_not_run() {
        let pool = Pool::new(Kind::Job, 1);
        let (release, held) = channel();
        let (ran, runs) = channel();
        let mut first = pool.call(move || held.recv().unwrap());
        drop(pool.call(move || ran.send(())));
        let mut panicking = pool.call(|| panic!("expected"));
        let mut last = pool.call(|| 2);
        assert_eq!(poll(&mut first), Poll::Pending);
        release.send(1).unwrap();
        pool.join();
        let results = [&mut first, &mut panicking, &mut last, &mut pool.call(|| 3)].map(poll);
        assert_eq!(results, [Some(1), None, Some(2), None].map(Poll::Ready));
        assert!(runs.recv().is_err());
    }
}
