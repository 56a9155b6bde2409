//! Periodic mode: keeps the history of a time window.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Even with a longer retention, compaction runs once an hour.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

const CHECKS_PER_INTERVAL: u32 = 10;

#[derive(Debug)]
pub(super) struct Periodic {
    pub(super) period: Duration,
    /// The revision at each recent check. Once the queue is full, the first is one period old.
    revisions: VecDeque<i64>,
    /// The next compaction is due `wait` after this time. The first wait is the whole period.
    since: Instant,
    wait: Duration,
}

impl Periodic {
    pub(super) fn new(period: Duration, now: Instant, revision: i64) -> Periodic {
        Periodic { period, revisions: VecDeque::from([revision]), since: now, wait: period }
    }

    pub(super) fn check_interval(&self) -> Duration {
        // Never zero, even for a tiny period.
        (self.interval() / CHECKS_PER_INTERVAL).max(Duration::from_nanos(1))
    }

    fn interval(&self) -> Duration {
        self.period.min(MAX_INTERVAL)
    }

    pub(super) fn record_revision(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        let checks_per_period = self.period.as_nanos() / self.check_interval().as_nanos();
        // A period has a sample at each of its ends.
        let max_samples = checks_per_period + 1;
        if self.revisions.len() as u128 > max_samples {
            self.revisions.pop_front();
        }
    }

    /// The revision to compact at, if a compaction is due.
    pub(super) fn check(&mut self, now: Instant, last_compacted: i64) -> Option<i64> {
        let oldest = *self.revisions.front().expect("there is always one sample");
        let is_due = now.saturating_duration_since(self.since) >= self.wait;
        if !is_due || oldest == last_compacted {
            return None;
        }
        self.wait = self.interval();
        Some(oldest)
    }

    pub(super) fn compacted(&mut self, now: Instant) {
        self.since = now;
    }
}
