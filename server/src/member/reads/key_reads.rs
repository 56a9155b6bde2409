//! Ranges and read-only transactions. A read takes the first of three ways that is enough for it:
//!
//! ```text
//!   on its event loop    a few keys and a small response. No memory is reserved
//!   on a read thread     one pass, for a small response or else within a reservation of a few MiB
//!   on a read thread     two passes over one view: one for the length, one to send the message in pieces
//! ```
//!
//! The size of a read is not known in advance, so each way stops at its allowance, and the next starts again. A way
//! is skipped if the keys so far suggest that it would stop too.
//!
//! If a read on a loop needs a page from the device, it starts again on a fetch thread. See [`Restart`].

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use net::front::grpc::{Call, CallTimer, Cancellation, Frame, Outcome, Reservation, Status};

use super::limited_reads::ReadLimits;
use super::read_index::ReadCaller;
use super::read_threads::Start;
use crate::Member;
use crate::auth::Caller;
use crate::kv::{Allowance, Failure, KeyRead, LongResponse, PieceMemory, PieceSender, SENDER_BYTES};
use crate::limits::UNREAD_RESPONSE_TIMEOUT;
use crate::metrics::{Operations, ReadTimes, Request};

/// A get of one large value stays on the loop up to this size, unless the budget is overdrawn too far.
const LOOP_VALUE_BYTES: usize = 2 << 20;
/// All reads of one ReadIndex request are built before any is sent, so the budget counts them from this size.
const PARKED_RESPONSE_BYTES: usize = 4 << 10;
/// One pass takes a few milliseconds at most.
const ONE_PASS_BYTES: usize = 4 << 20;
/// The limit for large or compressed values. Measuring them costs little beside copying them, and pieces are sent
/// while they are still in the processor's cache.
const SHORT_PASS_BYTES: usize = 256 << 10;
const LARGE_RECORD_BYTES: usize = 2 << 10;
const ONE_PASS_KEYS: usize = 16 << 10;
/// One pass reserves at most this fraction of the memory for responses.
const BUDGET_DIVISOR: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    Serializable,
    Linearizable,
}

/// A range or a read-only transaction that has passed admission. `R` is the request, or a reference to it.
pub(crate) struct AdmittedRead<R> {
    /// Its label in the metrics.
    pub(crate) kind: Request,
    pub(crate) consistency: Consistency,
    pub(crate) request: R,
    pub(crate) caller: Caller,
    pub(crate) limits: ReadLimits,
}

/// A read in progress.
struct Read<Q> {
    call: ReadCaller,
    request: Q,
    caller: Caller,
    limits: ReadLimits,
}

impl<R> Read<R> {
    fn map<Q>(self, convert: impl FnOnce(R) -> Q) -> Read<Q> {
        Read { call: self.call, request: convert(self.request), caller: self.caller, limits: self.limits }
    }
}

/// The result of one pass, whose response is still in its buffer. It has no effect before `conclude`, so it can be
/// discarded.
struct Pass {
    result: Result<(), Failure>,
    reservation: Option<Reservation>,
    counted: Operations,
    revision: i64,
    thread: Thread,
}

/// Why a pass has no result.
#[derive(Clone, Copy)]
enum Restart {
    NotCached,
    /// It exceeds its allowance, or the budget has no room for the response.
    TooLarge {
        /// Known if the response has exceeded the allowed bytes.
        bytes_per_key: Option<usize>,
    },
}

const NO_ROOM: Restart = Restart::TooLarge { bytes_per_key: None };

/// Where a pass runs.
#[derive(Clone, Copy)]
enum Thread {
    EventLoop,
    /// A fetch thread or a read thread, which may wait for the device.
    Worker,
}

