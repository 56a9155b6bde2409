//! Unary calls: one message in, one answer out, mostly within one turn.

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
use crate::call::{Begun, CallId, CallTimer, Code, Dispatch, Frame, GONE, Status, StreamEvent, UnaryOutcome};

/// Requests of this size and more give their flow-control window back before they are answered. Smaller ones leave
/// that to the end of their stream, which costs nothing.
const LARGE: usize = 16 << 10;

/// The client ended its side without a (whole) message: grpc-go passes on what its reader said.
pub(super) const NO_MESSAGE: Status = Status::fixed(Code::Unknown, "EOF");
const CUT_SHORT: Status = Status::fixed(Code::Unknown, "unexpected EOF");

impl Connection {
    pub(crate) fn open_unary(&mut self, head: Head, body: RecvStream, respond: SendResponse<Payload>) {
        let deframer = Deframer::new(head.encoding);
        let reading = Reading { head, body, deframer, respond };
        // Nearly always the request is there as a whole, and no slot is needed.
        match self.read(reading, &mut Context::from_waker(Waker::noop())) {
            Progress::Message(reading, message) => {
                self.late_ends.wait_for(reading.body, self.now);
                self.dispatch(reading.head, message, reading.respond, None)
            }
            Progress::Wait(reading) => {
                if let Some(deadline) = reading.head.metadata.deadline {
                    self.note_due(deadline);
                }
                let generation = self.event_loop.next_generation();
                let index = self.slots.occupy(generation, State::Reading(Box::new(reading)), &self.waker);
                self.read_on(index);
            }
            Progress::Over => {}
        }
    }

