//! Limits on frames that cost the server work and bring the client nothing, pings among them.
//!
//! All limits are per minute, because a connection may last for months. A limit ends the whole connection, so none
//! counts canceled calls: the clients of a proxy cause those, and they cost no more than other calls.

use std::time::{Duration, Instant};

use super::ConnectionError;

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

/// More early pings than this close the connection.
const MAX_STRIKES: u32 = 2;
/// The minimum ping interval while no call is in flight.
const MIN_IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 3600);

/// grpc-go's keepalive enforcement with etcd's settings: how often a client may ping.
#[derive(Debug)]
pub(super) struct PingPolicy {
    min_time: Duration,
    strikes: u32,
    last: Option<Instant>,
    /// A response was sent since the last ping, so the next ping clears the strikes.
    reset_strikes: bool,
}

impl PingPolicy {
    pub(super) fn new(min_time: Duration) -> PingPolicy {
        PingPolicy { min_time, strikes: 0, last: None, reset_strikes: false }
    }

    /// Headers or data were sent.
    #[inline]
    pub(super) fn response_sent(&mut self) {
        self.reset_strikes = true;
    }

    /// Records a ping and returns whether it is allowed. `active` is whether calls are in flight.
    pub(super) fn allows_ping(&mut self, now: Instant, active: bool) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.reset_strikes) {
            self.strikes = 0;
            return true;
        }
        let interval = if active { self.min_time } else { MIN_IDLE_PING_INTERVAL };
        if last.is_some_and(|last| now.saturating_duration_since(last) < interval) {
            self.strikes += 1;
        }
        self.strikes <= MAX_STRIKES
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Connection};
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

    #[test]
    fn without_enforcement_an_ignored_ping_keeps_the_connection() {
        let (start, day) = (Instant::now(), Duration::from_secs(24 * 3600));
        let [mut enforced, mut other] = [(); 2].map(|()| Connection::new(Config::default(), start));
        other.disable_keepalive_enforcement();
        for (connection, is_kept) in [(&mut enforced, false), (&mut other, true)] {
            connection.on_deadline(start + day).unwrap();
            assert_eq!(connection.on_deadline(start + 2 * day).is_ok(), is_kept);
        }
    }

    #[test]
    fn strikes_as_in_grpc_go() {
        let second = Duration::from_secs(1);
        // (seconds since the previous ping, calls in flight, response in between, ping allowed)
        let cases: [&[(u64, bool, bool, bool)]; 4] = [
            // With calls in flight, a ping every 5 s is allowed.
            &[(0, true, false, true), (5, true, false, true), (5, true, false, true), (5, true, false, true)],
            // More often: the fourth ping is the third strike.
            &[
                (0, true, false, true),
                (4, true, false, true),
                (4, true, false, true),
                (4, true, false, false),
            ],
            // A response in between clears the strikes.
            &[(0, true, false, true), (1, true, false, true), (1, true, false, true), (1, true, true, true)],
            // Without calls, a ping every 9 s is too frequent.
            &[
                (0, false, false, true),
                (9, false, false, true),
                (9, false, false, true),
                (9, false, false, false),
            ],
        ];
        for (number, pings) in cases.iter().enumerate() {
            let mut policy = PingPolicy::new(5 * second);
            let mut now = Instant::now();
            for &(interval, active, response_sent, allowed) in *pings {
                now += u32::try_from(interval).expect("small") * second;
                if response_sent {
                    policy.response_sent();
                }
                assert_eq!(policy.allows_ping(now, active), allowed, "case {number}");
            }
        }
    }
}
