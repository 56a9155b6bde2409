//! Bounds the password hashes and signatures that run, and those that wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::threads::JobQueue;

/// A job is rejected if its estimated wait exceeds this, because its caller would time out first.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The maximum queue length, even if jobs are fast.
const MAX_WAITING: usize = 16 << 10;

/// A flood of logins must leave threads of the shared pool for its other users.
const MAX_RUNNING: usize = 16;

pub(super) struct PasswordQueue {
    jobs: JobQueue,
    max_running: usize,
    /// How long the last job took.
    took_us: Arc<AtomicU64>,
}

impl PasswordQueue {
    pub(super) fn new(cores: usize) -> PasswordQueue {
        let max_running = cores.min(MAX_RUNNING);
        PasswordQueue {
            jobs: JobQueue::new(base::threads::io(), max_running),
            max_running,
            took_us: Arc::default(),
        }
    }

    pub(super) fn max_threads(&self) -> usize {
        self.max_running
    }

    /// Queues `job`, and skips it if `is_abandoned` in its turn. Returns false immediately if the queue is full.
    pub(super) fn run(
        &self,
        is_abandoned: impl FnOnce() -> bool + Send + 'static,
        job: impl FnOnce() + Send + 'static,
    ) -> bool {
        let (before, took_us) = (self.jobs.waiting(), Arc::clone(&self.took_us));
        let took = Duration::from_micros(took_us.load(Ordering::Relaxed));
        if before >= MAX_WAITING || took * (before / self.max_running) as u32 > MAX_WAIT {
            return false;
        }
        self.jobs.run(move || {
            // A skipped job says nothing about the time that the others take.
            if is_abandoned() {
                return;
            }
            let started = Instant::now();
            job();
            took_us.store(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        });
        true
    }

    /// Drops the waiting jobs, and waits for the running ones.
    pub(super) fn join(&self) {
        self.jobs.clear();
        self.jobs.join();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_full_queue_rejects_immediately() {
        let threads = PasswordQueue::new(1);
        let (open, gate) = mpsc::channel::<()>();
        let (sender, done) = mpsc::channel();
        assert!(threads.run(|| false, move || gate.recv().unwrap()));
        let jobs = (0..=MAX_WAITING + 1).map(|number| {
            let sender = sender.clone();
            threads.run(|| false, move || sender.send(number).unwrap())
        });
        let taken = jobs.take_while(|taken| *taken).count();
        assert!((MAX_WAITING - 1..=MAX_WAITING + 1).contains(&taken), "{taken}");
        open.send(()).unwrap();
        assert!(done.iter().take(taken).eq(0..taken), "in order, every one");
    }
}
