//! Linearizable reads with ReadIndex, for unary calls, streams and HTTP endpoints.
//!
//! A cluster of one member reads at once. Any other member makes a ReadIndex request (`replication::Reads`): a quorum
//! confirms the leader's commit index, and the member applies up to it. Meanwhile the read is parked under its call id.
//! It is then posted back to the caller's event loop, runs there, and completes like any other call.
//!
//! A Range or a read-only Txn enters at `key_reads.rs`, which calls `park` here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use net::front::grpc::{self, Call, CallId, CallTimer, Frame, Outcome, Status, Timeout};
use net::front::loops::LoopId;
use replication::{ReadGate, RejectReason};
use tokio::sync::oneshot;

use crate::Member;
use crate::apply::rejection;
use crate::kv::request_log::{self, Measure, Phases, RequestStats};
use crate::logging::events;
use crate::member::NOT_PROPOSED;
use crate::member::continuation::ParkedRead;
use crate::metrics::{ReadTimes, Request};

/// A read that waits this long for its read index counts as slow. etcd resends the request at this point.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// The caller of a read. `kind` is its label in the metrics, or `None` if it is not counted.
#[derive(Clone, Copy)]
pub(crate) struct ReadCaller {
    pub(crate) id: CallId,
    pub(crate) kind: Option<Request>,
    pub(crate) received_at: Instant,
}

impl Member {
    /// Whether a linearizable read needs no ReadIndex request: this is the only member, and it is up to date.
    #[inline]
    pub(crate) fn can_read_locally(&self) -> bool {
        self.reads.raft_reads.is_local()
    }

