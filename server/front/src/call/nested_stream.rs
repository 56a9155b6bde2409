//! A stream within a stream: its messages go to whoever opened it, and not to a client.

use std::time::Instant;

use super::frame::Frame;
use super::service::{Stream, StreamOut, StreamState};
use super::status::Status;

/// A stream that another one uses. It shares the other's waker, and what its client has not taken counts for both.
pub struct NestedStream {
    stream: Box<dyn Stream>,
    state: StreamState,
}

impl NestedStream {
    /// A stream that was just opened.
    pub fn new(stream: Box<dyn Stream>) -> NestedStream {
        NestedStream { stream, state: StreamState::default() }
    }

    /// One call into it, within one into the stream that has it.
    pub fn enter(
        &mut self,
        outer: &mut StreamOut<'_>,
        work: impl FnOnce(&mut dyn Stream, &mut StreamOut<'_>),
    ) {
        if self.state.finish.is_some() {
            return;
        }
        (self.state.bound, self.state.buffered) = (outer.state.bound, outer.state.buffered);
        self.state.wake_at = self.state.wake_at.filter(|at| *at > outer.now);
        let mut out = StreamOut { state: &mut self.state, buffer: &mut *outer.buffer, now: outer.now };
        work(&mut *self.stream, &mut out);
        outer.state.starved |= std::mem::take(&mut self.state.starved);
    }

    /// What it has sent.
    pub fn take_sent(&mut self) -> Vec<Frame> {
        self.state.held = 0;
        std::mem::take(&mut self.state.outbox)
    }

    /// How it has ended, if it has.
    pub fn ended(&self) -> Option<&Status> {
        self.state.finish.as_ref()
    }

    /// When it wants to be entered again though nothing came.
    pub fn wake_at(&self) -> Option<Instant> {
        self.state.wake_at
    }
}
