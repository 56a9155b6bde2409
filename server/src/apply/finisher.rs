//! Finishes published batches outside the apply stage: reads and posts their events, encodes and sends their responses, and
//! records their metrics.
//!
//! Batches wait in a queue. A thread takes them only while it holds the lock of the [`Sender`], so they are finished
//! one at a time and in order. Apply takes that lock too, for all that must follow the queued batches.

use std::collections::VecDeque;
use std::sync::PoisonError;

use bytes::BytesMut;
use engine::DeferredChanges;
use front::grpc::{CallId, Frame, Status};
use front::loops::CompletionBatch;
use mutants::fault;
use state::apply::SimpleResponse;
use state::metrics::Executed;

use super::locks::{Mutex, MutexGuard};
use super::request_times::{BatchTimes, RequestTimer};
use super::{ChangeSink, Handles, Waiter};

/// Beyond this many unfinished batches apply finishes them itself, which bounds their memory.
pub(super) const MAX_QUEUED_BATCHES: usize = 4;

/// The lists of a batch shrink to this capacity when it is finished.
const MAX_KEPT: usize = 4096;

/// Small, because one response that a slow client has not read keeps its whole chunk alive.
const ARENA_CHUNK: usize = 4 << 10;
/// A call that has no connection names the highest possible loop.
const MAX_ARENAS: usize = 64;

/// What is left to do for a batch after its view is published.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) changes: Option<DeferredChanges>,
    pub(super) permissions_revoked: bool,
    pub(super) executed: Executed,
    pub(super) responses: Vec<(CallId, Response)>,
    /// For the member's tasks.
    pub(super) results: Vec<(u64, Result<(), Status>)>,
    pub(super) times: BatchTimes,
}

pub(super) enum Response {
    Simple(SimpleResponse),
    /// The memory budget counts it already.
    Encoded(Result<Frame, Status>),
}

pub(super) struct Finisher {
    queue: Mutex<Queue>,
    sender: Mutex<Sender>,
    /// Must be the last field, so that [`Handles::fail_stop`] is dropped after everything that reads the database.
    handles: Handles,
}

#[derive(Default)]
struct Queue {
    published: VecDeque<Batch>,
    /// Finished batches, kept for their memory.
    spare: Vec<Batch>,
}

struct Sender {
    changes: Box<dyn ChangeSink>,
    /// One for each loop, so that no two loops update the same reference count.
    arenas: Vec<BytesMut>,
    responses: CompletionBatch,
    timer: RequestTimer,
    has_failed: bool,
}

impl Finisher {
    pub(super) fn new(handles: &Handles, changes: Box<dyn ChangeSink>) -> Finisher {
        let sender = Sender {
            changes,
            arenas: Vec::new(),
            responses: handles.completions.batch(),
            timer: RequestTimer::new(handles),
            has_failed: false,
        };
        Finisher { queue: Mutex::default(), sender: Mutex::new(sender), handles: handles.clone() }
    }

    /// Queues a published batch for [`Finisher::finish`], and replaces it with an empty one.
    pub(super) fn push(&self, batch: &mut Batch) {
        let mut queue = lock(&self.queue);
        if queue.published.len() == MAX_QUEUED_BATCHES {
            drop(queue);
            return self.finish_with(batch);
        }
        let empty = queue.spare.pop().unwrap_or_default();
        queue.published.push_back(std::mem::replace(batch, empty));
    }

    /// Returns when all batches that were queued before the call are finished.
    pub(super) fn finish(&self) {
        drop(self.finish_queued());
    }

    /// Finishes the queued batches and then this one, which it leaves empty.
    pub(super) fn finish_with(&self, batch: &mut Batch) {
        self.finish_queued().send(batch, &self.handles);
    }

    /// A snapshot at `revision` has replaced the state.
    pub(super) fn installed(&self, revision: i64) {
        fault!(ApplyFault::SnapshotOvertakesEvents, return lock(&self.sender).changes.installed(revision));
        let sender = self.finish_queued();
        sender.changes.installed(revision);
        sender.changes.permissions_changed();
    }

    /// Records the time that a rejected caller has waited.
    pub(super) fn rejected(&self, waiter: &Waiter, may_have_committed: bool) {
        lock(&self.sender).timer.rejected(waiter, may_have_committed);
    }

    fn finish_queued(&self) -> MutexGuard<'_, Sender> {
        let mut sender = lock(&self.sender);
        let mut finished = None;
        while let Some(mut batch) = self.next(finished.take()) {
            sender.send(&mut batch, &self.handles);
            finished = Some(batch);
        }
        sender
    }

    fn next(&self, finished: Option<Batch>) -> Option<Batch> {
        let mut queue = lock(&self.queue);
        queue.spare.extend(finished);
        fault!(ApplyFault::FinishesNewestFirst, return queue.published.pop_back());
        queue.published.pop_front()
    }
}

impl Sender {
    /// Events precede responses, so that no progress notification that follows a response overtakes them.
    fn send(&mut self, batch: &mut Batch, handles: &Handles) {
        let wakes = threads::WakeBatch::begin();
        fault!(ApplyFault::RespondsBeforeEvents, self.respond(batch, handles));
        if let Some(changes) = batch.changes.take().filter(|_| self.changes.wants_changes()) {
            self.publish(changes, handles);
        }
        if std::mem::take(&mut batch.permissions_revoked) {
            self.changes.permissions_changed();
        }
        handles.metrics.report_executed(std::mem::take(&mut batch.executed));
        self.respond(batch, handles);
        drop(wakes);
        self.timer.responded(&mut batch.times);
        batch.responses.shrink_to(MAX_KEPT);
    }

    /// After a failure no later event is published, because watchers would not notice the gap.
    fn publish(&mut self, changes: DeferredChanges, handles: &Handles) {
        if self.has_failed {
            return;
        }
        match changes.read() {
            Ok(mut changes) => self.changes.publish(&mut changes),
            Err(error) => {
                self.has_failed = true;
                tracing::error!(%error, "the events of a batch cannot be read, stopping");
                (handles.fail_stop)(&error);
            }
        }
    }

    fn respond(&mut self, batch: &mut Batch, handles: &Handles) {
        for (id, response) in batch.responses.drain(..) {
            let response = match response {
                Response::Simple(response) => match response.only_header() {
                    Some(header) => Ok(Frame::header_only(header)),
                    None => {
                        handles.budget.hand_over(id, Ok(Frame::with_prefix(response.encode(self.arena(id)))))
                    }
                },
                Response::Encoded(response) => response,
            };
            self.responses.push(id, response);
        }
        self.responses.flush();
        batch.results.drain(..).for_each(|(id, result)| handles.notifier.complete(id, result));
    }

    fn arena(&mut self, id: CallId) -> &mut BytesMut {
        let at = id.loop_id().index() % MAX_ARENAS;
        if self.arenas.len() <= at {
            self.arenas.resize_with(at + 1, || BytesMut::with_capacity(ARENA_CHUNK));
        }
        &mut self.arenas[at]
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
