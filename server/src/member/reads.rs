//! How a linearizable read waits for its turn: the same for calls, streams and pages.
//!
//! Where this member can't know by itself that it is up to date, it asks the others. Meanwhile the read is parked under
//! the id of whoever asked. It comes back to their loop, runs there, and its answer goes the way of all answers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use front::grpc::{self, Call, CallId, Frame, Laps, Outcome, Patience, Status};
use replication::{ReadGate, ReadWaiter, Refused};

use super::Member;
use crate::apply::refusal;
use crate::kv::Describe;
use crate::metrics::{ReadTimes, Request};

/// A read that has waited so long for its turn counts as slow: etcd asks again then.
const SLOW_TURN: Duration = Duration::from_millis(500);

type Read = Box<dyn FnOnce(&Member, &mut BytesMut) -> Result<Frame, Status> + Send>;

/// Who reads, and what the metrics call it; `None` if they say nothing of it.
#[derive(Clone, Copy)]
pub(crate) struct Asker {
    pub(crate) id: CallId,
    pub(crate) kind: Option<Request>,
    pub(crate) asked: Instant,
}

/// A read and its verdict on the way to a loop.
pub(crate) struct Parked {
    asker: Asker,
    verdict: Result<(), Status>,
    /// Taken when it runs.
    read: Mutex<Option<Read>>,
}

impl Member {
    /// Reads now, and counts how long it takes.
    pub(crate) fn read<T, E>(
        &self,
        asker: Asker,
        laps: &Laps,
        request: &impl Describe,
        read: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let begun = laps.begin();
        let answer = read();
        if let Some(kind) = asker.kind {
            let times = ReadTimes { asked: asker.asked, begun, ended: laps.end() };
            if let Some(took) = self.metrics.read(asker.id.loop_id(), kind, answer.is_ok(), times) {
                let apply = times.ended.duration_since(begun);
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
        answer
    }

    /// Answers a call with `read`, now.
    pub(crate) fn read_now<Q: Describe>(
        &self,
        call: Call<'_>,
        kind: Option<Request>,
        request: &Q,
        read: impl FnOnce(&Member, &Q, &mut BytesMut) -> Result<Frame, Status>,
    ) -> Outcome {
        let asker = Asker { id: call.id, kind, asked: call.now };
        Outcome::Ready(self.read(asker, call.laps, request, || read(self, request, call.buffer)))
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
                let asker = Asker { id: call.id, kind, asked: call.now };
                let parked = move |member: &Member, buffer: &mut BytesMut| {
                    member.read(asker, &Laps::default(), &request, || read(member, &request, buffer))
                };
                Outcome::Pending(self.park(waiter, asker, Box::new(parked)))
            }
        }
    }

    /// For those who read by themselves when it is their turn: `None` says that it is now. Else an empty answer does, later.
    pub(crate) fn turn_to_read(&self, id: CallId) -> Option<Patience> {
        match self.reads.read_index() {
            ReadGate::Now => None,
            ReadGate::Wait(waiter) => {
                let nothing = |_: &Member, buffer: &mut BytesMut| Ok(Frame::build(buffer).finish());
                let asker = Asker { id, kind: None, asked: Instant::now() };
                Some(self.park(waiter, asker, Box::new(nothing)))
            }
        }
    }

    fn park(&self, waiter: ReadWaiter, asker: Asker, read: Read) -> Patience {
        let inbox = self.inbox.clone();
        waiter.then(move |result| {
            let verdict = result.map(|_| ()).map_err(read_refusal);
            let parked = Parked { asker, verdict, read: Mutex::new(Some(read)) };
            inbox.post(asker.id.loop_id(), Arc::new(parked));
        });
        self.patience()
    }

    /// The turn of a read has come, or never will.
    pub(crate) fn resume(&self, parked: &Parked) {
        let read = parked.read.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(read) = read else { return };
        let Parked { asker, verdict, .. } = parked;
        if asker.asked.elapsed() > SLOW_TURN {
            self.metrics.server_slow_read_indexes_total.inc();
        }
        let answer = match verdict {
            Ok(()) => read(self, &mut BytesMut::new()),
            Err(status) => {
                self.metrics.server_read_indexes_failed_total.inc();
                // etcd counts a transaction only once its turn has come.
                if asker.kind == Some(Request::Range) {
                    let cells = self.metrics.of_loop(asker.id.loop_id());
                    cells.request(Request::Range, false, asker.asked.elapsed(), 1);
                }
                Err(status.clone())
            }
        };
        self.completions.complete(asker.id, answer);
    }
}

/// A read that failed for lack of a leader may be tried again anywhere.
pub(crate) fn read_refusal(why: Refused) -> Status {
    match why {
        Refused::LeaderChanged | Refused::Overwritten => grpc::LEADER_CHANGED,
        why => refusal(why),
    }
}
