//! The expiry times of leases. The caller passes in the time.
//!
//! Only the primary lessor, on the leader, tracks expiry. A new leader gives every lease the remaining TTL of its
//! checkpoint, or else its full TTL, plus an election timeout. A leader that steps down forgets all deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use api::etcdserverpb::LeaseCheckpoint;
use api::leasepb;
use base::mutants::fault;

/// The delay before the revocation of an expired lease is proposed again.
const REVOKE_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// A new leader spreads the deadlines to this rate, at which it can revoke them (`pacer.rs`). So a lease can be renewed
/// until shortly before its revocation.
const MAX_EXPIRIES_PER_SECOND: usize = 20_000;

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// A tree, because a hash table moves all its entries when it grows or shrinks.
    leases: BTreeMap<i64, Lease>,
    /// (check time, lease id). The time is no later than the deadline, or is the next retry for an expired lease.
    queue: BTreeSet<(Instant, i64)>,
    /// The term in which this member is primary.
    term: Option<u64>,
}

#[derive(Debug)]
struct Lease {
    ttl: i64,
    /// `None` while this member is not primary. It has its own lock, so that a renewal needs only `&Deadlines`.
    expiry: Mutex<Option<Instant>>,
    /// The lease's time in [`Deadlines::queue`].
    check_at: Option<Instant>,
    checkpoint: Checkpoint,
}

impl Lease {
    fn expiry(&self) -> MutexGuard<'_, Option<Instant>> {
        self.expiry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A caller reads `now` before it gets the lock, so a later scan may already have proposed the revocation.
    fn is_expired(&self, expiry: Instant, now: Instant) -> bool {
        expiry <= now || self.check_at > Some(expiry)
    }

    /// The remaining TTL to record, if a checkpoint is due. An expired lease needs none. But its old one is cleared,
    /// because the next leader may find the lease before its revocation.
    fn due(&self, mode: CheckpointMode, now: Instant) -> Option<i64> {
        let expiry = (*self.expiry())?;
        if expiry < now && mode == CheckpointMode::Kept {
            return None;
        }
        self.checkpoint.due(mode, self.ttl, expiry.saturating_duration_since(now))
    }
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// Renewed, with this TTL in seconds.
    Renewed(i64),
    /// Renewed, but a new leader would give it less time. Clear the checkpoint in `term` before responding.
    Checkpointed {
        /// The term in which it was renewed.
        term: u64,
    },
    /// No such lease exists.
    Unknown,
    /// Expired, but not revoked yet. The response must wait for the revocation.
    Expiring,
    /// This member does not track the deadlines.
    NotPrimary,
}

/// The TTL of a lease, in whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    pub ttl: i64,
    /// Seconds until the deadline, rounded toward zero; negative after it.
    pub seconds: i64,
}

impl Deadlines {
    pub(super) fn granted(&mut self, id: i64, ttl: i64, now: Instant) {
        let lease =
            Lease { ttl, expiry: Mutex::default(), check_at: None, checkpoint: Checkpoint::default() };
        self.leases.insert(id, lease);
        if self.term.is_some() {
            self.set(id, now + seconds(ttl));
        }
    }

    pub(super) fn replace(&mut self, leases: Vec<leasepb::Lease>, now: Instant) {
        *self = Deadlines { term: self.term, ..Deadlines::default() };
        for lease in leases {
            self.granted(lease.id, lease.ttl, now);
            self.checkpointed(lease.id, lease.remaining_ttl);
        }
    }

    /// Returns whether the lease existed.
    pub(super) fn revoked(&mut self, id: i64) -> bool {
        let Some(lease) = self.leases.remove(&id) else { return false };
        if let Some(at) = lease.check_at {
            self.queue.remove(&(at, id));
        }
        true
    }

    pub(super) fn term(&self) -> Option<u64> {
        self.term
    }

