//! One call of the JSON gateway, independent of its transport: HTTP/1.1, HTTP/2 or WebSocket.
//!
//! The transport pushes the request bytes, polls for response parts, and reports how many bytes are unsent. It drops
//! the call when the client disconnects.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use server_base::grpc::{Code, Status};
use tokio::time::{Sleep, sleep, sleep_until};

use super::PREFIX_BYTES;
use super::connection_bytes::{REPORT_STEP, UnsentBytes};
use super::counters::ClientCounter;
use super::errors::STOPPED;
use super::frame::Frame;
use super::gateway_codec::{GatewayCodec, GatewayRpc, LargeResponse, NEEDS_WHOLE_MESSAGES, PIECE_BYTES};
use super::http_message::{HttpContext, HttpRequest, HttpResponse};
use super::inbox::InboxItem;
use super::lifecycle::{
    ActiveCall, CLIENT_CANCELED, Dispatch, Expiry, StreamEvent, StreamHandler, UnaryOutcome, start_span,
};
use super::metadata::Metadata;
use super::method::{Kind, Method};
use super::service::{CallId, CallTimer, StreamState};
use super::shortage::Wait;

pub(crate) enum ResponsePart {
    Whole(HttpResponse),
    /// The head and first chunk of a streamed response.
    First(HttpResponse),
    More(Bytes),
    End,
}

pub(crate) struct GatewayCall<'a> {
    context: &'a HttpContext,
    method: Method,
    metadata: Metadata,
    /// The client's W3C trace context.
    trace: HeaderMap,
    form: Box<dyn GatewayCodec>,
    headers: Vec<(&'static str, String)>,
    input: BytesMut,
    /// The client has sent the whole request body.
    input_ended: bool,
    /// All requests were passed to the service.
    half_closed: bool,
    opened: Instant,
    last_input: Instant,
    /// The request is late, but nothing was short. It is checked again at this time.
    next_shortage_check: Option<Instant>,
    stage: Stage,
    id: CallId,
    state: StreamState,
    unsent: UnsentBytes,
    /// The bytes that the client has read since the timer for disconnecting it was started.
    read_bytes: usize,
    stalled: Option<Pin<Box<Sleep>>>,
    /// Responses that the transport has not polled yet.
    sending: VecDeque<Frame>,
    /// Held back until the final status is known.
    unary_response: Option<Frame>,
    /// The rest of a unary response that is converted in pieces.
    large_response: Option<LargeResponse>,
    /// The next piece waits for a wake, so that the loop serves its other connections first.
    has_yielded: bool,
    head_sent: bool,
    finished: bool,
    /// Set from the start of the call to its end.
    active: Option<ActiveCall>,
    timer: Pin<Box<Sleep>>,
}

enum Stage {
    /// No service call is in progress.
    None,
    /// A unary call waits for its completion.
    Pending(Expiry),
    Stream(StreamHandler),
}

