//! Requests that are answered and have not ended: many clients end their side in a frame of its own, and whoever is
//! refused may be in the middle of a large message. The answer overtakes the rest.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use h2::RecvStream;

/// Requests waited for at once; the oldest are given up for more, and reset.
pub(super) const MOST: usize = 1024;

/// Whoever has not noticed its answer by then is told with a reset, in the connection's next turn.
const PATIENCE: Duration = Duration::from_secs(10);

/// Keeps the receiving side of calls until their end has come. Without it h2 would forget a stream with its answer,
/// take the end for a frame on a closed stream, and after a thousand of those take the client for an attacker.
#[derive(Default)]
pub(super) struct LateEnds {
    /// With the time of the answer.
    bodies: VecDeque<(Instant, RecvStream)>,
}

impl LateEnds {
    /// Nothing more is wanted of `body`.
    pub(super) fn wait_for(&mut self, body: RecvStream, now: Instant) {
        if body.is_end_stream() {
            return;
        }
        if self.bodies.len() == MOST {
            self.bodies.pop_front();
        }
        self.bodies.push_back((now, body));
    }

    /// Gives all of them up, and has the clients told.
    pub(super) fn give_up(&mut self) {
        self.bodies.clear();
    }

    /// Lets go of those that have ended. What comes besides is not looked at.
    pub(super) fn sweep(&mut self, now: Instant) {
        while self.bodies.front().is_some_and(|(since, _)| *since + PATIENCE <= now) {
            self.bodies.pop_front();
        }
        let cx = &mut Context::from_waker(Waker::noop());
        self.bodies.retain_mut(|(_, body)| {
            loop {
                match body.poll_data(cx) {
                    Poll::Pending => return true,
                    Poll::Ready(Some(Ok(chunk))) => {
                        // An error means that the stream is gone, which the next poll says.
                        let _ = body.flow_control().release_capacity(chunk.len());
                    }
                    Poll::Ready(Some(Err(_)) | None) => return false,
                }
            }
        });
    }
}
