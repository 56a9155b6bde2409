//! The lessor shares lease deadlines between apply, the threads that handle keep-alives, and the expiry task.

use std::collections::BTreeSet;
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseCheckpoint;
use api::leasepb;
use base::mutants::fault;
use base::threads::lock;

use super::CheckpointMode;
use super::deadlines::{Deadlines, Remaining, Renewal};
use crate::events;

/// A source of the current time.
pub type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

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

/// Tracks the TTLs of leases. Its locks are short, and renewals do not wait for each other.
pub struct Lessor {
    clock: Clock,
    /// A new leader adds this time to every lease.
    election_timeout: Duration,
    state: Mutex<ExpiryState>,
    /// Locked after `state`.
    deadlines: RwLock<Deadlines>,
    /// False in the library.
    tracks_leases: bool,
    /// Notified on close.
    wakeup: Condvar,
}

/// The state of the task that revokes expired leases.
#[derive(Default)]
struct ExpiryState {
    /// The number of proposed revocations that have not ended.
    in_flight: usize,
    /// The leases of those revocations, and of failed ones that are not logged yet.
    revoking: BTreeSet<i64>,
    /// Why the last of them failed.
    failure: Option<String>,
    /// The time at which the leases stop aging, if the running batch lasts that long.
    pause_at: Option<Instant>,
    closed: bool,
}

impl Lessor {
    /// Creates a lessor that has no leases and is not primary. A new leader adds `election_timeout` to every lease.
    pub fn new(clock: Clock, election_timeout: Duration) -> Lessor {
        Lessor {
            tracks_leases: true,
            clock,
            election_timeout,
            state: Mutex::default(),
            deadlines: RwLock::default(),
            wakeup: Condvar::new(),
        }
    }

    /// For the library, which reads its deadlines from the store: this lessor learns of no lease.
    pub fn without_leases(clock: Clock, election_timeout: Duration) -> Lessor {
        Lessor { tracks_leases: false, ..Lessor::new(clock, election_timeout) }
    }

    pub(crate) fn tracks_leases(&self) -> bool {
        self.tracks_leases
    }

    /// The time on the lessor's clock.
    pub fn now(&self) -> Instant {
        (self.clock)()
    }

    /// The minimum TTL in seconds.
    pub fn min_ttl(&self) -> i64 {
        super::min_ttl_seconds(self.election_timeout)
    }

    fn deadlines(&self) -> RwLockReadGuard<'_, Deadlines> {
        self.deadlines.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn deadlines_mut(&self) -> RwLockWriteGuard<'_, Deadlines> {
        self.deadlines.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the TTL of a new lease.
    pub fn granted(&self, id: i64, ttl: i64) {
        if self.tracks_leases {
            let now = (self.clock)();
            self.deadlines_mut().granted(id, ttl, now);
        }
    }

    /// Replaces all leases, at startup or after a snapshot.
    pub fn replace(&self, leases: Vec<leasepb::Lease>) {
        let now = (self.clock)();
        self.deadlines_mut().replace(leases, now);
    }

    /// Forgets a lease.
    pub fn revoked(&self, id: i64) {
        let mut state = lock(&self.state);
        self.deadlines_mut().revoked(id);
        state.revoking.remove(&id);
    }

    /// Records the remaining TTL of a lease checkpoint.
    pub fn checkpointed(&self, id: i64, seconds: i64) {
        self.deadlines_mut().checkpointed(id, seconds);
    }

    /// Makes a primary continue from the time that a lease has left, as after an election. An expired lease gets none.
    /// Returns the remaining TTL for its checkpoint.
    pub(crate) fn continue_from(&self, id: i64, left: Duration) -> i64 {
        let extension = if left.is_zero() { Duration::ZERO } else { self.election_timeout };
        let at = self.now() + left + extension;
        self.deadlines_mut().shorten(id, at);
        // The value 0 would mean the full TTL.
        super::seconds_rounded_up(left).max(1)
    }

    /// Takes over a deadline of the library, which is `left` from now, and returns the checkpoint that replaces it. That
    /// is handled like one of [`Lessor::begin_checkpoints`]. `None` if the lease has ended.
    pub fn begin_takeover(&self, id: i64, left: Duration) -> Option<LeaseCheckpoint> {
        let remaining_ttl = self.continue_from(id, left);
        self.deadlines_mut().begin_takeover(id, remaining_ttl)
    }

    /// Whether an expired lease has waited longer than `limit` for the first attempt to revoke it.
    pub fn has_backlog(&self, limit: Duration) -> bool {
        self.deadlines().next_check().is_some_and(|due| due + limit < self.now())
    }

    /// This member is leader in `term`, and has applied all entries of earlier terms.
    pub fn promote(&self, term: u64) {
        let now = (self.clock)();
        self.deadlines_mut().promote(term, self.election_timeout, now);
    }