impl<'a> GatewayCall<'a> {
    pub(crate) fn open(context: &'a HttpContext, rpc: GatewayRpc, head: &HttpRequest) -> GatewayCall<'a> {
        let GatewayRpc { method, metadata, form, headers } = rpc;
        let event_loop = &context.event_loop;
        let now = Instant::now();
        let mut call = GatewayCall {
            id: context.next_id(),
            context,
            method,
            metadata,
            trace: trace_headers(head),
            form,
            headers,
            input: BytesMut::new(),
            input_ended: false,
            half_closed: false,
            opened: now,
            last_input: now,
            next_shortage_check: None,
            stage: Stage::None,
            state: StreamState { buffer_limit: event_loop.options.stream_buffer, ..StreamState::default() },
            unsent: UnsentBytes::for_loop(event_loop),
            read_bytes: 0,
            stalled: None,
            sending: VecDeque::new(),
            unary_response: None,
            large_response: None,
            has_yielded: false,
            head_sent: false,
            finished: false,
            active: None,
            timer: Box::pin(sleep_until(now.into())),
        };
        // Other calls start when their request has been decoded.
        if method.kind() == Kind::BidiStream {
            call.begin();
        }
        call
    }

    fn begin(&mut self) {
        let context = self.context;
        let event_loop = &context.event_loop;
        let at = Instant::now();
        if let Some(tracer) = event_loop.options.tracer.as_ref().filter(|_| self.metadata.extension.is_none())
        {
            self.metadata.span =
                start_span(tracer, self.method, &self.trace, context.origin.local_address.as_ref(), at);
        }
        self.active = Some(ActiveCall::start(&self.dispatch(), &context.mailbox));
        match ClientCounter::new(&self.metadata, &event_loop.counters) {
            Ok(counter) => counter.count(event_loop.id, self.method.kind().is_stream()),
            Err(status) => self.state.finish = Some(status),
        }
        if self.method.runs_as_stream() && self.state.finish.is_none() {
            self.open_stream();
        }
    }

    /// Records the end of the call.
    fn end(&mut self, status: &Status) {
        if let Some(active) = self.active.take() {
            active.end(&self.context.event_loop, status, Instant::now());
        } else if !self.finished {
            self.context.event_loop.log_rejected(&self.context.origin, self.method, &self.metadata, status);
        }
    }

    /// Tells the services if the call ends while it is pending.
    fn leave_stage(&mut self) {
        if let Stage::Pending(_) = std::mem::replace(&mut self.stage, Stage::None) {
            self.context.event_loop.services.abandoned(self.method, self.id);
        }
    }

    pub(crate) fn method(&self) -> Method {
        self.method
    }

    /// Whether the transport should call `push_input`. False under backpressure.
    pub(crate) fn wants_input(&self) -> bool {
        !self.input_ended && !self.finished && self.state.buffered < self.state.buffer_limit
    }

    /// Whether the call has all its requests, so that `push_input` discards its bytes.
    pub(crate) fn ignores_input(&self) -> bool {
        self.half_closed
    }

    pub(crate) fn push_input(&mut self, bytes: &[u8]) {
        // The request may be executed already, so bytes after it must not turn its result into a rejection.
        if self.half_closed {
            return;
        }
        let max = self.context.event_loop.options.max_http_body;
        self.input.extend_from_slice(bytes);
        self.last_input = Instant::now();
        if self.input.len() > max {
            self.reject_too_large(self.input.len(), max);
        }
    }

    /// The bytes of requests that are not yet decoded.
    pub(crate) fn input_bytes(&self) -> usize {
        self.input.len()
    }

    /// Ends the call because incomplete requests hold too much memory.
    pub(crate) fn reject_input(&mut self) {
        (self.input, self.input_ended) = (BytesMut::new(), true);
        self.state
            .finish
            .get_or_insert(Status::new(Code::ResourceExhausted, "etcdserver: too many requests"));
    }

    pub(crate) fn end_input(&mut self) {
        self.input_ended = true;
    }

    /// Polls for the next part of the response. `unsent` is the number of bytes that the transport still holds.
    pub(crate) fn poll_next(&mut self, unsent: usize, cx: &mut Context<'_>) -> Poll<ResponsePart> {
        self.context.mailbox.waker.wait(cx.waker());
        if self.large_response.is_some() {
            return self.poll_piece(unsent, cx);
        }
        loop {
            if let Some(part) = self.take_part() {
                return Poll::Ready(part);
            }
            self.set_unsent(unsent);
            self.state.buffered = unsent;
            self.state.buffer_limit = self.unsent.stream_limit(self.context.event_loop.options.stream_buffer);
            if !(self.take_request() | self.process_mailbox() | self.poll_timers(cx)) {
                return Poll::Pending;
            }
        }
    }

    fn poll_piece(&mut self, unsent: usize, cx: &mut Context<'_>) -> Poll<ResponsePart> {
        self.set_unsent(unsent);
        self.has_yielded &= !self.context.mailbox.wakes.take().contains(&self.id);
        let is_ready = !self.has_yielded && unsent < PIECE_BYTES;
        let Some(response) = self.large_response.as_mut().filter(|_| is_ready) else { return Poll::Pending };
        let Some(piece) = ready!(response.poll_next(cx)).transpose() else {
            self.large_response = None;
            return Poll::Ready(ResponsePart::End);
        };
        self.has_yielded = true;
        self.context.event_loop.inbox.send(InboxItem::Wake(self.id));
        let text = piece.and_then(|piece| self.form.response_piece(&piece)).unwrap_or_else(|status| {
            // The head is sent, so the error can only follow the incomplete body.
            self.large_response = None;
            self.form.end(&status).body
        });
        Poll::Ready(ResponsePart::More(text))
    }

    /// Records the number of response bytes that the transport still holds.
    pub(crate) fn set_unsent(&mut self, unsent: usize) {
        self.read_bytes += self.unsent.get().saturating_sub(unsent);
        self.unsent.set(unsent);
    }

    /// Whether the client has stopped reading while memory is short. Schedules a wake for the next check.
    pub(crate) fn is_stalled(&mut self, cx: &mut Context<'_>) -> bool {
        if self.unsent.get() < REPORT_STEP {
            self.stalled = None;
            return false;
        }
        let limit = self.context.event_loop.options.head_timeout;
        let timer = self.stalled.get_or_insert_with(|| Box::pin(sleep(limit)));
        if self.read_bytes >= REPORT_STEP {
            self.read_bytes = 0;
            timer.set(sleep(limit));
        }
        while timer.as_mut().poll(cx).is_ready() {
            if self.unsent.is_over_limit() {
                return true;
            }
            timer.set(sleep(limit));
        }
        false
    }

    fn take_part(&mut self) -> Option<ResponsePart> {
        if self.finished {
            return Some(ResponsePart::End);
        }
        if self.sending.is_empty() {
            self.sending.extend(self.state.outbox.drain(..));
            self.state.outbox_bytes = 0;
        }
        if let Some(frame) = self.sending.pop_front() {
            if let Some(active) = &self.active {
                active.count_response(&self.context.event_loop, &frame);
            }
            if !self.method.kind().is_stream() {
                self.unary_response = Some(frame);
                return self.take_part();
            }
            let response = self.form.response(&frame);
            let is_first = !std::mem::replace(&mut self.head_sent, true);
            return Some(if is_first {
                // By default nginx holds a response back until its buffer is full.
                self.headers.push(("X-Accel-Buffering", "no".to_owned()));
                ResponsePart::First(self.with_headers(response))
            } else {
                ResponsePart::More(response.body)
            });
        }
        let status = self.state.finish.take()?;
        self.leave_stage();
        self.end(&status);
        self.finished = true;
        let response = match self.unary_response.take() {
            Some(frame) if status.code == Code::Ok => return Some(self.unary_part(frame)),
            _ if self.head_sent && status.code == Code::Ok => return Some(ResponsePart::End),
            _ => self.form.end(&status),
        };
        Some(if self.head_sent {
            ResponsePart::More(response.body)
        } else {
            ResponsePart::Whole(self.with_headers(response))
        })
    }

    fn unary_part(&mut self, frame: Frame) -> ResponsePart {
        if (frame.is_in_pieces() || frame.len() > PIECE_BYTES)
            && let Some(head) = self.form.response_head(frame.len() - PREFIX_BYTES)
        {
            self.large_response = Some(LargeResponse::new(frame));
            return ResponsePart::First(self.with_headers(head));
        }
        let response = match frame.is_in_pieces() {
            true => self.form.end(&NEEDS_WHOLE_MESSAGES),
            false => self.form.response(&frame),
        };
        ResponsePart::Whole(self.with_headers(response))
    }

    fn with_headers(&mut self, mut response: HttpResponse) -> HttpResponse {
        response.headers.append(&mut self.headers);
        response
    }

    /// Decodes one request, or the end of input, and passes it on. Returns whether there was any progress.
    fn take_request(&mut self) -> bool {
        if self.half_closed || self.state.buffered >= self.state.buffer_limit || self.state.finish.is_some() {
            return false;
        }
        match self.form.request(&mut self.input, self.input_ended) {
            Ok(Some(message)) => {
                self.dispatch_message(message);
                if self.method.kind() != Kind::BidiStream {
                    self.half_close();
                }
            }
            Ok(None) if self.input_ended => self.half_close(),
            Ok(None) => return false,
            Err(status) => self.state.finish = Some(status),
        }
        true
    }

    fn half_close(&mut self) {
        self.half_closed = true;
        self.input = BytesMut::new();
        self.run_handler(StreamEvent::HalfClosed);
    }

    fn dispatch_message(&mut self, message: Bytes) {
        let event_loop = &self.context.event_loop;
        let max = event_loop.options.max_receive_bytes;
        if message.len() > max {
            return self.reject_too_large(message.len(), max);
        }
        if self.method.kind() != Kind::BidiStream {
            self.begin();
        }
        if self.state.finish.is_some() {
            return;
        }
        if let Some(active) = &self.active {
            active.count_request(event_loop, &message);
        }
        if self.method.runs_as_stream() {
            return self.run_handler(StreamEvent::Message(message));
        }
        match self.dispatch().unary(message, false, &CallTimer::default()) {
            UnaryOutcome::Ready(result) => self.complete_unary(result),
            UnaryOutcome::Pending(expiry) => self.stage = Stage::Pending(expiry),
        }
    }

    fn reject_too_large(&mut self, length: usize, max: usize) {
        self.state.finish.get_or_insert(Status::message_too_large(length, max));
    }

    fn dispatch(&self) -> Dispatch<'_> {
        let HttpContext { event_loop, origin, .. } = self.context;
        let (method, id, metadata) = (self.method, self.id, &self.metadata);
        Dispatch { event_loop, origin, method, id, metadata, now: Instant::now() }
    }

