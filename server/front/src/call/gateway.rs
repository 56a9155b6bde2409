//! One RPC over plain HTTP, from the services' side: what a gRPC connection does for its calls (`grpc/unary.rs`,
//! `grpc/streaming.rs`), for one at a time.
//!
//! Whoever has the client's bytes gives them, takes what is to be sent, and says how much of that still waits. Dropping the
//! exchange is the client leaving.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;

use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use tokio::time::{Sleep, sleep, sleep_until};

use super::counters::ClientCounter;
use super::errors::STOPPED;
use super::frame::Frame;
use super::gateway_codec::{GatewayCodec, GatewayRpc};
use super::http_context::Asking;
use super::http_message::{HttpRequest, HttpResponse};
use super::lifecycle::{Begun, Dispatch, Expiry, GONE, StreamEvent, StreamHandler, UnaryOutcome, start_span};
use super::metadata::Metadata;
use super::method::{Kind, Method};
use super::service::{CallId, StreamState};
use super::status::{Code, Status};
use super::timer::CallTimer;
use super::unsent::{STEP, Unsent};

/// Something to send.
pub(crate) enum Piece {
    /// The whole answer.
    Whole(HttpResponse),
    /// The beginning of one that goes on.
    First(HttpResponse),
    More(Bytes),
    /// Nothing follows.
    End,
}

pub(crate) struct Exchange<'a> {
    asking: &'a Asking,
    method: Method,
    metadata: Metadata,

    /// What the client says of its trace.
    trace: HeaderMap,
    form: Box<dyn GatewayCodec>,
    headers: Vec<(&'static str, String)>,
    input: BytesMut,
    /// The client has said all.
    all: bool,
    /// All of it was passed on.
    heard: bool,
    opened: Instant,
    /// When the client last said something.
    given: Instant,
    work: Work,
    id: CallId,
    state: StreamState,
    /// Bytes of the answer that the client has yet to take.
    unsent: Unsent,
    /// The least there was of them since the client last took some, and when that is too long ago.
    stuck: Option<(usize, Pin<Box<Sleep>>)>,
    /// What the handler sent and nobody has taken.
    sending: VecDeque<Frame>,
    /// The response of a unary call, until it is known how the call ends.
    response: Option<Frame>,
    /// The beginning of the answer was taken.
    answers: bool,
    over: bool,
    /// The call, until it has ended.
    begun: Option<Begun>,
    timer: Pin<Box<Sleep>>,
}

enum Work {
    /// The request is not there yet.
    None,
    /// A unary call until its answer comes; what the client is told if it doesn't, and when.
    Pending(Expiry),
    Stream(StreamHandler),
}

