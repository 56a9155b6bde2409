//! One rate: its allowance, and the reads that wait for it.
//!
//! A client below its limit may use the whole second at once. A bucket alone would give a client above its limit twice
//! the rate in the first second, and a count alone would give it a burst every second. Together they give it one burst,
//! and then an even rate.
//!
//! A request passes while anything is left, and may overdraw the bucket. So does what peers report. The debt delays later
//! requests, which keeps the average exact.

use std::collections::BTreeMap;
use std::task::Waker;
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

// The reads that wait for one rate. They take their turns in the order of their arrival, except that no list begins
// while a page of another one waits. So lists end one after the other, instead of all of them slowly.

/// One rate cannot take all the memory for waiting reads.
const MAX_WAITERS: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It may begin a list.
    FirstPage,
    NextPage,
    Other,
}

/// A read in a queue.
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    pub(crate) kind: Kind,
    /// Lower for a read that began to wait earlier.
    pub(crate) number: u64,
    /// The length of its response, or 0 if that is unknown.
    pub(crate) bytes: u64,
}

#[derive(Default)]
pub(crate) struct Queue {
    /// By kind and number.
    wakers: [BTreeMap<u64, Waker>; 3],
    /// The known bytes of the waiters that no later read can pass.
    pub(crate) waiting_bytes: u64,
    /// The expected bytes of the reads that have their turn, and are not counted yet.
    pub(crate) running_bytes: u64,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.wakers.iter().map(BTreeMap::len).sum()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= MAX_WAITERS
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.len() == 0 && self.running_bytes == 0
    }

    /// Adds a waiter, or replaces its waker.
    pub(crate) fn insert(&mut self, waiter: Waiter, waker: &Waker) {
        let is_new = self.wakers[waiter.kind as usize].insert(waiter.number, waker.clone()).is_none();
        if is_new && waiter.kind != Kind::FirstPage {
            self.waiting_bytes += waiter.bytes;
        }
    }

    pub(crate) fn remove(&mut self, waiter: Waiter) {
        let was_waiting = self.wakers[waiter.kind as usize].remove(&waiter.number).is_some();
        if was_waiting && waiter.kind != Kind::FirstPage {
            self.waiting_bytes -= waiter.bytes;
        }
        self.wake_first();
    }

    pub(crate) fn is_first(&self, waiter: Waiter) -> bool {
        self.first().is_some_and(|(number, _)| *number == waiter.number)
    }

    pub(crate) fn wake_first(&self) {
        if let Some((_, waker)) = self.first() {
            waker.wake_by_ref();
        }
    }

    pub(crate) fn wake_all(&self) {
        self.wakers.iter().flat_map(BTreeMap::values).for_each(Waker::wake_by_ref);
    }

    fn first(&self) -> Option<(&u64, &Waker)> {
        let first_of = |kind: Kind| self.wakers[kind as usize].first_key_value();
        let page = first_of(Kind::NextPage).or_else(|| first_of(Kind::FirstPage));
        [page, first_of(Kind::Other)].into_iter().flatten().min_by_key(|(number, _)| **number)
    }
}
