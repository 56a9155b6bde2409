//! The threads `graven-read`, which run the reads that are too long for an event loop.
//!
//! A read is a future that stays on one thread and yields after each slice, so the reads of a thread take turns. Only a
//! few reads of one connection run at a time. The others wait without memory or a view, and delay no other connection.
//! A read that has begun to send its response does not count, because its client sets the pace.
//!
//! One thread is required. A read gets a further one only while all have reads, and shares one if that is not possible.

use std::cell::Cell;
use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use base::threads::{Kind, Pool, lock};
use bytes::BytesMut;
use net::front::grpc::{CallId, Cancellation, Code, Frame, LARGE_RESPONSE_BYTES, Outcome, Status};
use prost::Message;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::LocalSet;

use crate::Member;

const MAX_READS_PER_CONNECTION: usize = 16;
/// One sort occupies its thread, so there are at least two.
const MIN_THREADS: usize = 2;
const MAX_THREADS: usize = 16;
const NO_THREAD: Status =
    Status::fixed(Code::ResourceExhausted, "etcdserver: cannot start a thread for reads");

/// Whether a read waits for the earlier ones of its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    InOrder,
    /// For a call that holds a reservation, because the earlier reads may be waiting for that memory.
    Now,
}

type Job = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Reaches a thread, which returns to the pool when the last clone is dropped. Each of its reads has one. `None` cancels
/// them all.
type Worker = mpsc::UnboundedSender<Option<Job>>;

pub(super) struct ReadThreads {
    pool: Pool,
    required: OnceLock<Worker>,
    workers: Mutex<Vec<mpsc::WeakUnboundedSender<Option<Job>>>>,
    by_loop: Box<[Mutex<LoopReads>]>,
}

#[derive(Default)]
struct LoopReads {
    /// The calls that have no result yet. A read releases its permit when its sender is dropped.
    calls: HashMap<CallId, oneshot::Sender<()>>,
    connections: HashMap<u128, Weak<Semaphore>>,
}

impl ReadThreads {
    pub(super) fn new(loops: usize) -> ReadThreads {
        ReadThreads {
            pool: Pool::new(Kind::Read, loops.clamp(MIN_THREADS, MAX_THREADS)),
            required: OnceLock::new(),
            workers: Mutex::default(),
            by_loop: (0..loops.max(1)).map(|_| Mutex::default()).collect(),
        }
    }

    pub(super) fn start_required(&self) -> io::Result<()> {
        match self.choose_worker() {
            Some(_) => Ok(()),
            None => Err(io::Error::other(NO_THREAD.message)),
        }
    }

