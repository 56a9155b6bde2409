//! Requests whose response was sent before the client ended its side of the stream. Many clients send END_STREAM in a
//! separate frame, and a rejected client may still be sending a large message.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use h2::RecvStream;

/// Beyond this number the oldest stream is reset.
pub(super) const MAX_REQUESTS: usize = 1024;

/// A stream that is still open after this time is reset in the connection's next iteration.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps request bodies open until END_STREAM. Otherwise h2 would forget the stream, count the late frames as errors,
/// and close the connection after about a thousand of them.
#[derive(Default)]
pub(super) struct DrainingRequests {
    /// Each with the time of its response.
    bodies: VecDeque<(Instant, RecvStream)>,
}

impl DrainingRequests {
    /// Discards the rest of `body` as it arrives.
    pub(super) fn add(&mut self, body: RecvStream, now: Instant) {
        if body.is_end_stream() {
            return;
        }
        if self.bodies.len() == MAX_REQUESTS {
            self.bodies.pop_front();
        }
        self.bodies.push_back((now, body));
    }

    /// Drops all bodies, which resets their streams.
    pub(super) fn reset_all(&mut self) {
        self.bodies.clear();
    }

    /// Discards received data, and drops the bodies that have ended or timed out.
    pub(super) fn sweep(&mut self, now: Instant) {
        while self.bodies.front().is_some_and(|(since, _)| *since + DRAIN_TIMEOUT <= now) {
            self.bodies.pop_front();
        }
        let cx = &mut Context::from_waker(Waker::noop());
        self.bodies.retain_mut(|(_, body)| {
            loop {
                match body.poll_data(cx) {
                    Poll::Pending => return true,
                    Poll::Ready(Some(Ok(chunk))) => {
                        // An error means that the stream is closed, which the next poll reports.
                        let _ = body.flow_control().release_capacity(chunk.len());
                    }
                    Poll::Ready(Some(Err(_)) | None) => return false,
                }
            }
        });
    }
}