impl<'a> Exchange<'a> {
    pub(crate) fn open(asking: &'a Asking, rpc: GatewayRpc, head: &HttpRequest) -> Exchange<'a> {
        let GatewayRpc { method, metadata, form, headers } = rpc;
        let event_loop = &asking.event_loop;
        let now = Instant::now();
        let mut exchange = Exchange {
            id: asking.next_id(),
            asking,
            method,
            metadata,

            trace: trace_of(head),
            form,
            headers,
            input: BytesMut::new(),
            all: false,
            heard: false,
            opened: now,
            given: now,
            work: Work::None,
            state: StreamState { bound: event_loop.options.stream_buffer, ..StreamState::default() },
            unsent: Unsent::of(event_loop),
            stuck: None,
            sending: VecDeque::new(),
            response: None,
            answers: false,
            over: false,
            begun: None,
            timer: Box::pin(sleep_until(now.into())),
        };
        // Others begin with their request, if it is one.
        if method.kind() == Kind::BidiStream {
            exchange.begin();
        }
        exchange
    }

    fn begin(&mut self) {
        let asking = self.asking;
        let event_loop = &asking.event_loop;

        let at = Instant::now();
        if let Some(tracer) = &event_loop.options.tracer {
            self.metadata.span =
                start_span(tracer, self.method, &self.trace, asking.origin.place.as_ref(), at);
        }
        self.begun = Some(Begun::start(event_loop, self.method, at, self.metadata.span.clone()));
        match ClientCounter::of(&mut None, &self.metadata, &event_loop.counters) {
            Ok(counter) => counter.count(self.method.kind().is_stream()),
            Err(status) => self.state.finish = Some(status),
        }
        if self.method.runs_as_stream() && self.state.finish.is_none() {
            self.open_stream();
        }
    }

    /// The call has ended, if it had begun.
    fn end(&mut self, status: &Status) {
        if let Some(begun) = self.begun.take() {
            begun.end(&self.asking.event_loop, status);
        }
    }

    pub(crate) fn method(&self) -> Method {
        self.method
    }

    /// Whether `give` is welcome. A client that doesn't take what it gets isn't listened to.
    pub(crate) fn wants_input(&self) -> bool {
        !self.all && !self.over && self.state.buffered < self.state.bound
    }

    /// More of what the client says.
    pub(crate) fn give(&mut self, bytes: &[u8]) {
        let max = self.asking.event_loop.options.max_http_body;
        self.input.extend_from_slice(bytes);
        self.given = Instant::now();
        if self.input.len() > max {
            self.refuse_length(self.input.len(), max);
        }
    }

    /// The client has said all.
    pub(crate) fn give_end(&mut self) {
        self.all = true;
    }

    /// What is to be sent next, where `unsent` bytes still wait to be.
    pub(crate) fn poll_next(&mut self, unsent: usize, cx: &mut Context<'_>) -> Poll<Piece> {
        self.asking.waker.wait(cx.waker());
        loop {
            if let Some(piece) = self.take_piece() {
                return Poll::Ready(piece);
            }
            self.hold(unsent);
            self.state.buffered = unsent;
            self.state.bound = self.unsent.stream_bound(self.asking.event_loop.options.stream_buffer);
            if !(self.listen() | self.take_mail() | self.take_time(cx)) {
                return Poll::Pending;
            }
        }
    }

    /// So many bytes of what was taken wait to be sent.
    pub(crate) fn hold(&self, unsent: usize) {
        self.unsent.set(unsent);
    }

    /// Whether the client takes nothing while there is no memory for answers to others. Wakes whoever waits when that may be.
    pub(crate) fn is_stuck(&mut self, cx: &mut Context<'_>) -> bool {
        let unsent = self.unsent.get();
        if unsent < STEP {
            self.stuck = None;
            return false;
        }
        let patience = self.asking.event_loop.options.head_timeout;
        let (least, timer) = self.stuck.get_or_insert_with(|| (unsent, Box::pin(sleep(patience))));
        if unsent < *least {
            *least = unsent;
            timer.set(sleep(patience));
        }
        while timer.as_mut().poll(cx).is_ready() {
            if self.unsent.is_too_much() {
                return true;
            }
            timer.set(sleep(patience));
        }
        false
    }

    fn take_piece(&mut self) -> Option<Piece> {
        if self.over {
            return Some(Piece::End);
        }
        if self.sending.is_empty() {
            self.sending.extend(self.state.outbox.drain(..));
            self.state.held = 0;
        }
        if let Some(frame) = self.sending.pop_front() {
            if let Some(begun) = &self.begun {
                begun.count_response(&self.asking.event_loop, &frame);
            }
            if !self.method.kind().is_stream() {
                self.response = Some(frame);
                return self.take_piece();
            }
            let answer = self.form.response(&frame);
            let is_first = !std::mem::replace(&mut self.answers, true);
            return Some(if is_first {
                Piece::First(self.with_headers(answer))
            } else {
                Piece::More(answer.body)
            });
        }
        let status = self.state.finish.take()?;
        self.over = true;
        self.work = Work::None;
        self.end(&status);
        let answer = match self.response.take() {
            Some(frame) if status.code == Code::Ok => self.form.response(&frame),
            _ if self.answers && status.code == Code::Ok => return Some(Piece::End),
            _ => self.form.end(&status),
        };
        Some(if self.answers { Piece::More(answer.body) } else { Piece::Whole(self.with_headers(answer)) })
    }

    fn with_headers(&mut self, mut answer: HttpResponse) -> HttpResponse {
        answer.headers.append(&mut self.headers);
        answer
    }

    /// Passes a request on. Whether there was one, or the end of them.
    fn listen(&mut self) -> bool {
        if self.heard || self.state.buffered >= self.state.bound || self.state.finish.is_some() {
            return false;
        }
        match self.form.request(&mut self.input, self.all) {
            Ok(Some(message)) => {
                self.ask(message);
                if self.method.kind() != Kind::BidiStream {
                    self.half_close();
                }
            }
            Ok(None) if self.all => self.half_close(),
            Ok(None) => return false,
            Err(status) => self.state.finish = Some(status),
        }
        true
    }

    fn half_close(&mut self) {
        self.heard = true;
        self.input = BytesMut::new();
        self.enter(StreamEvent::HalfClosed);
    }

    fn ask(&mut self, message: Bytes) {
        let event_loop = &self.asking.event_loop;
        let max = event_loop.options.max_receive_bytes;
        if message.len() > max {
            return self.refuse_length(message.len(), max);
        }
        if self.method.kind() != Kind::BidiStream {
            self.begin();
        }
        if self.state.finish.is_some() {
            return;
        }
        if let Some(begun) = &self.begun {
            begun.count_request(event_loop, &message);
        }
        if self.method.runs_as_stream() {
            return self.enter(StreamEvent::Message(message));
        }
        match self.dispatch().unary(message, false, &CallTimer::default()) {
            UnaryOutcome::Ready(answer) => self.answer(answer),
            UnaryOutcome::Pending(expiry) => self.work = Work::Pending(expiry),
        }
    }

    fn refuse_length(&mut self, length: usize, max: usize) {
        self.state.finish.get_or_insert(Status::message_too_large(length, max));
    }

    fn dispatch(&self) -> Dispatch<'_> {
        let Asking { event_loop, origin, .. } = self.asking;
        let (method, id, metadata) = (self.method, self.id, &self.metadata);
        Dispatch { event_loop, origin, method, id, metadata, now: Instant::now() }
    }