    /// ReadIndex for async tasks: waits until this member has published every write that was acknowledged before the
    /// call. If it is leader afterward, a quorum has confirmed that.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        let ReadGate::Wait(waiter) = self.reads.read_index() else { return Ok(()) };
        if self.unavailable().is_some() {
            return Err(NOT_PROPOSED);
        }
        let (sender, result) = oneshot::channel();
        waiter.then(move |result| _ = sender.send(result.map(drop).map_err(read_rejection)));
        self.with_timeout(async { result.await.unwrap_or(Err(grpc::STOPPED)) }).await
    }

    /// Runs `read` now, and records its duration in the metrics.
    pub(crate) fn read(
        &self,
        caller: ReadCaller,
        timer: &CallTimer,
        request: &impl Measure,
        read: impl FnOnce() -> Result<Frame, Status>,
    ) -> Result<Frame, Status> {
        let started = timer.begin();
        let response = read();
        let times = ReadTimes { received_at: caller.received_at, started, ended: timer.end() };
        self.record_read(caller, request, &response, times);
        response
    }

    /// Updates the metrics, and logs a slow read. Call it on the caller's event loop.
    #[inline]
    pub(super) fn record_read(
        &self,
        caller: ReadCaller,
        request: &impl Measure,
        response: &Result<Frame, Status>,
        times: ReadTimes,
    ) {
        let Some(kind) = caller.kind else { return };
        let whole = times.ended - times.received_at;
        let read = times.ended - times.started;
        let slow_apply = self.metrics().read(caller.id.loop_id(), kind, response.is_ok(), whole, read);
        if slow_apply.is_some() || whole > self.metrics().slow_request {
            self.warn_of_read(caller.id, kind, request, response.as_ref(), times, slow_apply);
        }
    }

    #[cold]
    fn warn_of_read(
        &self,
        id: CallId,
        kind: Request,
        request: &impl Measure,
        response: Result<&Frame, &Status>,
        times: ReadTimes,
        slow_apply: Option<Duration>,
    ) {
        let ReadTimes { received_at, started, ended } = times;
        let queue = started.duration_since(received_at);
        let apply = ended.duration_since(started);
        if let Some(took) = slow_apply {
            request_log::warn_slow_read(kind, request, response, took, apply, self.metrics().slow_apply);
        }
        if queue + apply > self.metrics().slow_request {
            let phases = Phases { queue, apply, ..Phases::default() };
            let client = self.completions().client_address(id, received_at);
            let stats = RequestStats::of(request, response.ok());
            stats.warn(kind, Some(id), client, phases, self.metrics(), 1);
        }
    }

    /// Responds with a short linearizable read that the metrics do not count, now or after a ReadIndex request.
    pub(crate) fn respond_after_read_index(
        self: &Arc<Self>,
        call: Call<'_>,
        read: fn(&Member, &mut BytesMut) -> Frame,
    ) -> Outcome {
        if self.can_read_locally() {
            return read(self, call.buffer).into();
        }
        let caller = ReadCaller { id: call.id, kind: None, received_at: call.now };
        Outcome::Pending(self.park(caller, move |member, buffer| Some(Ok(read(member, buffer)))))
    }

    /// For callers that run the read themselves. `None`: read now. Otherwise wait for an empty completion.
    pub(crate) fn wait_for_read_index(self: &Arc<Self>, id: CallId) -> Option<Timeout> {
        if self.can_read_locally() {
            return None;
        }
        let caller = ReadCaller { id, kind: None, received_at: self.now() };
        Some(self.park(caller, |_, buffer| Some(Ok(Frame::build(buffer).finish()))))
    }

    /// Runs `read` on the caller's event loop after the ReadIndex request. It returns `None` if it completes the call
    /// later.
    pub(super) fn park(
        &self,
        caller: ReadCaller,
        read: impl FnOnce(&Arc<Member>, &mut BytesMut) -> Option<Result<Frame, Status>> + Send + 'static,
    ) -> Timeout {
        let loop_id = caller.id.loop_id();
        let parked: ParkedRead = Box::new(move |member, result, buffer| {
            member.run_parked_read(caller, result, |member| read(member, buffer));
        });
        match self.unavailable() {
            None => self.queue_read(loop_id, parked),
            // Clients retry a read-only transaction like a write.
            Some(_) if caller.kind == Some(Request::ReadonlyTxn) => {
                self.continuations.post_read(loop_id, parked, Err(NOT_PROPOSED));
            }
            Some(why) => self.continuations.post_read(loop_id, parked, Err(why.status())),
        }
        self.request_timeout()
    }

    pub(in crate::member) fn request_read_index(&self, loop_id: LoopId, parked: ParkedRead) {
        let continuations = self.continuations.clone();
        let finish = move |result| continuations.post_read(loop_id, parked, result);
        match self.reads.read_index() {
            ReadGate::Now => finish(Ok(())),
            ReadGate::Wait(waiter) => {
                waiter.then(move |result| finish(result.map(drop).map_err(read_rejection)))
            }
        }
    }

    fn run_parked_read(
        self: &Arc<Self>,
        caller: ReadCaller,
        result: Result<(), Status>,
        read: impl FnOnce(&Arc<Member>) -> Option<Result<Frame, Status>>,
    ) {
        if self.elapsed(caller.received_at) > SLOW_READ_INDEX {
            self.metrics().server_slow_read_indexes_total.inc();
            events::read_index_slow(SLOW_READ_INDEX);
        }
        let response = match result {
            Ok(()) => read(self),
            Err(status) => {
                self.metrics().server_read_indexes_failed_total.inc();
                events::read_index_failed(
                    &status,
                    self.elapsed(caller.received_at),
                    self.limits.request_timeout,
                );
                // etcd counts a read-only transaction only after its ReadIndex request succeeds.
                if caller.kind == Some(Request::Range) {
                    let cells = self.metrics().of_loop(caller.id.loop_id());
                    cells.request(Request::Range, false, self.elapsed(caller.received_at), 1);
                }
                Some(Err(status))
            }
        };
        if let Some(response) = response {
            self.completions().complete(caller.id, response);
        }
    }
}

/// A read that failed in a leader change can be retried on any member.
pub(crate) fn read_rejection(why: RejectReason) -> Status {
    match why {
        RejectReason::LeaderChanged | RejectReason::Overwritten => grpc::LEADER_CHANGED,
        why => rejection(why),
    }
}
