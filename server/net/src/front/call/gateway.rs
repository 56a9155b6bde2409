//! One call of the JSON gateway, independent of its transport: HTTP/1.1, HTTP/2 or WebSocket.
//!
//! The transport pushes the request bytes, polls for response parts, and reports how many bytes are unsent. It drops
//! the call when the client disconnects.
//!
//! A call runs in turns that end by time (`turn.rs`). Its longest steps are one run of its handler, and the conversion
//! of one piece of a response.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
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
use super::lifecycle::{
    ActiveCall, CLIENT_CANCELED, Dispatch, Expiry, StreamEvent, StreamHandler, start_span,
};
use super::metadata::Metadata;
use super::method::{Kind, Method};
use super::service::{CallId, CallTimer, Outcome, StreamState};
use super::slow_clients::Wait;
use super::turn::TimeSlice;

pub(crate) enum ResponsePart {
    Whole(HttpResponse),
    /// The head and first chunk of a streamed response.
    First(HttpResponse),
    More(Bytes),
    End,
    /// The response stops within a message. The transport must not end it in order, or a client could take it as whole.
    Broken,
}

/// Carries one call over HTTP/1.1, HTTP/2 or WebSocket.
pub(crate) trait GatewayTransport<'a> {
    type Output;

    fn call(&mut self) -> &mut GatewayCall<'a>;

    /// Moves bytes in both directions until nothing is left to do, or the call's turn is over.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Self::Output>;

    /// Runs until `poll` is ready. `None` if the client has stopped reading while memory is short.
    async fn run_in_turns(&mut self) -> Option<Self::Output> {
        let event_loop = &self.call().context.event_loop;
        let rounds = &event_loop.gateway_rounds;
        // One write can give every watch stream much to do at once. Other calls wait only after a long turn.
        let is_watch = self.call().method == Method::Watch;
        loop {
            if self.call().turn.is_over() || is_watch && !rounds.is_open() {
                event_loop.wait_for_round().await;
            }
            self.call().begin_turn();
            let polled = poll_fn(|cx| match self.poll(cx) {
                Poll::Pending if self.call().is_stalled(cx) => Poll::Ready(Poll::Ready(None)),
                polled => Poll::Ready(polled.map(Some)),
            })
            .await;
            let turn = &self.call().turn;
            if is_watch || turn.is_over() {
                rounds.count(turn.now.elapsed());
            }
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending if turn.is_over() => {}
                // `poll` has registered this task wherever it waits.
                Poll::Pending => next_wake().await,
            }
        }
    }
}

