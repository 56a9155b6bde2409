//! The life cycle of a call, shared by gRPC over HTTP/2 and by the JSON gateway over HTTP/1.1, HTTP/2 and WebSocket.
//!
//! ```text
//!   ActiveCall::start -+-> Dispatch::unary -------> Ready, or Pending until a completion or its Expiry -+-> ActiveCall::end
//!                      +-> Dispatch::open_stream -> StreamHandler::handle, once per StreamEvent --------+
//! ```
//!
//! Only this module calls the services for an RPC and updates its metrics. A transport reads the request messages,
//! writes the responses, and owns flow control and timers.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use server_base::grpc::header::Header;
use server_base::grpc::{Code, Status};

use super::connection_bytes::UnsentBytes;
use super::errors::TOO_MANY_UNSENT_BYTES;
use super::event_loop::{EventLoop, Mailbox};
use super::frame::Frame;
use super::inbox::WakeTarget;
use super::metadata::Metadata;
use super::method::Method;
use super::observer::{ConnectionObserver, NewConnection, OnResponse};
use super::service::{
    Call, CallId, CallTimer, Outcome, Stream, StreamOut, StreamState, StreamWaker, Timeout,
};
use crate::front::net::{LocalAddress, Origin};
use crate::spans::{Span, Tracer, Value};

/// The status of a call whose client disconnected or reset it.
pub(crate) const CLIENT_CANCELED: Status = Status::fixed(Code::Canceled, "context canceled");
/// The status of a call whose `grpc-timeout` has expired.
pub(crate) const DEADLINE_EXPIRED: Status =
    Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");
/// A response that reports a failure within a stream has only a header, an id and a reason.
const MAX_FAILURE_BYTES: usize = 160;

/// The metrics and the trace span of a call, from its start to its end.
pub(crate) struct ActiveCall {
    pub(crate) method: Method,
    /// False for an extension.
    has_metrics: bool,
    started_at: Instant,
    /// Taken before the call reads anything, so that it also holds for a long read.
    pub(crate) staleness_ms: Option<NonZeroU64>,
    span: Option<Span>,
    observer: Option<Rc<dyn ConnectionObserver>>,
    on_response: Cell<Option<OnResponse>>,
    record: Cell<super::call_log::Record>,
}

impl ActiveCall {
    #[inline]
    pub(crate) fn start(call: &Dispatch<'_>, mailbox: &Mailbox) -> ActiveCall {
        let Dispatch { event_loop, origin, method, id, metadata, now } = *call;
        let has_metrics = metadata.extension.is_none();
        if has_metrics {
            event_loop.grpc_counters().started(method);
        }
        let observer = mailbox.observer.get_or_init(|| {
            let common_name = origin.common_name.as_deref();
            event_loop.services.observe(NewConnection { call: id, address: origin.address, common_name })
        });
        let (span, observer) = (metadata.span.clone(), observer.clone());
        let staleness_ms = event_loop.services.staleness_ms();
        ActiveCall {
            method,
            has_metrics,
            started_at: now,
            staleness_ms,
            span,
            observer,
            on_response: Cell::new(None),
            record: Cell::new(event_loop.record(origin, method, metadata)),
        }
    }

    /// Whether the observer waits for the size of the response.
    fn is_sampled(&self) -> bool {
        let on_response = self.on_response.take();
        let is_sampled = on_response.is_some();
        self.on_response.set(on_response);
        is_sampled
    }

    /// Returns a function that builds the call again on any thread, and the part that must stay on this one.
    pub(crate) fn depart(
        self,
    ) -> (impl FnOnce(&Mailbox, Option<OnResponse>) -> ActiveCall + Send, Option<OnResponse>) {
        let ActiveCall { method, has_metrics, started_at, staleness_ms, span, on_response, record, .. } =
            self;
        let arrive = move |mailbox: &Mailbox, on_response| ActiveCall {
            method,
            has_metrics,
            started_at,
            staleness_ms,
            span,
            observer: mailbox.observer.get().cloned().flatten(),
            on_response: Cell::new(on_response),
            record,
        };
        (arrive, on_response.into_inner())
    }

    #[inline]
    pub(crate) fn count_request(&self, event_loop: &EventLoop, message: &Bytes) {
        if let Some(mut record) = self.record.take() {
            record.request(message);
            self.record.set(Some(record));
        }
        if self.has_metrics {
            event_loop.grpc_counters().received(self.method, message.len());
        }
        if let Some(observer) = &self.observer {
            self.on_response.set(observer.request(self.method, message, self.started_at));
        }
    }

