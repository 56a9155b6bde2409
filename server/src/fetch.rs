//! The threads `graven-fetch`, which wait for the device so that event loops and apply need not.
//!
//! Their number bounds the reads in flight. Further jobs wait, and their connections take turns. A job that reads
//! single pages uses `View::for_random_reads`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use front::grpc::CallId;
use state::maintenance::priority;

const MAX_THREADS: usize = 64;
const STACK_BYTES: usize = 512 << 10;
/// Below the event loops, so that requests for cached keys come first.
const NICENESS: i32 = 5;
/// A fetch thread or a read thread ends after this long without work.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Stands for a connection in the jobs that belong to no call.
const NO_CONNECTION: u64 = u64::MAX;

type Job = Box<dyn FnOnce() + Send>;

/// The threads start on demand, and end when they are idle or this is dropped.
pub(crate) struct FetchThreads(Arc<Shared>);

struct Shared {
    idle_timeout: Duration,
    state: Mutex<State>,
    has_work: Condvar,
}

#[derive(Default)]
struct State {
    queue: FairQueue<Job>,
    threads: Vec<JoinHandle<()>>,
    running: usize,
    /// The calls between [`FetchThreads::suspend`] and their end or [`FetchThreads::resume`].
    suspended: HashSet<u128>,
    is_closed: bool,
}

impl Default for FetchThreads {
    fn default() -> FetchThreads {
        FetchThreads::new(IDLE_TIMEOUT)
    }
}

impl FetchThreads {
    fn new(idle_timeout: Duration) -> FetchThreads {
        FetchThreads(Arc::new(Shared { idle_timeout, state: Mutex::default(), has_work: Condvar::new() }))
    }

    /// Queues `job`. A call has at most one job in the queue.
    pub(crate) fn run(&self, call: Option<CallId>, job: impl FnOnce() + Send + 'static) {
        let mut state = self.0.state();
        if state.is_closed {
            return;
        }
        if state.threads.len() < MAX_THREADS.min(state.running + state.queue.jobs.len() + 1) {
            let shared = Arc::clone(&self.0);
            let thread = std::thread::Builder::new().name("graven-fetch".to_owned()).stack_size(STACK_BYTES);
            state.threads.extend(thread.spawn(move || shared.work()).ok());
        }
        if state.threads.is_empty() {
            // No thread can be started. A call must still go on, and other jobs are optional.
            drop(state);
            if call.is_some() {
                job();
            }
            return;
        }
        state.queue.push(call.map(CallId::to_bits), Box::new(job));
        drop(state);
        self.0.has_work.notify_one();
    }

    /// Whether a job would start at once.
    pub(crate) fn has_idle_thread(&self) -> bool {
        let state = self.0.state();
        !state.is_closed && state.running + state.queue.jobs.len() < MAX_THREADS
    }

    /// The call has ended: drops its job, unless that has started.
    pub(crate) fn cancel(&self, call: CallId) {
        let mut state = self.0.state();
        state.suspended.remove(&call.to_bits());
        let _dropped_after_unlocking = state.queue.remove(call.to_bits());
        drop(state);
    }

    /// For a call that must not go on if it ends while its job runs.
    pub(crate) fn suspend(&self, call: CallId) {
        self.0.state().suspended.insert(call.to_bits());
    }

    /// Returns false if the call has ended since it was suspended.
    pub(crate) fn resume(&self, call: CallId) -> bool {
        self.0.state().suspended.remove(&call.to_bits())
    }

    /// Drops the waiting jobs, and waits for the running ones.
    pub(crate) fn join(&self) {
        // A thread has already reported its panic.
        self.close().into_iter().for_each(|thread| _ = thread.join());
    }

    fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.0.state();
        state.is_closed = true;
        let (_queue, threads) = (std::mem::take(&mut state.queue), std::mem::take(&mut state.threads));
        drop(state);
        self.0.has_work.notify_all();
        threads
    }
}

impl Drop for FetchThreads {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        priority::lower(NICENESS);
        let mut state = self.state();
        while !state.is_closed {
            let Some(job) = state.queue.pop() else {
                let wait;
                (state, wait) = self
                    .has_work
                    .wait_timeout(state, self.idle_timeout)
                    .unwrap_or_else(PoisonError::into_inner);
                if wait.timed_out() && state.queue.jobs.is_empty() {
                    return state
                        .threads
                        .retain(|thread| thread.thread().id() != std::thread::current().id());
                }
                continue;
            };
            state.running += 1;
            drop(state);
            job();
            state = self.state();
            state.running -= 1;
        }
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
    fn a_call_that_has_ended_is_not_resumed() {
        let (threads, call) = (FetchThreads::default(), CallId::none());
        threads.suspend(call);
        assert!(threads.resume(call));
        threads.suspend(call);
        threads.cancel(call);
        assert!(!threads.resume(call));
    }

    #[test]
    fn idle_threads_end_and_no_job_is_left_behind() {
        let (threads, (finish, finished)) = (FetchThreads::new(Duration::ZERO), mpsc::channel());
        for _ in 0..100 {
            let finish = finish.clone();
            threads.run(None, move || finish.send(()).unwrap());
            finished.recv_timeout(test_support::TIMEOUT).unwrap();
        }
        let started = std::time::Instant::now();
        while !threads.0.state().threads.is_empty() {
            assert!(started.elapsed() < test_support::TIMEOUT, "a thread is left");
            std::thread::yield_now();
        }
    }

    #[test]
    fn jobs_beyond_the_bound_wait() {
        let (threads, device) = (FetchThreads::default(), Arc::new(RwLock::new(())));
        let (stalled, (start, started)) = (device.write().unwrap(), mpsc::channel());
        for _ in 0..MAX_THREADS + 5 {
            let (device, start) = (Arc::clone(&device), start.clone());
            threads.run(None, move || {
                start.send(()).unwrap();
                drop(device.read());
            });
        }
        started.iter().take(MAX_THREADS).for_each(drop);
        assert_eq!(threads.0.state().queue.jobs.len(), 5);
        assert!(!threads.has_idle_thread());
        drop(stalled);
        started.iter().take(5).for_each(drop);
        threads.join();
    }
}
