//! How a linearizable read waits for its turn: the same for calls, streams and pages.
//!
//! Where this member can't know by itself that it is up to date, it asks the others. Meanwhile the read is parked under
//! the id of whoever asked. It comes back to their loop, runs there, and its answer goes the way of all answers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use front::grpc::{self, Call, CallId, Frame, Laps, Outcome, Patience, Status};
use replication::{ReadGate, ReadWaiter, RejectReason};
use tokio::sync::oneshot;

use super::Member;
use crate::apply::rejection;
use crate::kv::Describe;
use crate::metrics::{ReadTimes, Request};

/// A read that has waited so long for its turn counts as slow: etcd asks again then.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

type Read = Box<dyn FnOnce(&Member, &mut BytesMut) -> Result<Frame, Status> + Send>;

/// Who reads, and what the metrics call it; `None` if they say nothing of it.
#[derive(Clone, Copy)]
pub(crate) struct ReadCaller {
    pub(crate) id: CallId,
    pub(crate) kind: Option<Request>,
    pub(crate) received_at: Instant,
}

/// A read and its verdict on the way to a loop.
pub(crate) struct ParkedRead {
    caller: ReadCaller,
    result: Result<(), Status>,
    /// Taken when it runs.
    read: Mutex<Option<Read>>,
}

impl Member {
    /// Whether it knows that it leads and is up to date without asking anybody.
    pub(crate) fn can_read_locally(&self) -> bool {
        matches!(self.reads.read_index(), ReadGate::Now)
    }

    /// Waits until everything is published here that was acknowledged anywhere before the call. A member that leads
    /// afterwards has had that confirmed by a quorum.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        let ReadGate::Wait(waiter) = self.reads.read_index() else { return Ok(()) };
        let (sender, result) = oneshot::channel();
        waiter.then(move |result| _ = sender.send(result.map(drop).map_err(read_rejection)));
        self.with_timeout(async { result.await.unwrap_or(Err(grpc::STOPPED)) }).await
    }

    /// Reads now, and counts how long it takes.
    pub(crate) fn read<T, E>(
        &self,
        caller: ReadCaller,
        laps: &Laps,
        request: &impl Describe,
        read: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let started = laps.begin();
        let response = read();
        if let Some(kind) = caller.kind {
            let times = ReadTimes { received_at: caller.received_at, started, ended: laps.end() };
            if let Some(took) = self.metrics.read(caller.id.loop_id(), kind, response.is_ok(), times) {
                let apply = times.ended.duration_since(started);
                tracing::warn!(
                    ?took,
                    "expected-duration" = ?self.metrics.slow_apply(),
                    queue = ?took.saturating_sub(apply),
                    ?apply,
                    prefix = if kind == Request::Range { "read-only range " } else { "read-only txn " },
                    request = request.describe(),
                    "apply request took too long"
                );
            }
        }
        response
    }

    /// Answers a call with `read`, now.
    pub(crate) fn read_now<Q: Describe>(
        &self,
        call: Call<'_>,
        kind: Option<Request>,
        request: &Q,
        read: impl FnOnce(&Member, &Q, &mut BytesMut) -> Result<Frame, Status>,
    ) -> Outcome {
        let caller = ReadCaller { id: call.id, kind, received_at: call.now };
        Outcome::Ready(self.read(caller, call.laps, request, || read(self, request, call.buffer)))
    }

    /// Answers a call with `read`, now or when its turn has come.
    pub(crate) fn read_linearizably<Q: Describe + Send + 'static>(
        &self,
        call: Call<'_>,
        kind: Option<Request>,
        request: Q,
        read: impl FnOnce(&Member, &Q, &mut BytesMut) -> Result<Frame, Status> + Send + 'static,
    ) -> Outcome {
        match self.reads.read_index() {
            ReadGate::Now => self.read_now(call, kind, &request, read),
            ReadGate::Wait(waiter) => {
                let caller = ReadCaller { id: call.id, kind, received_at: call.now };
                let parked = move |member: &Member, buffer: &mut BytesMut| {
                    member.read(caller, &Laps::default(), &request, || read(member, &request, buffer))
                };
                Outcome::Pending(self.park(waiter, caller, Box::new(parked)))
            }
        }
    }

    /// For those who read by themselves when it is their turn: `None` says that it is now. Else an empty answer does, later.
    pub(crate) fn wait_for_read_index(&self, id: CallId) -> Option<Patience> {
        match self.reads.read_index() {
            ReadGate::Now => None,
            ReadGate::Wait(waiter) => {
                let nothing = |_: &Member, buffer: &mut BytesMut| Ok(Frame::build(buffer).finish());
                let caller = ReadCaller { id, kind: None, received_at: Instant::now() };
                Some(self.park(waiter, caller, Box::new(nothing)))
            }
        }
    }

    fn park(&self, waiter: ReadWaiter, caller: ReadCaller, read: Read) -> Patience {
        let inbox = self.inbox.clone();
        waiter.then(move |result| {
            let result = result.map(|_| ()).map_err(read_rejection);
            let parked = ParkedRead { caller, result, read: Mutex::new(Some(read)) };
            inbox.post(caller.id.loop_id(), Arc::new(parked));
        });
        self.request_timeout()
    }

    /// The turn of a read has come, or never will.
    pub(crate) fn resume(&self, parked: &ParkedRead) {
        let read = parked.read.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(read) = read else { return };
        let ParkedRead { caller, result, .. } = parked;
        if caller.received_at.elapsed() > SLOW_READ_INDEX {
            self.metrics.server_slow_read_indexes_total.inc();
        }
        let response = match result {
            Ok(()) => read(self, &mut BytesMut::new()),
            Err(status) => {
                self.metrics.server_read_indexes_failed_total.inc();
                // etcd counts a transaction only once its turn has come.
                if caller.kind == Some(Request::Range) {
                    let cells = self.metrics.of_loop(caller.id.loop_id());
                    cells.request(Request::Range, false, caller.received_at.elapsed(), 1);
                }
                Err(status.clone())
            }
        };
        self.completions.complete(caller.id, response);
    }
}

/// A read that failed for lack of a leader may be tried again anywhere.
pub(crate) fn read_rejection(why: RejectReason) -> Status {
    match why {
        RejectReason::LeaderChanged | RejectReason::Overwritten => grpc::LEADER_CHANGED,
        why => rejection(why),
    }
}
