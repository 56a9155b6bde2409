//! The lessor shares lease deadlines between the driver thread, the event loops and the expiry task.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseCheckpoint;
use api::leasepb;
use mutants::fault;

use super::CheckpointMode;
use super::deadlines::{Deadlines, Remaining, Renewal};

/// A source of the current time.
pub type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

const MAX_EXPIRED_PER_SCAN: usize = 500;

/// The maximum number of proposed revocations that are not applied yet.
const MAX_IN_FLIGHT: usize = 16;

/// An expired lease. It is revoked only in the term of the leader that detected the expiry, because a paused leader
/// must not revoke a lease that its successor has renewed. Logs of format 1 contain this message.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ExpiredLease {
    /// The lease id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The leader's term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// Tracks the TTLs of leases. Every call takes one short lock.
pub struct Lessor {
    clock: Clock,
    /// The time that a new leader adds to every lease.
    extend: Duration,
    state: Mutex<State>,
    /// Notified when a revocation finishes while more are due, and on close.
    wakeup: Condvar,
}

#[derive(Default)]
struct State {
    deadlines: Deadlines,
    /// Expired leases whose revocation is not proposed yet.
    due: VecDeque<i64>,
    in_flight: usize,
    closed: bool,
}

impl Lessor {
    /// Creates a lessor that has no leases and is not primary. A new leader adds `election_timeout` to every lease.
    pub fn new(clock: Clock, election_timeout: Duration) -> Lessor {
        Lessor { clock, extend: election_timeout, state: Mutex::default(), wakeup: Condvar::new() }
    }

