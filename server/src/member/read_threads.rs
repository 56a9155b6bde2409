//! The threads `graven-read`, which run the reads that are too long for an event loop.
//!
//! A read is a future that stays on one thread and yields after each slice, so the reads of a thread take turns. Only a
//! few reads of one connection run at a time. The others wait without memory or a view, and delay no other connection.
//! A read that has begun to send its response does not count, because its client sets the pace.

use std::cell::Cell;
use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::BytesMut;
use front::grpc::{CallId, Code, Frame, LARGE_RESPONSE_BYTES, Outcome, Status};
use prost::Message;
use state::maintenance::priority;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::LocalSet;

use crate::Member;
use crate::fetch::IDLE_TIMEOUT;

const MAX_READS_PER_CONNECTION: usize = 16;
/// One sort occupies its thread, so there are at least two.
const MIN_THREADS: usize = 2;
const MAX_THREADS: usize = 16;
/// Below the event loops, but high enough that lists make progress under full load.
const NICENESS: i32 = 5;

/// Whether a read waits for the earlier ones of its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    InOrder,
    /// For a call that holds a reservation, because the earlier reads may be waiting for that memory.
    Now,
}

type Job = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// The threads start on demand, and end when they are idle or this is dropped.
pub(super) struct ReadThreads(Arc<Mutex<State>>);

struct State {
    this: Weak<Mutex<State>>,
    idle_timeout: Duration,
    threads: Vec<Thread>,
    /// The calls that have no result yet. A message cancels the read.
    calls: HashMap<CallId, oneshot::Sender<()>>,
    connections: HashMap<u128, Weak<Semaphore>>,
}

struct Thread {
    jobs: mpsc::UnboundedSender<Job>,
    /// Each of the thread's reads has a clone.
    load: Arc<()>,
    handle: JoinHandle<()>,
}

impl Default for ReadThreads {
    fn default() -> ReadThreads {
        ReadThreads::new(IDLE_TIMEOUT)
    }
}

