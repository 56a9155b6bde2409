//! The deadlines in the library, which stores them exactly and follows a [`CheckpointSchedule`].

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use super::{Deadlines, Lease, REVOKE_RETRY_INTERVAL, seconds};
use crate::lease::checkpoint::max_drift_seconds;
use crate::lease::exact::CheckpointSchedule;
use crate::lease::seconds_rounded_up;

/// The delay before a checkpoint that was not applied is due again.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The delay after a failed revocation is this multiple of its duration, up to the maximum.
const REVOKE_BACKOFF_FACTOR: u32 = 4;
const MAX_REVOKE_BACKOFF: Duration = Duration::from_secs(60);

/// What the library stores for a lease.
#[derive(Clone, Copy, Debug)]
pub struct ExactCheckpoint {
    pub id: i64,
    /// For a server or an earlier release. It is never 0.
    pub remaining_ttl: i64,
    pub deadline: Instant,
}

impl Lease {
    /// When a lease without a checkpoint gets one. These are the rules of `Checkpoint::due`.
    pub(super) fn checkpoint_time(&self) -> Option<Instant> {
        let expiry = (*self.expiry())?;
        let mut delay = max_drift_seconds(self.ttl);
        if self.checkpoint.renewed {
            let overdue_after = self.ttl - self.ttl / 5 * 2;
            delay = delay.max(overdue_after);
        }
        (expiry + seconds(delay)).checked_sub(seconds(self.ttl))
    }

    /// An expired lease gets one second, because 0 would mean the full TTL.
    fn remaining_ttl(&self, now: Instant) -> i64 {
        let left = self.expiry().map_or(Duration::ZERO, |expiry| expiry.saturating_duration_since(now));
        seconds_rounded_up(left).clamp(1, self.ttl.max(1))
    }
}

impl Deadlines {
    /// All writes wait while a large lease tries to find room. So the next attempt leaves most of the time to them.
    pub(in crate::lease) fn delay_retry(&mut self, id: i64, attempt: Duration, now: Instant) {
        let Some(lease) = self.leases.get_mut(id) else { return };
        let Some(old) = lease.check_at else { return };
        let at = now + (attempt * REVOKE_BACKOFF_FACTOR).clamp(REVOKE_RETRY_INTERVAL, MAX_REVOKE_BACKOFF);
        lease.check_at = Some(at);
        self.queue.remove(&(old, id));
        self.queue.insert((at, id));
    }

    /// Makes this member primary, without adding time to any lease. `exact` has the remaining times of the leases with
    /// an exact deadline, in the order of their ids.
    pub(in crate::lease) fn resume(&mut self, term: u64, exact: &[(i64, Duration)], now: Instant) {
        self.term = Some(term);
        self.expired = Some(Expired::new(now));
        let mut schedule = CheckpointSchedule::new(now);

        let ids: Vec<i64> = self.leases.ids(i64::MIN..=i64::MAX).collect();
        for id in ids {
            let lease = self.leases.get(id).expect("the lease was just listed");
            let ttl = lease.ttl;
            let rounded_up = seconds(lease.checkpoint.remaining_ttl(ttl));
            if let Ok(index) = exact.binary_search_by_key(&id, |(id, _)| *id) {
                let (_, left) = exact[index];
                self.set(id, now + left.min(rounded_up));
                schedule.add_stored(ttl);
            } else {
                self.set(id, now + rounded_up);
                schedule.wait_until(id, now + seconds(max_drift_seconds(ttl)));
            }
        }
        self.schedule = Some(schedule);
    }

    /// Returns at most `limit` leases whose checkpoints are due, and schedules their retries.
    pub(in crate::lease) fn due_checkpoints(&mut self, limit: usize, now: Instant) -> Vec<i64> {
        let mut ids = Vec::new();
        let Some(schedule) = &mut self.schedule else { return ids };
        while ids.len() < limit
            && let Some((at, id)) = schedule.first()
            && at <= now
        {
            schedule.wait_until(id, now + CHECKPOINT_RETRY_INTERVAL);
            ids.push(id);
        }
        ids
    }

    /// When `due_checkpoints` next returns a lease, or the lease clock is to be stored after its reading at `last`.
    pub(in crate::lease) fn next_checkpoint(&self, last: Instant) -> Option<Instant> {
        let schedule = self.schedule.as_ref()?;
        let of_lease = schedule.first().map(|(at, _)| at);
        let of_clock = schedule.reading_interval().map(|interval| last + interval);
        [of_lease, of_clock].into_iter().flatten().min()
    }

    pub(in crate::lease) fn without_exact_deadline(&self) -> Vec<i64> {
        self.schedule.as_ref().map_or_else(Vec::new, CheckpointSchedule::waiting)
    }

