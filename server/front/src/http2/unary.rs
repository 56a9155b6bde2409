//! Unary calls over HTTP/2. Most complete within one iteration.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::HeaderValue;

use super::connection::Connection;
use super::deframe::Deframer;
use super::payload::Payload;
use super::request::Head;
use super::slots::{Pending, Reading, State};
use crate::call::{
    ActiveCall, CLIENT_CANCELED, CallId, CallTimer, Code, Dispatch, Frame, Status, StreamEvent, UnaryOutcome,
};

/// A chunk of at least this size releases its flow-control window at once. Smaller ones release it when the stream
/// closes, which costs nothing.
const EARLY_RELEASE_BYTES: usize = 16 << 10;

/// The client ended its side without a complete message. grpc-go returns its reader's error.
pub(super) const NO_MESSAGE: Status = Status::fixed(Code::Unknown, "EOF");
const UNEXPECTED_EOF: Status = Status::fixed(Code::Unknown, "unexpected EOF");

impl Connection {
    pub(crate) fn open_unary(&mut self, head: Head, body: RecvStream, respond: SendResponse<Payload>) {
        let deframer = Deframer::new(head.encoding);
        let reading = Reading { head, body, deframer, respond };
        // The request is almost always complete already, and then needs no slot.
        match self.read(reading, &mut Context::from_waker(Waker::noop())) {
            Progress::Message(reading, message) => {
                self.draining.add(reading.body, self.now);
                self.dispatch(reading.head, message, reading.respond, None)
            }
            Progress::Wait(reading) => {
                if let Some(deadline) = reading.head.metadata.deadline {
                    self.schedule_timer(deadline);
                }
                let generation = self.event_loop.next_generation();
                let index = self.slots.occupy(generation, State::Reading(Box::new(reading)), &self.waker);
                self.continue_reading(index);
            }
            Progress::Over => {}
        }
    }

    pub(crate) fn continue_reading(&mut self, index: u32) {
        let waker = self.slots.waker(index);
        let (generation, state) = self.slots.take(index);
        let State::Reading(reading) = state else { unreachable!("the caller checked the slot's state") };
        match self.read(*reading, &mut Context::from_waker(&waker)) {
            Progress::Wait(reading) => {
                self.slots.restore(index, generation, State::Reading(Box::new(reading)));
            }
            Progress::Message(reading, message) => {
                self.draining.add(reading.body, self.now);
                self.dispatch(reading.head, message, reading.respond, Some(index));
            }
            Progress::Over => self.slots.release(index),
        }
    }

    fn read(&mut self, mut reading: Reading, cx: &mut Context<'_>) -> Progress {
        let status = loop {
            match reading.body.poll_data(cx) {
                Poll::Pending => return Progress::Wait(reading),
                Poll::Ready(Some(Ok(chunk))) => {
                    let length = chunk.len();
                    reading.deframer.push(chunk);
                    let next = reading.deframer.next(self.event_loop.options.max_receive_bytes);
                    if !matches!(next, Ok(Some(_))) || length >= EARLY_RELEASE_BYTES {
                        // An error means that the stream is closed, which the next poll reports.
                        let _ = reading.body.flow_control().release_capacity(length);
                    }
                    match next {
                        Ok(Some(message)) => return Progress::Message(reading, message),
                        Ok(None) => {}
                        Err(status) => break status,
                    }
                }
                Poll::Ready(Some(Err(_))) => return Progress::Over,
                Poll::Ready(None) if reading.deframer.is_partial() => break UNEXPECTED_EOF,
                Poll::Ready(None) => break NO_MESSAGE,
            }
        };
        self.reject_and_drain(
            reading.body,
            &mut reading.respond,
            reading.head.content_type.as_ref(),
            200,
            &status,
        );
        Progress::Over
    }

    fn dispatch(&mut self, head: Head, message: Bytes, respond: SendResponse<Payload>, slot: Option<u32>) {
        let event_loop = self.event_loop.clone();
        let method = head.method;
        let active = ActiveCall::start(&event_loop, method, self.now, head.metadata.span.clone());
        active.count_request(&event_loop, &message);
        let generation = event_loop.next_generation();
        let index = slot.unwrap_or_else(|| self.slots.next());
        let id = CallId { loop_id: event_loop.id, connection: self.mailbox.index, slot: index, generation };
        let is_only_call = self.slots.occupied() == usize::from(slot.is_some());
        let alone = is_only_call
            && event_loop.has_one_connection()
            && event_loop.single_client.is_single_client(self.mailbox.index);
        self.has_inline_work |= alone;
        let timer = CallTimer::after(self.timed_until);
        let (origin, metadata) = (&self.origin, &head.metadata);
        let dispatch = Dispatch { event_loop: &event_loop, origin, method, id, metadata, now: self.now };
        let outcome = dispatch.unary(message, alone, &timer);
        self.timed_until = timer.ended();
        let is_pending = matches!(outcome, UnaryOutcome::Pending(_));
        event_loop.single_client.record_call(self.mailbox.index, is_only_call && is_pending);

        let expiry = match outcome {
            UnaryOutcome::Pending(expiry) => expiry,
            UnaryOutcome::Ready(result) => {
                if let Some(index) = slot {
                    self.slots.release(index);
                }
                return self.send_result(&active, head.content_type, respond, result);
            }
        };
        self.schedule_timer(expiry.at);
        let pending = State::Pending(Pending { active, content_type: head.content_type, respond, expiry });
        match slot {
            Some(index) => self.slots.restore(index, generation, pending),
            None => {
                let taken = self.slots.occupy(generation, pending, &self.waker);
                debug_assert_eq!(taken, index);
            }
        }
        self.check_pending(index);
    }