impl ReadThreads {
    fn new(idle_timeout: Duration) -> ReadThreads {
        ReadThreads(Arc::new_cyclic(|this| {
            let (threads, calls, connections) = Default::default();
            Mutex::new(State { this: this.clone(), idle_timeout, threads, calls, connections })
        }))
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Thread {
    fn start(state: Weak<Mutex<State>>, idle_timeout: Duration) -> io::Result<Thread> {
        let (jobs, mut queued) = mpsc::unbounded_channel::<Job>();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let handle = std::thread::Builder::new().name("graven-read".to_owned()).spawn(move || {
            priority::lower(NICENESS);
            LocalSet::new().block_on(&runtime, async {
                loop {
                    match tokio::time::timeout(idle_timeout, queued.recv()).await {
                        Ok(Some(job)) => drop(tokio::task::spawn_local(job())),
                        Ok(None) => return,
                        Err(_) => state.upgrade().iter().for_each(|state| lock(state).end_thread_if_idle()),
                    }
                }
            });
        })?;
        Ok(Thread { jobs, load: Arc::default(), handle })
    }

    fn reads(&self) -> usize {
        Arc::strong_count(&self.load) - 1
    }
}

impl State {
    fn least_busy_thread(&mut self, max_threads: usize) -> io::Result<&Thread> {
        if self.threads.len() < max_threads && self.threads.iter().all(|thread| thread.reads() > 0) {
            match Thread::start(self.this.clone(), self.idle_timeout) {
                Ok(thread) => self.threads.push(thread),
                Err(error) if self.threads.is_empty() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(self.threads.iter().min_by_key(|thread| thread.reads()).expect("a thread was started"))
    }

    /// Drops the sender of the calling thread, unless it has a read.
    fn end_thread_if_idle(&mut self) {
        let caller = std::thread::current().id();
        self.threads.retain(|thread| thread.handle.thread().id() != caller || thread.reads() > 0);
    }

    fn permits_of(&mut self, id: CallId) -> Arc<Semaphore> {
        // The upper half of an id names its loop and connection. Their numbers are reused, which bounds the map.
        let known = self.connections.entry(id.to_bits() >> 64).or_default();
        let permits = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(MAX_READS_PER_CONNECTION)));
        *known = Arc::downgrade(&permits);
        permits
    }
}

impl Member {
    /// Runs `read` on a read thread, unless the call ends first. `read` must call `finish_long_read` or
    /// `complete_long_read`, and should use `View::for_random_reads`.
    pub(crate) fn spawn_long_read<F: Future<Output = ()> + 'static>(
        self: &Arc<Self>,
        id: CallId,
        start: Start,
        read: impl FnOnce(Arc<Member>) -> F + Send + 'static,
    ) {
        let mut state = self.read_threads();
        let (permits, member, (cancel, canceled)) =
            (state.permits_of(id), Arc::clone(self), oneshot::channel());
        let thread = match state.least_busy_thread(self.continuations.loops().clamp(MIN_THREADS, MAX_THREADS))
        {
            Ok(thread) => thread,
            Err(error) => {
                let text = format!("etcdserver: cannot start a thread for the read: {error}");
                return self.completions.complete(id, Err(Status::new(Code::ResourceExhausted, text)));
            }
        };
        let load = Arc::clone(&thread.load);
        let job: Job = Box::new(move || {
            Box::pin(async move {
                let _load = load;
                let permit = Cell::new(None);
                let run = async {
                    if start == Start::InOrder {
                        permit.set(permits.acquire().await.ok());
                    }
                    Box::pin(read(member)).await;
                };
                // `finish_long_read` drops the sender.
                let canceled = async { canceled.await.inspect_err(|_| permit.set(None)) };
                tokio::select! {
                    biased;
                    Ok(()) = canceled => {}
                    () = run => {}
                }
            })
        });
        // The thread runs until its sender is dropped.
        let _ = thread.jobs.send(job);
        state.calls.insert(id, cancel);
    }

    /// For a response whose size is known only once it is built. A large one is built again after waiting for memory.
    pub(crate) fn respond_from_read_thread<M: Message>(
        self: &Arc<Self>,
        id: CallId,
        read: impl Fn(&Member) -> Result<M, Status> + Send + 'static,
    ) -> Outcome {
        self.spawn_long_read(id, Start::InOrder, move |member| async move {
            let budget = &member.budget;
            let mut granted = None;
            let respond = async {
                loop {
                    let frame = Frame::encode(&read(&member)?, &mut BytesMut::new());
                    let bytes = frame.len();
                    if bytes < LARGE_RESPONSE_BYTES {
                        return Ok(frame);
                    }
                    if let Some(reservation) = budget.try_reserve_with_overdraft(granted.take(), bytes)? {
                        return Ok(frame.with_reservation(reservation));
                    }
                    drop(frame);
                    granted = Some(budget.reserve_with_overdraft(bytes).await?);
                }
            };
            member.complete_long_read(id, respond.await);
        });
        Outcome::Pending(self.request_timeout())
    }

    /// Runs `rest` on the call's event loop, unless the call has ended. From then on the read is not canceled.
    pub(super) fn finish_long_read(
        self: &Arc<Self>,
        id: CallId,
        rest: impl FnOnce(&Arc<Member>) + Send + 'static,
    ) {
        self.resume_on_loop(id, move |member| {
            let is_running = member.read_threads().calls.remove(&id).is_some();
            if is_running {
                rest(member);
            }
        });
    }

    pub(crate) fn complete_long_read(self: &Arc<Self>, id: CallId, result: Result<Frame, Status>) {
        self.finish_long_read(id, move |member| member.completions.complete(id, result));
    }

    /// The call has ended: stops its read, and returns the memory that was held for its write.
    pub(crate) fn cancel_long_read(&self, id: CallId) {
        let cancel = self.read_threads().calls.remove(&id);
        if let Some(cancel) = cancel {
            // The read may just have finished.
            let _ = cancel.send(());
        }
        self.fetch.cancel(id);
        self.budget.release(id);
    }

    /// Whether the call's timeout must start again: it is on a read thread, or its write was proposed only recently.
    pub(crate) fn is_long_read_running(&self, id: CallId) -> bool {
        let proposed_at = self.budget.held_since(id);
        proposed_at.is_some_and(|at| self.elapsed(at) < self.limits.request_timeout / 2)
            || self.read_threads().calls.contains_key(&id)
    }

    /// Cancels the long reads, and waits for their threads.
    pub(super) fn join_read_threads(&self) {
        let threads = std::mem::take(&mut self.read_threads().threads);
        let handles: Vec<_> = threads.into_iter().map(|thread| thread.handle).collect();
        // A thread has already reported its panic.
        handles.into_iter().for_each(|handle| _ = handle.join());
    }

    fn read_threads(&self) -> MutexGuard<'_, State> {
        lock(&self.read_threads.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_ends_only_without_reads() {
        let threads = ReadThreads::new(Duration::from_millis(1));
        let (finish, finished) = std::sync::mpsc::channel();
        {
            let mut state = lock(&threads.0);
            let thread = state.least_busy_thread(1).unwrap();
            let (load, shared) = (Arc::clone(&thread.load), Arc::clone(&threads.0));
            let read = async move {
                // What the thread does when its timeout expires.
                lock(&shared).end_thread_if_idle();
                finish.send(lock(&shared).threads.len()).unwrap();
                drop(load);
            };
            assert!(thread.jobs.send(Box::new(move || Box::pin(read))).is_ok());
        }
        assert_eq!(finished.recv_timeout(test_support::TIMEOUT), Ok(1));
        let started = std::time::Instant::now();
        while !lock(&threads.0).threads.is_empty() {
            assert!(started.elapsed() < test_support::TIMEOUT, "the thread is left");
            std::thread::yield_now();
        }
    }
}