    /// Runs `read` on a read thread, and drops it if its call is canceled.
    fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        cancellation: Cancellation,
        start: Start,
        read: impl FnOnce() -> F + Send + 'static,
    ) -> Result<(), Status> {
        let worker = self.choose_worker().ok_or(NO_THREAD)?;
        // `choose_worker` counts the reads of a thread by these clones.
        let load = worker.clone();

        let id = cancellation.call();
        let (running, finished) = oneshot::channel();
        let mut reads = self.reads_of_loop(id);
        let permits = reads.permits_of(id);
        reads.calls.insert(id, running);
        drop(reads);

        let job: Job = Box::new(move || {
            Box::pin(async move {
                let _load = load;
                let permit = Cell::new(None);
                let run = async {
                    if start == Start::InOrder {
                        permit.set(permits.acquire().await.ok());
                    }
                    Box::pin(read()).await;
                };
                // After `finish`, the read goes on without its permit.
                let release_permit = async {
                    let _ = finished.await;
                    permit.set(None);
                    pending::<()>().await;
                };
                tokio::select! {
                    biased;
                    () = cancellation.canceled() => {}
                    () = release_permit => {}
                    () = run => {}
                }
            })
        });
        // This fails only after the member has stopped.
        let _ = worker.send(Some(job));
        Ok(())
    }

    /// The read has its result, or was canceled. False if that was recorded before.
    pub(super) fn finish(&self, id: CallId) -> bool {
        self.reads_of_loop(id).calls.remove(&id).is_some()
    }

    fn is_running(&self, id: CallId) -> bool {
        self.reads_of_loop(id).calls.contains_key(&id)
    }

    fn reads_of_loop(&self, id: CallId) -> MutexGuard<'_, LoopReads> {
        lock(&self.by_loop[id.loop_id().index() % self.by_loop.len()])
    }

    /// `None` only if the required thread has not started, and cannot.
    fn choose_worker(&self) -> Option<Worker> {
        if self.required.get().is_none()
            && let Some(worker) = self.add_worker()
        {
            self.required.get_or_init(|| worker);
        }
        let required = self.required.get()?;
        if required.strong_count() == 1 {
            return Some(required.clone());
        }
        if let Some(worker) = self.add_worker() {
            return Some(worker);
        }
        // One clone of the required worker belongs to no read.
        let reads = |worker: &Worker| {
            let clones = worker.strong_count();
            if worker.same_channel(required) { clones - 1 } else { clones }
        };
        lock(&self.workers).iter().filter_map(|worker| worker.upgrade()).min_by_key(reads)
    }

    fn add_worker(&self) -> Option<Worker> {
        let (worker, mut jobs): (Worker, _) = mpsc::unbounded_channel();
        let serve = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            LocalSet::new().block_on(&runtime.expect("a runtime without I/O makes no system call"), async {
                while let Some(Some(job)) = jobs.recv().await {
                    tokio::task::spawn_local(job());
                }
            });
        };
        if !self.pool.try_run(serve) {
            return None;
        }
        let mut workers = lock(&self.workers);
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(worker.downgrade());
        Some(worker)
    }

    /// Cancels the reads, and waits for their threads.
    pub(super) fn join(&self) {
        for worker in lock(&self.workers).drain(..).filter_map(|worker| worker.upgrade()) {
            let _ = worker.send(None);
        }
        self.pool.join();
    }
}

impl LoopReads {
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
        let member = Arc::clone(self);
        if let Err(status) = self.reads.threads.spawn(self.cancellation(id), start, move || read(member)) {
            self.completions().complete(id, Err(status));
        }
    }

    /// For a response whose size is known only once it is built. A large one is built again after waiting for memory.
    pub(crate) fn respond_from_read_thread<M: Message>(
        self: &Arc<Self>,
        id: CallId,
        read: impl Fn(&Member) -> Result<M, Status> + Send + 'static,
    ) -> Outcome {
        self.spawn_long_read(id, Start::InOrder, move |member| async move {
            let budget = &member.handles.budget;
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

    /// Runs `rest` on the call's event loop, unless the call has ended. Call it from the read.
    pub(in crate::member) fn finish_long_read(
        self: &Arc<Self>,
        id: CallId,
        rest: impl FnOnce(&Arc<Member>) + Send + 'static,
    ) {
        self.resume_on_loop(self.cancellation(id), move |member| {
            if member.reads.threads.finish(id) {
                rest(member);
            }
        });
    }

    pub(crate) fn complete_long_read(self: &Arc<Self>, id: CallId, result: Result<Frame, Status>) {
        self.finish_long_read(id, move |member| member.completions().complete(id, result));
    }

    /// Whether the call's timeout must start again: it is on a read thread, or its write was proposed only recently.
    pub(crate) fn is_long_read_running(&self, id: CallId) -> bool {
        let proposed_at = self.handles.budget.held_since(id);
        proposed_at.is_some_and(|at| self.elapsed(at) < self.limits.request_timeout / 2)
            || self.reads.threads.is_running(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_in_sequence_use_one_thread_and_concurrent_ones_spread_evenly() {
        let threads = ReadThreads::new(192);
        (0..100).for_each(|_| drop(threads.choose_worker()));
        assert_eq!(lock(&threads.workers).len(), 1);
        let reads: Vec<_> = (0..2 * MAX_THREADS).map(|_| threads.choose_worker().unwrap()).collect();
        assert!(reads.iter().all(|read| reads.iter().filter(|other| other.same_channel(read)).count() == 2));
        threads.join();
        assert!(reads.iter().all(Worker::is_closed));
    }
}