    /// Returns the checkpoint to propose for a lease. Until `end_checkpoint`, renewals assume that it exists.
    pub(in crate::lease) fn begin_exact_checkpoint(
        &mut self,
        id: i64,
        now: Instant,
    ) -> Option<ExactCheckpoint> {
        let lease = self.leases.get_mut(id)?;
        let deadline = (*lease.expiry())?;
        lease.checkpoint.proposed = true;
        Some(ExactCheckpoint { id, remaining_ttl: lease.remaining_ttl(now), deadline })
    }

    /// The leases in a range of ids, which must not be empty.
    pub(in crate::lease) fn ids(&self, range: RangeInclusive<i64>) -> Vec<i64> {
        self.leases.ids(range).collect()
    }

    /// The last lease in a range of ids, which must not be empty.
    pub(in crate::lease) fn last_id(&self, range: RangeInclusive<i64>) -> Option<i64> {
        self.leases.ids(range).next_back()
    }

    #[cfg(any(test, feature = "testing"))]
    pub(in crate::lease) fn steps(&self) -> u64 {
        self.leases.steps()
    }
}

// Keeps the library's `ExpiredList`. A lease is listed by the first call that comes after its deadline, and stays
// listed until its revocation is published.

#[derive(Debug)]
pub(super) struct Expired {
    list: ExpiredList,
    /// The list has all leases whose deadline is at most this.
    until: Instant,
    /// How many of the listed leases still exist.
    unrevoked: usize,
}

impl Expired {
    pub(super) fn new(until: Instant) -> Expired {
        Expired { list: ExpiredList::default(), until, unrevoked: 0 }
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.list.contains(id)
    }

    pub(super) fn add_if_passed(&mut self, id: i64, deadline: Instant) {
        if deadline <= self.until && self.list.add(id) {
            self.unrevoked += 1;
        }
    }

    pub(super) fn revoked(&mut self, id: i64) {
        if self.contains(id) {
            self.unrevoked -= 1;
        }
    }

    /// The part of [`Deadlines::queue`] that has the leases that are not listed.
    fn later_checks(&self) -> impl RangeBounds<(Instant, i64)> + use<> {
        (Bound::Excluded((self.until, i64::MAX)), Bound::Unbounded)
    }
}

impl Deadlines {
    /// Lists the leases that have expired by now. It does nothing in a server.
    pub(in crate::lease) fn list_expired(&mut self, now: impl FnOnce() -> Instant) {
        let Some(expired) = &mut self.expired else { return };
        let checks = self.queue.range(expired.later_checks());
        expired.until = expired.until.max(now());
        let until = expired.until;
        for &(at, id) in checks.take_while(|(at, _)| *at <= until) {
            expired.add_if_passed(id, at);
        }
    }

    /// `None` if it is empty.
    pub(in crate::lease) fn expired_list(&self) -> Option<&ExpiredList> {
        self.expired.as_ref().map(|expired| &expired.list).filter(|list| !list.is_empty())
    }

    /// No further lease expires before this time. `None` if there is none, and in a server.
    pub(in crate::lease) fn next_to_list(&self) -> Option<Instant> {
        let later_checks = self.expired.as_ref()?.later_checks();
        self.queue.range(later_checks).next().map(|(at, _)| *at)
    }

    /// Starts a new list once at least half of the listed leases are revoked. All revocations must be published.
    pub(in crate::lease) fn forget_revoked(&mut self) {
        let Some(expired) = &mut self.expired else { return };
        if 2 * expired.unrevoked > expired.list.len() {
            return;
        }
        for id in std::mem::take(&mut expired.list).ids() {
            if self.leases.get(id).is_some() {
                expired.list.add(id);
            }
        }
    }
}

/// The leases that have expired. Readers hide their keys until their revocations are published.
///
/// The list only grows. A clone shares the memory, and keeps the leases that the list had then.
#[derive(Clone, Debug, Default)]
pub struct ExpiredList {
    /// The position of each lease.
    positions: Arc<RwLock<BTreeMap<i64, usize>>>,
    len: usize,
}

impl ExpiredList {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn contains(&self, id: i64) -> bool {
        !self.is_empty() && self.positions().get(&id).is_some_and(|position| *position < self.len)
    }

    pub fn ids(&self) -> Vec<i64> {
        self.positions().iter().filter(|(_, position)| **position < self.len).map(|(id, _)| *id).collect()
    }

    /// True only if both have the same leases.
    pub fn is_same(&self, other: &ExpiredList) -> bool {
        Arc::ptr_eq(&self.positions, &other.positions) && self.len == other.len
    }

    /// Returns whether the lease is new. A clone must not call it.
    pub(in crate::lease) fn add(&mut self, id: i64) -> bool {
        let mut positions = self.positions.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = *positions.entry(id).or_insert(self.len) == self.len;
        self.len = positions.len();
        is_new
    }

    fn positions(&self) -> RwLockReadGuard<'_, BTreeMap<i64, usize>> {
        self.positions.read().unwrap_or_else(PoisonError::into_inner)
    }
}
