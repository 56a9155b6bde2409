//! Recommends a heartbeat interval and an election timeout for members on such disks.
//!
//! etcd's rule is a heartbeat interval of about one round trip and an election timeout of at least ten times that. The
//! disk adds to this, because leader and follower both wait for their syncs. So the heartbeat interval is twice the
//! p99.9 of a sync, and the election timeout is twice the longest sync. Both are at least etcd's defaults, and the
//! timeout is at most etcd's limit of 50 s.

use crate::document::Timeouts;

/// etcd's defaults and its maximum election timeout.
const HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 1_000;
const MAX_ELECTION_MS: u64 = 50_000;
/// Values are rounded up to multiples of these.
const HEARTBEAT_STEP_MS: f64 = 50.0;
const ELECTION_STEP_MS: f64 = 500.0;

impl Timeouts {
    /// Derives the timeouts from the p99.9 and the maximum of the sync latency.
    pub(crate) fn of(p999_ms: f64, longest_ms: f64) -> Timeouts {
        let up = |value: f64, step: f64| ((value / step).ceil() * step) as u64;
        let heartbeat = up(p999_ms * 2.0, HEARTBEAT_STEP_MS).clamp(HEARTBEAT_MS, MAX_ELECTION_MS / 10);
        let election = up(longest_ms * 2.0, ELECTION_STEP_MS).max(heartbeat * 10).max(ELECTION_MS);
        Timeouts { heartbeat_ms: heartbeat, election_ms: election.min(MAX_ELECTION_MS) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_gets_longer_timeouts_than_the_defaults() {
        let of = |p999, longest| {
            let found = Timeouts::of(p999, longest);
            (found.heartbeat_ms, found.election_ms)
        };
        assert_eq!(of(1.0, 20.0), (100, 1_000));
        assert_eq!(of(60.0, 300.0), (150, 1_500));
        assert_eq!(of(5.0, 1_200.0), (100, 2_500));
        assert_eq!(of(9_000.0, 90_000.0), (5_000, 50_000));
    }
}
