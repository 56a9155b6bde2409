//! Unary calls over HTTP/2.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::call_table::{Pending, Reading, State};
use super::calls::CallKey;
use super::connection::Connection;
use super::heads::{Head, Request};
use super::response;
use crate::front::call::{
    ActiveCall, CallId, CallTimer, Code, Dispatch, Expiry, Frame, Outcome, PREFIX_BYTES, Pieces, Status,
    WakeTarget,
};
use crate::http2::server::{Connection as Protocol, StreamKey};

/// The client ended its side without a complete message. grpc-go returns its reader's error.
pub(super) const NO_MESSAGE: Status = Status::fixed(Code::Unknown, "EOF");
const UNEXPECTED_EOF: Status = Status::fixed(Code::Unknown, "unexpected EOF");

impl Connection {
    /// Dispatches the call if its message is complete.
    pub(super) fn read_unary(&mut self, key: CallKey, mut reading: Reading) {
        // A message may be larger than the windows.
        self.protocol.release(key.stream, usize::MAX);
        let max = self.event_loop.options.max_receive_bytes;
        let status = match reading.body.as_mut().map_or(Ok(None), |body| body.next(max)) {
            Ok(Some(message)) => {
                self.dispatch(key, reading.request, message);
                // The message may have been large or compressed.
                return self.turn.read_clock();
            }
            Ok(None) if !reading.has_ended => return self.put(key, State::Reading(reading)),
            Ok(None) if reading.body.is_some_and(|body| body.is_partial()) => UNEXPECTED_EOF,
            Ok(None) => NO_MESSAGE,
            Err(status) => status,
        };
        self.reject_early(key.stream, &reading.request.head, &status);
        self.turn.read_clock();
    }

    #[inline]
    pub(super) fn dispatch(&mut self, key: CallKey, request: Request, message: Bytes) {
        let (event_loop, origin, connection) = (&*self.event_loop, &self.origin, self.mailbox.index);
        let (method, now, length) = (request.head.method, self.turn.now, message.len());
        let is_only_call = self.call_table.occupied() == 0;
        let is_single_client = is_only_call
            && event_loop.has_one_connection()
            && event_loop.single_client.is_single_client(connection);
        self.has_inline_work |= is_single_client;
        if !is_single_client && event_loop.is_batched(method, self.turn.latest()) {
            event_loop.begin_batch(self.turn.latest());
        }
        let timer = CallTimer::after(self.turn.timed_until);
        let mut traced = None;
        let metadata = request.metadata(&mut traced);
        let call = Dispatch { event_loop, origin, method, id: key.id, metadata: &metadata, now };
        let active = ActiveCall::start(&call, &self.mailbox);
        active.count_request(event_loop, &message);
        let outcome = call.run_unary(message, is_single_client, &timer);
        drop(metadata);
        let is_pending = matches!(outcome, Outcome::Pending(_));
        event_loop.single_client.record_call(connection, is_only_call && is_pending);
        event_loop.record_outcome(method, is_pending);
        match timer.ended() {
            Some(ended) => self.turn.reached(ended),
            None if is_pending => self.turn.count_queued_call(),
            None => self.turn.read_clock(),
        }
        if let Outcome::Ready(Ok(frame)) = &outcome
            && active.staleness_ms.is_none()
            && send_at_once(&mut self.protocol, key.stream, &request.head, frame)
        {
            return self.record_success(&active, frame);
        }
        match outcome {
            Outcome::Ready(result) => self.respond(key, active, &request.head, result),
            Outcome::Pending(timeout) => {
                // The service may hold the call for long, and other calls need the connection's window.
                self.protocol.release(key.stream, PREFIX_BYTES + length);
                let expiry = Expiry::new(timeout, request.deadline, now);
                self.put(key, State::Pending(Pending { active, head: request.head, expiry }));
            }
        }
    }

    /// Ends a pending call without moving its state or its response. Returns false if it is not that simple.
    #[inline]
    pub(super) fn complete_at_once(&mut self, id: CallId, frame: &Frame) -> bool {
        let Some((stream, pending)) = self.call_table.pending(id) else { return false };
        if pending.active.staleness_ms.is_some()
            || !send_at_once(&mut self.protocol, stream, &pending.head, frame)
        {
            return false;
        }
        self.record_success(&pending.active, frame);
        self.call_table.remove(stream);
        true
    }