    /// Makes this member primary, and sets all deadlines.
    pub(super) fn promote(&mut self, term: u64, extend: Duration, now: Instant) {
        self.term = Some(term);

        let mut deadlines = Vec::with_capacity(self.leases.len());
        for (&id, lease) in &self.leases {
            let left = seconds(lease.checkpoint.remaining_ttl(lease.ttl));
            deadlines.push((now + left + extend, id));
        }
        if deadlines.len() > MAX_EXPIRIES_PER_SECOND {
            deadlines.sort_unstable();
            spread(&mut deadlines);
        }

        for (at, id) in deadlines {
            self.set(id, at);
        }
    }

    /// Postpones the deadlines that are after `after`.
    pub(super) fn postpone(&mut self, after: Instant, by: Duration) {
        let mut later = Vec::new();
        for (&id, lease) in &self.leases {
            if let Some(at) = *lease.expiry()
                && at > after
            {
                later.push((id, at));
            }
        }
        for (id, at) in later {
            self.set(id, at + by);
        }
    }

    pub(super) fn demote(&mut self) {
        if self.term.take().is_none() {
            return;
        }
        self.queue.clear();
        for lease in self.leases.values_mut() {
            *lease.expiry() = None;
            lease.check_at = None;
        }
    }

    /// The usual renewal, which changes only its own lease. With `None`, call `renew`.
    pub(super) fn renew_in_place(&self, id: i64, now: Instant) -> Option<Renewal> {
        let lease = self.leases.get(&id)?;
        // The first renewal sets `renewed`, and a checkpoint must be cleared. Only `renew` handles those cases.
        if !lease.checkpoint.renewed || lease.checkpoint.may_exist() {
            return None;
        }

        let mut expiry = lease.expiry();
        let current = (*expiry)?;
        let renewed = now + seconds(lease.ttl);
        // The queue stays as it is, which is right only if the deadline does not move to an earlier time.
        if lease.is_expired(current, now) || renewed < current {
            return None;
        }
        *expiry = Some(renewed);
        Some(Renewal::Renewed(lease.ttl))
    }

    pub(super) fn renew(&mut self, id: i64, now: Instant) -> Renewal {
        let Some(term) = self.term else { return Renewal::NotPrimary };
        let Some(lease) = self.leases.get_mut(&id) else { return Renewal::Unknown };
        let is_expired = lease.expiry().is_some_and(|at| lease.is_expired(at, now));
        fault!(Mutant::RevokedLeaseRenewed, let is_expired = false);
        if is_expired {
            return Renewal::Expiring;
        }

        lease.checkpoint.renewed = true;
        let ttl = lease.ttl;
        let may_exist = lease.checkpoint.may_exist();
        self.set(id, now + seconds(ttl));
        if may_exist { Renewal::Checkpointed { term } } else { Renewal::Renewed(ttl) }
    }

    pub(super) fn count(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn checkpointed(&mut self, id: i64, seconds: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.checkpoint.seconds = seconds;
        }
    }

    /// Leases whose checkpoints are out of date.
    pub(super) fn outdated(&self, mode: CheckpointMode, now: Instant) -> Vec<i64> {
        self.leases.iter().filter(|(_, lease)| lease.due(mode, now).is_some()).map(|(&id, _)| id).collect()
    }

    pub(super) fn with_checkpoints(&self) -> Vec<i64> {
        self.leases.iter().filter(|(_, lease)| lease.checkpoint.seconds > 0).map(|(&id, _)| id).collect()
    }

    /// Returns the checkpoint to propose for a lease. Until `end_checkpoint`, renewals assume that it exists.
    pub(super) fn begin_checkpoint(
        &mut self,
        id: i64,
        mode: CheckpointMode,
        now: Instant,
    ) -> Option<LeaseCheckpoint> {
        let lease = self.leases.get_mut(&id)?;
        let remaining_ttl = lease.due(mode, now)?;
        lease.checkpoint.proposed = true;
        Some(LeaseCheckpoint { id, remaining_ttl })
    }