async fn next_wake() {
    let mut has_waited = false;
    poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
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
    /// `input` is known to have no complete request.
    needs_input: bool,
    /// All requests were passed to the service.
    half_closed: bool,
    opened: Instant,
    last_input: Instant,
    /// The request is late, but nothing was short. It is checked again at this time.
    next_shortage_check: Option<Instant>,
    stage: Stage,
    id: CallId,
    state: StreamState,
    /// Includes the responses of a stream that are not converted yet.
    unsent: UnsentBytes,
    /// The part of `unsent` that the transport holds.
    in_transport: usize,
    /// The bytes that the client has read since the timer for disconnecting it was started.
    read_bytes: usize,
    stalled: Option<Pin<Box<Sleep>>>,
    /// Responses that the transport has not polled yet.
    sending: VecDeque<Frame>,
    /// The size of those, and of a stream's `large_response`.
    sending_bytes: usize,
    /// Held back until the final status is known.
    unary_response: Option<Frame>,
    /// The rest of a response that is converted in pieces, and its share of `sending_bytes`.
    large_response: Option<(LargeResponse, usize)>,
    /// The bytes of a stream's message that its next frames bring, as pieces.
    missing_bytes: usize,
    turn: TimeSlice,
    /// The handler has had its chance to run in this turn.
    has_handled_events: bool,
    head_sent: bool,
    finished: bool,
    /// The call has ended within a message.
    is_broken: bool,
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
            needs_input: true,
            half_closed: false,
            opened: now,
            last_input: now,
            next_shortage_check: None,
            stage: Stage::None,
            state: StreamState {
                buffer_limit: event_loop.options.stream_buffer,
                accepts_pieces: true,
                ..StreamState::default()
            },
            unsent: UnsentBytes::for_loop(event_loop),
            in_transport: 0,
            read_bytes: 0,
            stalled: None,
            sending: VecDeque::new(),
            sending_bytes: 0,
            unary_response: None,
            large_response: None,
            missing_bytes: 0,
            turn: TimeSlice::start(),
            has_handled_events: false,
            head_sent: false,
            finished: false,
            is_broken: false,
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

    /// Whether the transport should call `push_input`. False under backpressure, and while requests wait for a turn.
    pub(crate) fn wants_input(&self) -> bool {
        let has_room = self.state.buffered < self.state.buffer_limit;
        !self.input_ended && !self.finished && has_room && (self.needs_input || !self.turn.is_over())
    }

    pub(crate) fn is_turn_over(&self) -> bool {
        self.turn.is_over()
    }

    /// Whether the last part of the response has ended within a message.
    pub(crate) fn is_inside_message(&self) -> bool {
        self.large_response.is_some() || self.missing_bytes > 0 || self.is_broken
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
        self.needs_input = false;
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

    fn begin_turn(&mut self) {
        self.turn = TimeSlice::start();
        self.has_handled_events = false;
    }

    /// Polls for the next part of the response. `unsent` is the number of bytes that the transport still holds.
    pub(crate) fn poll_next(&mut self, unsent: usize, cx: &mut Context<'_>) -> Poll<ResponsePart> {
        self.context.mailbox.waker.wait(cx.waker());
        self.set_unsent(unsent);
        // Responses may fill every turn. The handler must still run, or its events would pile up.
        if !std::mem::replace(&mut self.has_handled_events, true) && !self.is_all_converted() {
            self.handle_events(cx);
        }
        while !self.turn.is_over() {
            let part = self.poll_part(cx);
            if part.is_pending() && !self.handle_events(cx) {
                break;
            }
            self.turn.read_clock();
            if part.is_ready() {
                return part;
            }
        }
        Poll::Pending
    }

    fn is_all_converted(&self) -> bool {
        self.large_response.is_none() && self.sending.is_empty() && self.state.outbox.is_empty()
    }

    /// Returns whether there was any progress.
    fn handle_events(&mut self, cx: &mut Context<'_>) -> bool {
        if self.finished || self.state.finish.is_some() {
            // The client may take long to read the last responses.
            self.leave_stage();
            return false;
        }
        self.set_unsent(self.in_transport);
        self.state.buffer_limit = self.unsent.stream_limit(self.context.event_loop.options.stream_buffer);
        let progressed = self.take_request() | self.process_mailbox() | self.poll_timers(cx);
        self.set_unsent(self.in_transport);
        progressed
    }

    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<ResponsePart> {
        if self.large_response.is_none()
            && let Some(part) = self.take_part()
        {
            return Poll::Ready(part);
        }
        let Some((response, bytes)) = &mut self.large_response else { return Poll::Pending };
        if self.in_transport >= PIECE_BYTES {
            return Poll::Pending;
        }
        let text = ready!(response.poll_next(cx)).and_then(|piece| self.form.response_piece(&piece));
        if response.is_complete() || text.is_err() {
            self.sending_bytes -= *bytes;
            self.large_response = None;
        }
        // The head is sent, so an error can only follow the incomplete body.
        Poll::Ready(ResponsePart::More(text.unwrap_or_else(|status| {
            self.is_broken = true;
            self.finish(&status);
            self.form.end(&status).body
        })))
    }

    /// Records the number of response bytes that the transport still holds.
    pub(crate) fn set_unsent(&mut self, unsent: usize) {
        self.read_bytes += std::mem::replace(&mut self.in_transport, unsent).saturating_sub(unsent);
        // A unary response has its own reservation.
        let unconverted = self.sending_bytes + self.state.outbox_bytes;
        self.state.buffered = unsent + if self.method.kind().is_stream() { unconverted } else { 0 };
        self.unsent.set(self.state.buffered);
    }

    /// Whether the client has stopped reading while memory is short. Schedules a wake for the next check.
    fn is_stalled(&mut self, cx: &mut Context<'_>) -> bool {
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

    /// Also `None` if it has taken a piece, which is then in `large_response`.
    fn take_part(&mut self) -> Option<ResponsePart> {
        if self.finished {
            return Some(if self.is_broken { ResponsePart::Broken } else { ResponsePart::End });
        }
        if self.sending.is_empty() {
            self.sending.extend(self.state.outbox.drain(..));
            self.sending_bytes = std::mem::take(&mut self.state.outbox_bytes);
        }
        if let Some(frame) = self.sending.pop_front() {
            if let Some(active) = &self.active {
                active.count_response(&self.context.event_loop, &frame);
            }
            self.sending_bytes -= frame.len();
            if !self.method.kind().is_stream() {
                self.unary_response = Some(frame);
                return self.take_part();
            }
            if self.missing_bytes > 0 {
                self.missing_bytes = self.missing_bytes.saturating_sub(frame.len());
                self.convert_in_pieces(frame);
                return None;
            }
            let response = self.convert(frame);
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
        self.finish(&status);
        let response = match self.unary_response.take() {
            Some(frame) if status.code == Code::Ok => self.convert(frame),
            _ if self.head_sent && status.code == Code::Ok => return self.take_part(),
            _ => self.form.end(&status),
        };
        Some(if self.head_sent {
            ResponsePart::More(response.body)
        } else if self.is_inside_message() {
            ResponsePart::First(self.with_headers(response))
        } else {
            ResponsePart::Whole(self.with_headers(response))
        })
    }

    fn finish(&mut self, status: &Status) {
        self.leave_stage();
        self.end(status);
        self.finished = true;
        self.is_broken |= self.missing_bytes > 0;
    }

    /// Converts a message, or only the start of a large one.
    fn convert(&mut self, frame: Frame) -> HttpResponse {
        let length = frame.message_len().unwrap_or_default();
        self.missing_bytes = (PREFIX_BYTES + length).saturating_sub(frame.len());
        let is_whole = !frame.is_in_pieces() && self.missing_bytes == 0;
        if (!is_whole || frame.len() > PIECE_BYTES)
            && let Some(head) = self.form.response_head(length)
        {
            self.convert_in_pieces(frame);
            return head;
        }
        if is_whole { self.form.response(&frame) } else { self.form.end(&NEEDS_WHOLE_MESSAGES) }
    }

    fn convert_in_pieces(&mut self, frame: Frame) {
        let bytes = frame.len();
        self.sending_bytes += bytes;
        self.large_response = Some((LargeResponse::new(frame), bytes));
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
            Ok(None) => {
                self.needs_input = true;
                return false;
            }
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
        let (call, deadline) = (self.dispatch(), self.metadata.deadline);
        match call.run_unary(message, false, &CallTimer::default()) {
            Outcome::Ready(result) => self.complete_unary(result),
            Outcome::Pending(timeout) => {
                self.stage = Stage::Pending(Expiry::new(timeout, deadline, call.now))
            }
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
                self.state.outbox_bytes += frame.len();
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
