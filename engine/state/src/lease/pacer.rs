//! Paces the revocation of expired leases, so that a mass expiry ends within seconds and delays no other request.
//!
//! Each revocation delays the next one by its cost: a time that grows with its number of keys, and is several times as
//! long as applying it takes. A batch of the log therefore holds revocations in proportion to its duration, on a fast
//! disk and on a slow one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The cost of a lease without keys, and its increase for each key: 22,700 leases of one key a second.
const LEASE_COST: Duration = Duration::from_micros(40);
const KEY_COST: Duration = Duration::from_micros(4);

/// One huge lease delays the next revocation by at most this.
const MAX_COST: Duration = Duration::from_millis(10);

/// A thread that wakes up late may catch up on the time that it missed, up to this much.
const MAX_CATCH_UP: Duration = Duration::from_millis(20);

/// The costs of revocations that are proposed and not applied add up to about this. It bounds a batch when the disk or
/// the peers are slower than the pace.
const MAX_IN_FLIGHT: Duration = Duration::from_millis(50);

/// Limits the rate of revocations, so that other requests continue.
#[derive(Debug, Default)]
pub struct RevocationPacer {
    /// The earliest time for the next revocation. `None` while no lease waits.
    next_due: Option<Instant>,
    /// The costs of the revocations in flight, oldest first, and their sum.
    in_flight: VecDeque<Duration>,
    in_flight_sum: Duration,
}

impl RevocationPacer {
    /// Whether another revocation may be proposed now, while `in_flight` earlier ones have not ended.
    pub fn admits(&mut self, now: Instant, in_flight: usize) -> bool {
        // The caller does not say which revocations have ended, so the oldest are dropped.
        let ended = self.in_flight.len().saturating_sub(in_flight);
        let ended_cost: Duration = self.in_flight.drain(..ended).sum();
        self.in_flight_sum -= ended_cost;

        let is_due = self.next_due.is_none_or(|due| due <= now);
        is_due && self.in_flight_sum < MAX_IN_FLIGHT
    }

    /// Records the revocation of a lease with this many keys.
    pub fn proposed(&mut self, now: Instant, keys: usize) {
        let keys = u32::try_from(keys).unwrap_or(u32::MAX);
        let cost = (LEASE_COST + KEY_COST * keys).min(MAX_COST);

        let earliest_start = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
        let start = match self.next_due {
            Some(due) => due.max(earliest_start),
            None => now,
        };
        self.next_due = Some(start + cost);

        self.in_flight.push_back(cost);
        self.in_flight_sum += cost;
    }

    /// No lease waits. The time that passes unused does not allow a burst later.
    pub fn idle(&mut self) {
        self.next_due = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Simulates a mass expiry, in which the thread runs every `wake` ms and a batch commits every `commit` ms. Returns
    /// the milliseconds until the last revocation is applied, and the largest batch.
    fn expire(leases: usize, keys: usize, wake: u32, commit: u32) -> (u32, usize) {
        let mut pacer = RevocationPacer::default();
        let start = Instant::now();
        let mut waiting = leases;
        let mut queued = 0;
        let mut writing = 0;
        let mut largest = 0;
        for millis in 0.. {
            let now = start + millis * MILLISECOND;
            while millis % wake == 0 && waiting > 0 && pacer.admits(now, queued + writing) {
                pacer.proposed(now, keys);
                waiting -= 1;
                queued += 1;
            }
            if millis % commit == 0 {
                writing = std::mem::take(&mut queued);
                largest = largest.max(writing);
            }
            if waiting + queued + writing == 0 {
                return (millis, largest);
            }
        }
        unreachable!("the range has no end")
    }

    #[test]
    fn a_mass_expiry_takes_seconds_in_batches_that_follow_the_speed_of_the_disk() {
        for (leases, keys, wake, commit, max_millis, max_batch) in [
            (50_000, 1, 1, 1, 2300, 23),
            (50_000, 1, 1, 10, 2300, 230),
            // A busy machine.
            (50_000, 1, 15, 20, 3500, 700),
            (50_000, 1, 1, 100, 9000, 1140),
            (1000, 1000, 1, 1, 4100, 1),
            (1000, 1000, 1, 100, 16_000, 13),
            (3, usize::MAX, 1, 1, 25, 1),
        ] {
            let (millis, batch) = expire(leases, keys, wake, commit);
            assert!(millis <= max_millis && batch <= max_batch, "{keys} {wake} {commit}: {millis} {batch}");
        }
    }

    #[test]
    fn idle_time_allows_no_burst() {
        let mut pacer = RevocationPacer::default();
        let start = Instant::now();
        pacer.proposed(start, 1);
        pacer.idle();
        let later = start + 500 * MILLISECOND;
        pacer.proposed(later, 1);
        assert!(!pacer.admits(later, 0));
    }
}
