//! Streaming calls over HTTP/2, with flow control in both directions.

use std::rc::Rc;

use std::task::{Context, Poll};
use std::time::Instant;

use bytes::BytesMut;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::HeaderValue;

use super::connection::Connection;
use super::deframe::Deframer;
use super::payload::{Payload, SendAccount};
use super::request::Head;
use super::slots::State;
use super::unary::NO_MESSAGE;
use crate::call::{
    ActiveCall, CLIENT_CANCELED, CallId, Code, Dispatch, Kind, STOPPED, Status, StreamEvent, StreamHandler,
    StreamState,
};

const NO_REQUEST: Status = Status::fixed(
    Code::Internal,
    "cardinality violation: received no request message from non-client-streaming RPC",
);
const MANY_REQUESTS: Status = Status::fixed(
    Code::Internal,
    "cardinality violation: received multiple request messages for non-client-streaming RPC",
);
const UNEXPECTED_EOF: Status = Status::fixed(Code::Internal, "unexpected EOF");

/// Messages up to this size that are sent together share a DATA frame.
const MAX_COALESCED_MESSAGE_BYTES: usize = 1 << 10;
/// The target size of a shared DATA frame.
const COALESCED_FRAME_BYTES: usize = 16 << 10;

pub(crate) struct StreamCall {
    active: ActiveCall,
    content_type: Option<HeaderValue>,
    response_state: ResponseState,
    /// `None` after END_STREAM.
    body: Option<RecvStream>,
    /// END_STREAM has arrived, and the handler has not been notified yet.
    half_closed: bool,
    deframer: Deframer,
    /// Received bytes whose flow-control window is released only after their messages are handled.
    unreleased_bytes: usize,
    /// The single request of a method without client streaming has arrived.
    has_request: bool,
    handler: StreamHandler,
    state: StreamState,
    account: Rc<SendAccount>,
    deadline: Option<Instant>,
}

/// The response headers go out with the first message.
enum ResponseState {
    Unopened(SendResponse<Payload>),
    Open(SendStream<Payload>),
}

#[derive(PartialEq, Eq)]
enum StreamStatus {
    Open,
    Closed,
}

impl StreamCall {
    pub(crate) fn due(&self) -> Option<Instant> {
        match (self.deadline, self.state.wake_at) {
            (Some(deadline), Some(wake)) => Some(deadline.min(wake)),
            (deadline, wake) => deadline.or(wake),
        }
    }

    pub(crate) fn active(&self) -> &ActiveCall {
        &self.active
    }

    fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let reset = match &mut self.response_state {
            ResponseState::Unopened(respond) => respond.poll_reset(cx),
            ResponseState::Open(send) => send.poll_reset(cx),
        };
        reset.map(drop)
    }

    /// Ignores the outbox, which holds less than `COALESCED_FRAME_BYTES` between calls of the handler.
    fn is_full(&self) -> bool {
        self.account.unsent() >= self.state.buffer_limit
    }
}

impl Connection {
    pub(crate) fn open_stream(&mut self, head: Head, body: RecvStream, mut respond: SendResponse<Payload>) {
        let event_loop = self.event_loop.clone();
        if event_loop.is_stopping_for(head.method) {
            return self.reject_and_drain(body, &mut respond, head.content_type.as_ref(), 200, &STOPPED);
        }
        let active = ActiveCall::start(&event_loop, head.method, self.now, head.metadata.span.clone());
        let index = self.slots.next();
        let generation = event_loop.next_generation();
        let id = CallId { loop_id: event_loop.id, connection: self.mailbox.index, slot: index, generation };
        let (origin, method, metadata) = (&self.origin, head.method, &head.metadata);
        let dispatch = Dispatch { event_loop: &event_loop, origin, method, id, metadata, now: self.now };
        let handler = match dispatch.open_stream() {
            Ok(handler) => handler,
            Err(status) => {
                active.end(&event_loop, &status);
                return self.reject_and_drain(body, &mut respond, head.content_type.as_ref(), 200, &status);
            }
        };
        let call = StreamCall {
            active,
            content_type: head.content_type,
            response_state: ResponseState::Unopened(respond),
            body: Some(body),
            half_closed: false,
            deframer: Deframer::new(head.encoding),
            unreleased_bytes: 0,
            has_request: false,
            handler,
            state: StreamState { buffer_limit: event_loop.options.stream_buffer, ..StreamState::default() },
            account: SendAccount::for_stream(self.unsent.clone(), index, self.drained_streams.clone()),
            deadline: head.metadata.deadline,
        };
        let taken = self.slots.occupy(generation, State::Stream(Box::new(call)), &self.waker);
        debug_assert_eq!(taken, index);
        self.poll_stream(index);
    }