    /// More of a request may be there.
    pub(crate) fn read_on(&mut self, index: u32) {
        let waker = self.slots.waker(index);
        let (generation, state) = self.slots.take(index);
        let State::Reading(reading) = state else { unreachable!("the caller looked at the slot") };
        match self.read(*reading, &mut Context::from_waker(&waker)) {
            Progress::Wait(reading) => {
                self.slots.restore(index, generation, State::Reading(Box::new(reading)));
            }
            Progress::Message(reading, message) => {
                self.late_ends.wait_for(reading.body, self.now);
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
                    if !matches!(next, Ok(Some(_))) || length >= LARGE {
                        // An error means that the stream is gone, which the next poll says.
                        let _ = reading.body.flow_control().release_capacity(length);
                    }
                    match next {
                        Ok(Some(message)) => return Progress::Message(reading, message),
                        Ok(None) => {}
                        Err(status) => break status,
                    }
                }
                Poll::Ready(Some(Err(_))) => return Progress::Over,
                Poll::Ready(None) if reading.deframer.is_partial() => break CUT_SHORT,
                Poll::Ready(None) => break NO_MESSAGE,
            }
        };
        self.turn_away(reading.body, &mut reading.respond, reading.head.content_type.as_ref(), 200, &status);
        Progress::Over
    }

    fn dispatch(&mut self, head: Head, message: Bytes, respond: SendResponse<Payload>, slot: Option<u32>) {
        let event_loop = self.event_loop.clone();
        let method = head.method;
        let begun = Begun::start(&event_loop, method, self.now, head.metadata.span.clone());
        begun.count_request(&event_loop, &message);
        let generation = event_loop.next_generation();
        let index = slot.unwrap_or_else(|| self.slots.next());
        let id = CallId { loop_id: event_loop.id, connection: self.mailbox.index, slot: index, generation };
        let only = self.slots.occupied() == usize::from(slot.is_some());
        let alone = only && event_loop.has_one_connection() && event_loop.lone_client.is(self.mailbox.index);
        self.has_work |= alone;
        let laps = CallTimer::after(self.timed_until);
        let (origin, metadata) = (&self.origin, &head.metadata);
        let dispatch = Dispatch { event_loop: &event_loop, origin, method, id, metadata, now: self.now };
        let outcome = dispatch.unary(message, alone, &laps);
        self.timed_until = laps.ended();
        let is_pending = matches!(outcome, UnaryOutcome::Pending(_));
        event_loop.lone_client.note_call(self.mailbox.index, only && is_pending);

        let expiry = match outcome {
            UnaryOutcome::Pending(expiry) => expiry,
            UnaryOutcome::Ready(answer) => {
                if let Some(index) = slot {
                    self.slots.release(index);
                }
                return self.answer(&begun, head.content_type, respond, answer);
            }
        };
        self.note_due(expiry.at);
        let pending = State::Pending(Pending { begun, content_type: head.content_type, respond, expiry });
        match slot {
            Some(index) => self.slots.restore(index, generation, pending),
            None => {
                let taken = self.slots.occupy(generation, pending, &self.waker);
                debug_assert_eq!(taken, index);
            }
        }
        self.check_pending(index);
    }

    /// Frees the slot if the client has reset the call; otherwise hears of it when it does.
    pub(crate) fn check_pending(&mut self, index: u32) {
        let waker = self.slots.waker(index);
        let (generation, state) = self.slots.take(index);
        let State::Pending(mut pending) = state else { unreachable!("the caller looked at the slot") };
        match pending.respond.poll_reset(&mut Context::from_waker(&waker)) {
            Poll::Pending => self.slots.restore(index, generation, State::Pending(pending)),
            Poll::Ready(_) => {
                pending.begun.end(&self.event_loop, &GONE);
                self.slots.release(index);
            }
        }
    }

    /// An answer came through `Completions`.
    pub(crate) fn complete(&mut self, id: CallId, answer: Result<Frame, Status>) {
        match self.slots.find(id.slot, id.generation) {
            Some(State::Pending(_)) => self.end_pending(id.slot, |_| answer),
            Some(State::Stream(_)) => self.notify_stream(id.slot, StreamEvent::Completed(answer)),
            _ => {}
        }
    }

    /// The time of a pending call is up.
    pub(crate) fn pending_due(&mut self, index: u32) {
        self.end_pending(index, Err);
    }

    /// Ends a unary call from this side, whether its request is there or not.
    pub(crate) fn end_unary(&mut self, index: u32, status: &Status) {
        match self.slots.state(index) {
            State::Pending(_) => self.end_pending(index, |_| Err(status.clone())),
            State::Reading(_) => {
                let (_, State::Reading(mut reading)) = self.slots.take(index) else {
                    unreachable!("the slot was looked at just now")
                };
                self.slots.release(index);
                let content_type = reading.head.content_type.as_ref();
                self.turn_away(reading.body, &mut reading.respond, content_type, 200, status);
            }
            _ => {}
        }
    }

    fn end_pending(&mut self, index: u32, answer: impl FnOnce(Status) -> Result<Frame, Status>) {
        let (_, State::Pending(pending)) = self.slots.take(index) else {
            unreachable!("the caller looked at the slot")
        };
        self.slots.release(index);
        self.answer(&pending.begun, pending.content_type, pending.respond, answer(pending.expiry.status));
    }

    fn answer(
        &mut self,
        begun: &Begun,
        content_type: Option<HeaderValue>,
        mut respond: SendResponse<Payload>,
        answer: Result<Frame, Status>,
    ) {
        let answer = answer.and_then(|frame| self.unsent.admit(frame));
        match answer {
            Ok(frame) => {
                self.policy.answered();
                begun.count_response(&self.event_loop, &frame);
                begun.end(&self.event_loop, &Status::OK);
                // An error means that the client has reset the call meanwhile.
                let _ = self.blocks.answer(&mut respond, content_type.as_ref(), frame, &self.account);
            }
            Err(status) => {
                begun.end(&self.event_loop, &status);
                self.refuse(&mut respond, content_type.as_ref(), 200, &status);
            }
        }
    }

    /// Refuses a call of whose request more may come.
    pub(crate) fn turn_away(
        &mut self,
        body: RecvStream,
        respond: &mut SendResponse<Payload>,
        content_type: Option<&HeaderValue>,
        http: u16,
        status: &Status,
    ) {
        self.refuse(respond, content_type, http, status);
        self.late_ends.wait_for(body, self.now);
    }

    fn refuse(
        &mut self,
        respond: &mut SendResponse<Payload>,
        content_type: Option<&HeaderValue>,
        http: u16,
        status: &Status,
    ) {
        self.policy.answered();
        // An error means that the client has reset the call meanwhile.
        let _ = self.blocks.refuse(respond, content_type, http, status);
    }
}

enum Progress {
    Message(Reading, Bytes),
    Wait(Reading),
    Over,
}
