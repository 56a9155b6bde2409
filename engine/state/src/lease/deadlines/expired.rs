//! Keeps the library's [`ExpiredList`]. A lease is listed by the first call that comes after its deadline, and stays
//! listed until its revocation is published.

use std::ops::{Bound, RangeBounds};
use std::time::Instant;

use super::Deadlines;
use crate::lease::ExpiredList;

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