    /// Handles activity of the client: new data, a window update or a reset.
    pub(crate) fn poll_stream(&mut self, index: u32) {
        self.with_stream(index, |connection, call, cx| {
            if call.poll_reset(cx).is_ready() {
                return connection.cancel(call);
            }
            if call.state.is_drained(call.account.unsent()) {
                connection.run_handler(call, StreamEvent::Drained);
                if connection.emit(call) == StreamStatus::Closed {
                    return StreamStatus::Closed;
                }
            }
            match connection.receive(call, cx) {
                StreamStatus::Open => connection.emit(call),
                StreamStatus::Closed => StreamStatus::Closed,
            }
        });
    }

    /// Handles a call of the stream's `StreamWaker`.
    pub(crate) fn wake_stream(&mut self, id: CallId) {
        if self.slots.find(id.slot, id.generation).is_some() {
            self.notify_stream(id.slot, StreamEvent::Woken);
        }
    }

    /// Runs the stream's handler for an event that does not come from the client.
    pub(crate) fn notify_stream(&mut self, index: u32, event: StreamEvent) {
        self.with_stream(index, |connection, call, _| {
            connection.run_handler(call, event);
            connection.emit(call)
        });
    }

    /// Handles the stream's timer or the client's deadline.
    pub(crate) fn stream_due(&mut self, index: u32) {
        let now = self.now;
        self.with_stream(index, |connection, call, _| {
            if call.deadline.is_some_and(|deadline| deadline <= now) {
                call.state.expire();
            } else if call.state.wake_at.is_some_and(|at| at <= now) {
                connection.run_handler(call, StreamEvent::TimerExpired);
            }
            connection.emit(call)
        });
    }

    /// Ends the calls that a shutdown does not wait for.
    pub(crate) fn end_long_lived_streams(&mut self) {
        for index in self.slots.indices() {
            if matches!(self.slots.state(index), State::Stream(call) if call.active.method.is_long_lived()) {
                self.end_stream(index, &STOPPED);
            }
        }
    }

    /// Ends the stream with `status`, unless the handler has already set one.
    pub(crate) fn end_stream(&mut self, index: u32, status: &Status) {
        self.with_stream(index, |connection, call, _| {
            call.state.finish.get_or_insert_with(|| status.clone());
            connection.emit(call)
        });
    }

