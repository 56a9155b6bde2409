//! Streaming calls over HTTP/2, with flow control in both directions.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;

use super::call_table::{Reading, State};
use super::calls::CallKey;
use super::connection::Connection;
use super::deframe::Deframer;
use super::heads::Head;
use super::response;
use super::unary::NO_MESSAGE;
use crate::front::call::{
    ActiveCall, Code, Dispatch, Frame, Kind, Method, STOPPED, Status, StreamEvent, StreamHandler, StreamState,
};
use crate::http2::server::StreamKey;

const NO_REQUEST: Status = Status::fixed(
    Code::Internal,
    "cardinality violation: received no request message from non-client-streaming RPC",
);
const MANY_REQUESTS: Status = Status::fixed(
    Code::Internal,
    "cardinality violation: received multiple request messages for non-client-streaming RPC",
);
const UNEXPECTED_EOF: Status = Status::fixed(Code::Internal, "unexpected EOF");

pub(super) struct StreamCall {
    pub(super) active: ActiveCall,
    head: Rc<Head>,
    /// The response headers go out with the first message.
    has_sent_headers: bool,
    /// END_STREAM has arrived, and the handler has not been notified yet.
    half_closed: bool,
    deframer: Deframer,
    /// The single request of a method without client streaming has arrived.
    has_request: bool,
    pub(super) handler: StreamHandler,
    state: StreamState,
    deadline: Option<Instant>,
}

impl StreamCall {
    pub(super) fn due(&self) -> Option<Instant> {
        self.deadline.into_iter().chain(self.state.wake_at).min()
    }

    pub(super) fn method(&self) -> Method {
        self.active.method
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.head.bytes + self.deframer.len()
    }
}

impl Connection {
    pub(super) fn open_stream(&mut self, key: CallKey, Reading { request, body, has_ended, .. }: Reading) {
        let (event_loop, origin) = (&*self.event_loop, &self.origin);
        let (method, now) = (request.head.method, self.turn.now);
        if event_loop.is_stopping_for(method) {
            return self.reject_early(key.stream, &request.head, &STOPPED);
        }
        let (active, opened) = {
            let mut traced = None;
            let metadata = request.metadata(&mut traced);
            let call = Dispatch { event_loop, origin, method, id: key.id, metadata: &metadata, now };
            (ActiveCall::start(&call, &self.mailbox), call.open_stream())
        };
        self.turn.read_clock();
        let handler = match opened {
            Ok(handler) => handler,
            Err(status) => {
                active.end(event_loop, &status, now);
                return self.reject(key.stream, &request.head, &status);
            }
        };
        let call = StreamCall {
            active,
            has_sent_headers: false,
            half_closed: has_ended,
            deframer: body.map_or_else(|| Deframer::new(request.head.encoding), |body| *body),
            has_request: false,
            handler,
            state: StreamState {
                buffer_limit: event_loop.options.stream_buffer,
                accepts_pieces: true,
                ..StreamState::default()
            },
            deadline: request.deadline,
            head: request.head,
        };
        self.continue_stream(key, Box::new(call));
    }

    pub(super) fn on_stream_data(
        &mut self,
        key: CallKey,
        mut call: Box<StreamCall>,
        data: &[u8],
        end_stream: bool,
    ) {
        // Copied, because a handler may keep a message for as long as the stream lasts.
        call.deframer.push(Bytes::copy_from_slice(data));
        call.half_closed = end_stream;
        self.continue_stream(key, call);
    }

    /// Continues after the client has sent or read something.
    pub(super) fn continue_stream(&mut self, key: CallKey, mut call: Box<StreamCall>) {
        if call.state.is_drained(self.protocol.queued(key.stream)) {
            self.run_handler(key.stream, &mut call, StreamEvent::Drained);
        }
        if let Err(status) = self.receive(key.stream, &mut call) {
            call.state.finish = Some(status);
        }
        self.keep_or_finish(key, call);
    }

    /// Runs the stream's handler for an event that does not come from the client.
    pub(super) fn notify_stream(&mut self, key: CallKey, mut call: Box<StreamCall>, event: StreamEvent) {
        self.run_handler(key.stream, &mut call, event);
        self.keep_or_finish(key, call);
    }

