//! Runs the jobs of calls on a shared pool, a limited number at a time. Further jobs wait, and their connections take
//! turns. The job of a call that ends leaves the queue at once.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use base::threads::{JobQueue, Pool, lock};
use net::front::grpc::CallId;

/// Stands for a connection in the jobs that belong to no call.
const NO_CONNECTION: u64 = u64::MAX;

type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct CallQueue {
    state: Arc<Mutex<State>>,
    /// Each turn runs the job that is next when the turn starts.
    turns: JobQueue,
}

#[derive(Default)]
struct State {
    queue: FairQueue<Job>,
    is_closed: bool,
}

impl CallQueue {
    pub(crate) fn new(pool: &'static Pool, max_running: usize) -> CallQueue {
        CallQueue { state: Arc::default(), turns: JobQueue::new(pool, max_running) }
    }

    /// Queues `job`. A call has at most one job in the queue.
    pub(crate) fn run(&self, call: Option<CallId>, job: impl FnOnce() + Send + 'static) {
        let (job, mut state) = (Box::new(job), lock(&self.state));
        if state.is_closed {
            return;
        }
        state.queue.push(call.map(CallId::to_bits), job);
        // A canceled job leaves its turn behind.
        if self.turns.waiting() < state.queue.jobs.len() {
            drop(state);
            let state = Arc::clone(&self.state);
            self.turns.run(move || {
                let job = lock(&state).queue.pop();
                job.into_iter().for_each(|job| job());
            });
        }
    }

    /// Whether a job would start at once.
    pub(crate) fn has_idle_thread(&self) -> bool {
        !self.turns.is_busy()
    }

    /// The call has ended: drops its job, unless that has started.
    pub(crate) fn cancel(&self, call: CallId) {
        let mut state = lock(&self.state);
        let _dropped_after_unlocking = state.queue.remove(call.to_bits());
        drop(state);
    }

    /// The number of jobs that have not started.
    pub(crate) fn waiting(&self) -> usize {
        lock(&self.state).queue.jobs.len()
    }

    #[cfg(test)]
    pub(crate) fn contains(&self, call: CallId) -> bool {
        lock(&self.state).queue.by_call.contains_key(&call.to_bits())
    }

    /// Drops the waiting jobs, and all later ones.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        let _dropped_after_unlocking = std::mem::take(&mut state.queue);
        drop(state);
    }

    /// Like `close`, and waits for the running jobs.
    pub(crate) fn join(&self) {
        self.close();
        self.turns.join();
    }
}

/// First in, first out for each connection, and round-robin between connections.
struct FairQueue<T> {
    /// By connection and number of arrival, each with its call.
    jobs: BTreeMap<(u64, u64), (Option<u128>, T)>,
    by_call: HashMap<u128, (u64, u64)>,
    arrivals: u64,
    next_connection: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue { jobs: BTreeMap::new(), by_call: HashMap::new(), arrivals: 0, next_connection: 0 }
    }
}

impl<T> FairQueue<T> {
    fn push(&mut self, call: Option<u128>, job: T) {
        self.arrivals += 1;
        // The upper half of an id names its loop and connection.
        let key = (call.map_or(NO_CONNECTION, |call| (call >> 64) as u64), self.arrivals);
        self.by_call.extend(call.map(|call| (call, key)));
        self.jobs.insert(key, (call, job));
    }

    fn pop(&mut self) -> Option<T> {
        let (&key, _) = self.jobs.range((self.next_connection, 0)..).chain(&self.jobs).next()?;
        self.next_connection = key.0.wrapping_add(1);
        let (call, job) = self.jobs.remove(&key)?;
        if let Some(call) = call {
            self.by_call.remove(&call);
        }
        Some(job)
    }

    fn remove(&mut self, call: u128) -> Option<T> {
        self.jobs.remove(&self.by_call.remove(&call)?).map(|(_, job)| job)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{RwLock, mpsc};

    use super::*;

    #[test]
    fn connections_take_turns_and_ended_calls_leave() {
        let mut queue = FairQueue::default();
        for (connection, call) in [(1, 13), (1, 12), (1, 11), (1, 10), (2, 20), (2, 21)] {
            queue.push(Some(connection << 64 | call), call);
        }
        queue.push(None, 99);
        assert_eq!(queue.remove(1 << 64 | 12), Some(12));
        assert_eq!(std::iter::from_fn(|| queue.pop()).collect::<Vec<_>>(), [13, 20, 99, 11, 21, 10]);
        assert!(queue.by_call.is_empty());
    }

    #[test]
    fn jobs_beyond_the_bound_wait() {
        const MAX_THREADS: usize = 4;
        let (threads, device) = (CallQueue::new(base::threads::io(), MAX_THREADS), Arc::new(RwLock::new(())));
        let (stalled, (start, started)) = (device.write().unwrap(), mpsc::channel());
        for _ in 0..MAX_THREADS + 5 {
            let (device, start) = (Arc::clone(&device), start.clone());
            threads.run(None, move || {
                start.send(()).unwrap();
                drop(device.read());
            });
        }
        started.iter().take(MAX_THREADS).for_each(drop);
        assert_eq!(threads.waiting(), 5);
        assert!(!threads.has_idle_thread());
        drop(stalled);
        started.iter().take(5).for_each(drop);
        threads.join();
    }
}
