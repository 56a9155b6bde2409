//! Streaming calls: messages in as the client sends them, messages out as it takes them.

use std::rc::Rc;

use std::task::{Context, Poll};
use std::time::Instant;

use bytes::BytesMut;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::HeaderValue;

use super::connection::Connection;
use super::deframe::Deframer;
use super::payload::{Account, Payload};
use super::request::Head;
use super::slots::State;
use super::unary::NO_MESSAGE;
use crate::call::{
    Begun, CallId, Code, Dispatch, GONE, Kind, STOPPED, Status, StreamEvent, StreamHandler, StreamState,
};

const NO_REQUEST: Status = Status::fixed(
    Code::Internal,
    "cardinality violation: received no request message from non-client-streaming RPC",
);
const MANY_REQUESTS: Status = Status::fixed(
    Code::Internal,
    "cardinality violation: received multiple request messages for non-client-streaming RPC",
);
const CUT_SHORT: Status = Status::fixed(Code::Internal, "unexpected EOF");

/// Messages up to this size share a DATA frame with those that go out at the same time.
const SMALL: usize = 1 << 10;
/// Size of such a frame.
const JOINED: usize = 16 << 10;

pub(crate) struct StreamCall {
    begun: Begun,
    content_type: Option<HeaderValue>,
    answer: Answer,
    /// Gone once the client has said that no more follows.
    body: Option<RecvStream>,
    /// The client has said so, and the handler has not heard it yet.
    half_closed: bool,
    deframer: Deframer,
    /// Bytes for which the client gets no credit before their messages are taken.
    owed: usize,
    /// A method with one request has had it.
    satisfied: bool,
    handler: StreamHandler,
    state: StreamState,
    account: Rc<Account>,

    deadline: Option<Instant>,
}

/// The response headers go out with the first message.
enum Answer {
    Unopened(SendResponse<Payload>),
    Open(SendStream<Payload>),
}

/// Whether the call goes on.
#[derive(PartialEq, Eq)]
enum Going {
    On,
    Over,
}

impl StreamCall {
    pub(crate) fn due(&self) -> Option<Instant> {
        match (self.deadline, self.state.wake_at) {
            (Some(deadline), Some(wake)) => Some(deadline.min(wake)),
            (deadline, wake) => deadline.or(wake),
        }
    }

    pub(crate) fn begun(&self) -> &Begun {
        &self.begun
    }

    fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let reset = match &mut self.answer {
            Answer::Unopened(respond) => respond.poll_reset(cx),
            Answer::Open(send) => send.poll_reset(cx),
        };
        reset.map(drop)
    }

    /// Between calls into the handler what it sent is on the account, but for less than `JOINED` bytes.
    fn is_full(&self) -> bool {
        self.account.unsent() >= self.state.bound
    }
}

impl Connection {
    pub(crate) fn open_stream(&mut self, head: Head, body: RecvStream, mut respond: SendResponse<Payload>) {
        let event_loop = self.event_loop.clone();
        if event_loop.is_stopping_for(head.method) {
            return self.turn_away(body, &mut respond, head.content_type.as_ref(), 200, &STOPPED);
        }
        let begun = Begun::start(&event_loop, head.method, self.now, head.metadata.span.clone());
        let index = self.slots.next();
        let generation = event_loop.next_generation();
        let id = CallId { loop_id: event_loop.id, connection: self.mailbox.index, slot: index, generation };
        let (origin, method, metadata) = (&self.origin, head.method, &head.metadata);
        let dispatch = Dispatch { event_loop: &event_loop, origin, method, id, metadata, now: self.now };
        let handler = match dispatch.open_stream() {
            Ok(handler) => handler,
            Err(status) => {
                begun.end(&event_loop, &status);
                return self.turn_away(body, &mut respond, head.content_type.as_ref(), 200, &status);
            }
        };
        let call = StreamCall {
            begun,
            content_type: head.content_type,
            answer: Answer::Unopened(respond),
            body: Some(body),
            half_closed: false,
            deframer: Deframer::new(head.encoding),
            owed: 0,
            satisfied: false,
            handler,
            state: StreamState { bound: event_loop.options.stream_buffer, ..StreamState::default() },
            account: Account::of_stream(self.unsent.clone(), index, self.relieved.clone()),
            deadline: head.metadata.deadline,
        };
        let taken = self.slots.occupy(generation, State::Stream(Box::new(call)), &self.waker);
        debug_assert_eq!(taken, index);
        self.pump(index);
    }

