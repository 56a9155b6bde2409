//! A stream that runs inside another stream, which receives its responses instead of a client.

use std::time::Instant;

use server_base::grpc::Status;

use super::frame::Frame;
use super::service::{Stream, StreamOut, StreamState};

/// A stream used by an outer stream. It shares the outer stream's waker and backpressure.
pub struct NestedStream {
    stream: Box<dyn Stream>,
    state: StreamState,
}

impl NestedStream {
    /// Wraps a newly opened stream.
    pub fn new(stream: Box<dyn Stream>) -> NestedStream {
        NestedStream { stream, state: StreamState::default() }
    }

    /// Runs `work` on the nested stream, from a handler of the outer stream. Does nothing after it has finished.
    pub fn enter(
        &mut self,
        outer: &mut StreamOut<'_>,
        work: impl FnOnce(&mut dyn Stream, &mut StreamOut<'_>),
    ) {
        if self.state.finish.is_some() {
            return;
        }
        (self.state.buffer_limit, self.state.buffered) = (outer.state.buffer_limit, outer.state.buffered);
        self.state.wake_at = self.state.wake_at.filter(|at| *at > outer.now);
        let mut out = StreamOut { state: &mut self.state, buffer: &mut *outer.buffer, now: outer.now };
        work(&mut *self.stream, &mut out);
        outer.state.backpressured |= std::mem::take(&mut self.state.backpressured);
    }

    /// Takes the responses that the stream has sent.
    pub fn take_sent(&mut self) -> Vec<Frame> {
        self.state.outbox_bytes = 0;
        std::mem::take(&mut self.state.outbox)
    }

    /// The final status, if the stream has finished.
    pub fn ended(&self) -> Option<&Status> {
        self.state.finish.as_ref()
    }

    /// The time that the stream set with `StreamOut::wake_at`.
    pub fn wake_at(&self) -> Option<Instant> {
        self.state.wake_at
    }
}
