//! The lessor's calls for the library. `deadlines/library.rs` describes them.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::Lessor;
use crate::lease::ExactCheckpoint;

impl Lessor {
    /// Like [`Lessor::promote`], but adds no time: without peers, no renewal has waited for an election.
    pub(crate) fn resume(&self, term: u64, exact: &[(i64, Duration)], now: Instant) {
        self.deadlines_mut().resume(term, exact, now);
    }

    pub(crate) fn due_checkpoints(&self, limit: usize) -> Vec<i64> {
        let now = self.now();
        self.deadlines_mut().due_checkpoints(limit, now)
    }

    pub(crate) fn next_checkpoint(&self, last: Instant) -> Option<Instant> {
        self.deadlines().next_checkpoint(last)
    }

    pub(crate) fn without_exact_deadline(&self) -> Vec<i64> {
        self.deadlines().without_exact_deadline()
    }

    pub(crate) fn outdated_at_close(&self) -> Vec<i64> {
        let now = self.now();
        self.deadlines().outdated_at_close(now)
    }

    /// Propose the checkpoints before any later renewal does, and then call [`Lessor::end_checkpoints`].
    pub(crate) fn begin_exact_checkpoints(&self, ids: &[i64]) -> Vec<ExactCheckpoint> {
        let now = self.now();
        let mut deadlines = self.deadlines_mut();
        ids.iter().filter_map(|&id| deadlines.begin_exact_checkpoint(id, now)).collect()
    }

    /// Whether a lease has been waiting for its revocation for longer than `delay`.
    pub(crate) fn is_behind(&self, delay: Duration) -> bool {
        let next = self.deadlines().next_check();
        next.is_some_and(|at| at + delay < self.now())
    }

    /// Call it when the revocation of an expired lease has failed.
    pub(crate) fn delay_retry(&self, id: i64, proposed_at: Instant) {
        let now = self.now();
        self.deadlines_mut().delay_retry(id, now.saturating_duration_since(proposed_at), now);
    }

    pub(crate) fn first_id(&self, range: RangeInclusive<i64>) -> Option<i64> {
        self.deadlines().first_id(range)
    }

    pub(crate) fn last_id(&self, range: RangeInclusive<i64>) -> Option<i64> {
        self.deadlines().last_id(range)
    }

    /// How often a lease was visited.
    #[cfg(test)]
    pub(crate) fn steps(&self) -> u64 {
        self.deadlines().steps()
    }
}
