//! Ranges and read-only transactions. A read takes the first of three ways that is enough for it:
//!
//! ```text
//!   on its event loop    a few keys and a small response. No memory is reserved
//!   on a read thread     one pass, for a small response or else within a reservation of a few MiB
//!   on a read thread     two passes over one view: one for the length, one to send the message in pieces
//! ```
//!
//! The size of a read is not known in advance, so each way stops at its allowance, and the next starts again.
//! If a read on a loop needs a page from the device, it starts again on a fetch thread.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use front::grpc::{Call, CallTimer, Frame, Outcome, Status};
use replication::ReadGate;
use state::kv::{Allowance, Failure};

use super::limit_checks::ReadLimits;
use super::read_index::ReadCaller;
use super::read_threads::Start;
use crate::Member;
use crate::auth::Caller;
use crate::kv::request_log::Outline;
use crate::kv::{KeyRead, LongResponse, PieceMemory, PieceSender, SENDER_BYTES, build_frame};
use crate::limits::UNREAD_RESPONSE_TIMEOUT;
use crate::metrics::{Operations, ReadTimes, Request};

/// A get of one large value stays on the loop up to this size, unless the budget is overdrawn too far.
const LOOP_VALUE_BYTES: usize = 2 << 20;
/// All reads of one ReadIndex request are built before any is sent, so the budget counts them from this size.
const PARKED_RESPONSE_BYTES: usize = 4 << 10;
/// One pass takes a few milliseconds at most.
const ONE_PASS_BYTES: usize = 4 << 20;
/// The limit in a store with compressed values. With two passes, decompressing overlaps with sending.
const DECOMPRESSING_PASS_BYTES: usize = 256 << 10;
const ONE_PASS_KEYS: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    Serializable,
    Linearizable,
}

struct Read<Q> {
    call: ReadCaller,
    request: Q,
    caller: Caller,
    limits: ReadLimits,
}

/// The result of one pass. It has no effect before `conclude`, so it can be discarded.
struct Pass {
    response: Result<Frame, Failure>,
    counted: Operations,
}

impl Member {
    pub(crate) fn read_keys<Q: KeyRead>(
        self: &Arc<Self>,
        call: Call<'_>,
        (kind, consistency): (Request, Consistency),
        request: Q,
        caller: Caller,
    ) -> Outcome {
        let limits = match self.admit_read(&call, &caller, &request) {
            Ok(limits) => limits,
            Err(status) => return status.into(),
        };
        let read = Read {
            call: ReadCaller { id: call.id, kind: Some(kind), received_at: call.now },
            request,
            caller,
            limits,
        };
        if consistency == Consistency::Linearizable
            && let ReadGate::Wait(waiter) = self.reads.read_index()
        {
            let caller = read.call;
            return Outcome::Pending(
                self.park(waiter, caller, |member, buffer| member.read_parked(read, buffer)),
            );
        }
        let started = call.laps.begin();
        let response = engine::if_cached(|| {
            self.read_in_one_pass(&read, Allowance::for_loop(), call.buffer)
                .or_else(|| self.read_large_value(&read, call.buffer))
        });
        let Some(response) = response else {
            self.start_uncached_read(read);
            return Outcome::Pending(self.request_timeout());
        };
        let Some(response) = response.map(|pass| self.conclude(&read, pass)) else {
            self.start_long_read(read);
            return Outcome::Pending(self.request_timeout());
        };
        self.record_short_read(&read, &response, started, call.laps);
        Outcome::Ready(response)
    }

    fn read_parked<Q: KeyRead>(
        self: &Arc<Self>,
        read: Read<Q>,
        buffer: &mut BytesMut,
    ) -> Option<Result<Frame, Status>> {
        let timer = CallTimer::default();
        let started = timer.begin();
        let pass = || self.read_in_one_pass(&read, Allowance::for_loop(), buffer);
        let Some(pass) = engine::if_cached(pass) else {
            self.start_uncached_read(read);
            return None;
        };
        let response = self.conclude_deferred(&read, pass);
        match &response {
            Some(response) => self.record_short_read(&read, response, started, &timer),
            None => self.start_long_read(read),
        }
        response
    }

    /// For a response that waits in a queue before its connection counts it. `None` if the budget has no room.
    fn conclude_deferred<Q: KeyRead>(
        &self,
        read: &Read<Q>,
        pass: Option<Pass>,
    ) -> Option<Result<Frame, Status>> {
        let Pass { response, counted } = pass?;
        let response = match response {
            Ok(frame) if frame.len() >= PARKED_RESPONSE_BYTES => {
                let reservation = self.budget.overdraw(frame.len())?;
                Ok(frame.with_reservation(reservation))
            }
            response => response,
        };
        Some(self.conclude(read, Pass { response, counted }))
    }

    #[cold]
    fn start_uncached_read<Q: KeyRead>(self: &Arc<Self>, read: Read<Q>) {
        let (member, id) = (Arc::clone(self), read.call.id);
        self.fetch.run(Some(id), move || {
            let started = member.now();
            let pass = member.read_in_one_pass(&read, Allowance::for_loop(), &mut BytesMut::new());
            let response = member.conclude_deferred(&read, pass);
            let times = ReadTimes { received_at: read.call.received_at, started, ended: member.now() };
            member.resume_on_loop(id, move |member| match response {
                Some(response) => {
                    member.record_read(read.call, &read.request, &response, None, times);
                    member.completions.complete(id, response);
                }
                None => member.start_long_read(read),
            });
        });
    }