impl Member {
    /// `into_owned` runs only if the read cannot finish now.
    #[inline]
    pub(crate) fn read_keys<Q: KeyRead, R: Borrow<Q>>(
        self: &Arc<Self>,
        call: &mut Call<'_>,
        admitted: AdmittedRead<R>,
        into_owned: impl FnOnce(R) -> Q,
    ) -> Outcome {
        let AdmittedRead { kind, consistency, request, caller, limits } = admitted;
        // A single key is cheap to read, and is checked only with its response.
        if let Some(limits) = &limits
            && !Q::is_single_key(request.borrow())
            && let Some(outcome) = self.admit_read(limits)
        {
            return outcome;
        }

        let read_caller = ReadCaller { id: call.id, kind: Some(kind), received_at: call.now };
        let read = Read { call: read_caller, request, caller, limits };
        if consistency == Consistency::Linearizable && !self.can_read_locally() {
            let read = read.map(into_owned);
            let timeout = self.park(read_caller, |member, buffer| member.read_parked(read, buffer));
            return Outcome::Pending(timeout);
        }

        let started = call.laps.begin();
        let request: &Q = read.request.borrow();
        match self.read_short(request, Thread::EventLoop, Allowance::for_loop(), call.buffer) {
            Ok(pass) => {
                let response = self.conclude(&read, pass, call.buffer);
                if let Some(timeout) = self.postpone(&read.limits, &response) {
                    return Outcome::Pending(timeout);
                }
                self.record_short_read(read.call, request, &response, started, call.laps);
                Outcome::Ready(response)
            }
            Err(reason) => {
                self.restart(read.map(into_owned), reason);
                Outcome::Pending(self.request_timeout())
            }
        }
    }

    /// Runs a read on its event loop after its ReadIndex request. `None` if its result follows later.
    fn read_parked<Q: KeyRead>(
        self: &Arc<Self>,
        read: Read<Q>,
        buffer: &mut BytesMut,
    ) -> Option<Result<Frame, Status>> {
        let timer = CallTimer::default();
        let started = timer.begin();
        let response = match self.read_deferred(&read, Thread::EventLoop, buffer) {
            Ok(response) => response,
            Err(reason) => {
                self.restart(read, reason);
                return None;
            }
        };
        if self.postpone(&read.limits, &response).is_some() {
            return None;
        }
        self.record_short_read(read.call, &read.request, &response, started, &timer);
        Some(response)
    }

    /// Starts a read again on another thread. Call it on the read's event loop.
    #[cold]
    fn restart<Q: KeyRead>(self: &Arc<Self>, read: Read<Q>, reason: Restart) {
        let id = read.call.id;
        match reason {
            Restart::NotCached => {
                let member = Arc::clone(self);
                let cancellation = self.cancellation(id);
                self.handles.fetch.run(Some(id), move || member.uncached_read(read, cancellation));
            }
            Restart::TooLarge { bytes_per_key } => {
                self.spawn_long_read(id, Start::InOrder, move |member| async move {
                    member.long_read(Arc::new(read), bytes_per_key).await
                })
            }
        }
    }

    /// Runs on a fetch thread.
    fn uncached_read<Q: KeyRead>(&self, read: Read<Q>, cancellation: Cancellation) {
        let started = self.now();
        let response = self.read_deferred(&read, Thread::Worker, &mut BytesMut::new());
        let times = ReadTimes { received_at: read.call.received_at, started, ended: self.now() };
        self.resume_on_loop(cancellation, move |member| match response {
            Ok(response) => member.complete_read(&read, response, times),
            Err(reason) => member.restart(read, reason),
        });
    }

    /// Sends the response of a read that has run on another thread, unless it must wait for its turn. Call it on the
    /// read's event loop, to which its metrics belong.
    fn complete_read<Q: KeyRead>(
        self: &Arc<Self>,
        read: &Read<Q>,
        response: Result<Frame, Status>,
        times: ReadTimes,
    ) {
        if self.postpone(&read.limits, &response).is_some() {
            return;
        }
        self.record_read(read.call, &read.request, &response, times);
        self.completions().complete(read.call.id, response);
    }

    /// For a response that waits in a queue before its connection counts it.
    fn read_deferred<Q: KeyRead>(
        &self,
        read: &Read<Q>,
        thread: Thread,
        buffer: &mut BytesMut,
    ) -> Result<Result<Frame, Status>, Restart> {
        let mut pass = self.read_in_one_pass(&read.request, thread, Allowance::for_loop(), buffer)?;
        if pass.result.is_ok() && buffer.len() >= PARKED_RESPONSE_BYTES {
            pass.reservation = self.handles.budget.overdraw_in_steps(buffer.len()).ok_or(NO_ROOM)?;
        }
        Ok(self.conclude(read, pass, buffer))
    }