    /// The time until a lease expires, or its revocation is retried.
    pub fn time_to_next_expiry(&self) -> Option<Duration> {
        // An outdated time would keep an idle member awake.
        while self.deadlines_mut().update_first_check() {}
        let next = self.deadlines().next_check()?;
        Some(next.saturating_duration_since((self.clock)()))
    }

    /// In a cluster, renewals wait for the apply stage. So the leases age for at most one election timeout of a batch.
    pub fn batch_started(&self, now: Instant) {
        lock(&self.state).pause_at = Some(now + self.election_timeout);
    }

    /// The batch that apply was working on is complete.
    pub fn batch_ended(&self) {
        let mut state = lock(&self.state);
        let Some(paused) = state.pause_at.take() else { return };
        if let Some(pause) = (self.clock)().checked_duration_since(paused) {
            self.deadlines_mut().postpone(paused, pause);
        }
    }

    /// This member is no longer leader.
    pub(crate) fn demote(&self) {
        fault!(Mutant::FormerLeaderKeepsLeases, return);
        self.deadlines_mut().demote();
    }

    /// The term in which this member is primary.
    pub fn term(&self) -> Option<u64> {
        self.deadlines().term()
    }

    /// Whether this member tracks the deadlines.
    pub fn is_primary(&self) -> bool {
        self.term().is_some()
    }

    /// Restarts the TTL of a lease.
    pub fn renew(&self, id: i64) -> Renewal {
        let now = (self.clock)();
        // The read lock is released at the end of this statement, before the write lock is taken.
        let in_place = self.deadlines().renew_in_place(id, now);
        in_place.unwrap_or_else(|| self.deadlines_mut().renew(id, now))
    }

    /// The number of leases.
    pub fn count(&self) -> usize {
        self.deadlines().count()
    }

    /// Leases whose checkpoints are out of date.
    pub fn outdated(&self, mode: CheckpointMode) -> Vec<i64> {
        let now = (self.clock)();
        self.deadlines().outdated(mode, now)
    }

    /// The leases that have a checkpoint. Followers know them too.
    pub fn with_checkpoints(&self) -> Vec<i64> {
        self.deadlines().with_checkpoints()
    }

    /// Returns checkpoints for those `ids` that still need one. Propose them before any later renewal clears one.
    pub fn begin_checkpoints(&self, ids: &[i64], mode: CheckpointMode) -> Vec<LeaseCheckpoint> {
        let now = (self.clock)();
        let mut deadlines = self.deadlines_mut();
        ids.iter().filter_map(|&id| deadlines.begin_checkpoint(id, mode, now)).collect()
    }

    /// The checkpoints were applied or rejected.
    pub fn end_checkpoints(&self, ids: &[i64]) {
        let mut deadlines = self.deadlines_mut();
        for &id in ids {
            deadlines.end_checkpoint(id);
        }
    }

    /// The remaining time of a lease, if it exists.
    pub fn remaining(&self, id: i64) -> Option<Remaining> {
        let now = (self.clock)();
        self.deadlines().remaining(id, now)
    }

    /// All leases by deadline.
    pub fn list(&self) -> Vec<i64> {
        // The lock is released before the sort.
        let expiries = self.deadlines().expiries();
        expiries.sorted_ids()
    }

    /// Returns an expired lease. The caller proposes its revocation, and reports the outcome to `revocation_ended`. A
    /// lease that still exists after three seconds is returned again.
    pub fn next_expired(&self) -> Option<ExpiredLease> {
        let now = (self.clock)();
        let mut state = lock(&self.state);
        // The leases stop aging during a long batch.
        let now = state.pause_at.map_or(now, |paused| paused.min(now));

        let mut deadlines = self.deadlines_mut();
        let term = deadlines.term()?;
        let id = deadlines.expired(1, now).pop()?;
        state.in_flight += 1;
        state.revoking.insert(id);
        Some(ExpiredLease { id, term })
    }

    /// Calls `next_expired` for all expired leases.
    #[cfg(any(test, feature = "testing"))]
    pub fn scan(&self) -> Vec<ExpiredLease> {
        std::iter::from_fn(|| self.next_expired()).collect()
    }

    /// The number of proposed revocations without a result.
    pub fn revocations_in_flight(&self) -> usize {
        lock(&self.state).in_flight
    }

    /// One proposed revocation was applied or rejected. The error is for the log.
    pub fn revocation_ended(&self, outcome: Result<(), String>) {
        let Some((leases, error)) = lock(&self.state).end_revocation(outcome) else { return };
        events::storage::revocations_failed(leases, &error);
    }

    /// Sleeps for `limit`. Returns false after `close`, at once.
    pub fn wait(&self, limit: Duration) -> bool {
        let waited = self.wakeup.wait_timeout_while(lock(&self.state), limit, |state| !state.closed);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        !state.closed
    }