    /// Moves the first check to its lease's deadline, if `renew_in_place` has changed that. Returns whether it has.
    pub(super) fn update_first_check(&mut self) -> bool {
        let Some(&(check_at, id)) = self.queue.first() else { return false };
        let Some(expiry) = *self.leases.get(&id).expect("the queue holds only leases that exist").expiry()
        else {
            return false;
        };
        if expiry <= check_at {
            return false;
        }
        self.set(id, expiry);
        true
    }

    /// `expired` returns no lease before this time.
    pub(super) fn next_check(&self) -> Option<Instant> {
        self.queue.first().map(|(at, _)| *at)
    }

    pub(super) fn end_checkpoint(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.checkpoint.proposed = false;
        }
    }

    /// `None`: no such lease.
    pub(super) fn remaining(&self, id: i64, now: Instant) -> Option<Remaining> {
        let lease = self.leases.get(&id)?;
        let seconds = match *lease.expiry() {
            Some(at) if at >= now => (at - now).as_secs().cast_signed(),
            Some(at) => -(now - at).as_secs().cast_signed(),
            None => lease.ttl,
        };
        Some(Remaining { ttl: lease.ttl, seconds })
    }

    /// All leases, including expired ones that are not revoked yet.
    pub(super) fn expiries(&self) -> Expiries {
        Expiries(self.leases.iter().map(|(&id, lease)| (*lease.expiry(), id)).collect())
    }

    /// Returns at most `limit` expired leases to revoke now, and schedules their retries.
    pub(super) fn expired(&mut self, limit: usize, now: Instant) -> Vec<i64> {
        let mut found = Vec::new();
        while found.len() < limit {
            let Some(&(check_at, id)) = self.queue.first() else { break };
            if check_at > now {
                break;
            }
            self.queue.remove(&(check_at, id));

            let lease = self.leases.get_mut(&id).expect("the schedule holds only leases that exist");
            let expiry = *lease.expiry();
            let next_check = match expiry {
                // `renew_in_place` has moved the deadline, but not the check.
                Some(expiry) if expiry > check_at => expiry,
                _ => {
                    found.push(id);
                    now + REVOKE_RETRY_INTERVAL
                }
            };
            lease.check_at = Some(next_check);
            self.queue.insert((next_check, id));
        }
        found
    }

    /// Moves a lease's deadline, unless it is earlier already or a client has renewed the lease.
    pub(super) fn shorten(&mut self, id: i64, at: Instant) {
        let lease = self.leases.get(&id).filter(|lease| !lease.checkpoint.renewed);
        if lease.and_then(|lease| *lease.expiry()).is_some_and(|deadline| at < deadline) {
            self.set(id, at);
        }
    }

    /// Like `begin_checkpoint`, for a checkpoint that is needed in any case. That of a renewed lease is cleared.
    pub(super) fn begin_takeover(&mut self, id: i64, remaining_ttl: i64) -> Option<LeaseCheckpoint> {
        let Lease { ttl, checkpoint, .. } = self.leases.get_mut(&id)?;
        checkpoint.proposed = true;
        let remaining_ttl =
            if checkpoint.renewed { 0 } else { remaining_ttl.min(checkpoint.remaining_ttl(*ttl)) };
        Some(LeaseCheckpoint { id, remaining_ttl })
    }

    /// Sets a lease's deadline, and moves its check to the same time.
    fn set(&mut self, id: i64, at: Instant) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if let Some(old) = lease.check_at.replace(at) {
            self.queue.remove(&(old, id));
        }
        *lease.expiry() = Some(at);
        self.queue.insert((at, id));
    }
}