    #[inline]
    pub(crate) fn count_response(&self, event_loop: &EventLoop, frame: &Frame) {
        let Some(bytes) = frame.message_len() else { return };
        if let Some(mut record) = self.record.take() {
            record.response(frame);
            self.record.set(Some(record));
        }
        if self.has_metrics {
            event_loop.grpc_counters().sent(self.method, bytes);
        }
        if let Some(observer) = &self.observer {
            observer.response(self.method, bytes);
            if let Some(on_response) = self.on_response.take() {
                observer.inspect(self.method, frame);
                on_response(bytes);
            } else if self.method.is_long_lived() && bytes <= MAX_FAILURE_BYTES {
                observer.inspect(self.method, frame);
            }
        }
    }

    /// Replaces the result of a unary call by an error if memory is too short for it. The log learns the revision of a
    /// response that was replaced, here or before.
    pub(crate) fn admit_result(
        &self,
        event_loop: &EventLoop,
        id: CallId,
        unsent: &UnsentBytes,
        result: Result<Frame, Status>,
    ) -> Result<Frame, Status> {
        let (frame, status) = match result {
            Ok(frame) if unsent.admits(&frame) => return Ok(frame),
            Ok(frame) => (Some(frame), TOO_MANY_UNSENT_BYTES),
            Err(status) if status.code == Code::ResourceExhausted => (None, status),
            Err(status) => return Err(status),
        };
        if let Some(mut record) = self.record.take() {
            let executed = || {
                let revision = event_loop.inboxes.executed_writes.take(id)?;
                Some(Frame::header_only(Header { revision, ..Header::default() }))
            };
            if let Some(frame) = frame.or_else(executed) {
                record.unsent_response(&frame);
            }
            self.record.set(Some(record));
        }
        Err(status)
    }

    #[inline]
    pub(crate) fn end(&self, event_loop: &EventLoop, status: &Status, now: Instant) {
        if let Some(record) = self.record.take() {
            record.end(status);
        }
        if self.has_metrics {
            event_loop.grpc_counters().handled(self.method, status.code, self.started_at);
        }
        if let Some(observer) = &self.observer {
            observer.end(self.method, status.code, now.saturating_duration_since(self.started_at));
            if !matches!(status.code, Code::Ok | Code::Canceled)
                && (self.is_sampled() || self.method.runs_as_stream())
            {
                // A text that is made at run time may quote the request.
                let error = if let std::borrow::Cow::Borrowed(fixed) = status.message { fixed } else { "" };
                observer.failed(self.method, status.code.name(), error);
            }
            if let Some(on_response) = self.on_response.take() {
                on_response(0);
            }
        }
        if let Some(span) = &self.span {
            end_span(span, status);
        }
    }
}

/// A call that is ready to be passed to the services.
pub(crate) struct Dispatch<'a> {
    pub(crate) event_loop: &'a EventLoop,
    pub(crate) origin: &'a Origin,
    pub(crate) method: Method,
    pub(crate) id: CallId,
    pub(crate) metadata: &'a Metadata,
    pub(crate) now: Instant,
}

/// When a pending call fails if no completion arrives, and with which status.
pub(crate) struct Expiry {
    pub(crate) at: Instant,
    pub(crate) status: Status,
    /// The service's timeout, and the client's deadline.
    limit: Duration,
    deadline: Option<Instant>,
}

impl Expiry {
    /// At the service's timeout or the client's deadline, whichever is earlier.
    #[inline]
    pub(crate) fn new(timeout: Timeout, deadline: Option<Instant>, now: Instant) -> Expiry {
        let mut expiry = Expiry { at: now, status: timeout.late, limit: timeout.limit, deadline };
        expiry.start(now);
        expiry
    }

    /// Call this at `at`. If the service still works on the call, moves `at` and returns true.
    pub(crate) fn extend(&mut self, event_loop: &EventLoop, id: CallId, now: Instant) -> bool {
        if self.deadline == Some(self.at) || !event_loop.services.is_running(id) {
            return false;
        }
        self.start(now);
        true
    }

    #[inline]
    fn start(&mut self, now: Instant) {
        self.at = now + self.limit;
        if let Some(deadline) = self.deadline.filter(|deadline| *deadline < self.at) {
            (self.at, self.status) = (deadline, DEADLINE_EXPIRED);
        }
    }
}

