//! Jobs on a shared pool, with a bound for each user.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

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
}