/// Delays sorted deadlines so that no second has more than [`MAX_EXPIRIES_PER_SECOND`].
fn spread(due: &mut [(Instant, i64)]) {
    let Some(&(mut window, _)) = due.first() else { return };
    let mut in_window = 0;
    for (at, _) in due {
        if *at >= window + Duration::from_secs(1) {
            window = *at;
            in_window = 0;
        } else if in_window == MAX_EXPIRIES_PER_SECOND {
            window += Duration::from_secs(1);
            in_window = 0;
        }
        *at = (*at).max(window);
        in_window += 1;
    }
}

/// A granted TTL is at most 9,000,000,000 s, which does not overflow an `Instant`.
fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0).unsigned_abs())
}

/// A copy of the deadlines, which can be sorted without the lessor's lock.
pub(super) struct Expiries(Vec<(Option<Instant>, i64)>);

impl Expiries {
    pub(super) fn sorted_ids(mut self) -> Vec<i64> {
        self.0.sort_unstable();
        self.0.into_iter().map(|(_, id)| id).collect()
    }
}

/// A checkpoint is updated when it is off by this fraction of the TTL, clamped to the two bounds.
const DRIFT_DIVISOR: i64 = 50;
const MIN_DRIFT_SECONDS: i64 = 5;
const MAX_DRIFT_SECONDS: i64 = 300;

/// The passes over all leases are spaced to check about this many in a second.
const CHECKED_LEASES_PER_SECOND: u64 = 100;

/// The time between two checkpoint passes, for about 100 leases a second.
pub fn checkpoint_interval(leases: usize) -> Duration {
    let seconds = leases as u64 / CHECKED_LEASES_PER_SECOND;
    Duration::from_secs(seconds.clamp(1, MAX_DRIFT_SECONDS.unsigned_abs()))
}

/// By how much the stored time of a lease with this TTL may be off.
fn max_drift_seconds(ttl: i64) -> i64 {
    (ttl / DRIFT_DIVISOR).clamp(MIN_DRIFT_SECONDS, MAX_DRIFT_SECONDS)
}

/// Whether remaining TTLs are written to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointMode {
    /// Keep them up to date.
    Kept,
    /// Clear them: an etcd leader honors a checkpoint, but by default does not clear it on renewal.
    Cleared,
}

/// Lease checkpoints record the remaining TTL in the log, so that a new leader continues from it.
///
/// A checkpoint may overstate the remaining TTL, but never understates what a client was promised: a renewal is
/// acknowledged only after the checkpoint is cleared. Clearing costs a log entry, so a lease that is kept alive gets no
/// checkpoint until its client is overdue.
#[derive(Debug, Default)]
struct Checkpoint {
    /// The applied remaining TTL; 0 if there is no checkpoint.
    seconds: i64,
    /// A new checkpoint is proposed and not applied yet.
    proposed: bool,
    /// This member has seen the lease renewed.
    renewed: bool,
}

impl Checkpoint {
    /// Whether the next leader may find a checkpoint.
    fn may_exist(&self) -> bool {
        self.seconds > 0 || self.proposed
    }

    /// The TTL that a new leader gives the lease.
    fn remaining_ttl(&self, ttl: i64) -> i64 {
        fault!(Mutant::TimeToLiveReset, return ttl);
        if self.seconds > 0 { self.seconds.min(ttl) } else { ttl }
    }

