//! One HTTP/2 connection, served by a single task.
//!
//! Each iteration works until nothing is left to do, and then flushes once:
//!
//! ```text
//!   completions -> woken streams -> streams that h2 woke -> new calls (h2 reads and writes here)
//!       ^------------------- repeat while there is work --------------------+
//!   one flush of everything that h2 wrote
//! ```

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use h2::server::{self, SendResponse};
use h2::{Ping, PingPong, RecvStream};
use http::Request;
use tokio::time::{Sleep, sleep_until, timeout, timeout_at};

use super::draining::DrainingRequests;
use super::payload::{Payload, SendAccount};
use super::policy::{PingPolicy, ResetPolicy, Verdict};
use super::response::ResponseHeaders;
use super::slots::{Slots, State};
use super::socket::{H2Half, Socket};
use super::{draining, plain_http, request};
use crate::call::{
    CLIENT_CANCELED, ClientCounter, ConnectionWaker, DEADLINE_EXPIRED, EventLoop, Mailbox, REPORT_STEP,
    STOPPED, UnsentBytes, start_span,
};
use crate::net::{NetStream, Origin};

/// Limits new calls per iteration, so that responses are flushed and other connections get to run.
const MAX_CALLS_PER_ITERATION: usize = 512;
/// Limits the rounds of an iteration, for the same reason.
const MAX_ROUNDS_PER_ITERATION: usize = 8;
/// Streams that a client may open and reset before the server has accepted them.
const MAX_EARLY_RESETS: usize = 1000;
/// Consecutive control frames that a client may send without a request or data.
const MAX_IDLE_FRAMES: u32 = 10_000;
/// How often a client that does not read is checked.
const SLOW_READER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for a client to read its last responses before the connection closes.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(400);

/// Serves one connection until it closes. `first` holds the bytes already read, starting with the preface.
pub(crate) async fn serve(
    event_loop: Rc<EventLoop>,
    stream: NetStream,
    first: BytesMut,
    deadline: tokio::time::Instant,
    origin: Origin,
) {
    let (socket, h2_half) = Socket::open(stream, first);
    let options = &event_loop.options;
    let mut builder = server::Builder::new();
    builder
        .initial_window_size(options.stream_window)
        .initial_connection_window_size(options.connection_window)
        .max_concurrent_streams(options.max_concurrent_streams)
        .max_header_list_size(options.max_header_bytes)
        .max_pending_accept_reset_streams(MAX_EARLY_RESETS)
        .max_concurrent_reset_streams(draining::MAX_REQUESTS)
        // h2 counts these over the connection's lifetime. `ResetPolicy` limits them per minute instead.
        .max_local_error_reset_streams(None);
    let mut handshake = pin!(builder.handshake::<H2Half, Payload>(h2_half));
    let handshake = poll_fn(|cx| {
        let result = handshake.as_mut().poll(cx);
        // A write error can be ignored: the read of the preface fails too.
        let _ = socket.poll_drain(cx);
        result
    });
    match timeout_at(deadline, handshake).await {
        Ok(Ok(h2)) => {
            let mut connection = Connection::new(event_loop, h2, socket, origin);
            poll_fn(|cx| connection.poll(cx)).await;
            let socket = connection.socket.clone();
            drop(connection);
            // An error means that the client closed first. The timeout covers a client that does not read the TLS
            // `close_notify`.
            let shutdown = poll_fn(|cx| socket.poll_shutdown(cx));
            let _ = timeout(SHUTDOWN_GRACE, shutdown).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "HTTP/2 handshake failed"),
        Err(_) => tracing::debug!("HTTP/2 handshake timed out"),
    }
}

