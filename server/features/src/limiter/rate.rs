//! The allowance of one rate.
//!
//! A client below its limit may use the whole second at once. A bucket alone would give a client above its limit twice
//! the rate in the first second, and a count alone would give it a burst every second. Together they give it one burst,
//! and then an even rate.
//!
//! A request passes while anything is left, and may overdraw the bucket. So does what peers report. The debt delays later
//! requests, which keeps the average exact.

use std::time::Duration;

const SECOND: f64 = 1.0;
/// A larger debt is forgotten.
const MAX_DEBT: Duration = Duration::from_secs(3600);

/// Times are seconds since the limit was loaded. `max` is the rate per second.
#[derive(Clone, Copy, Default)]
pub(crate) struct Bucket {
    /// The tokens that are missing from a full bucket.
    taken: f64,
    refilled_at: f64,
    second_ends_at: f64,
    this_second: f64,
    last_second: f64,
    /// The calls of `take` in this second.
    pub(crate) takes: u64,
}

impl Bucket {
    /// Call this before the other methods. Time that goes backward stands still.
    pub(crate) fn advance(&mut self, max: f64, now: f64) {
        if now > self.refilled_at {
            self.taken = (self.taken - max * (now - self.refilled_at)).max(0.0);
            self.refilled_at = now;
        }
        if now >= self.second_ends_at {
            self.last_second = if now < self.second_ends_at + SECOND { self.this_second } else { 0.0 };
            self.this_second = 0.0;
            self.takes = 0;
            self.second_ends_at = now + SECOND;
        }
    }

    pub(crate) fn admits(&mut self, max: f64) -> bool {
        if self.this_second >= max {
            // A client that keeps trying saves no tokens for the next second.
            self.taken = self.taken.max(self.this_second);
        }
        self.taken < max
    }

    /// How long until it admits a request, if `ahead` is taken first. `None` if it does so now.
    pub(crate) fn delay(&mut self, max: f64, ahead: f64, now: f64) -> Option<Duration> {
        if self.admits(max) && self.taken + ahead < max {
            return None;
        }
        let rest_of_second = if self.this_second >= max { self.second_ends_at - now } else { 0.0 };
        let seconds = ((self.taken + ahead - max) / max).max(rest_of_second);
        Some(Duration::try_from_secs_f64(seconds).unwrap_or(MAX_DEBT))
    }

    pub(crate) fn take(&mut self, max: f64, amount: f64) {
        self.taken = (self.taken + amount).min(max * MAX_DEBT.as_secs_f64());
        self.this_second += amount;
        self.takes += 1;
    }

    pub(crate) fn has_more_debt_than(&self, other: &Bucket, max: f64) -> bool {
        self.taken > other.taken.max(max)
    }

    pub(crate) fn is_far_from(&self, max: f64) -> bool {
        self.taken.max(self.this_second) < max / 2.0
    }

    pub(crate) fn rate(&self) -> u64 {
        self.last_second.max(self.this_second) as u64
    }

    /// Whether a new bucket would do the same.
    pub(crate) fn is_idle(&self) -> bool {
        self.taken == 0.0 && self.rate() == 0
    }
}
