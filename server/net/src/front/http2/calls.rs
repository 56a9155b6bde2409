//! Passes each event to the call that it concerns, whatever the call's kind. Starts calls, or lets them wait.

use bytes::Bytes;

use super::call_table::{CallEntry, Reading, State};
use super::connection::Connection;
use super::deframe::Deframer;
use super::heads::{Request, TimedHead};
use super::{plain_http, response};
use crate::front::call::{
    CLIENT_CANCELED, CallId, DEADLINE_EXPIRED, Frame, Metadata, Method, Status, StreamEvent,
};
use crate::http2::frame::code;
use crate::http2::server::{Event, Fields, StreamKey};

/// A call whose state is out of the table.
#[derive(Clone, Copy)]
pub(super) struct CallKey {
    pub(super) stream: StreamKey,
    pub(super) id: CallId,
}

impl Connection {
    /// The slices of `event` point into `input`. `rest` follows them, and loses the frames that are handled with it.
    #[inline]
    pub(super) fn on_event(&mut self, event: Event<'_>, input: &Bytes, rest: &mut &[u8], fields: &Fields) {
        let stream = match event {
            Event::Handled => return,
            Event::Reset { stream } => return self.cancel(stream),
            Event::Request { stream, end_stream } => {
                if let Some(head) = self.on_request(stream, fields, end_stream) {
                    self.open(stream, head, end_stream, input, rest);
                }
                stream
            }
            Event::RepeatedRequest { stream, head, end_stream } => {
                let (head, timeout) =
                    self.heads.remembered[head].clone().expect("only remembered heads are repeated");
                let timeout = self.protocol.repeated_timeout().or(timeout);
                self.open(stream, (head, timeout), end_stream, input, rest);
                stream
            }
            Event::Data { stream, data, end_stream } => {
                self.on_data(stream, input, data, end_stream);
                stream
            }
        };
        if !self.request_bytes.set(self.call_table.request_bytes()) {
            self.protocol.reset(stream, code::ENHANCE_YOUR_CALM);
            self.cancel(stream);
            self.request_bytes.set(self.call_table.request_bytes());
        }
    }

    /// Returns the head of a valid gRPC call, and handles any other request.
    fn on_request(&mut self, stream: StreamKey, fields: &Fields, end_stream: bool) -> Option<TimedHead> {
        match self.heads.parse(fields, &self.event_loop, &self.origin) {
            Ok(head) => {
                if let Some(number) = self.protocol.remember_head() {
                    self.heads.remembered[number] = Some(head.clone());
                }
                return Some(head);
            }
            Err(_) if self.origin.serves.http && plain_http::is_plain_http(fields) => {
                let key = self.new_key(stream);
                self.open_plain_http(key, fields, end_stream);
            }
            Err(rejection) => {
                let path = fields.get(b":path").unwrap_or_default();
                let extension = self.event_loop.services.find_extension(path);
                if let Some(method) = Method::find(path).or(extension.map(|_| Method::EXTENSION)) {
                    let metadata = Metadata { extension, ..Metadata::default() };
                    self.event_loop.log_rejected(&self.origin, method, &metadata, &rejection.status);
                }
                response::reject(&mut self.protocol, stream, b"", rejection.http, &rejection.status)
            }
        }
        None
    }

    #[inline]
    fn open(
        &mut self,
        stream: StreamKey,
        head: TimedHead,
        end_stream: bool,
        input: &Bytes,
        rest: &mut &[u8],
    ) {
        let request = Request::start(head, &self.event_loop, &self.origin, self.turn.now);
        let key = self.new_key(stream);
        let can_start = request.head.runs_as_stream || end_stream;
        let max = self.event_loop.options.max_receive_bytes;
        // Usually the whole message follows at once, and the call needs no entry in the table until it is pending.
        if !can_start
            && !self.must_wait()
            && let Some(message) =
                self.protocol.receive_data_if(stream, rest, |data| Deframer::first_plain_message(data, max))
        {
            return self.dispatch(key, request, input.slice_ref(message));
        }
        if can_start
            && self.call_table.occupied() + 1 == self.event_loop.options.max_concurrent_streams as usize
        {
            self.report_refusal("Full", "");
        }
        let reading = Reading { request, body: None, has_ended: end_stream, is_waiting: false };
        if can_start { self.start_or_wait(key, reading) } else { self.put(key, State::Reading(reading)) }
    }