pub(crate) struct Connection {
    pub(super) event_loop: Rc<EventLoop>,
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) slots: Slots,
    pub(super) waker: Arc<ConnectionWaker>,
    pub(super) response_headers: ResponseHeaders,
    pub(super) draining: DrainingRequests,
    pub(super) unsent: Rc<UnsentBytes>,
    /// When the client stopped reading, and how many bytes had been flushed by then.
    stalled: Option<(Instant, u64)>,
    /// Unsent bytes of unary calls.
    pub(super) account: Rc<SendAccount>,
    /// Slots of streams whose backpressure has ended.
    pub(super) drained_streams: Rc<RefCell<Vec<u32>>>,
    /// A call of this iteration left work that may run on this thread. See `call/single_client.rs`.
    pub(super) has_inline_work: bool,
    pub(super) now: Instant,
    /// When the last timed work ended, unless untimed work has run since. See `call/timer.rs`.
    pub(super) timed_until: Option<Instant>,
    pub(super) origin: Origin,
    h2: server::Connection<H2Half, Payload>,
    h2_waker: Waker,
    socket: Rc<Socket>,
    client: Option<ClientCounter>,
    ready: Vec<u32>,
    /// No timeout expires before this time.
    next_due: Option<Instant>,
    armed: Option<Instant>,
    timer: Pin<Box<Sleep>>,
    pub(super) policy: PingPolicy,
    resets: ResetPolicy,
    ping: Option<PingPong>,
    last_received: Instant,
    /// Set while a keepalive PING is in flight. The connection closes if no bytes arrive by then.
    pong_deadline: Option<Instant>,
    last_stream: u32,
    end: ShutdownState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ShutdownState {
    Open,
    /// GOAWAY was sent, and calls in flight may finish.
    Draining(Instant),
    /// All calls have ended, and the client may read the responses.
    Closing(Instant),
    /// The client broke a limit. Only the buffered output is still sent.
    Flushing(Instant),
}

impl Connection {
    fn new(
        event_loop: Rc<EventLoop>,
        mut h2: server::Connection<H2Half, Payload>,
        socket: Rc<Socket>,
        origin: Origin,
    ) -> Connection {
        let waker = Arc::new(ConnectionWaker::default());
        let now = Instant::now();
        let unsent = Rc::new(UnsentBytes::for_loop(&event_loop));
        let mut connection = Connection {
            mailbox: event_loop.register(waker.clone(), &origin),
            slots: Slots::default(),
            response_headers: ResponseHeaders::default(),
            draining: DrainingRequests::default(),
            account: SendAccount::shared(unsent.clone()),
            unsent,
            stalled: None,
            drained_streams: Rc::default(),
            has_inline_work: false,
            now,
            timed_until: None,
            origin,
            ping: h2.ping_pong(),
            h2,
            h2_waker: Waker::from(waker.clone()),
            waker,
            socket,
            client: None,
            ready: Vec::new(),
            next_due: None,
            armed: None,
            timer: Box::pin(sleep_until(now.into())),
            policy: PingPolicy::new(event_loop.options.keepalive_min_time),
            resets: ResetPolicy::new(now),
            last_received: now,
            pong_deadline: None,
            last_stream: 0,
            end: ShutdownState::Open,
            event_loop,
        };
        connection.schedule_timer(now + connection.event_loop.options.keepalive_interval);
        connection
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.waker.begin_iteration(cx.waker());
        let outcome = self.iterate(cx);
        self.waker.end_iteration();
        match outcome {
            NextStep::Closed => return Poll::Ready(()),
            NextStep::Again => cx.waker().wake_by_ref(),
            NextStep::Sleep if self.waker.wake_requested() || self.has_events() => cx.waker().wake_by_ref(),
            NextStep::Sleep => {}
        }
        Poll::Pending
    }

    fn iterate(&mut self, cx: &mut Context<'_>) -> NextStep {
        self.event_loop.deliver();
        self.now = Instant::now();
        self.timed_until = Some(self.now);
        if let ShutdownState::Flushing(until) = self.end {
            return match self.socket.poll_drain(cx) {
                Poll::Pending if self.now < until => self.sleep(cx),
                _ => NextStep::Closed,
            };
        }
        self.check_stop();
        if self.next_due.is_some_and(|due| due <= self.now) && self.check_due().is_err() {
            return NextStep::Closed;
        }
        let mut again = true;
        for _ in 0..MAX_ROUNDS_PER_ITERATION {
            self.process_mailbox();
            self.process_ready_slots();
            match self.accept() {
                Accepted::All => {}
                Accepted::More => break,
                Accepted::Closed => {
                    self.work_alone();
                    let _ = self.socket.poll_drain(cx);
                    return NextStep::Closed;
                }
            }
            if !self.has_events() && !self.work_alone() {
                again = false;
                break;
            }
        }
        self.work_alone();
        match self.end {
            ShutdownState::Open => self.draining.sweep(self.now),
            // Draining requests would keep the connection open.
            _ => self.draining.reset_all(),
        }
        if let Poll::Ready(Err(_)) = self.socket.poll_drain(cx) {
            return NextStep::Closed;
        }
        self.enforce_frame_limits();
        if self.check_slow_reader().is_err() {
            return NextStep::Closed;
        }
        if again { NextStep::Again } else { self.sleep(cx) }
    }