    /// Makes `wait` return false.
    pub fn close(&self) {
        lock(&self.state).closed = true;
        self.wakeup.notify_all();
    }
}

impl ExpiryState {
    /// Returns the leases whose revocation failed, with the last error. An outcome does not name its lease and may
    /// overtake earlier ones, so these leases are known only when no revocation is in flight.
    fn end_revocation(&mut self, outcome: Result<(), String>) -> Option<(BTreeSet<i64>, String)> {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Err(error) = outcome {
            self.failure = Some(error);
        }
        if self.in_flight > 0 {
            return None;
        }

        // `revoked` has removed the leases whose revocation was applied.
        let failed = std::mem::take(&mut self.revoking);
        let error = self.failure.take()?;
        Some((failed, error))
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
    fn leases_age_for_only_one_election_timeout_of_a_long_batch() {
        let (lessor, clock) = lessor();
        let advance = |seconds| *clock.lock().unwrap() += Duration::from_secs(seconds);
        [(1, 2), (2, 4), (3, 4)].into_iter().for_each(|(id, ttl)| lessor.granted(id, ttl));
        advance(1);
        lessor.batch_started(lessor.now());
        advance(10);
        assert_eq!(lessor.scan(), [ExpiredLease { id: 1, term: 1 }]);
        lessor.batch_ended();
        assert_eq!([1, 2].map(|id| lessor.renew(id)), [Renewal::Expiring, Renewal::Renewed(4)]);
        advance(2);
        assert_eq!(lessor.renew(3), Renewal::Expiring);
    }

    #[test]
    fn a_takeover_shortens_a_lease_unless_it_was_renewed() {
        let (lessor, clock) = lessor();
        (1..=3).for_each(|id| lessor.granted(id, 60));
        lessor.renew(3);
        let take = |(id, left)| Some(lessor.begin_takeover(id, Duration::from_millis(left))?.remaining_ttl);
        assert_eq!([(1, 0), (2, 9500), (3, 0), (4, 0)].map(take), [Some(1), Some(10), Some(0), None]);
        assert_eq!([1, 2, 3].map(|id| lessor.remaining(id).unwrap().seconds), [0, 10, 60]);
        assert_eq!(lessor.renew(2), Renewal::Checkpointed { term: 1 });

        *clock.lock().unwrap() += Duration::from_secs(2);
        assert_eq!([1, 2].map(|limit| lessor.has_backlog(Duration::from_secs(limit))), [true, false]);
    }

    #[test]
    fn wait_returns_false_after_close() {
        let (lessor, _) = lessor();
        assert!(lessor.wait(Duration::ZERO));
        lessor.close();
        assert!(!lessor.wait(Duration::from_secs(60)));
    }

    #[test]
    fn failed_revocations_are_reported_by_lease_when_all_have_ended() {
        let (lessor, clock) = lessor();
        (1..=3).for_each(|id| lessor.granted(id, 2));
        *clock.lock().unwrap() += Duration::from_secs(2);
        assert_eq!(lessor.scan().len(), 3);
        let end = |outcome| lock(&lessor.state).end_revocation(outcome);
        // The newest proposal is rejected before the older ones are applied.
        assert_eq!(end(Err("no space".to_owned())), None);
        lessor.revoked(1);
        assert_eq!(end(Ok(())), None);
        lessor.revoked(2);
        assert_eq!(end(Ok(())), Some(([3].into(), "no space".to_owned())));
    }

    #[test]
    fn renewed_leases_stay_far_from_their_expiry() {
        let (lessor, clock) = lessor();
        lessor.granted(7, 60);
        lessor.granted(8, 61);
        for _ in 0..4 {
            *clock.lock().unwrap() += Duration::from_secs(20);
            lessor.renew(7);
            lessor.renew(8);
            assert_eq!(lessor.time_to_next_expiry(), Some(Duration::from_secs(60)));
        }
    }

    #[test]
    fn a_repeated_renewal_takes_no_exclusive_lock_and_moves_the_expiry() {
        let (lessor, clock) = lessor();
        let pass = |seconds| *clock.lock().unwrap() += Duration::from_secs(seconds);
        lessor.granted(7, 10);
        lessor.renew(7);
        pass(6);
        let (sender, result) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let _others = (lock(&lessor.state), lessor.deadlines());
            scope.spawn(|| sender.send(lessor.renew(7)));
            assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(Renewal::Renewed(10)));
        });
        pass(9);
        assert_eq!((lessor.scan().len(), lessor.time_to_next_expiry()), (0, Some(Duration::from_secs(1))));
        pass(1);
        assert_eq!((lessor.renew(7), lessor.scan().len()), (Renewal::Expiring, 1));
    }
}