    #[inline]
    fn on_data(&mut self, stream: StreamKey, input: &Bytes, data: &[u8], end_stream: bool) {
        let Some((key, state)) = self.take(stream) else { return };
        match state {
            State::Reading(mut reading) => {
                let max = self.event_loop.options.max_receive_bytes;
                let must_wait = self.must_wait();
                if reading.body.is_none()
                    && !must_wait
                    && let Some(message) = Deframer::first_plain_message(data, max)
                {
                    return self.dispatch(key, reading.request, input.slice_ref(message));
                }
                // A waiting call must not keep the read buffer alive. Any other call uses the bytes at once.
                let data = if must_wait { Bytes::copy_from_slice(data) } else { input.slice_ref(data) };
                reading
                    .body
                    .get_or_insert_with(|| Box::new(Deframer::new(reading.request.head.encoding)))
                    .push(data);
                reading.has_ended = end_stream;
                self.start_or_wait(key, reading);
            }
            State::Stream(call) => self.on_stream_data(key, call, data, end_stream),
            State::Plain(mut call) => {
                call.push_input(data, end_stream);
                self.protocol.release_for_other_streams(stream);
                self.put(key, State::Plain(call));
            }
            // As in grpc-go, a unary call ignores what follows its first message.
            State::Pending(_) | State::Pieces(_) => {
                self.protocol.release(stream, data.len());
                self.put(key, state);
            }
        }
    }

    /// Whether a call must wait for the client to read. Calls start in order.
    #[inline]
    fn must_wait(&self) -> bool {
        !self.waiting.is_empty() || self.is_backpressured()
    }

    fn start_or_wait(&mut self, key: CallKey, mut reading: Reading) {
        if !self.must_wait() {
            return self.start(key, reading);
        }
        if !std::mem::replace(&mut reading.is_waiting, true) {
            self.wait(key.stream);
        }
        self.put(key, State::Reading(reading));
    }

    pub(super) fn wait(&mut self, stream: StreamKey) {
        // Calls that the client resets while they wait must not pile up.
        if self.waiting.len() > 2 * self.call_table.occupied() {
            self.waiting.retain(|stream| {
                self.call_table.at(stream.slot()).is_some_and(|call| call.stream == *stream)
            });
        }
        self.waiting.push_back(stream);
    }

    pub(super) fn start_waiting_calls(&mut self) {
        while !self.is_backpressured()
            && let Some(stream) = self.waiting.pop_front()
        {
            match self.take(stream) {
                Some((key, State::Reading(reading))) => {
                    self.start(key, Reading { is_waiting: false, ..reading })
                }
                // Its task responds after this turn, and that response must count before another call starts.
                Some((key, State::Plain(call))) => return self.start_plain_http(key, call),
                Some((key, state)) => self.put(key, state),
                None => {}
            }
            if self.turn.is_over() {
                return;
            }
        }
    }

    fn start(&mut self, key: CallKey, reading: Reading) {
        if reading.request.head.runs_as_stream {
            self.open_stream(key, reading);
        } else {
            self.read_unary(key, reading);
        }
    }

    /// Handles a result that was sent through `Completions`.
    pub(super) fn on_completion(&mut self, id: CallId, result: Result<Frame, Status>) {
        let Some(CallEntry { stream, state, .. }) = self.call_table.take_by_id(id) else { return };
        let key = CallKey { stream, id };
        match state {
            State::Pending(pending) => self.respond(key, pending.active, &pending.head, result),
            State::Stream(call) => self.notify_stream(key, call, StreamEvent::Completed(result)),
            state => self.put(key, state),
        }
    }