    fn process_mailbox(&mut self) {
        let mailbox = self.mailbox.clone();
        if !mailbox.is_empty() {
            self.timed_until = None;
        }
        let mut completions = mailbox.completions.take();
        for (id, result) in completions.drain(..) {
            self.complete(id, result);
        }
        put_back(&mailbox.completions, completions);
        let mut wakes = mailbox.wakes.take();
        for id in wakes.drain(..) {
            self.wake_stream(id);
        }
        put_back(&mailbox.wakes, wakes);
    }

    fn process_ready_slots(&mut self) {
        let mut ready = std::mem::take(&mut self.ready);
        self.waker.take_ready(&mut ready);
        ready.append(&mut self.drained_streams.borrow_mut());
        if !ready.is_empty() {
            self.timed_until = None;
        }
        for index in ready.drain(..) {
            match self.slots.state(index) {
                State::Vacant => {
                    // The slot's waker fired after its call had ended. Rearm it for the next call.
                    self.slots.rearm(index);
                }
                State::Reading(_) => self.continue_reading(index),
                State::Pending(_) => self.check_pending(index),
                State::Stream(_) => self.poll_stream(index),
            }
        }
        self.ready = ready;
    }

    pub(super) fn has_events(&self) -> bool {
        self.waker.has_ready() || !self.drained_streams.borrow().is_empty() || !self.mailbox.is_empty()
    }

    /// Drives h2's reads and writes, and accepts all new calls. The last poll of h2 follows all sends, so h2 writes
    /// them all.
    fn accept(&mut self) -> Accepted {
        let waker = self.h2_waker.clone();
        let cx = &mut Context::from_waker(&waker);
        self.socket.reset_read_budget();
        for _ in 0..MAX_CALLS_PER_ITERATION {
            self.waker.clear_wake_request();
            if self.is_backpressured() {
                // New calls wait inside h2 until backpressure ends.
                match self.h2.poll_closed(cx) {
                    Poll::Ready(_) => return Accepted::Closed,
                    // The client has not read enough. When it does, the connection is woken.
                    Poll::Pending if self.is_backpressured() => return Accepted::All,
                    Poll::Pending => continue,
                }
            }
            match self.h2.poll_accept(cx) {
                Poll::Ready(Some(Ok((request, respond)))) => self.open(request, respond),
                Poll::Ready(Some(Err(error))) => {
                    tracing::debug!(%error, "connection failed");
                    return Accepted::Closed;
                }
                Poll::Ready(None) => return Accepted::Closed,
                Poll::Pending => return Accepted::All,
            }
        }
        match self.h2.poll_closed(cx) {
            Poll::Ready(_) => Accepted::Closed,
            Poll::Pending => Accepted::More,
        }
    }

    /// Runs the work that this iteration's calls queued, or wakes the driver for it. Returns whether there are new
    /// events.
    fn work_alone(&mut self) -> bool {
        if std::mem::take(&mut self.has_inline_work) {
            let here = self.slots.occupied() == 1 && self.event_loop.has_one_connection();
            self.timed_until = None;
            if self.event_loop.services.work_alone(here) {
                self.event_loop.deliver();
            }
        }
        self.has_events()
    }

    /// Whether the client must read responses before new calls are accepted.
    fn is_backpressured(&self) -> bool {
        let unsent = self.unsent.get();
        unsent > self.event_loop.options.connection_buffer || self.unsent.should_reject(unsent)
    }