    /// The client sent or took something, or left.
    pub(crate) fn pump(&mut self, index: u32) {
        self.with_stream(index, |connection, call, cx| {
            if call.poll_reset(cx).is_ready() {
                return connection.leave(call);
            }
            if call.state.is_drained(call.account.unsent()) {
                connection.enter(call, StreamEvent::Drained);
                if connection.emit(call) == Going::Over {
                    return Going::Over;
                }
            }
            match connection.receive(call, cx) {
                Going::On => connection.emit(call),
                Going::Over => Going::Over,
            }
        });
    }

    /// Somebody called the stream's waker.
    pub(crate) fn wake_stream(&mut self, id: CallId) {
        if self.slots.find(id.slot, id.generation).is_some() {
            self.notify_stream(id.slot, StreamEvent::Woken);
        }
    }

    /// Runs the stream's handler for an event that does not come from the client.
    pub(crate) fn notify_stream(&mut self, index: u32, event: StreamEvent) {
        self.with_stream(index, |connection, call, _| {
            connection.enter(call, event);
            connection.emit(call)
        });
    }

    /// A time that the stream or its client set has come.
    pub(crate) fn stream_due(&mut self, index: u32) {
        let now = self.now;
        self.with_stream(index, |connection, call, _| {
            if call.deadline.is_some_and(|deadline| deadline <= now) {
                call.state.expire();
            } else if call.state.wake_at.is_some_and(|at| at <= now) {
                connection.enter(call, StreamEvent::TimerExpired);
            }
            connection.emit(call)
        });
    }

    /// The server stops: nobody waits for calls that would go on for ever.
    pub(crate) fn end_endless_streams(&mut self) {
        for index in self.slots.indices() {
            if matches!(self.slots.state(index), State::Stream(call) if call.begun.method.is_long_lived()) {
                self.end_stream(index, &STOPPED);
            }
        }
    }

    /// Ends the stream from this side.
    pub(crate) fn end_stream(&mut self, index: u32, status: &Status) {
        self.with_stream(index, |connection, call, _| {
            call.state.finish.get_or_insert_with(|| status.clone());
            connection.emit(call)
        });
    }

