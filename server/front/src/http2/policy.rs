//! Rate limits for pings and stream resets. The ping policy is grpc-go's keepalive enforcement with etcd's settings.

use std::time::{Duration, Instant};

/// More early pings than this close the connection.
const MAX_STRIKES: u32 = 2;
/// The minimum ping interval while no call is in flight.
const MIN_IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 3600);

#[derive(Debug)]
pub(crate) struct PingPolicy {
    min_time: Duration,
    strikes: u32,
    last: Option<Instant>,
    /// A response was sent since the last ping, so the next ping clears the strikes.
    reset_strikes: bool,
    /// Pings received. Each caused one acknowledgment frame.
    pings: u64,
    /// Bytes written, without ping acknowledgments, when they last counted as a response.
    response_bytes: u64,
}

const PING_BYTES: u64 = 17;
/// This many written bytes must include headers or data, because settings and window updates are far smaller.
const MIN_RESPONSE_BYTES: u64 = 1024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Allowed,
    TooMany,
}

impl PingPolicy {
    pub(crate) fn new(min_time: Duration) -> PingPolicy {
        PingPolicy { min_time, strikes: 0, last: None, reset_strikes: false, pings: 0, response_bytes: 0 }
    }

    /// Headers or data were sent.
    pub(crate) fn response_sent(&mut self) {
        self.reset_strikes = true;
    }

    /// Records the total bytes written. A large response is still being sent long after it was passed to h2, and a
    /// client that estimates bandwidth pings once per window meanwhile.
    pub(crate) fn wrote(&mut self, total: u64) {
        let response_sent = total.saturating_sub(self.pings * PING_BYTES);
        if response_sent >= self.response_bytes + MIN_RESPONSE_BYTES {
            self.response_bytes = response_sent;
            self.response_sent();
        }
    }

    /// Records a ping. `active` is whether calls are in flight.
    pub(crate) fn ping(&mut self, now: Instant, active: bool) -> Verdict {
        self.pings += 1;
        let last = self.last.replace(now);
        if std::mem::take(&mut self.reset_strikes) {
            self.strikes = 0;
            return Verdict::Allowed;
        }
        let interval = if active { self.min_time } else { MIN_IDLE_PING_INTERVAL };
        if last.is_some_and(|last| now < last + interval) {
            self.strikes += 1;
        }
        if self.strikes > MAX_STRIKES { Verdict::TooMany } else { Verdict::Allowed }
    }
}

/// h2 resets a stream for malformed headers, for frames on a long-closed stream, and for any other stream error.
const MAX_RESETS_PER_MINUTE: u32 = 1 << 16;
const MINUTE: Duration = Duration::from_secs(60);

/// Limits the rate of stream resets that a client causes. h2's own limit covers the connection's lifetime, which may be
/// months.
#[derive(Debug)]
pub(crate) struct ResetPolicy {
    since: Instant,
    resets: u32,
}

impl ResetPolicy {
    pub(crate) fn new(now: Instant) -> ResetPolicy {
        ResetPolicy { since: now, resets: 0 }
    }

    pub(crate) fn reset(&mut self, count: u32, now: Instant) -> Verdict {
        if now >= self.since + MINUTE {
            *self = ResetPolicy::new(now);
        }
        self.resets = self.resets.saturating_add(count);
        if self.resets > MAX_RESETS_PER_MINUTE { Verdict::TooMany } else { Verdict::Allowed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_bytes_reset_strikes_but_ping_acks_do_not() {
        let (mut policy, now) = (PingPolicy::new(Duration::from_secs(5)), Instant::now());
        let mut written = 0;
        for _ in 0..100 {
            written += 16 * 1024 + PING_BYTES;
            policy.wrote(written);
            assert_eq!(policy.ping(now, true), Verdict::Allowed);
        }
        let mut verdicts = (0..300).map(|_| {
            written += PING_BYTES;
            policy.wrote(written);
            policy.ping(now, true)
        });
        assert!(verdicts.any(|verdict| verdict == Verdict::TooMany));
    }

    #[test]
    fn resets_are_limited_per_minute() {
        let mut now = Instant::now();
        let mut policy = ResetPolicy::new(now);
        for _ in 0..100 {
            assert_eq!(policy.reset(MAX_RESETS_PER_MINUTE, now), Verdict::Allowed);
            now += MINUTE;
        }
        assert_eq!(policy.reset(MAX_RESETS_PER_MINUTE, now), Verdict::Allowed);
        assert_eq!(policy.reset(1, now + MINUTE / 2), Verdict::TooMany);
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
                assert_eq!(policy.ping(now, active) == Verdict::Allowed, allowed, "case {number}");
            }
        }
    }
}