    fn open_stream(&mut self) {
        if self.asking.event_loop.is_stopping_for(self.method) {
            self.state.finish = Some(STOPPED);
            return;
        }
        match self.dispatch().open_stream() {
            Ok(handler) => self.work = Work::Stream(handler),
            Err(status) => self.state.finish = Some(status),
        }
    }

    fn answer(&mut self, answer: Result<Frame, Status>) {
        self.work = Work::None;
        let status = match answer.and_then(|frame| self.unsent.admit(frame)) {
            Ok(frame) => {
                self.state.outbox.push(frame);
                Status::OK
            }
            Err(status) => status,
        };
        self.state.finish = Some(status);
    }

    fn enter(&mut self, event: StreamEvent) {
        if let Work::Stream(handler) = &mut self.work {
            handler.handle(event, &mut self.state, &self.asking.event_loop, Instant::now());
        }
    }

    /// What came for the call from elsewhere. Whether anything did.
    fn take_mail(&mut self) -> bool {
        let mailbox = self.asking.mailbox.clone();
        let completions = mailbox.completions.take();
        let wakes = mailbox.wakes.take();
        let mut came = false;
        // What came too late for a request before this one is dropped.
        let own = self.id;
        for (_, answer) in completions.into_iter().filter(|(id, _)| *id == own) {
            came = true;
            if matches!(self.work, Work::Pending(..)) {
                self.answer(answer);
            } else {
                self.enter(StreamEvent::Completed(answer));
            }
        }
        if wakes.contains(&self.id) {
            came = true;
            self.enter(StreamEvent::Woken);
        }
        if self.asking.event_loop.is_stopping_for(self.method) && self.state.finish.is_none() {
            came = true;
            self.state.finish = Some(STOPPED);
        }
        came
    }

    /// Whether something was due, or the client has taken enough for the stream to go on.
    fn take_time(&mut self, cx: &mut Context<'_>) -> bool {
        if self.state.is_drained(self.state.buffered) {
            self.enter(StreamEvent::Drained);
            return true;
        }
        let pending = match &self.work {
            Work::Pending(expiry) => Some(expiry.at),
            _ => None,
        };
        let silence = self.silent_until();
        let due = [self.metadata.deadline, self.state.wake_at, pending, silence].into_iter().flatten().min();
        let Some(due) = due else { return false };
        if self.timer.deadline() != due.into() {
            self.timer.as_mut().reset(due.into());
        }
        if self.timer.as_mut().poll(cx).is_pending() {
            return false;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= due);
        if is_due(self.metadata.deadline) || is_due(silence) {
            self.state.expire();
        } else if let Work::Pending(expiry) = &self.work {
            self.state.finish = Some(expiry.status.clone());
        } else {
            self.enter(StreamEvent::TimerExpired);
        }
        true
    }

    /// How long a client may take over the one request that there is to be. Nobody waits for half of one for ever.
    fn silent_until(&self) -> Option<Instant> {
        let options = &self.asking.event_loop.options;
        let waits = !self.heard && self.method.kind() != Kind::BidiStream;
        waits.then(|| (self.given + options.head_timeout).min(self.opened + options.idle_timeout))
    }
}

/// The headers of W3C's trace context: as grpc-gateway wants them, or else as HTTP clients send them.
fn trace_of(head: &HttpRequest) -> HeaderMap {
    let names = [("grpc-metadata-traceparent", "traceparent"), ("grpc-metadata-tracestate", "tracestate")];
    let header = |(wrapped, plain): (&str, &'static str)| {
        let value = head.header(wrapped).or_else(|| head.header(plain))?;
        Some((HeaderName::from_static(plain), HeaderValue::from_bytes(value).ok()?))
    };
    names.into_iter().filter_map(header).collect()
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        self.end(&GONE);
    }
}