    fn with_stream(
        &mut self,
        index: u32,
        work: impl FnOnce(&mut Connection, &mut StreamCall, &mut Context<'_>) -> Going,
    ) {
        if !matches!(self.slots.state(index), State::Stream(_)) {
            return;
        }
        let waker = self.slots.waker(index);
        let (generation, State::Stream(mut call)) = self.slots.take(index) else {
            unreachable!("the slot was looked at just now")
        };
        match work(self, &mut call, &mut Context::from_waker(&waker)) {
            Going::On => {
                if let Some(due) = call.due() {
                    self.note_due(due);
                }
                self.slots.restore(index, generation, State::Stream(call));
            }
            Going::Over => {
                self.slots.release(index);
                if let Some(mut body) = call.body {
                    // What was kept unread is room that the connection's other calls need. An error means that the stream is
                    // gone.
                    let _ = body.flow_control().release_capacity(call.owed);
                    self.late_ends.wait_for(body, self.now);
                }
            }
        }
    }

    /// Passes on what the client has sent, as long as it takes what it gets. A client that does not read its answers is
    /// not listened to either: what it sends is kept, one stream window of it at most. It is taken from h2 all the same,
    /// which holds every frame by itself and ends the connection over a few ten thousand small ones.
    fn receive(&mut self, call: &mut StreamCall, cx: &mut Context<'_>) -> Going {
        loop {
            while !call.is_full() {
                match call.deframer.next(self.event_loop.options.max_receive_bytes) {
                    Ok(Some(message)) => {
                        if self.message(call, message) == Going::Over {
                            return Going::Over;
                        }
                    }
                    Ok(None) => break,
                    Err(status) => return self.fail(call, status),
                }
            }
            let full = call.is_full();
            if full {
                call.account.want_relief();
            } else if std::mem::take(&mut call.half_closed) {
                return self.half_close(call);
            }
            let Some(body) = &mut call.body else { return Going::On };
            if !full && call.owed > 0 {
                // An error means that the stream is gone, which the next poll says.
                let _ = body.flow_control().release_capacity(std::mem::take(&mut call.owed));
            }
            match body.poll_data(cx) {
                Poll::Pending => return Going::On,
                Poll::Ready(Some(Ok(chunk))) => {
                    call.owed += chunk.len();
                    call.deframer.push(chunk);
                }
                Poll::Ready(Some(Err(_))) => return self.leave(call),
                Poll::Ready(None) => {
                    call.body = None;
                    call.half_closed = true;
                }
            }
        }
    }

    /// All that the client had to say has been passed on.
    fn half_close(&mut self, call: &mut StreamCall) -> Going {
        if call.deframer.is_partial() {
            return self.fail(call, CUT_SHORT);
        }
        match call.begun.method.kind() {
            Kind::ServerStream if !call.satisfied => return self.fail(call, NO_REQUEST),
            Kind::Unary if !call.satisfied => return self.fail(call, NO_MESSAGE),
            _ => {}
        }
        self.enter(call, StreamEvent::HalfClosed);
        self.emit(call)
    }

    fn message(&mut self, call: &mut StreamCall, message: bytes::Bytes) -> Going {
        let asks_once = call.begun.method.kind() != Kind::BidiStream;
        if asks_once && std::mem::replace(&mut call.satisfied, true) {
            return self.fail(call, MANY_REQUESTS);
        }
        call.begun.count_request(&self.event_loop, &message);
        self.enter(call, StreamEvent::Message(message));
        // Many requests at once have many answers, which go out together.
        if call.state.finish.is_some() || call.state.held >= JOINED { self.emit(call) } else { Going::On }
    }

    fn enter(&self, call: &mut StreamCall, event: StreamEvent) {
        call.state.buffered = call.account.unsent() + call.state.held;
        call.state.bound = self.unsent.stream_bound(self.event_loop.options.stream_buffer);
        call.account.set_low(call.state.bound / 2);
        call.handler.handle(event, &mut call.state, &self.event_loop, self.now);
    }

    /// Gives h2 what the handler sent.
    fn emit(&mut self, call: &mut StreamCall) -> Going {
        match self.try_emit(call) {
            Ok(going) => going,
            Err(_) => self.leave(call),
        }
    }

    fn try_emit(&mut self, call: &mut StreamCall) -> Result<Going, h2::Error> {
        if !call.state.outbox.is_empty() {
            self.send(call)?;
        }
        if let Some(status) = call.state.finish.take() {
            match &mut call.answer {
                Answer::Open(send) => self.blocks.end(send, &status)?,
                Answer::Unopened(respond) => {
                    self.blocks.refuse(respond, call.content_type.as_ref(), 200, &status)?;
                }
            }
            call.begun.end(&self.event_loop, &status);
            return Ok(Going::Over);
        }
        if call.state.starved {
            call.account.want_relief();
        }
        Ok(Going::On)
    }

    /// Small messages share frames. Clients built on h2 give up a connection that has brought them some ten thousand small
    /// frames before they came to read them.
    fn send(&mut self, call: &mut StreamCall) -> Result<(), h2::Error> {
        if let Answer::Unopened(respond) = &mut call.answer {
            call.answer = Answer::Open(self.blocks.begin(respond, call.content_type.as_ref())?);
        }
        let Answer::Open(send) = &mut call.answer else { unreachable!("opened just now") };
        self.policy.answered();
        let held = std::mem::take(&mut call.state.held);
        let several = call.state.outbox.len() > 1;
        let mut joined = BytesMut::new();
        for frame in call.state.outbox.drain(..) {
            call.begun.count_response(&self.event_loop, &frame);
            let joins = several && frame.len() <= SMALL;
            if joins {
                if joined.is_empty() {
                    joined.reserve(held.min(JOINED + SMALL));
                }
                frame.append_to(&mut joined);
            }
            if !joined.is_empty() && (!joins || joined.len() >= JOINED) {
                send.send_data(Payload::plain(joined.split().freeze(), &call.account), false)?;
            }
            if !joins {
                send.send_data(Payload::new(frame, &call.account), false)?;
            }
        }
        if !joined.is_empty() {
            send.send_data(Payload::plain(joined.freeze(), &call.account), false)?;
        }
        Ok(())
    }

    fn fail(&mut self, call: &mut StreamCall, status: Status) -> Going {
        call.state.finish = Some(status);
        self.emit(call)
    }

    /// The client is gone.
    fn leave(&self, call: &StreamCall) -> Going {
        call.begun.end(&self.event_loop, &GONE);
        Going::Over
    }
}
