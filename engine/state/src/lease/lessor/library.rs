//! The lessor's calls for the library. `deadlines/library.rs` describes them.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Lessor;
use crate::lease::deadlines::Deadlines;
use crate::lease::{ExactCheckpoint, ExpiredList};

/// Readers need to hide no key before this time. It is in nanoseconds, and may be too early.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FirstDeadline(pub(super) u64);

impl FirstDeadline {
    pub(super) const NONE: FirstDeadline = FirstDeadline(u64::MAX);
    const PASSED: FirstDeadline = FirstDeadline(0);
}

/// The calls for readers.
impl Lessor {
    /// Takes no lock.
    #[inline]
    pub fn first_deadline(&self) -> FirstDeadline {
        FirstDeadline(self.first_deadline.load(Ordering::Acquire))
    }

    /// Without leases it does not read the clock.
    #[inline]
    pub fn has_passed(&self, deadline: FirstDeadline) -> bool {
        deadline != FirstDeadline::NONE && self.nanos_at(self.now()) >= deadline.0
    }

    /// Returns the leases that have expired by now, if any. The list does not change while `read` runs.
    pub fn with_expired<T>(&self, read: impl FnOnce() -> T) -> (T, Option<ExpiredList>) {
        let finish = |deadlines: &Deadlines| {
            self.update_first_deadline(deadlines);
            (read(), deadlines.expired_list().cloned())
        };
        let deadlines = self.deadlines();
        if deadlines.next_to_list().is_none_or(|at| self.now() < at) {
            return finish(&deadlines);
        }
        drop(deadlines);

        let mut deadlines = self.deadlines_mut();
        deadlines.list_expired(|| self.now());
        finish(&deadlines)
    }

    /// Call it when all applied entries are published.
    #[inline]
    pub fn published(&self) {
        if self.first_deadline() == FirstDeadline::PASSED {
            let mut deadlines = self.deadlines_mut();
            deadlines.forget_revoked();
            self.update_first_deadline(&deadlines);
        }
    }

    pub(super) fn update_first_deadline(&self, deadlines: &Deadlines) {
        let first = match deadlines.expired_list() {
            Some(_) => FirstDeadline::PASSED,
            None => {
                deadlines.next_to_list().map_or(FirstDeadline::NONE, |at| FirstDeadline(self.nanos_at(at)))
            }
        };
        // Every reader loads it, so avoid needless writes.
        if first != self.first_deadline() {
            self.first_deadline.store(first.0, Ordering::Release);
        }
    }

    #[inline]
    fn nanos_at(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.origin).as_nanos()).unwrap_or(u64::MAX)
    }
}

impl Lessor {
    /// Like [`Lessor::promote`], but adds no time: without peers, no renewal has waited for an election.
    pub fn resume(&self, term: u64, exact: &[(i64, Duration)], now: Instant) {
        let mut deadlines = self.deadlines_mut();
        deadlines.resume(term, exact, now);
        self.update_first_deadline(&deadlines);
    }

    pub fn deadline(&self, id: i64) -> Option<Instant> {
        self.deadlines().deadline(id)
    }

    pub fn shorten(&self, id: i64, deadline: Instant) {
        let mut deadlines = self.deadlines_mut();
        deadlines.shorten(id, deadline);
        self.update_first_deadline(&deadlines);
    }

    /// Returns at most `limit` expired leases, which the caller revokes at once.
    pub fn take_expired(&self, limit: usize) -> Vec<i64> {
        let now = self.now();
        self.deadlines_mut().expired(limit, now)
    }

    pub fn due_checkpoints(&self, limit: usize) -> Vec<i64> {
        let now = self.now();
        self.deadlines_mut().due_checkpoints(limit, now)
    }

    pub fn next_checkpoint(&self, last: Instant) -> Option<Instant> {
        self.deadlines().next_checkpoint(last)
    }

    pub fn without_exact_deadline(&self) -> Vec<i64> {
        self.deadlines().without_exact_deadline()
    }

    /// Propose the checkpoints before any later renewal does, and then call [`Lessor::end_checkpoints`].
    pub fn begin_exact_checkpoints(&self, ids: &[i64]) -> Vec<ExactCheckpoint> {
        let now = self.now();
        let mut deadlines = self.deadlines_mut();
        ids.iter().filter_map(|&id| deadlines.begin_exact_checkpoint(id, now)).collect()
    }

    /// Whether a lease has been waiting for its revocation for longer than `delay`.
    pub fn is_behind(&self, delay: Duration) -> bool {
        let next = self.deadlines().next_check();
        next.is_some_and(|at| at + delay < self.now())
    }

    /// Call it when the revocation of an expired lease has failed.
    pub fn delay_retry(&self, id: i64, proposed_at: Instant) {
        let now = self.now();
        self.deadlines_mut().delay_retry(id, now.saturating_duration_since(proposed_at), now);
    }

    pub fn ids(&self, range: RangeInclusive<i64>) -> Vec<i64> {
        self.deadlines().ids(range)
    }

    pub fn last_id(&self, range: RangeInclusive<i64>) -> Option<i64> {
        self.deadlines().last_id(range)
    }

    /// How often a lease was visited.
    #[cfg(any(test, feature = "testing"))]
    pub fn steps(&self) -> u64 {
        self.deadlines().steps()
    }
}
