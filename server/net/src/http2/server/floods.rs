//! Limits on frames that cost the server work and bring the client nothing.
//!
//! All limits are per minute, because a connection may last for months. A limit ends the whole connection, so none
//! counts canceled calls: the clients of a proxy cause those, and they cost no more than other calls.

use std::time::{Duration, Instant};

use super::event::ConnectionError;

const PERIOD: Duration = Duration::from_secs(60);
/// Consecutive control frames that a client may send without a request or data.
const MAX_CONTROL_FRAMES: u32 = 10_000;
/// Each response frame allows two more control frames, and one per this many of its bytes. Some clients update both
/// windows after every read.
const BYTES_PER_EARNED_FRAME: usize = 128;
const MAX_EARNED_CONTROL_FRAMES: u32 = 1 << 20;
/// Streams that the server resets because of the client's errors.
const MAX_STREAM_ERRORS: u32 = 1 << 16;

const TOO_MANY_RESETS: ConnectionError = ConnectionError::flood("too_many_resets");

/// The frames that the client may still send in this period.
pub(super) struct FloodLimits {
    since: Instant,
    control_frames: u32,
    stream_errors: u32,
}

impl FloodLimits {
    pub(super) fn new(now: Instant) -> FloodLimits {
        FloodLimits { since: now, control_frames: MAX_CONTROL_FRAMES, stream_errors: MAX_STREAM_ERRORS }
    }

    /// A request or request data has arrived.
    #[inline]
    pub(super) fn progress(&mut self) {
        self.control_frames = self.control_frames.max(MAX_CONTROL_FRAMES);
    }

    #[inline]
    pub(super) fn response_frame(&mut self, bytes: usize) {
        let earned = 2 + (bytes / BYTES_PER_EARNED_FRAME) as u32;
        self.control_frames = (self.control_frames + earned).min(MAX_EARNED_CONTROL_FRAMES);
    }

    pub(super) fn control_frames(&mut self, count: u32, now: Instant) -> Result<(), ConnectionError> {
        self.renew(now);
        spend(&mut self.control_frames, count, ConnectionError::flood("too_many_control_frames"))
    }

    pub(super) fn stream_error(&mut self, now: Instant) -> Result<(), ConnectionError> {
        self.renew(now);
        spend(&mut self.stream_errors, 1, TOO_MANY_RESETS)
    }

    fn renew(&mut self, now: Instant) {
        if now >= self.since + PERIOD {
            let control_frames = self.control_frames.max(MAX_CONTROL_FRAMES);
            *self = FloodLimits { control_frames, ..FloodLimits::new(now) };
        }
    }
}

fn spend(allowed: &mut u32, count: u32, error: ConnectionError) -> Result<(), ConnectionError> {
    *allowed = allowed.checked_sub(count).ok_or(error)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_errors_are_limited_per_minute() {
        let start = Instant::now();
        let mut limits = FloodLimits::new(start);
        for now in [start, start + PERIOD] {
            assert!((0..MAX_STREAM_ERRORS).all(|_| limits.stream_error(now).is_ok()));
            assert_eq!(limits.stream_error(now + PERIOD / 2), Err(TOO_MANY_RESETS));
        }
    }

    #[test]
    fn requests_responses_and_time_allow_more_control_frames() {
        let now = Instant::now();
        let mut limits = FloodLimits::new(now);
        let mut assert_allowed = |earn: fn(&mut FloodLimits), count, now| {
            earn(&mut limits);
            assert!(limits.control_frames(count, now).is_ok() && limits.control_frames(1, now).is_err());
        };
        assert_allowed(|_| {}, MAX_CONTROL_FRAMES, now);
        assert_allowed(|limits| limits.response_frame(0), 2, now);
        assert_allowed(|limits| limits.response_frame(16 << 10), 130, now);
        assert_allowed(FloodLimits::progress, MAX_CONTROL_FRAMES, now);
        assert_allowed(|_| {}, MAX_CONTROL_FRAMES, now + PERIOD);
    }
}
