//! The front end without threads and sockets, for tests of the services behind it.
//!
//! A loop that is prepared and never started keeps what it is sent ([`take_completions`]); a [`FakeStreamClient`] does for one stream
//! by hand what its connection would do.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::BytesMut;

use crate::call::{CallId, Contents, Frame, LoopId, Status, StreamOut, StreamState, StreamWaker, WakeTarget};
use crate::loops::PreparedLoops;

pub use crate::deprecated::testing::*;

/// A call of the first loop. Calls differ by `number`.
pub fn call(number: u32) -> CallId {
    CallId { loop_id: LoopId(0), connection: 0, slot: number, generation: 0 }
}

/// The answers that came for calls of the first loop since the last look.
pub fn take_completions(loops: &PreparedLoops) -> Vec<(CallId, Result<Frame, Status>)> {
    let mut contents = Contents::default();
    loops.inboxes[0].take(&mut contents);
    contents.completions
}

/// The connection's end of one stream on the first loop.
pub struct FakeStreamClient {
    waker: StreamWaker,
    state: StreamState,
}

impl FakeStreamClient {
    /// An open stream that is full with `bound` bytes unsent.
    pub fn new(bound: usize) -> FakeStreamClient {
        let target = WakeTarget::new(Arc::default(), call(0));
        let state = StreamState { bound, ..StreamState::default() };
        FakeStreamClient { waker: StreamWaker { target }, state }
    }

    /// What the stream's handler is given.
    pub fn waker(&self) -> StreamWaker {
        self.waker.clone()
    }

    /// Whether the waker was called since the last [`FakeStreamClient::run`].
    pub fn is_woken(&self) -> bool {
        self.waker.target.called.load(Ordering::SeqCst)
    }

    /// Calls `wake` if the handler is to be woken: by its waker, its time, or a client that has read. False if not.
    pub fn run(&mut self, now: Instant, wake: impl FnOnce(&mut StreamOut<'_>)) -> bool {
        let due = self.state.wake_at.is_some_and(|at| at <= now);
        let drained = self.state.starved && self.state.buffered < self.state.bound;
        if !self.waker.target.called.swap(false, Ordering::SeqCst) && !due && !drained {
            return false;
        }
        if due {
            self.state.wake_at = None;
        }
        self.state.starved &= !drained;
        self.enter(now, wake);
        true
    }

    /// One call into the handler.
    pub fn enter(&mut self, now: Instant, work: impl FnOnce(&mut StreamOut<'_>)) {
        work(&mut StreamOut { state: &mut self.state, buffer: &mut BytesMut::new(), now });
    }

    /// The client has read everything.
    pub fn drain(&mut self) {
        self.state.buffered = 0;
    }

    /// Bytes that the client has not read.
    pub fn unread_bytes(&self) -> usize {
        self.state.buffered
    }

    /// What was sent since the last call.
    pub fn take_sent(&mut self) -> Vec<Frame> {
        std::mem::take(&mut self.state.outbox)
    }

    /// How the handler ended the stream.
    pub fn ended(&self) -> Option<&Status> {
        self.state.finish.as_ref()
    }
}