impl Dispatch<'_> {
    /// Runs a unary call. If it is pending, the caller makes the [`Expiry`].
    #[inline(always)]
    pub(crate) fn run_unary(&self, request: Bytes, is_single_client: bool, timer: &CallTimer) -> Outcome {
        self.with_call(is_single_client, timer, |call| self.event_loop.services.unary(call, request))
    }

    pub(crate) fn open_stream(self) -> Result<StreamHandler, Status> {
        let target = WakeTarget::new(self.event_loop.inbox.clone(), self.id);
        let waker = StreamWaker { target: target.clone() };
        let stream = self.with_call(false, &CallTimer::default(), |call| {
            self.event_loop.services.open_stream(call, waker)
        })?;
        Ok(StreamHandler { stream, target })
    }

    #[inline(always)]
    fn with_call<R>(&self, is_single_client: bool, timer: &CallTimer, run: impl FnOnce(Call<'_>) -> R) -> R {
        let Dispatch { event_loop, origin, method, id, metadata, now } = *self;
        let (common_name, address) =
            (origin.common_name.as_deref(), origin.address.map(|client| client.ip()));
        let buffer = &mut *event_loop.arena.borrow_mut();
        run(Call {
            method,
            id,
            metadata,
            common_name,
            address,
            now,
            alone: is_single_client,
            laps: timer,
            buffer,
        })
    }
}

/// The service's side of an open stream.
pub(crate) struct StreamHandler {
    stream: Box<dyn Stream>,
    target: Arc<WakeTarget>,
}

pub(crate) enum StreamEvent {
    Message(Bytes),
    HalfClosed,
    Completed(Result<Frame, Status>),
    /// The stream's `StreamWaker` was called.
    Woken,
    /// The client has read enough to end backpressure: see `StreamState::is_drained`.
    Drained,
    /// The time set with `StreamOut::wake_at` has come.
    TimerExpired,
}

impl StreamHandler {
    /// Runs the handler, unless the stream has finished. The transport first updates `state.buffered` and `state.buffer_limit`,
    /// and afterwards sends `state.outbox` and `state.finish`.
    pub(crate) fn handle(
        &mut self,
        event: StreamEvent,
        state: &mut StreamState,
        event_loop: &EventLoop,
        now: Instant,
    ) {
        match event {
            StreamEvent::Woken => self.target.woken.store(false, Ordering::Release),
            StreamEvent::Drained => state.backpressured = false,
            StreamEvent::TimerExpired => state.wake_at = None,
            StreamEvent::Message(_) | StreamEvent::HalfClosed | StreamEvent::Completed(_) => {}
        }
        if state.finish.is_some() {
            return;
        }
        let out = &mut StreamOut { state, buffer: &mut event_loop.arena.borrow_mut(), now };
        match event {
            StreamEvent::Message(message) => self.stream.message(message, out),
            StreamEvent::HalfClosed => self.stream.half_closed(out),
            StreamEvent::Completed(result) => self.stream.answered(result, out),
            StreamEvent::Woken | StreamEvent::Drained | StreamEvent::TimerExpired => self.stream.wake(out),
        }
    }
}

impl StreamState {
    /// Whether a handler that waits under backpressure can continue, with `unsent` bytes left for the client to read.
    pub(crate) fn is_drained(&self, unsent: usize) -> bool {
        self.backpressured && unsent <= self.buffer_limit / 2
    }

    /// Ends the call because its deadline has expired. Drops the responses that are still queued.
    pub(crate) fn expire(&mut self) {
        self.outbox.clear();
        self.outbox_bytes = 0;
        self.finish = Some(DEADLINE_EXPIRED);
    }
}

/// Starts the span of a call if its trace is sampled, with the attributes that etcd's otelgrpc sets.
pub(crate) fn start_span(
    tracer: &Tracer,
    method: Method,
    headers: &HeaderMap,
    local_address: Option<&LocalAddress>,
    at: Instant,
) -> Option<Span> {
    tracer.begin(headers, at, || {
        let name = format!("{}/{}", method.service(), method.name());
        let mut attributes = vec![("rpc.method", name.clone().into()), ("rpc.system.name", "grpc".into())];
        if let Some(local_address) = local_address {
            attributes.push(("server.address", local_address.host.clone().into()));
            attributes.extend(local_address.port.map(|port| ("server.port", Value::I64(port.into()))));
        }
        (name, attributes)
    })
}

#[cold]
fn end_span(span: &Span, status: &Status) {
    let code = Value::from(status.code.canonical_name());
    let failure = is_server_error(status.code).then(|| status.message.to_string());
    span.end(vec![("rpc.response.status_code", code)], failure);
}

/// Whether the code means a server error, which marks the span as failed.
fn is_server_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}
