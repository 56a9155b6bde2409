//! The front end without threads and sockets, for tests of the services behind it.
//!
//! A loop that is prepared but never started keeps its completions for [`take_completions`]. A [`FakeStreamClient`]
//! drives one stream in place of a connection.

use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::BytesMut;

use crate::front::call::{
    CallId, Frame, InboxContents, Inboxes, LoopId, Status, StreamOut, StreamState, StreamWaker, WakeTarget,
};
use crate::front::loops::PreparedLoops;

/// A call id on loop 0. Different numbers give different ids.
pub fn call(number: u32) -> CallId {
    CallId { loop_id: LoopId(0), connection: 0, stream_index: number, generation: 0 }
}

/// Takes the completions that were sent to loop 0.
pub fn take_completions(loops: &PreparedLoops) -> Vec<(CallId, Result<Frame, Status>)> {
    let mut contents = InboxContents::default();
    loops.inboxes[0].take(&mut contents);
    contents.completions
}

/// A call id on any loop.
pub fn call_on(loop_id: LoopId) -> CallId {
    CallId { loop_id, ..call(0) }
}

/// Parks all loops, and returns how many of them `stage` wakes, and how many are awake once those have woken others.
pub fn count_wakes(loops: &PreparedLoops, stage: impl FnOnce()) -> (usize, usize) {
    let mut parked: Vec<_> = loops.inboxes.iter().collect();
    for inbox in &parked {
        inbox.parking.set_started();
        inbox.parking.before_park(|| false);
    }
    stage();
    let by_stage = parked.iter().filter(|inbox| !inbox.parking.is_parked()).count();
    while let Some(woken) = parked.iter().position(|inbox| !inbox.parking.is_parked()) {
        parked.swap_remove(woken).after_unpark();
    }
    (by_stage, loops.inboxes.len() - parked.len())
}

/// Stands in for the connection of one stream on loop 0.
pub struct FakeStreamClient {
    waker: StreamWaker,
    state: StreamState,
}

impl FakeStreamClient {
    /// Creates a stream that has backpressure at `buffer_limit` unsent bytes.
    pub fn new(buffer_limit: usize) -> FakeStreamClient {
        let target = WakeTarget::new(Inboxes::new(1)[0].clone(), call(0));
        let state = StreamState { buffer_limit, ..StreamState::default() };
        FakeStreamClient { waker: StreamWaker { target }, state }
    }

    /// Makes the stream one of gRPC, whose messages may come in pieces.
    pub fn accept_pieces(&mut self) {
        self.state.accepts_pieces = true;
    }

    /// The waker for the stream's handler.
    pub fn waker(&self) -> StreamWaker {
        self.waker.clone()
    }

    /// Whether the waker was called since the last [`FakeStreamClient::run`].
    pub fn is_woken(&self) -> bool {
        self.waker.target.woken.load(Ordering::SeqCst)
    }

    /// Calls `wake` if the waker was called, the timer has expired or backpressure has ended. Returns whether it did.
    pub fn run(&mut self, now: Instant, wake: impl FnOnce(&mut StreamOut<'_>)) -> bool {
        let due = self.state.wake_at.is_some_and(|at| at <= now);
        let drained = self.state.backpressured && self.state.buffered < self.state.buffer_limit;
        if !self.waker.target.woken.swap(false, Ordering::SeqCst) && !due && !drained {
            return false;
        }
        if due {
            self.state.wake_at = None;
        }
        self.state.backpressured &= !drained;
        self.enter(now, wake);
        true
    }

    /// Runs `work` with the stream's output.
    pub fn enter(&mut self, now: Instant, work: impl FnOnce(&mut StreamOut<'_>)) {
        work(&mut StreamOut { state: &mut self.state, buffer: &mut BytesMut::new(), now });
    }

    /// Simulates a client that reads everything.
    pub fn drain(&mut self) {
        self.state.buffered = 0;
    }

    /// Bytes that the client has not read.
    pub fn unread_bytes(&self) -> usize {
        self.state.buffered
    }

    /// Takes the responses that the handler has sent.
    pub fn take_sent(&mut self) -> Vec<Frame> {
        std::mem::take(&mut self.state.outbox)
    }

    /// Like `take_sent`, as the bytes on the wire.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        let parts = self.take_sent().into_iter().flat_map(|frame| <[_; 2]>::from(frame.into_parts()));
        parts.collect::<Vec<_>>().concat()
    }

    /// The final status, if the handler has finished the stream.
    pub fn ended(&self) -> Option<&Status> {
        self.state.finish.as_ref()
    }
}
