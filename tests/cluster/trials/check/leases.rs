//! Leases, and the locks that depend on them.
//!
//! A lease's lifetime is measured from sending its keep-alive to observing its end, so a slow machine can only
//! overestimate it.

use std::collections::BTreeMap;

use super::store::Store;
use super::{CheckResult, require};
use crate::history::{EMPTY, History, KeyRange, LOCK, Timestamp};

pub(super) fn lifetimes(history: &History, store: &Store<'_>) -> CheckResult {
    let mut ends = BTreeMap::new();
    for revision in EMPTY + 1..=store.newest() {
        // An unlock deletes the key but not the lease.
        for change in
            store.changes(revision).iter().filter(|change| !change.kv.key.starts_with(LOCK.as_bytes()))
        {
            require!(
                !ends.contains_key(&change.kv.lease),
                LeaseStaysDead,
                "{change:?} has a lease that had ended"
            );
        }
        if let Some(lease) = store.lease_ended_by(revision) {
            ends.entry(lease).or_insert(store.observed_at(revision));
        }
    }
    for lease in &history.leases {
        let Some(gone) = ends.get(&lease.id).copied().into_iter().chain(lease.missed).min() else { continue };
        require!(lease.renewed <= gone, LeaseStaysDead, "{lease:?} was gone at {gone:?}");
        let due = (lease.renewed + lease.ttl).min(lease.released.unwrap_or(Timestamp::MAX));
        require!(due <= gone, LeaseLasts, "{lease:?} was gone at {gone:?}");
    }
    let left = store.range(&KeyRange::ALL, store.newest()).find(|kv| kv.lease != 0);
    require!(left.is_none(), LeaseEnds, "{left:?} has outlived its lease");
    Ok(())
}

/// Together with `lifetimes` this proves mutual exclusion: the holder's key is deleted only by an unlock or after its
/// TTL.
pub(super) fn locks(history: &History, store: &Store<'_>) -> CheckResult {
    for (key, revision) in &history.lock_grants {
        let oldest = store.range(&KeyRange::Prefix(LOCK), *revision).min_by_key(|kv| kv.create_revision);
        let is_owner = oldest.is_some_and(|oldest| oldest.key == key);
        require!(is_owner, Exclusive, "{key:?} got the lock at revision {revision}, when {oldest:?} had it");
    }
    Ok(())
}
