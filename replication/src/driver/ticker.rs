//! The clock of heartbeats and elections.

use std::time::{Duration, Instant};

use entries::Status;

use crate::node::logger;
use crate::sync;

/// Schedules ticks. Missed ones are skipped, or a stalled member would see a false election timeout.
pub(super) struct Ticker {
    interval: Duration,
    pub(super) due: Instant,
}

impl Ticker {
    pub(super) fn new(interval: Duration) -> Ticker {
        Ticker { interval, due: sync::now() + interval }
    }

    /// Leaves out up to `max_count` ticks that are due, and returns their number.
    pub(super) fn skip(&mut self, now: Instant, max_count: u32) -> u32 {
        let Some(late) = now.checked_duration_since(self.due) else { return 0 };
        let due_count = late.as_nanos() / self.interval.as_nanos().max(1) + 1;
        let count = due_count.min(max_count.into()) as u32;
        self.due += self.interval * count;
        count
    }

    /// Whether a tick is due. Returns at most one tick per call.
    pub(super) fn poll(&mut self, now: Instant, status: &Status) -> bool {
        let Some(late) = now.checked_duration_since(self.due) else { return false };
        if late > self.interval {
            status.record_late_tick();
            for peer in status.peers_cell().iter() {
                logger::heartbeat_late(peer.id, self.interval, late);
            }
            self.due = now + self.interval;
        } else {
            self.due += self.interval;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use entries::PeerProgress;

    use super::*;

    #[test]
    fn late_ticks_are_counted_and_skipped() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let status = Status::default();
        let follower =
            |id| PeerProgress { id, matched: 0, is_learner: false, is_active: true, gets_snapshot: false };
        status.peers_cell().extend([2, 3].map(follower));
        let mut ticks = Ticker { interval: Duration::from_millis(100), due: at(100) };
        let due = [99, 100, 101, 205, 1000, 1050, 1100].map(|millis| ticks.poll(at(millis), &status));
        assert_eq!(due, [false, true, false, true, true, false, true]);
        assert_eq!(status.late_heartbeats(), 2);
        assert_eq!(ticks.due, at(1200));
        assert_eq!([1199, 1450, 1450, 9000].map(|millis| ticks.skip(at(millis), 5)), [0, 3, 0, 5]);
        assert_eq!(ticks.due, at(2000));
    }
}