    /// Handles the stream's timer or the client's deadline.
    pub(super) fn stream_due(&mut self, key: CallKey, mut call: Box<StreamCall>) {
        if call.deadline.is_some_and(|deadline| deadline <= self.turn.now) {
            call.state.expire();
            return self.keep_or_finish(key, call);
        }
        self.notify_stream(key, call, StreamEvent::TimerExpired);
    }

    pub(super) fn end_stream(&mut self, key: CallKey, mut call: Box<StreamCall>, status: &Status) {
        call.state.finish = Some(status.clone());
        self.keep_or_finish(key, call);
    }

    /// Passes request messages to the handler while the client reads its responses. Under backpressure they stay
    /// buffered and keep their stream's window, which limits them. `RequestBytes` limits the sum of all streams.
    fn receive(&mut self, stream: StreamKey, call: &mut StreamCall) -> Result<(), Status> {
        while call.state.finish.is_none() && (call.deframer.is_partial() || call.half_closed) {
            if self.protocol.queued(stream) >= call.state.buffer_limit.max(1) {
                self.protocol.notify_when_drained(stream, call.state.buffer_limit / 2);
                self.protocol.release_for_other_streams(stream);
                return Ok(());
            }
            let Some(message) = call.deframer.next(self.event_loop.options.max_receive_bytes)? else {
                if std::mem::take(&mut call.half_closed) {
                    self.half_close(stream, call)?;
                }
                break;
            };
            if call.method().kind() != Kind::BidiStream && std::mem::replace(&mut call.has_request, true) {
                return Err(MANY_REQUESTS);
            }
            call.active.count_request(&self.event_loop, &message);
            self.run_handler(stream, call, StreamEvent::Message(message));
            if self.turn.is_over() && call.deframer.is_partial() {
                // Any queue is below this watermark, so the stream continues in a later turn.
                self.protocol.notify_when_drained(stream, usize::MAX);
                return Ok(());
            }
        }
        self.protocol.release(stream, usize::MAX);
        Ok(())
    }

    /// Handles END_STREAM, after all messages were passed to the handler.
    fn half_close(&mut self, stream: StreamKey, call: &mut StreamCall) -> Result<(), Status> {
        if call.deframer.is_partial() {
            return Err(UNEXPECTED_EOF);
        }
        match call.method().kind() {
            Kind::ServerStream if !call.has_request => return Err(NO_REQUEST),
            Kind::Unary if !call.has_request => return Err(NO_MESSAGE),
            _ => self.run_handler(stream, call, StreamEvent::HalfClosed),
        }
        Ok(())
    }

    /// Runs the handler and sends its messages.
    fn run_handler(&mut self, stream: StreamKey, call: &mut StreamCall, event: StreamEvent) {
        call.state.buffered = self.protocol.queued(stream);
        call.state.buffer_limit = self.unsent.stream_limit(self.event_loop.options.stream_buffer);
        call.handler.handle(event, &mut call.state, &self.event_loop, self.turn.now);
        call.state.outbox_bytes = 0;
        for frame in call.state.outbox.drain(..) {
            if !std::mem::replace(&mut call.has_sent_headers, true) {
                response::begin(&mut self.protocol, stream, &call.head.subtype, call.active.staleness_ms);
            }
            call.active.count_response(&self.event_loop, &frame);
            if call.head.shares_frames {
                self.send_in_shared_frames(stream, frame);
            } else {
                self.send_message(stream, frame);
            }
        }
        self.turn.read_clock();
    }

    /// Like `send_message`, but the message may continue the DATA frame of the previous one.
    fn send_in_shared_frames(&mut self, stream: StreamKey, mut frame: Frame) {
        let (head, tail) = frame.take_parts();
        self.protocol.send_data(stream, head);
        self.protocol.send_data(stream, tail);
        self.count_unsent();
    }

    fn keep_or_finish(&mut self, key: CallKey, mut call: Box<StreamCall>) {
        let Some(status) = call.state.finish.take() else {
            if call.state.backpressured {
                self.protocol.notify_when_drained(key.stream, call.state.buffer_limit / 2);
            }
            return self.put(key, State::Stream(call));
        };
        call.active.end(&self.event_loop, &status, self.turn.latest());
        if call.has_sent_headers {
            response::end(&mut self.protocol, key.stream, &status);
        } else {
            self.reject(key.stream, &call.head, &status);
        }
    }
}