    #[inline]
    fn record_success(&self, active: &ActiveCall, frame: &Frame) {
        self.count_unsent();
        active.count_response(&self.event_loop, frame);
        active.end(&self.event_loop, &Status::OK, self.turn.latest());
    }

    /// For an error, or a response that is large or must wait for flow control.
    #[inline(never)]
    pub(super) fn respond(
        &mut self,
        key: CallKey,
        active: ActiveCall,
        head: &Head,
        result: Result<Frame, Status>,
    ) {
        match active.admit_result(&self.event_loop, key.id, &self.unsent, result) {
            Ok(mut frame) => {
                active.count_response(&self.event_loop, &frame);
                let pieces = frame.take_pieces();
                response::begin(&mut self.protocol, key.stream, &head.subtype, active.staleness_ms);
                self.send_message(key.stream, frame);
                if let Some(pieces) = pieces {
                    return self.start_pieces(key, active, *pieces);
                }
                active.end(&self.event_loop, &Status::OK, self.turn.latest());
                response::end(&mut self.protocol, key.stream, &Status::OK);
            }
            Err(status) => {
                active.end(&self.event_loop, &status, self.turn.latest());
                self.reject(key.stream, head, &status);
            }
        }
    }

    /// The frame's reservation of memory ends only after its bytes count as unsent.
    #[inline]
    pub(super) fn send_message(&mut self, stream: StreamKey, mut frame: Frame) {
        let (head, tail) = frame.take_parts();
        self.protocol.send_message(stream, [head, tail]);
        self.count_unsent();
    }

    /// Ends a call that has not reached its service.
    pub(super) fn reject_early(&mut self, stream: StreamKey, head: &Head, status: &Status) {
        self.event_loop.log_rejected(&self.origin, head.method, &head.metadata.borrow(), status);
        self.reject(stream, head, status);
    }

    /// Ends a call that has sent nothing.
    pub(super) fn reject(&mut self, stream: StreamKey, head: &Head, status: &Status) {
        response::reject(&mut self.protocol, stream, &head.subtype, 200, status);
    }
}

/// Sends a whole response, if it is small and flow control allows that.
#[inline]
fn send_at_once(protocol: &mut Protocol, stream: StreamKey, head: &Head, frame: &Frame) -> bool {
    head.subtype.is_empty() && frame.send_contiguous(|bytes| protocol.send_small_response(stream, bytes))
}

/// Sends a unary response whose message comes in pieces. The next piece is requested when the previous one has left the
/// stream's queue.
pub(super) struct PiecesCall {
    active: ActiveCall,
    pieces: Pieces,
    target: Arc<WakeTarget>,
}

impl PiecesCall {
    /// Lets the source wake the call again.
    pub(super) fn clear_wake(&self) {
        self.target.woken.swap(false, Ordering::AcqRel);
    }
}

impl Connection {
    pub(super) fn start_pieces(&mut self, key: CallKey, active: ActiveCall, pieces: Pieces) {
        let target = WakeTarget::new(self.event_loop.inbox.clone(), key.id);
        self.send_next_piece(key, Box::new(PiecesCall { active, pieces, target }));
    }

    pub(super) fn send_next_piece(&mut self, key: CallKey, mut call: Box<PiecesCall>) {
        if self.protocol.queued(key.stream) == 0 {
            let waker = Waker::from(call.target.clone());
            let polled = call.pieces.poll_next(&mut Context::from_waker(&waker));
            self.turn.read_clock();
            match polled {
                Poll::Pending => return self.put(key, State::Pieces(call)),
                Poll::Ready(Ok(Some(piece))) => self.protocol.send_data(key.stream, piece),
                Poll::Ready(Ok(None)) => return self.end_pieces(key, &call, &Status::OK),
                Poll::Ready(Err(status)) => return self.end_pieces(key, &call, &status),
            }
            self.count_unsent();
        }
        self.protocol.notify_when_drained(key.stream, 0);
        self.put(key, State::Pieces(call));
    }

    pub(super) fn end_pieces(&mut self, key: CallKey, call: &PiecesCall, status: &Status) {
        call.active.end(&self.event_loop, status, self.turn.latest());
        response::end(&mut self.protocol, key.stream, status);
    }
}