    /// The remaining TTL to record, if a checkpoint is due. The value 0 clears the checkpoint.
    fn due(&self, mode: CheckpointMode, ttl: i64, left: Duration) -> Option<i64> {
        if mode == CheckpointMode::Cleared {
            return self.may_exist().then_some(0);
        }

        // The time is rounded up, because a checkpoint must not understate it.
        let left = left.as_secs().cast_signed() + 1;
        // Clients renew after a third or half of the TTL, so one is overdue when only two fifths are left.
        let is_kept_alive = self.renewed && left > ttl / 5 * 2;
        if left >= ttl || is_kept_alive {
            return (self.seconds > 0).then_some(0);
        }

        let drift = (self.remaining_ttl(ttl) - left).abs();
        (drift >= max_drift_seconds(ttl)).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn leader(start: Instant) -> Deadlines {
        let mut deadlines = Deadlines::default();
        deadlines.promote(1, SECOND, start);
        deadlines
    }

    #[test]
    fn a_lease_is_renewed_and_expires() {
        let start = Instant::now();
        let mut d = leader(start);
        d.granted(7, 10, start);
        assert_eq!(d.remaining(7, start + SECOND / 2), Some(Remaining { ttl: 10, seconds: 9 }));
        assert!(d.expired(500, start + 9 * SECOND).is_empty());
        assert_eq!(d.renew(7, start + 9 * SECOND), Renewal::Renewed(10));
        assert!(d.expired(500, start + 18 * SECOND).is_empty());
        let end = start + 19 * SECOND;
        assert_eq!(d.renew(7, end), Renewal::Expiring);
        assert_eq!(d.expired(500, end), [7]);
        // The retry comes after three seconds.
        assert!(d.expired(500, end + 2 * SECOND).is_empty());
        assert_eq!(d.remaining(7, end + SECOND * 3 / 2), Some(Remaining { ttl: 10, seconds: -1 }));
        assert_eq!(d.expired(500, end + 3 * SECOND), [7]);
        assert!(d.revoked(7));
        assert!(!d.revoked(7));
        assert_eq!(d.renew(7, end), Renewal::Unknown);
        assert!(d.expired(500, end + 10 * SECOND).is_empty());
    }

    #[test]
    fn a_renewal_that_a_scan_has_overtaken_is_too_late() {
        let start = Instant::now();
        let mut d = leader(start);
        d.granted(7, 8, start);
        assert_eq!(d.renew(7, start), Renewal::Renewed(8));
        assert_eq!(d.expired(1, start + 8 * SECOND), [7]);
        assert_eq!(d.renew_in_place(7, start + 7 * SECOND), None);
        assert_eq!(d.renew(7, start + 7 * SECOND), Renewal::Expiring);
    }

    #[test]
    fn the_checkpoint_of_an_expired_lease_is_cleared_but_not_updated() {
        let start = Instant::now();
        let mut d = leader(start);
        d.granted(7, 60, start);
        d.checkpointed(7, 20);
        let outdated = |mode| d.outdated(mode, start + 61 * SECOND);
        assert_eq!((outdated(CheckpointMode::Cleared), outdated(CheckpointMode::Kept)), (vec![7], vec![]));
    }

    #[test]
    fn only_the_primary_expires_leases() {
        let start = Instant::now();
        let mut d = Deadlines::default();
        d.granted(1, 5, start);
        assert!(d.expired(10, start + 100 * SECOND).is_empty());
        assert_eq!(d.renew(1, start), Renewal::NotPrimary);
        // A promotion restarts the full TTL, plus an election timeout.
        let later = start + 100 * SECOND;
        d.promote(1, SECOND, later);
        assert!(d.expired(10, later + 5 * SECOND).is_empty());
        assert_eq!(d.expired(10, later + 6 * SECOND), [1]);
        d.demote();
        assert!(d.expired(10, later + 100 * SECOND).is_empty());
        assert_eq!(d.renew(1, later), Renewal::NotPrimary);
    }

    #[test]
    fn a_new_leader_continues_from_the_checkpoint() {
        let start = Instant::now();
        let mut d = Deadlines::default();
        let lease = |id, remaining_ttl| leasepb::Lease { id, ttl: 60, remaining_ttl };
        d.replace(vec![lease(1, 20), lease(2, 0), lease(3, i64::MAX), lease(4, -1)], start);
        d.promote(1, SECOND, start);
        assert_eq!([1, 2, 3, 4].map(|id| d.remaining(id, start).unwrap().seconds), [21, 61, 61, 61]);
    }

    #[test]
    fn a_renewal_waits_for_a_checkpoint_in_flight() {
        let start = Instant::now();
        let mut d = leader(start);
        d.granted(7, 60, start);
        let now = start + 20 * SECOND;
        assert_eq!(d.outdated(CheckpointMode::Kept, now), [7]);
        let checkpoint = d.begin_checkpoint(7, CheckpointMode::Kept, now).unwrap();
        let held = Renewal::Checkpointed { term: 1 };
        assert_eq!(d.renew(7, now), held);
        d.checkpointed(7, checkpoint.remaining_ttl);
        d.end_checkpoint(7);
        assert_eq!(d.renew(7, now), held);
        d.checkpointed(7, 0);
        assert_eq!(d.renew(7, now), Renewal::Renewed(60));
    }

    #[test]
    fn listing_is_by_deadline() {
        let start = Instant::now();
        let mut d = leader(start);
        for (id, ttl) in [(1, 30), (2, 10), (3, 20)] {
            d.granted(id, ttl, start);
        }
        assert_eq!(d.expiries().sorted_ids(), [2, 3, 1]);
        d.renew(2, start + 9 * SECOND + SECOND * 15);
        assert_eq!(d.expiries().sorted_ids(), [2, 3, 1]);
        d.renew(3, start + 15 * SECOND);
        assert_eq!(d.expiries().sorted_ids(), [2, 1, 3]);
    }

    #[test]
    fn a_scan_is_bounded() {
        let start = Instant::now();
        let mut d = leader(start);
        for id in 0..1200 {
            d.granted(id, 2, start);
        }
        let end = start + 2 * SECOND;
        assert_eq!(d.expired(500, end).len(), 500);
        assert_eq!(d.expired(500, end).len(), 500);
        assert_eq!(d.expired(500, end).len(), 200);
    }

    #[test]
    fn a_new_leader_spreads_many_expiries() {
        let start = Instant::now();
        let mut d = Deadlines::default();
        for id in 0..50_000 {
            d.granted(id, 10 + id % 2, start);
        }
        d.promote(1, Duration::ZERO, start);
        let mut due: Vec<Duration> = d.queue.iter().map(|(at, _)| *at - start).collect();
        due.sort_unstable();
        for (at, limit) in due.iter().zip(due.iter().skip(MAX_EXPIRIES_PER_SECOND)) {
            assert!(*limit - *at >= SECOND, "{at:?} {limit:?}");
        }
        assert!(due[0] >= 10 * SECOND && due[49_999] <= 12 * SECOND);
    }

    #[test]
    fn the_longest_lease_does_not_overflow() {
        let start = Instant::now();
        let mut d = leader(start);
        d.granted(1, 9_000_000_000, start);
        assert_eq!(d.remaining(1, start).unwrap().seconds, 9_000_000_000);
    }

    #[test]
    fn when_a_checkpoint_is_due() {
        for (ttl, left, seconds, renewed, due) in [
            (60, 55.5, 0, false, None),
            (60, 54.5, 0, false, Some(55)),
            (60, 50.5, 55, false, None),
            (60, 0.0, 55, false, Some(1)),
            (60, 29.0, 0, true, None),
            (60, 19.5, 0, true, Some(20)),
            (60, 58.0, 20, true, Some(0)),
            (3600, 3540.0, 0, false, None),
            (3600, 3499.5, 0, false, Some(3500)),
        ] {
            let checkpoint = Checkpoint { seconds, proposed: false, renewed };
            let left = Duration::from_secs_f64(left);
            assert_eq!(checkpoint.due(CheckpointMode::Kept, ttl, left), due, "{ttl} {left:?} {checkpoint:?}");
            assert_eq!(checkpoint.due(CheckpointMode::Cleared, ttl, left), (seconds > 0).then_some(0));
        }
    }

    #[test]
    fn a_checkpoint_that_is_not_applied_yet_is_cleared() {
        let checkpoint = Checkpoint { proposed: true, ..Checkpoint::default() };
        assert_eq!(checkpoint.due(CheckpointMode::Cleared, 60, Duration::from_secs(50)), Some(0));
    }
}