    fn open(&mut self, request: Request<RecvStream>, mut respond: SendResponse<Payload>) {
        self.last_stream = respond.stream_id().as_u32();
        let (parts, body) = request.into_parts();
        let mut head =
            match request::parse(&parts, &*self.event_loop.services, self.origin.serves.tag, self.now) {
                Ok(head) => head,
                Err(_) if self.origin.serves.http && plain_http::is_plain_http(&parts) => {
                    self.timed_until = None;
                    return self.open_plain_http(parts, body, respond);
                }
                Err(rejection) => {
                    return self.reject_and_drain(
                        body,
                        &mut respond,
                        None,
                        rejection.http,
                        &rejection.status,
                    );
                }
            };
        if let Some(tracer) = &self.event_loop.options.tracer {
            let local_address = self.origin.local_address.as_ref();
            head.metadata.span = start_span(tracer, head.method, &parts.headers, local_address, self.now);
        }
        let streaming = head.method.kind().is_stream();
        match ClientCounter::for_version(&mut self.client, &head.metadata, &self.event_loop.counters) {
            Ok(counter) => counter.count(streaming),
            Err(status) => {
                return self.reject_and_drain(body, &mut respond, head.content_type.as_ref(), 200, &status);
            }
        }
        if head.method.runs_as_stream() {
            self.timed_until = None;
            self.open_stream(head, body, respond);
        } else {
            self.open_unary(head, body, respond);
        }
    }

    pub(super) fn schedule_timer(&mut self, at: Instant) {
        if self.next_due.is_none_or(|due| at < due) {
            self.next_due = Some(at);
        }
    }

    fn sleep(&mut self, cx: &mut Context<'_>) -> NextStep {
        let Some(due) = self.next_due else { return NextStep::Sleep };
        if self.armed.is_none_or(|armed| due < armed || armed <= self.now) {
            self.timer.as_mut().reset(due.into());
            self.armed = Some(due);
            if self.timer.as_mut().poll(cx).is_ready() {
                return NextStep::Again;
            }
        }
        NextStep::Sleep
    }

    /// Handles expired timeouts and schedules the next one. An error closes the connection.
    fn check_due(&mut self) -> Result<(), ()> {
        self.next_due = None;
        for index in self.slots.indices() {
            let Some(due) = self.slots.state(index).due() else { continue };
            if due > self.now {
                self.schedule_timer(due);
                continue;
            }
            match self.slots.state(index) {
                State::Reading(_) => self.end_unary(index, &DEADLINE_EXPIRED),
                State::Pending(_) => self.pending_due(index),
                State::Stream(_) => self.stream_due(index),
                State::Vacant => {}
            }
        }
        self.check_keepalive()?;
        match self.end {
            ShutdownState::Draining(until) if until <= self.now => {
                for index in self.slots.indices() {
                    self.end_unary(index, &STOPPED);
                    self.end_stream(index, &STOPPED);
                }
                self.end = ShutdownState::Closing(self.now + SHUTDOWN_GRACE);
                self.schedule_timer(self.now + SHUTDOWN_GRACE);
            }
            ShutdownState::Closing(until) if until <= self.now => return Err(()),
            ShutdownState::Draining(until) | ShutdownState::Closing(until) => self.schedule_timer(until),
            ShutdownState::Open | ShutdownState::Flushing(_) => {}
        }
        Ok(())
    }

    fn check_stop(&mut self) {
        if let (ShutdownState::Open, Some(until)) = (self.end, self.event_loop.stop_deadline()) {
            self.h2.graceful_shutdown();
            self.end = ShutdownState::Draining(until);
            self.next_due = Some(self.now);
            self.end_long_lived_streams();
        }
    }

    /// Sends a PING after a long idle time, and fails if the client does not respond.
    fn check_keepalive(&mut self) -> Result<(), ()> {
        let options = self.event_loop.options.clone();
        if let Some(by) = self.pong_deadline {
            if by <= self.now {
                tracing::debug!("keepalive ping timed out");
                return Err(());
            }
            self.schedule_timer(by);
            return Ok(());
        }
        let mut next = self.last_received + options.keepalive_interval;
        if next <= self.now
            && let Some(ping) = &mut self.ping
        {
            // h2 sends a new ping only after the previous pong was consumed.
            let _ = ping.poll_pong(&mut Context::from_waker(Waker::noop()));
            if ping.send_ping(Ping::opaque()).is_ok() {
                next = self.now + options.keepalive_timeout;
                self.pong_deadline = Some(next);
            } else {
                next = self.now + options.keepalive_interval;
            }
        }
        self.schedule_timer(next);
        Ok(())
    }

