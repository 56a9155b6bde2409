//! Decides when a ReadIndex request may start beside others.
//!
//! A read cannot join a request that has started, so it takes up to two round trips if it waits for that one to end.
//! Between near members that costs little time, and the larger batches save CPU time. Between distant members the
//! requests overlap. The clock only chooses when a request starts; no result depends on it.

use std::time::Duration;

use crate::due::Due;

/// Shorter requests run one at a time.
const MIN_OVERLAP_ROUND_TRIP: Duration = Duration::from_millis(1);
/// This many requests start without a delay. Further ones are spread over the round trip.
const BURST_REQUESTS: usize = 4;
const REQUESTS_PER_ROUND_TRIP: u32 = 8;
const MIN_INTERVAL: Duration = Duration::from_micros(250);
/// Reached only while responses are late.
const MAX_REQUESTS_IN_FLIGHT: usize = 16;
/// The shortest round trip is forgotten after this time, because the network or the quorum may have changed.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Pacing {
    /// The shortest request. Load only adds to a round trip.
    shortest: Option<Sample>,
}

#[derive(Clone, Copy)]
struct Sample {
    round_trip: Duration,
    ended: Duration,
}

impl Pacing {
    pub(super) fn on_confirmed(&mut self, started: Duration, now: Duration) {
        let round_trip = now.saturating_sub(started);
        let is_replaced = |old: Sample| round_trip <= old.round_trip || now >= old.ended + MAX_SAMPLE_AGE;
        if self.shortest.is_none_or(is_replaced) {
            self.shortest = Some(Sample { round_trip, ended: now });
        }
    }

    /// When a request may follow those in flight. With `Never`, one of them must end first.
    pub(super) fn due(&self, in_flight: usize, last_started: Duration, now: Duration) -> Due {
        let round_trip = self.shortest.map_or(Duration::ZERO, |shortest| shortest.round_trip);
        if round_trip < MIN_OVERLAP_ROUND_TRIP || in_flight >= MAX_REQUESTS_IN_FLIGHT {
            return Due::Never;
        }
        let next = last_started + (round_trip / REQUESTS_PER_ROUND_TRIP).max(MIN_INTERVAL);
        if in_flight < BURST_REQUESTS || next <= now { Due::Now } else { Due::At(next) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn requests_between_distant_members_are_spread_and_bounded() {
        let mut pacing = Pacing::default();
        pacing.on_confirmed(ms(0), ms(16));
        let due =
            [(3, 20), (4, 21), (15, 22), (16, 99)].map(|(count, now)| pacing.due(count, ms(20), ms(now)));
        assert_eq!(due, [Due::Now, Due::At(ms(22)), Due::Now, Due::Never]);
    }

    #[test]
    fn requests_between_near_members_overlap_only_after_a_minute_of_slow_ones() {
        let mut pacing = Pacing::default();
        pacing.on_confirmed(ms(0), Duration::from_micros(999));
        for (started, expected) in [(59_000, Due::Never), (60_000, Due::Now)] {
            let now = ms(started + 10);
            pacing.on_confirmed(ms(started), now);
            assert_eq!(pacing.due(1, now, now), expected);
        }
    }
}
