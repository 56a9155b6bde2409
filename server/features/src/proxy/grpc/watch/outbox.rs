//! The responses on their way from a session to one client's stream.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::task::Waker;

use base::threads::lock;
use net::front::grpc::{Frame, Status};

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