    /// Disconnects a client that does not read while the total of unsent bytes is over its limit. Otherwise one such
    /// client could cause all large responses to be rejected.
    fn check_slow_reader(&mut self) -> Result<(), ()> {
        let unsent = self.unsent.get();
        if unsent < REPORT_STEP {
            self.stalled = None;
            return Ok(());
        }
        let flushed = self.socket.flushed();
        // Pongs and small responses do not count as progress.
        let (since, before) = match self.stalled {
            Some((since, before)) if flushed - before < REPORT_STEP as u64 => (since, before),
            _ => (self.now, flushed),
        };
        self.stalled = Some((since, before));
        let by = since + self.event_loop.options.head_timeout;
        if by <= self.now && self.unsent.is_over_limit() {
            tracing::warn!(unsent, "closing the connection of a client that does not read its responses");
            return Err(());
        }
        // The total may change without waking this connection, and new calls may be waiting for that.
        let next = if self.unsent.is_over_limit() { self.now } else { by.max(self.now) };
        self.schedule_timer(next + SLOW_READER_CHECK_INTERVAL);
        Ok(())
    }

    /// Records client activity, and enforces the limits on pings, resets and control frames.
    fn enforce_frame_limits(&mut self) {
        let (received, pings, idle) = self.socket.inspect(|inspector| {
            (inspector.take_received(), inspector.take_pings(), inspector.idle_frames())
        });
        if received > 0 {
            self.last_received = self.now;
            self.pong_deadline = None;
        }
        let active = self.slots.occupied() > 0;
        self.policy.wrote(self.socket.written());
        for _ in 0..pings {
            if self.policy.ping(self.now, active) == Verdict::TooMany {
                return self.send_goaway(b"too_many_pings");
            }
        }
        let resets = self.socket.take_resets();
        if resets > 0 && self.resets.reset(resets, self.now) == Verdict::TooMany {
            return self.send_goaway(b"too_many_resets");
        }
        if idle > MAX_IDLE_FRAMES {
            self.send_goaway(b"too_many_control_frames");
        }
    }

    /// Sends GOAWAY with ENHANCE_YOUR_CALM and debug data, which h2 has no API for, and starts closing. Appending the
    /// frame is safe because the buffer ends at a frame boundary after each iteration.
    fn send_goaway(&mut self, text: &[u8]) {
        const GOAWAY: u8 = 7;
        const ENHANCE_YOUR_CALM: u32 = 11;
        tracing::debug!(reason = %text.escape_ascii(), "closing the connection with GOAWAY");
        let length = (8 + text.len()) as u32;
        let mut frame = Vec::with_capacity(17 + text.len());
        frame.extend_from_slice(&length.to_be_bytes()[1..]);
        frame.extend_from_slice(&[GOAWAY, 0, 0, 0, 0, 0]);
        frame.extend_from_slice(&self.last_stream.to_be_bytes());
        frame.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        frame.extend_from_slice(text);
        self.socket.append(&frame);
        self.end = ShutdownState::Flushing(self.now + SHUTDOWN_GRACE);
        self.next_due = Some(self.now + SHUTDOWN_GRACE);
        self.waker.wake_connection();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        for index in self.slots.indices() {
            let (generation, state) = self.slots.take(index);
            match state {
                State::Pending(pending) => {
                    self.abandon(&pending, index, generation);
                    pending.active.end(&self.event_loop, &CLIENT_CANCELED);
                }
                State::Stream(call) => call.active().end(&self.event_loop, &CLIENT_CANCELED),
                State::Vacant | State::Reading(_) => {}
            }
        }
        self.event_loop.unregister(&self.mailbox);
    }
}

enum NextStep {
    Sleep,
    Again,
    Closed,
}

enum Accepted {
    All,
    More,
    Closed,
}

/// Reuses the allocation of a drained list, unless new items have arrived.
fn put_back<T>(list: &RefCell<Vec<T>>, emptied: Vec<T>) {
    let mut list = list.borrow_mut();
    if list.is_empty() {
        *list = emptied;
    }
}