    pub(crate) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// The minimum TTL in seconds.
    pub(crate) fn min_ttl(&self) -> i64 {
        super::min_ttl_seconds(self.extend)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn granted(&self, id: i64, ttl: i64) {
        let now = (self.clock)();
        self.state().deadlines.granted(id, ttl, now);
    }

    /// Replaces all leases, at startup or after a snapshot.
    pub(crate) fn replace(&self, leases: Vec<leasepb::Lease>) {
        let now = (self.clock)();
        let mut state = self.state();
        state.deadlines.replace(leases, now);
        state.due.clear();
    }

    pub(crate) fn revoked(&self, id: i64) {
        let mut state = self.state();
        state.deadlines.revoked(id);
        // Its id may be granted again.
        state.due.retain(|due| *due != id);
    }

    pub(crate) fn checkpointed(&self, id: i64, seconds: i64) {
        self.state().deadlines.checkpointed(id, seconds);
    }

    /// This member is leader in `term`, and has applied all entries of earlier terms.
    pub(crate) fn promote(&self, term: u64) {
        let now = (self.clock)();
        self.state().deadlines.promote(term, self.extend, now);
    }

    /// This member is no longer leader.
    pub(crate) fn demote(&self) {
        fault!(Mutant::FormerLeaderKeepsLeases, return);
        let mut state = self.state();
        state.deadlines.demote();
        state.due.clear();
    }

    /// The term in which this member is primary.
    pub(crate) fn term(&self) -> Option<u64> {
        self.state().deadlines.term()
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.term().is_some()
    }

    pub(crate) fn renew(&self, id: i64) -> Renewal {
        let now = (self.clock)();
        self.state().deadlines.renew(id, now)
    }

    pub(crate) fn count(&self) -> usize {
        self.state().deadlines.count()
    }

    /// Leases whose checkpoints are out of date.
    pub(crate) fn outdated(&self, mode: CheckpointMode) -> Vec<i64> {
        let now = (self.clock)();
        self.state().deadlines.outdated(mode, now)
    }

    /// Returns checkpoints for those `ids` that still need one. Propose them before any later renewal clears one.
    pub(crate) fn begin_checkpoints(&self, ids: &[i64], mode: CheckpointMode) -> Vec<LeaseCheckpoint> {
        let now = (self.clock)();
        let mut state = self.state();
        ids.iter().filter_map(|&id| state.deadlines.begin_checkpoint(id, mode, now)).collect()
    }

    /// The checkpoints were applied or rejected.
    pub(crate) fn end_checkpoints(&self, ids: &[i64]) {
        let mut state = self.state();
        ids.iter().for_each(|&id| state.deadlines.end_checkpoint(id));
    }

    pub(crate) fn remaining(&self, id: i64) -> Option<Remaining> {
        let now = (self.clock)();
        self.state().deadlines.remaining(id, now)
    }

    /// All leases by deadline.
    pub(crate) fn list(&self) -> Vec<i64> {
        self.state().deadlines.by_deadline()
    }

    /// Finds expired leases, and returns those to revoke now. Call it every 500 ms.
    pub(crate) fn scan(&self) -> Vec<ExpiredLease> {
        let now = (self.clock)();
        let mut state = self.state();
        // As in etcd, a scan finds nothing new until all leases of the previous scan are proposed.
        if state.due.is_empty() {
            let found = state.deadlines.expired(MAX_EXPIRED_PER_SCAN, now);
            state.due.extend(found);
        }
        state.take_due()
    }

    /// One proposed revocation was applied or rejected.
    pub(crate) fn revocation_ended(&self) {
        let mut state = self.state();
        state.in_flight = state.in_flight.saturating_sub(1);
        if !state.due.is_empty() {
            self.wakeup.notify_all();
        }
    }

    /// Waits at most `limit` for more leases to revoke, and returns them. `None` after `close`.
    pub(crate) fn wait(&self, limit: Duration) -> Option<Vec<ExpiredLease>> {
        let idle =
            |state: &mut State| !state.closed && (state.due.is_empty() || state.in_flight >= MAX_IN_FLIGHT);
        let waited = self.wakeup.wait_timeout_while(self.state(), limit, idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if state.closed { None } else { Some(state.take_due()) }
    }

    /// Makes `wait` return `None`.
    pub(crate) fn close(&self) {
        self.state().closed = true;
        self.wakeup.notify_all();
    }
}

impl State {
    fn take_due(&mut self) -> Vec<ExpiredLease> {
        let free = MAX_IN_FLIGHT.saturating_sub(self.in_flight).min(self.due.len());
        self.in_flight += free;
        let term = self.deadlines.term().unwrap_or_default();
        self.due.drain(..free).map(|id| ExpiredLease { id, term }).collect()
    }
}

impl std::fmt::Debug for Lessor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lessor").field("primary", &self.is_primary()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lessor() -> (Lessor, Arc<Mutex<Instant>>) {
        let clock = Arc::new(Mutex::new(Instant::now()));
        let time = clock.clone();
        let lessor = Lessor::new(Arc::new(move || *time.lock().unwrap()), Duration::from_secs(1));
        lessor.promote(1);
        (lessor, clock)
    }

    /// a lease is never reported as renewed while its revocation is in flight.
    #[test]
    fn renewing_an_expired_lease_waits_for_its_revocation() {
        let (lessor, clock) = lessor();
        lessor.granted(7, 2);
        assert_eq!(lessor.renew(7), Renewal::Renewed(2));
        *clock.lock().unwrap() += Duration::from_secs(2);
        assert_eq!(lessor.renew(7), Renewal::Expiring);
        lessor.revoked(7);
        assert_eq!(lessor.renew(7), Renewal::Unknown);
    }

    #[test]
    fn demotion_ends_the_wait_for_a_revocation() {
        let (lessor, clock) = lessor();
        lessor.granted(7, 2);
        *clock.lock().unwrap() += Duration::from_secs(2);
        assert_eq!(lessor.renew(7), Renewal::Expiring);
        lessor.demote();
        assert_eq!(lessor.renew(7), Renewal::NotPrimary);
    }

    #[test]
    fn wait_returns_none_after_close() {
        let (lessor, _) = lessor();
        assert_eq!(lessor.wait(Duration::ZERO), Some(Vec::new()));
        lessor.close();
        assert_eq!(lessor.wait(Duration::from_secs(60)), None);
    }
}