    /// Frees the slot if the client has reset the call, and otherwise registers the waker for a reset.
    pub(crate) fn check_pending(&mut self, index: u32) {
        let waker = self.slots.waker(index);
        let (generation, state) = self.slots.take(index);
        let State::Pending(mut pending) = state else { unreachable!("the caller checked the slot's state") };
        match pending.respond.poll_reset(&mut Context::from_waker(&waker)) {
            Poll::Pending => self.slots.restore(index, generation, State::Pending(pending)),
            Poll::Ready(_) => {
                self.abandon(&pending, index, generation);
                pending.active.end(&self.event_loop, &CLIENT_CANCELED);
                self.slots.release(index);
            }
        }
    }

    /// Tells the services that a pending call has ended without its completion.
    pub(crate) fn abandon(&self, pending: &Pending, slot: u32, generation: u32) {
        let id = CallId { loop_id: self.event_loop.id, connection: self.mailbox.index, slot, generation };
        self.event_loop.services.abandoned(pending.active.method, id);
    }

    /// Handles a result that was sent through `Completions`.
    pub(crate) fn complete(&mut self, id: CallId, result: Result<Frame, Status>) {
        match self.slots.find(id.slot, id.generation) {
            Some(State::Pending(_)) => self.end_pending(id.slot, PendingEnd::Completed(result)),
            Some(State::Stream(_)) => self.notify_stream(id.slot, StreamEvent::Completed(result)),
            _ => {}
        }
    }

    /// Fails a pending call whose timeout has expired.
    pub(crate) fn pending_due(&mut self, index: u32) {
        let (generation, State::Pending(mut pending)) = self.slots.take(index) else { return };
        let id =
            CallId { loop_id: self.event_loop.id, connection: self.mailbox.index, slot: index, generation };
        let (is_extended, at) = (pending.expiry.extend(&self.event_loop, id, self.now), pending.expiry.at);
        self.slots.restore(index, generation, State::Pending(pending));
        if is_extended { self.schedule_timer(at) } else { self.end_pending(index, PendingEnd::Expired) }
    }

    /// Ends a unary call with `status`, even if its request is incomplete.
    pub(crate) fn end_unary(&mut self, index: u32, status: &Status) {
        match self.slots.state(index) {
            State::Pending(_) => self.end_pending(index, PendingEnd::Aborted(status.clone())),
            State::Reading(_) => {
                let (_, State::Reading(mut reading)) = self.slots.take(index) else {
                    unreachable!("the slot's state was checked above")
                };
                self.slots.release(index);
                let content_type = reading.head.content_type.as_ref();
                self.reject_and_drain(reading.body, &mut reading.respond, content_type, 200, status);
            }
            _ => {}
        }
    }

    fn end_pending(&mut self, index: u32, end: PendingEnd) {
        let (generation, State::Pending(pending)) = self.slots.take(index) else {
            unreachable!("the caller checked the slot's state")
        };
        self.slots.release(index);
        if !matches!(end, PendingEnd::Completed(_)) {
            self.abandon(&pending, index, generation);
        }
        let result = match end {
            PendingEnd::Completed(result) => result,
            PendingEnd::Expired => Err(pending.expiry.status),
            PendingEnd::Aborted(status) => Err(status),
        };
        self.send_result(&pending.active, pending.content_type, pending.respond, result);
    }

    fn send_result(
        &mut self,
        active: &ActiveCall,
        content_type: Option<HeaderValue>,
        mut respond: SendResponse<Payload>,
        result: Result<Frame, Status>,
    ) {
        let result = result.and_then(|frame| self.unsent.admit(frame));
        match result {
            Ok(frame) => {
                self.policy.response_sent();
                active.count_response(&self.event_loop, &frame);
                active.end(&self.event_loop, &Status::OK);
                // An error means that the client has reset the call meanwhile.
                let _ = self.response_headers.send_unary(
                    &mut respond,
                    content_type.as_ref(),
                    frame,
                    &self.account,
                );
            }
            Err(status) => {
                active.end(&self.event_loop, &status);
                self.reject(&mut respond, content_type.as_ref(), 200, &status);
            }
        }
    }

    /// Rejects a call whose client may still be sending.
    pub(crate) fn reject_and_drain(
        &mut self,
        body: RecvStream,
        respond: &mut SendResponse<Payload>,
        content_type: Option<&HeaderValue>,
        http: u16,
        status: &Status,
    ) {
        self.reject(respond, content_type, http, status);
        self.draining.add(body, self.now);
    }

    fn reject(
        &mut self,
        respond: &mut SendResponse<Payload>,
        content_type: Option<&HeaderValue>,
        http: u16,
        status: &Status,
    ) {
        self.policy.response_sent();
        // An error means that the client has reset the call meanwhile.
        let _ = self.response_headers.reject(respond, content_type, http, status);
    }
}

enum PendingEnd {
    Completed(Result<Frame, Status>),
    Expired,
    Aborted(Status),
}

enum Progress {
    Message(Reading, Bytes),
    Wait(Reading),
    Over,
}
