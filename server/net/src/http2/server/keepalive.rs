//! grpc-go's keepalive enforcement with etcd's settings: how often a client may ping.

use std::time::{Duration, Instant};

/// More early pings than this close the connection.
const MAX_STRIKES: u32 = 2;
/// The minimum ping interval while no call is in flight.
const MIN_IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 3600);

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