    fn open_stream(&mut self) {
        if self.context.event_loop.is_stopping_for(self.method) {
            self.state.finish = Some(STOPPED);
            return;
        }
        match self.dispatch().open_stream() {
            Ok(handler) => self.stage = Stage::Stream(handler),
            Err(status) => self.state.finish = Some(status),
        }
    }

    fn complete_unary(&mut self, result: Result<Frame, Status>) {
        self.stage = Stage::None;
        let result = match &self.active {
            Some(active) => active.admit_result(&self.context.event_loop, self.id, &self.unsent, result),
            None => result,
        };
        let status = match result {
            Ok(frame) => {
                self.state.outbox.push(frame);
                Status::OK
            }
            Err(status) => status,
        };
        self.state.finish = Some(status);
    }

    fn run_handler(&mut self, event: StreamEvent) {
        if let Stage::Stream(handler) = &mut self.stage {
            handler.handle(event, &mut self.state, &self.context.event_loop, Instant::now());
        }
    }

    /// Handles completions, wakes and shutdown. Returns whether there was any progress.
    fn process_mailbox(&mut self) -> bool {
        let mailbox = self.context.mailbox.clone();
        let completions = mailbox.completions.take();
        let wakes = mailbox.wakes.take();
        let mut progressed = false;
        // Drop late completions of earlier requests.
        let own = self.id;
        for (_, result) in completions.into_iter().filter(|(id, _)| *id == own) {
            progressed = true;
            if matches!(self.stage, Stage::Pending(..)) {
                self.complete_unary(result);
            } else {
                self.run_handler(StreamEvent::Completed(result));
            }
        }
        if wakes.contains(&self.id) {
            progressed = true;
            self.run_handler(StreamEvent::Woken);
        }
        if self.context.event_loop.is_stopping_for(self.method) && self.state.finish.is_none() {
            progressed = true;
            self.state.finish = Some(STOPPED);
        }
        progressed
    }