    fn with_stream(
        &mut self,
        index: u32,
        work: impl FnOnce(&mut Connection, &mut StreamCall, &mut Context<'_>) -> StreamStatus,
    ) {
        if !matches!(self.slots.state(index), State::Stream(_)) {
            return;
        }
        let waker = self.slots.waker(index);
        let (generation, State::Stream(mut call)) = self.slots.take(index) else {
            unreachable!("the slot's state was checked above")
        };
        match work(self, &mut call, &mut Context::from_waker(&waker)) {
            StreamStatus::Open => {
                if let Some(due) = call.due() {
                    self.schedule_timer(due);
                }
                self.slots.restore(index, generation, State::Stream(call));
            }
            StreamStatus::Closed => {
                self.slots.release(index);
                if let Some(mut body) = call.body {
                    // Return the unread bytes to the connection's window, which other calls need. An error means that
                    // the stream is closed.
                    let _ = body.flow_control().release_capacity(call.unreleased_bytes);
                    self.draining.add(body, self.now);
                }
            }
        }
    }

    /// Passes request messages to the handler while the client reads its responses. Under backpressure they are
    /// buffered, up to one stream window. They are still taken from h2, which queues each frame separately and closes
    /// the connection after some tens of thousands of small ones.
    fn receive(&mut self, call: &mut StreamCall, cx: &mut Context<'_>) -> StreamStatus {
        loop {
            while !call.is_full() {
                match call.deframer.next(self.event_loop.options.max_receive_bytes) {
                    Ok(Some(message)) => {
                        if self.message(call, message) == StreamStatus::Closed {
                            return StreamStatus::Closed;
                        }
                    }
                    Ok(None) => break,
                    Err(status) => return self.fail(call, status),
                }
            }
            let full = call.is_full();
            if full {
                call.account.notify_when_drained();
            } else if std::mem::take(&mut call.half_closed) {
                return self.half_close(call);
            }
            let Some(body) = &mut call.body else { return StreamStatus::Open };
            if !full && call.unreleased_bytes > 0 {
                // An error means that the stream is closed, which the next poll reports.
                let _ = body.flow_control().release_capacity(std::mem::take(&mut call.unreleased_bytes));
            }
            match body.poll_data(cx) {
                Poll::Pending => return StreamStatus::Open,
                Poll::Ready(Some(Ok(chunk))) => {
                    call.unreleased_bytes += chunk.len();
                    call.deframer.push(chunk);
                }
                Poll::Ready(Some(Err(_))) => return self.cancel(call),
                Poll::Ready(None) => {
                    call.body = None;
                    call.half_closed = true;
                }
            }
        }
    }

    /// Handles END_STREAM, after all messages were passed to the handler.
    fn half_close(&mut self, call: &mut StreamCall) -> StreamStatus {
        if call.deframer.is_partial() {
            return self.fail(call, UNEXPECTED_EOF);
        }
        match call.active.method.kind() {
            Kind::ServerStream if !call.has_request => return self.fail(call, NO_REQUEST),
            Kind::Unary if !call.has_request => return self.fail(call, NO_MESSAGE),
            _ => {}
        }
        self.run_handler(call, StreamEvent::HalfClosed);
        self.emit(call)
    }

    fn message(&mut self, call: &mut StreamCall, message: bytes::Bytes) -> StreamStatus {
        let single_request = call.active.method.kind() != Kind::BidiStream;
        if single_request && std::mem::replace(&mut call.has_request, true) {
            return self.fail(call, MANY_REQUESTS);
        }
        call.active.count_request(&self.event_loop, &message);
        self.run_handler(call, StreamEvent::Message(message));
        // Batch the responses to pipelined requests.
        if call.state.finish.is_some() || call.state.outbox_bytes >= COALESCED_FRAME_BYTES {
            self.emit(call)
        } else {
            StreamStatus::Open
        }
    }

    fn run_handler(&self, call: &mut StreamCall, event: StreamEvent) {
        call.state.buffered = call.account.unsent() + call.state.outbox_bytes;
        call.state.buffer_limit = self.unsent.stream_limit(self.event_loop.options.stream_buffer);
        call.account.set_low_watermark(call.state.buffer_limit / 2);
        call.handler.handle(event, &mut call.state, &self.event_loop, self.now);
    }

    /// Passes the handler's output to h2.
    fn emit(&mut self, call: &mut StreamCall) -> StreamStatus {
        match self.try_emit(call) {
            Ok(status) => status,
            Err(_) => self.cancel(call),
        }
    }

    fn try_emit(&mut self, call: &mut StreamCall) -> Result<StreamStatus, h2::Error> {
        if !call.state.outbox.is_empty() {
            self.send(call)?;
        }
        if let Some(status) = call.state.finish.take() {
            match &mut call.response_state {
                ResponseState::Open(send) => self.response_headers.end(send, &status)?,
                ResponseState::Unopened(respond) => {
                    self.response_headers.reject(respond, call.content_type.as_ref(), 200, &status)?;
                }
            }
            call.active.end(&self.event_loop, &status);
            return Ok(StreamStatus::Closed);
        }
        if call.state.backpressured {
            call.account.notify_when_drained();
        }
        Ok(StreamStatus::Open)
    }

    /// Coalesces small messages. Clients built on h2 close a connection on which about ten thousand small frames are
    /// unread.
    fn send(&mut self, call: &mut StreamCall) -> Result<(), h2::Error> {
        if let ResponseState::Unopened(respond) = &mut call.response_state {
            call.response_state =
                ResponseState::Open(self.response_headers.begin(respond, call.content_type.as_ref())?);
        }
        let ResponseState::Open(send) = &mut call.response_state else { unreachable!("opened above") };
        self.policy.response_sent();
        let outbox_bytes = std::mem::take(&mut call.state.outbox_bytes);
        let several = call.state.outbox.len() > 1;
        let mut coalesced = BytesMut::new();
        for frame in call.state.outbox.drain(..) {
            call.active.count_response(&self.event_loop, &frame);
            let coalesce = several && frame.len() <= MAX_COALESCED_MESSAGE_BYTES;
            if coalesce {
                if coalesced.is_empty() {
                    coalesced.reserve(outbox_bytes.min(COALESCED_FRAME_BYTES + MAX_COALESCED_MESSAGE_BYTES));
                }
                frame.append_to(&mut coalesced);
            }
            if !coalesced.is_empty() && (!coalesce || coalesced.len() >= COALESCED_FRAME_BYTES) {
                send.send_data(Payload::plain(coalesced.split().freeze(), &call.account), false)?;
            }
            if !coalesce {
                send.send_data(Payload::new(frame, &call.account), false)?;
            }
        }
        if !coalesced.is_empty() {
            send.send_data(Payload::plain(coalesced.freeze(), &call.account), false)?;
        }
        Ok(())
    }

    fn fail(&mut self, call: &mut StreamCall, status: Status) -> StreamStatus {
        call.state.finish = Some(status);
        self.emit(call)
    }

    fn cancel(&self, call: &StreamCall) -> StreamStatus {
        call.active.end(&self.event_loop, &CLIENT_CANCELED);
        StreamStatus::Closed
    }
}