    pub(super) fn on_wake(&mut self, id: CallId) {
        let Some(CallEntry { stream, state, .. }) = self.call_table.take_by_id(id) else { return };
        let key = CallKey { stream, id };
        match state {
            State::Stream(call) => self.notify_stream(key, call, StreamEvent::Woken),
            State::Pieces(call) => {
                call.clear_wake();
                self.send_next_piece(key, call);
            }
            State::Plain(call) => self.send_plain_response(key, call),
            state => self.put(key, state),
        }
    }

    /// The stream's queue is as short as its call has asked for.
    pub(super) fn on_drained(&mut self, stream: StreamKey) {
        let Some((key, state)) = self.take(stream) else { return };
        match state {
            State::Stream(call) => self.continue_stream(key, call),
            State::Pieces(call) => self.send_next_piece(key, call),
            State::Plain(call) => self.send_plain_response(key, call),
            state => self.put(key, state),
        }
    }

    /// The time of `State::due` has come.
    pub(super) fn on_due(&mut self, stream: StreamKey) {
        let Some((key, state)) = self.take(stream) else { return };
        match state {
            State::Pending(mut pending) => {
                if pending.expiry.extend(&self.event_loop, key.id, self.turn.now) {
                    return self.put(key, State::Pending(pending));
                }
                let status = pending.expiry.status.clone();
                self.end_call(key, State::Pending(pending), &status);
            }
            State::Stream(call) => self.stream_due(key, call),
            state => self.end_call(key, state, &DEADLINE_EXPIRED),
        }
    }

    /// Ends a gRPC call with `status`, even if its request or response is incomplete.
    pub(super) fn abort(&mut self, stream: StreamKey, status: &Status) {
        match self.take(stream) {
            // Its task has its own rules for a shutdown.
            Some((key, state @ State::Plain(_))) => self.put(key, state),
            Some((key, state)) => self.end_call(key, state, status),
            None => {}
        }
    }

    /// Ends a call whose stream is closed.
    pub(super) fn cancel(&mut self, stream: StreamKey) {
        if let Some((key, state)) = self.take(stream) {
            self.end_call(key, state, &CLIENT_CANCELED);
        }
    }

    /// Ends all calls because the connection closes. The client gets no status, so that it sees a lost connection.
    pub(super) fn cancel_all(&mut self) {
        self.protocol.close_streams();
        for index in self.call_table.indices() {
            if let Some(call) = self.call_table.at(index) {
                self.cancel(call.stream);
            }
        }
    }

    fn end_call(&mut self, key: CallKey, state: State, status: &Status) {
        match state {
            State::Reading(reading) => self.reject_early(key.stream, &reading.request.head, status),
            State::Pending(pending) => {
                self.event_loop.services.abandoned(pending.active.method, key.id);
                self.respond(key, pending.active, &pending.head, Err(status.clone()));
            }
            State::Pieces(call) => self.end_pieces(key, &call, status),
            State::Stream(call) => self.end_stream(key, call, status),
            State::Plain(_) => {}
        }
    }

    #[inline]
    fn new_key(&self, stream: StreamKey) -> CallKey {
        let generation = self.event_loop.next_generation();
        let (loop_id, connection) = (self.event_loop.id, self.mailbox.index);
        CallKey { stream, id: CallId { loop_id, connection, stream_index: stream.slot(), generation } }
    }

    #[inline]
    fn take(&mut self, stream: StreamKey) -> Option<(CallKey, State)> {
        let CallEntry { id, state, .. } = self.call_table.take(stream)?;
        Some((CallKey { stream, id }, state))
    }

    /// Keeps a call that has not ended, and schedules its timeout.
    #[inline(always)]
    pub(super) fn put(&mut self, key: CallKey, state: State) {
        if let Some(due) = state.due() {
            self.timeouts.schedule(due);
        }
        self.call_table.put(CallEntry { stream: key.stream, id: key.id, state });
    }
}
