//! A client's watch stream: passes requests to its session, and responses from its outbox.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::Waker;

use api::etcdserverpb::WatchRequest;
use base::threads::lock;
use bytes::Bytes;
use net::front::grpc::{self, Code, Frame, Status, Stream, StreamOut};
use prost::Message;

use super::session::Command;
use crate::proxy::grpc::Context;
use crate::proxy::grpc::sessions::SessionHandle;

/// The most bytes of a stream's requests that wait for their turn.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Every member accepts this size. A larger request could make a member end the stream that the clients share.
const MAX_REQUEST_BYTES: usize = 256 << 10;
/// What a queued request takes besides its bytes.
const REQUEST_OVERHEAD: usize = 256;

pub(in crate::proxy::grpc) struct WatchStream {
    context: Arc<Context>,
    session: SessionHandle<Command>,
    outbox: Arc<Outbox>,
}

impl WatchStream {
    pub(in crate::proxy::grpc) fn open(
        context: Arc<Context>,
        session: SessionHandle<Command>,
        waker: Waker,
    ) -> WatchStream {
        let outbox = Arc::new(Outbox::new(waker));
        session.send(Command::Open(session.client, Arc::clone(&outbox)));
        WatchStream { context, session, outbox }
    }

    fn request(&self, message: &[u8]) -> Result<(), Status> {
        self.context.upstream.check_size(message.len())?;
        if message.len() > MAX_REQUEST_BYTES {
            return Err(grpc::REQUEST_TOO_LARGE);
        }
        let bytes = message.len() + REQUEST_OVERHEAD;
        if self.outbox.queued_request_bytes.fetch_add(bytes, Relaxed) > MAX_QUEUED_BYTES {
            return Err(Status::fixed(Code::ResourceExhausted, "etcdserver: too many requests"));
        }
        let request = WatchRequest::decode(message).map_err(|error| Status::undecodable(&error))?;
        self.session.send(Command::Request(self.session.client, request, bytes));
        Ok(())
    }
}

impl Stream for WatchStream {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        if let Err(status) = self.request(&message) {
            out.finish(status);
        }
    }

    /// A member keeps sending after the client half-closes.
    fn half_closed(&mut self, _: &mut StreamOut<'_>) {}

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        while out.ready() {
            match self.outbox.next() {
                Next::Frame(frame) => out.send(frame),
                Next::End(status) => return out.finish(status),
                Next::Drained => return self.session.send(Command::Drained(self.session.client)),
                Next::Empty => return,
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.session.send(Command::Close(self.session.client));
    }
}

// The responses on their way from a session to one client's stream.

/// Watchers are paused at this size.
const MAX_BYTES: usize = 4 << 20;
/// The memory overhead of a frame.
const FRAME_OVERHEAD: usize = 192;

pub(in crate::proxy::grpc) struct Outbox {
    state: Mutex<State>,
    waker: Waker,
    /// The size of the client's requests that the session has not started on.
    pub(super) queued_request_bytes: AtomicUsize,
}

#[derive(Default)]
struct State {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// The session waits to hear that the client has read everything.
    was_full: bool,
    end: Option<Status>,
}

pub(super) enum Next {
    Frame(Frame),
    End(Status),
    /// Empty, for the first time since it was full.
    Drained,
    Empty,
}

impl Outbox {
    pub(super) fn new(waker: Waker) -> Outbox {
        Outbox { state: Mutex::default(), waker, queued_request_bytes: AtomicUsize::new(0) }
    }

    /// If this returns true, `next` will return `Drained`.
    pub(super) fn is_full(&self) -> bool {
        let mut state = lock(&self.state);
        state.was_full |= state.bytes >= MAX_BYTES;
        state.bytes >= MAX_BYTES
    }

    pub(super) fn push(&self, frame: Frame) {
        let mut state = lock(&self.state);
        state.bytes += frame.len() + FRAME_OVERHEAD;
        state.frames.push_back(frame);
        drop(state);
        self.waker.wake_by_ref();
    }

    /// Ends the stream after the queued responses.
    pub(super) fn end(&self, status: Status) {
        lock(&self.state).end = Some(status);
        self.waker.wake_by_ref();
    }

    pub(super) fn next(&self) -> Next {
        let mut state = lock(&self.state);
        if let Some(frame) = state.frames.pop_front() {
            state.bytes -= frame.len() + FRAME_OVERHEAD;
            return Next::Frame(frame);
        }
        match state.end.take() {
            Some(status) => Next::End(status),
            None if std::mem::take(&mut state.was_full) => Next::Drained,
            None => Next::Empty,
        }
    }
}
