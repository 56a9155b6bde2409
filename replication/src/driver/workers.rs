//! The threads of the pool. The timer thread starts one when `queue/handoff.rs` asks for it, and ends those that have
//! stayed idle.

use std::sync::Arc;
use std::time::Duration;

use super::pool::Pool;
use super::spawn;
use crate::error::Error;
use crate::state_machine::ReplicatedState;
use crate::sync::JoinHandle;

/// A worker ends if it is idle from one check to the next.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The workers that one request to a member with peers can need at once, so that it never waits for a new thread.
pub(super) const MIN_WORKERS_WITH_PEERS: usize = 3;

#[derive(Default)]
pub(super) struct Workers {
    running: Vec<Worker>,
    /// Told to exit at the last check.
    ending: Vec<Worker>,
    next_id: usize,
    /// Counts from the start of the pool.
    next_check: Duration,
}

struct Worker {
    /// Never reused, unlike the number in the thread's name.
    id: usize,
    number: usize,
    thread: JoinHandle<()>,
}

impl Workers {
    /// Fails only if the first worker cannot start. Later failures are retried after the next check.
    pub(super) fn start_requested<S: ReplicatedState>(&mut self, pool: &Arc<Pool<S>>) -> Result<(), Error> {
        for _ in 0..pool.queue.take_requested_workers() {
            let is_free = |number: &usize| self.running.iter().all(|worker| worker.number != *number);
            let number = (0..self.running.len()).find(is_free).unwrap_or(self.running.len());
            let (id, own_pool) = (self.next_id, Arc::clone(pool));
            self.next_id += 1;
            match spawn(format!("replication-{number}"), move || own_pool.work(id)) {
                Ok(thread) => self.running.push(Worker { id, number, thread }),
                Err(error) if id == 0 => return Err(error),
                Err(error) => {
                    match self.running.len() {
                        0 => tracing::error!(%error, "writes wait until a worker can start"),
                        workers => tracing::warn!(%error, workers, "going on without another worker"),
                    }
                    pool.queue.worker_not_started().send();
                }
            }
        }
        Ok(())
    }

    /// Call it at each tick.
    pub(super) fn end_idle<S: ReplicatedState>(&mut self, pool: &Pool<S>, min_count: usize) {
        if pool.elapsed() < self.next_check {
            return;
        }
        self.next_check = pool.elapsed() + CHECK_INTERVAL;
        join(&mut self.ending);
        let ids = pool.queue.end_idle_workers(min_count);
        self.ending.extend(self.running.extract_if(.., |worker| ids.contains(&worker.id)));
    }

    /// Call it after the queue has ended.
    pub(super) fn join_all(&mut self) {
        join(&mut self.running);
        join(&mut self.ending);
    }
}

fn join(workers: &mut Vec<Worker>) {
    // A worker has already reported its panic.
    workers.drain(..).for_each(|worker| _ = worker.thread.join());
}
