//! Finishes a published batch: reads and posts its events, encodes and sends its responses, and records its metrics.

use std::sync::Arc;

use base::mutants::fault;
use bytes::BytesMut;
use engine::DeferredChanges;
use net::front::grpc::{CallId, Frame, Status};
use net::front::loops::CompletionBatch;
use state::metrics::Executed;

use super::request_times::{BatchTimes, RequestTimer};
use super::simple_response::SimpleResponse;
use super::{ChangeSink, Handles};
use crate::watch::{ChangedKeys, Compaction, HeldCompactions};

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
    /// Replaces `changes` after a spill: watchers read the changes up to this revision from the history.
    pub(super) in_history: Option<(i64, ChangedKeys)>,
    pub(super) compaction: Option<Arc<Compaction>>,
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
    changes: Box<dyn ChangeSink>,
    /// One for each loop, so that no two loops update the same reference count.
    arenas: Vec<BytesMut>,
    responses: CompletionBatch,
    pub(super) timer: RequestTimer,
    pub(super) held_compactions: HeldCompactions,
    has_failed: bool,
}

impl Finisher {
    pub(super) fn new(handles: &Handles, changes: Box<dyn ChangeSink>) -> Finisher {
        Finisher {
            changes,
            arenas: Vec::new(),
            responses: handles.completions.batch(),
            timer: RequestTimer::new(handles),
            held_compactions: HeldCompactions::default(),
            has_failed: false,
        }
    }

    pub(super) fn has_watchers(&self) -> bool {
        self.changes.wants_changes()
    }

    /// A snapshot at `revision` has replaced the state.
    pub(super) fn installed(&self, revision: i64, compact_revision: i64) {
        self.changes.installed(revision, ChangedKeys::default());
        self.changes.compacted(&Compaction::in_snapshot(compact_revision));
        self.changes.permissions_changed();
    }

    /// Events precede responses, so that no progress notification that follows a response overtakes them.
    /// Leaves the batch empty.
    pub(super) fn finish(&mut self, batch: &mut Batch, handles: &Handles) {
        let wakes = base::threads::WakeBatch::begin();
        fault!(ApplyFault::RespondsBeforeEvents, self.respond(batch, handles));
        if let Some(changes) = batch.changes.take().filter(|_| self.changes.wants_changes()) {
            self.publish(changes, handles);
        }
        if let Some((revision, keys)) = batch.in_history.take() {
            self.changes.installed(revision, keys);
        }
        if let Some(compaction) = batch.compaction.take() {
            self.changes.compacted(&compaction);
            self.held_compactions.add(&compaction);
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
                    None => handles.hand_over(id, Ok(Frame::with_prefix(response.encode(self.arena(id))))),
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