    /// `None` if the read exceeds the allowance.
    #[inline]
    fn read_in_one_pass<Q: KeyRead>(
        &self,
        read: &Read<Q>,
        mut allowance: Allowance,
        buffer: &mut BytesMut,
    ) -> Option<Pass> {
        let view = self.reader.view();
        let header = self.header(view.revision());
        let mut counted = Operations::default();
        let append =
            |out: &mut _| read.request.append(view.contents(), &header, &mut allowance, &mut counted, out);
        let response = build_frame(buffer, append);
        (!allowance.is_exceeded()).then_some(Pass { response, counted })
    }

    #[inline]
    fn conclude<Q: KeyRead>(
        &self,
        read: &Read<Q>,
        Pass { response, counted }: Pass,
    ) -> Result<Frame, Status> {
        self.metrics.report_operations(counted);
        let frame = response.map_err(|failure| self.status_of(failure))?;
        self.authorizer.confirm(&read.caller)?;
        self.admit_response(&read.limits, &read.request, frame.len(), read.call.received_at)?;
        Ok(frame)
    }

    #[cold]
    fn read_large_value<Q: KeyRead>(&self, read: &Read<Q>, buffer: &mut BytesMut) -> Option<Pass> {
        if !read.request.is_single_key() {
            return None;
        }
        let reservation = self.budget.overdraw(LOOP_VALUE_BYTES)?;
        let pass = self.read_in_one_pass(read, Allowance::new(LOOP_VALUE_BYTES, usize::MAX), buffer)?;
        Some(Pass { response: pass.response.map(|frame| frame.with_reservation(reservation)), ..pass })
    }

    #[inline]
    fn record_short_read<Q: KeyRead>(
        &self,
        read: &Read<Q>,
        response: &Result<Frame, Status>,
        started: Instant,
        timer: &CallTimer,
    ) {
        let times = ReadTimes { received_at: read.call.received_at, started, ended: timer.end() };
        self.record_read(read.call, &read.request, response, None, times);
    }

    #[cold]
    fn start_long_read<Q: KeyRead>(self: &Arc<Self>, read: Read<Q>) {
        self.spawn_long_read(read.call.id, Start::InOrder, move |member| async move {
            member.long_read(Arc::new(read)).await
        });
    }

    async fn long_read<Q: KeyRead>(self: &Arc<Self>, read: Arc<Read<Q>>) {
        let started = self.now();
        let without_waiting = self
            .read_in_one_pass(&read, Allowance::without_reservation(ONE_PASS_KEYS), &mut BytesMut::new())
            .or_else(|| self.read_large_value(&read, &mut BytesMut::new()));
        if let Some(pass) = without_waiting {
            return self.respond(&read, self.conclude(&read, pass), None, started);
        }
        let budget = &self.budget;
        let decompresses = self.reader.view().contents().has_compressed_values();
        let bytes =
            if decompresses { DECOMPRESSING_PASS_BYTES } else { ONE_PASS_BYTES }.min(budget.limit() / 8);
        let reservation = budget.reserve(bytes).await;
        let started = self.now();
        let response = match reservation {
            Ok(reservation) => self
                .read_in_one_pass(&read, Allowance::new(bytes, ONE_PASS_KEYS), &mut BytesMut::new())
                .map(|pass| self.conclude(&read, pass).map(|frame| frame.with_reservation(reservation))),
            Err(status) => Some(Err(status)),
        };
        if let Some(response) = response {
            return self.respond(&read, response, None, started);
        }
        if let Err(failure) = self.read_in_two_passes(&read, started).await {
            self.respond(&read, Err(self.status_of(failure)), None, started);
        }
    }

    /// Responds, unless it returns an error.
    async fn read_in_two_passes<Q: KeyRead>(
        self: &Arc<Self>,
        read: &Arc<Read<Q>>,
        started: Instant,
    ) -> Result<(), Failure> {
        let budget = &self.budget;
        let mut rows = None;
        loop {
            let view = self.reader.view();
            self.authorizer.confirm(&read.caller)?;
            let mut counted = Operations::default();
            let layout = read.request.layout(view.contents(), &self.header(view.revision()), &mut counted);
            if rows.is_none() {
                self.metrics.report_operations(counted);
            }
            let mut response = LongResponse::new(view.contents(), layout?).await?;
            if response.sort_bytes() > 0 {
                let bytes = response.sort_bytes() + SENDER_BYTES;
                rows = budget.try_reserve_with_overdraft(rows, bytes)?;
                if rows.is_none() {
                    drop(response);
                    drop(view);
                    rows = Some(budget.reserve_with_overdraft(bytes).await?);
                    continue;
                }
            }
            let memory = if rows.is_some() { PieceMemory::Reserved } else { PieceMemory::Claimed };
            let length = response.measure().await?;
            self.admit_response(&read.limits, &read.request, length, started)?;
            let (sender, frame) = PieceSender::new(budget, memory, length);
            self.respond(read, Ok(frame), Some(response.outline()), started);
            let write =
                async |sender: &mut _| response.send(sender).await.map_err(|failure| self.status_of(failure));
            sender.run(UNREAD_RESPONSE_TIMEOUT, || view.is_expired(), write).await;
            return Ok(());
        }
    }

    /// The metrics of a read belong to its event loop.
    fn respond<Q: KeyRead>(
        self: &Arc<Self>,
        read: &Arc<Read<Q>>,
        response: Result<Frame, Status>,
        outline: Option<Outline>,
        started: Instant,
    ) {
        let read = Arc::clone(read);
        let times = ReadTimes { received_at: read.call.received_at, started, ended: self.now() };
        self.finish_long_read(read.call.id, move |member| {
            member.record_read(read.call, &read.request, &response, outline.as_ref(), times);
            member.completions.complete(read.call.id, response);
        });
    }
}
