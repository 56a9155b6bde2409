//! A small thread pool for password hashes.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// A job is rejected if its estimated wait exceeds this, because its caller would time out first.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The maximum queue length, even if jobs are fast.
const MAX_WAITING: usize = 16 << 10;

type Job = Box<dyn FnOnce() + Send>;

/// Threads are started on demand.
pub(super) struct ThreadPool {
    queue: Arc<Queue>,
    max: usize,
}

#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    wakeup: Condvar,
    /// How long the last job took, in microseconds.
    took: AtomicU64,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Job>,
    threads: Vec<thread::JoinHandle<()>>,
    idle: usize,
    closed: bool,
}

impl ThreadPool {
    pub(super) fn new(max: usize) -> ThreadPool {
        ThreadPool { queue: Arc::default(), max }
    }

    pub(super) fn max_threads(&self) -> usize {
        self.max
    }

    /// Queues `job`. Returns false immediately if the queue is full.
    pub(super) fn run(&self, job: impl FnOnce() + Send + 'static) -> bool {
        let mut state = self.queue.state.lock().unwrap_or_else(PoisonError::into_inner);
        let took = Duration::from_micros(self.queue.took.load(Ordering::Relaxed));
        let before = state.jobs.len();
        if before >= MAX_WAITING || took * (before / self.max) as u32 > MAX_WAIT {
            return false;
        }
        if state.idle <= before && state.threads.len() < self.max {
            let queue = Arc::clone(&self.queue);
            let spawned = thread::Builder::new().name("graven-password".into()).spawn(move || queue.work());
            match spawned {
                Ok(thread) => state.threads.push(thread),
                Err(error) if state.threads.is_empty() => {
                    tracing::error!(%error, "no thread to check passwords on");
                    return false;
                }
                Err(_) => {}
            }
        }
        state.jobs.push_back(Box::new(job));
        drop(state);
        self.queue.wakeup.notify_one();
        true
    }

    /// Stops the threads and waits for them. A job must not call this.
    pub(super) fn join(&self) {
        // A thread has already reported its panic.
        self.close().into_iter().for_each(|thread| _ = thread.join());
    }

    fn close(&self) -> Vec<thread::JoinHandle<()>> {
        let mut state = self.queue.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.closed = true;
        let (jobs, threads) = (std::mem::take(&mut state.jobs), std::mem::take(&mut state.threads));
        drop(state);
        drop(jobs);
        self.queue.wakeup.notify_all();
        threads
    }
}

impl Queue {
    fn work(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        while !state.closed {
            let Some(job) = state.jobs.pop_front() else {
                state.idle += 1;
                state = self.wakeup.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle -= 1;
                continue;
            };
            drop(state);
            let started = Instant::now();
            job();
            self.took.store(started.elapsed().as_micros() as u64, Ordering::Relaxed);
            state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// Stops the threads without joining them, because a job may own this pool.
impl Drop for ThreadPool {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_full_queue_rejects_immediately() {
        let threads = ThreadPool::new(1);
        let (open, gate) = mpsc::channel::<()>();
        let (sender, done) = mpsc::channel();
        assert!(threads.run(move || gate.recv().unwrap()));
        let jobs = (0..=MAX_WAITING + 1).map(|number| {
            let sender = sender.clone();
            threads.run(move || sender.send(number).unwrap())
        });
        let taken = jobs.take_while(|taken| *taken).count();
        assert!((MAX_WAITING - 1..=MAX_WAITING + 1).contains(&taken), "{taken}");
        open.send(()).unwrap();
        assert!(done.iter().take(taken).eq(0..taken), "in order, every one");
    }
}