    /// Handles the end of backpressure and expired timers. Returns whether there was any progress.
    fn poll_timers(&mut self, cx: &mut Context<'_>) -> bool {
        if self.state.is_drained(self.state.buffered) {
            self.run_handler(StreamEvent::Drained);
            return true;
        }
        let pending = match &self.stage {
            Stage::Pending(expiry) => Some(expiry.at),
            _ => None,
        };
        let request_deadline = self.request_deadline();
        let due = [self.metadata.deadline, self.state.wake_at, pending, request_deadline]
            .into_iter()
            .flatten()
            .min();
        let Some(due) = due else { return false };
        if self.timer.deadline() != due.into() {
            self.timer.as_mut().reset(due.into());
        }
        if self.timer.as_mut().poll(cx).is_pending() {
            return false;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= due);
        let event_loop = &self.context.event_loop;
        if is_due(self.metadata.deadline) || is_due(request_deadline) && event_loop.is_short_for(Wait::Body) {
            self.state.expire();
        } else if is_due(request_deadline) {
            self.next_shortage_check = Some(Instant::now() + event_loop.options.head_timeout);
        } else if let Stage::Pending(expiry) = &mut self.stage {
            if !expiry.extend(&self.context.event_loop, self.id, Instant::now()) {
                self.state.finish = Some(expiry.status.clone());
            }
        } else {
            self.run_handler(StreamEvent::TimerExpired);
        }
        true
    }

    /// The deadline for receiving the request of a method without client streaming.
    fn request_deadline(&self) -> Option<Instant> {
        let options = &self.context.event_loop.options;
        let waits = !self.half_closed && self.method.kind() != Kind::BidiStream;
        let late = waits
            .then(|| (self.last_input + options.head_timeout).min(self.opened + options.idle_timeout))?;
        Some(self.next_shortage_check.map_or(late, |check| check.max(late)))
    }
}

/// The W3C trace context headers. grpc-gateway's prefixed names take precedence over the plain ones.
fn trace_headers(head: &HttpRequest) -> HeaderMap {
    let names = [("grpc-metadata-traceparent", "traceparent"), ("grpc-metadata-tracestate", "tracestate")];
    let header = |(wrapped, plain): (&str, &'static str)| {
        let value = head.header(wrapped).or_else(|| head.header(plain))?;
        Some((HeaderName::from_static(plain), HeaderValue::from_bytes(value).ok()?))
    };
    names.into_iter().filter_map(header).collect()
}

impl Drop for GatewayCall<'_> {
    fn drop(&mut self) {
        self.leave_stage();
        self.end(&CLIENT_CANCELED);
    }
}