    /// For a response that needs no wait for memory: a small one, or one large value.
    #[inline(always)]
    fn read_short(
        &self,
        request: &impl KeyRead,
        thread: Thread,
        allowance: Allowance,
        buffer: &mut BytesMut,
    ) -> Result<Pass, Restart> {
        match self.read_in_one_pass(request, thread, allowance, buffer) {
            Err(Restart::TooLarge { .. }) if request.is_single_key() => {
                self.read_large_value(request, thread, buffer)
            }
            pass => pass,
        }
    }

    #[inline(always)]
    fn read_in_one_pass(
        &self,
        request: &impl KeyRead,
        thread: Thread,
        mut allowance: Allowance,
        buffer: &mut BytesMut,
    ) -> Result<Pass, Restart> {
        let view = self.reader().view().for_random_reads();
        let header = self.header(view.revision());
        let mut counted = Operations::default();
        let mut build = |contents| {
            request.append(contents, &header, &mut allowance, &mut counted, Frame::build(buffer).buffer())
        };
        let result = match thread {
            Thread::EventLoop => view.contents().if_cached(build).map_err(|_| Restart::NotCached)?,
            Thread::Worker => build(view.contents()),
        };
        if allowance.is_exceeded() {
            Err(Restart::TooLarge { bytes_per_key: allowance.bytes_per_key() })
        } else {
            Ok(Pass { result, reservation: None, counted, revision: view.revision(), thread })
        }
    }

    /// Counts the pass, checks the permission and the limits again, and finishes the response.
    #[inline(always)]
    fn conclude<R>(&self, read: &Read<R>, pass: Pass, buffer: &mut BytesMut) -> Result<Frame, Status> {
        match pass.thread {
            Thread::EventLoop => self.metrics().of_loop(read.call.id.loop_id()).reads.count(pass.counted),
            Thread::Worker => self.metrics().report_operations(pass.counted),
        }
        pass.result.map_err(|failure| self.status_of(failure))?;
        self.authorizer().confirm(&read.caller)?;
        self.admit_response(&read.limits, buffer.len(), pass.revision)?;
        Ok(match pass.reservation {
            None => Frame::resume(buffer).finish(),
            Some(reservation) => Frame::resume(buffer).finish().with_reservation(reservation),
        })
    }

    #[cold]
    fn read_large_value(
        &self,
        request: &impl KeyRead,
        thread: Thread,
        buffer: &mut BytesMut,
    ) -> Result<Pass, Restart> {
        let reservation = self.handles.budget.overdraw(LOOP_VALUE_BYTES).ok_or(NO_ROOM)?;
        let pass =
            self.read_in_one_pass(request, thread, Allowance::new(LOOP_VALUE_BYTES, usize::MAX), buffer)?;
        Ok(Pass { reservation: Some(reservation), ..pass })
    }

    #[inline]
    fn record_short_read(
        &self,
        call: ReadCaller,
        request: &impl KeyRead,
        response: &Result<Frame, Status>,
        started: Instant,
        timer: &CallTimer,
    ) {
        base::threads::record_request();
        let times = ReadTimes { received_at: call.received_at, started, ended: timer.end() };
        self.record_read(call, request, response, times);
    }

    /// Runs on a read thread. `bytes_per_key` is what an earlier pass has found.
    async fn long_read<Q: KeyRead>(self: &Arc<Self>, read: Arc<Read<Q>>, mut bytes_per_key: Option<usize>) {
        // A read with too many keys for an event loop may still have a small response, which needs no reservation.
        let started = self.now();
        if bytes_per_key.is_none() || read.request.is_single_key() {
            let allowance = Allowance::without_reservation(ONE_PASS_KEYS);
            let buffer = &mut BytesMut::new();
            match self.read_short(&read.request, Thread::Worker, allowance, buffer) {
                Ok(pass) => return self.respond(&read, self.conclude(&*read, pass, buffer), started),
                Err(Restart::TooLarge { bytes_per_key: found }) => bytes_per_key = found,
                Err(Restart::NotCached) => {}
            }
        }
        if let Err(status) = self.admit_large_read(&read.limits) {
            return self.respond(&read, Err(status), started);
        }

        // A read that needs two passes waits for this memory too, so that it holds no view while memory is short.
        let bytes = self.one_pass_bytes(bytes_per_key);
        let reservation = self.handles.budget.reserve(bytes).await;
        let started = self.now();
        let keys = || read.request.expected_keys(self.reader().view().for_random_reads().contents());
        let expected_bytes = bytes_per_key.map_or(0, |bytes| bytes.saturating_mul(keys()));
        let reservation = match reservation {
            Ok(reservation) => reservation,
            Err(status) => return self.respond(&read, Err(status), started),
        };
        if expected_bytes > bytes {
            drop(reservation);
        } else if let Some(response) = self.read_within_reservation(&read, reservation, bytes) {
            return self.respond(&read, response, started);
        }

        if let Err(failure) = self.read_in_two_passes(&read, started).await {
            self.respond(&read, Err(self.status_of(failure)), started);
        }
    }

    /// The size up to which a read thread builds a response in one pass.
    fn one_pass_bytes(&self, bytes_per_key: Option<usize>) -> usize {
        let prefers_pieces = bytes_per_key.is_some_and(|bytes| bytes >= LARGE_RECORD_BYTES)
            || self.reader().view().contents().has_compressed_values();
        let bytes = if prefers_pieces { SHORT_PASS_BYTES } else { ONE_PASS_BYTES };
        bytes.min(self.handles.budget.limit() / BUDGET_DIVISOR)
    }

    /// `None` if the response exceeds the reserved `bytes`, or has too many keys.
    fn read_within_reservation<Q: KeyRead>(
        &self,
        read: &Read<Q>,
        reservation: Reservation,
        bytes: usize,
    ) -> Option<Result<Frame, Status>> {
        let allowance = Allowance::new(bytes, ONE_PASS_KEYS);
        let buffer = &mut BytesMut::new();
        let pass = self.read_in_one_pass(&read.request, Thread::Worker, allowance, buffer).ok()?;
        Some(self.conclude(read, Pass { reservation: Some(reservation), ..pass }, buffer))
    }

    /// Responds, unless it returns an error.
    async fn read_in_two_passes<Q: KeyRead>(
        self: &Arc<Self>,
        read: &Arc<Read<Q>>,
        started: Instant,
    ) -> Result<(), Failure> {
        let budget = &self.handles.budget;
        // The memory in which the keys are sorted, if the request needs that.
        let mut rows = None;
        loop {
            let view = self.reader().view().for_random_reads();
            self.authorizer().confirm(&read.caller)?;
            let mut counted = Operations::default();
            let layout = read.request.layout(view.contents(), &self.header(view.revision()), &mut counted);
            // A read that starts again after its wait is already counted.
            if rows.is_none() {
                self.metrics().report_operations(counted);
            }

            let mut response = LongResponse::new(view.contents(), layout?).await?;
            if response.sort_bytes() > 0 {
                let bytes = response.sort_bytes() + SENDER_BYTES;
                rows = budget.try_reserve_with_overdraft(rows, bytes)?;
                if rows.is_none() {
                    // The read holds no view while it waits for memory, and then starts again.
                    drop(response);
                    drop(view);
                    rows = Some(budget.reserve_with_overdraft(bytes).await?);
                    continue;
                }
            }

            let memory = if rows.is_some() { PieceMemory::Reserved } else { PieceMemory::Claimed };
            let length = response.measure().await?;
            self.admit_response(&read.limits, length, view.revision())?;

            let (sender, frame) = PieceSender::new(budget, memory, length);
            self.respond(read, Ok(frame.with_outline(response.outline())), started);
            let write =
                async |sender: &mut _| response.send(sender).await.map_err(|failure| self.status_of(failure));
            sender.run(UNREAD_RESPONSE_TIMEOUT, || view.is_expired(), write).await;
            return Ok(());
        }
    }

    /// Passes the result from a read thread to the read's event loop.
    fn respond<Q: KeyRead>(
        self: &Arc<Self>,
        read: &Arc<Read<Q>>,
        response: Result<Frame, Status>,
        started: Instant,
    ) {
        let read = Arc::clone(read);
        let times = ReadTimes { received_at: read.call.received_at, started, ended: self.now() };
        self.finish_long_read(read.call.id, move |member| member.complete_read(&read, response, times));
    }
}
