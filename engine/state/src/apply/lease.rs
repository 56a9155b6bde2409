//! Applies lease grants, checkpoints and revocations.

use std::time::Duration;

use api::etcdserverpb::LeaseCheckpointRequest;
use api::{Rejection, leasepb};
use bytes::Bytes;
use engine::{SortedLeaseKeys, Store, SystemBucket};
use prost::Message;

use super::errors::decode;
use super::spills::Spiller;
use super::{ApplyResult, Host};
use crate::kv::Failure;
use crate::lease::{
    CLOCK_KEY, CheckpointTimes, ClockReading, Grant, GrantTimes, Lessor, MAX_TTL_SECONDS, StoredLease,
    lease_exists,
};
use crate::metrics::Operations;

/// Stores a lease and starts its TTL, which is at least this member's minimum.
pub(super) fn grant(
    store: &mut Store,
    lessor: &Lessor,
    host: &dyn Host,
    body: Bytes,
) -> Result<ApplyResult, Failure> {
    let request = decode::<Grant>(body.clone())?;
    // etcd skips these fields, so they must not decide whether the request is accepted.
    let GrantTimes { deadline_micros, rounding_millis } = GrantTimes::decode(body).unwrap_or_default();
    let id = request.id;
    let ttl = request.ttl.max(lessor.min_ttl());
    if id == 0 {
        return Err(Rejection::LeaseNotFound.into());
    }
    if ttl > MAX_TTL_SECONDS {
        return Err(Rejection::LeaseTtlTooLarge.into());
    }
    if lease_exists(store.contents(), id)? {
        return Err(Rejection::LeaseExists.into());
    }

    // A TTL that the proposer has raised is stored as it is, so the record does not depend on this member's minimum.
    let stored_ttl = if request.is_final { request.ttl } else { ttl };
    let mut record = StoredLease { id, ttl: stored_ttl, ..StoredLease::default() };
    lessor.granted(id, ttl);
    if deadline_micros != 0 {
        record = StoredLease { rounding_millis, ..record }.until(deadline_micros);
        lessor.checkpointed(id, record.remaining_ttl);
    }
    record.replace(&StoredLease::default(), store)?;
    host.lease_granted(ttl);

    Ok(ApplyResult::Granted { id, ttl })
}

/// Removes a lease and deletes its keys in one revision, in key order.
pub(super) fn revoke(
    store: &mut Store,
    lessor: &Lessor,
    id: i64,
    counted: &mut Operations,
    spiller: &mut Spiller<'_>,
) -> Result<(), Failure> {
    if !lease_exists(store.contents(), id)? {
        return Err(Rejection::LeaseNotFound.into());
    }

    let mut keys = SortedLeaseKeys::new(store.contents(), id)?;
    let mut write = store.begin();
    while let Some(key) = keys.try_next(write.view_current())? {
        counted.deletes += 1;
        write.delete(&key)?;
        spiller.after_change(&mut write)?;
    }
    write.finish()?;

    StoredLease::remove(store, id)?;
    lessor.revoked(id);
    Ok(())
}

/// Stores the remaining TTLs of leases, or the library's deadlines and its clock. Skips leases that no longer exist.
pub(super) fn checkpoint(store: &mut Store, lessor: &Lessor, body: Bytes) -> Result<(), Failure> {
    let request = decode::<LeaseCheckpointRequest>(body.clone())?;
    // etcd skips these fields, so they must not decide whether the request is accepted.
    let times = CheckpointTimes::decode(body).unwrap_or_default();

    for (index, checkpoint) in request.checkpoints.iter().enumerate() {
        let Some(old) = StoredLease::read(store.contents(), checkpoint.id)? else { continue };
        let mut lease = old.without_deadline(checkpoint.remaining_ttl);
        if let Some(deadline_micros) = times.deadlines_micros.get(index) {
            // Two renewals may reach the log in another order than that of their calls.
            lease = old.until(old.deadline_micros.max(*deadline_micros));
        } else if let Some((reading, deadline)) =
            times.reading.as_ref().zip(times.old_deadlines_micros.get(index))
        {
            lease = StoredLease { old_clock_id: reading.clock_id, old_deadline_micros: *deadline, ..lease };
        }
        lease.replace(&old, store)?;
        lessor.checkpointed(lease.id, lease.remaining_ttl);
    }

    if let Some(reading) = times.reading {
        ClockReading { term: store.applied().term, ..reading }.store(store)?;
    }
    Ok(())
}

/// Removes the library's clock once a server publishes itself. A snapshot in etcd's format lacks it, so the members'
/// hashes could differ.
///
/// The leader has replaced the deadlines with lease checkpoints before, unless it is of 0.6.0. Those that are left get the
/// time that they had at the stored reading, as in that release.
pub(super) fn remove_clock(store: &mut Store, lessor: &Lessor) -> Result<(), engine::Error> {
    let Some(reading) = ClockReading::stored(store.contents())? else { return Ok(()) };
    store.system_delete(SystemBucket::Meta, CLOCK_KEY)?;

    let mut with_deadline = Vec::new();
    StoredLease::for_each(store.contents(), |lease| {
        with_deadline.extend(lease.deadline(&reading).map(|deadline_micros| (lease, deadline_micros)));
        Ok(())
    })?;
    for (old, deadline_micros) in with_deadline {
        let left = Duration::from_micros(deadline_micros.saturating_sub(reading.elapsed_micros));
        let remaining_ttl = lessor.continue_from(old.id, left.min(old.exact_ttl()));
        if old.deadline_micros != 0 || remaining_ttl < old.remaining_ttl {
            old.without_deadline(remaining_ttl).replace(&old, store)?;
            lessor.checkpointed(old.id, remaining_ttl);
        }
    }
    Ok(())
}

/// The leases for `lessor`. A TTL that was stored with another minimum is raised, as in etcd.
pub fn stored(store: &Store, lessor: &Lessor) -> Result<Vec<leasepb::Lease>, engine::Error> {
    let mut leases = Vec::new();
    if !lessor.tracks_leases() {
        return Ok(leases);
    }
    for (_, record) in store.contents().system_range(SystemBucket::Lease)? {
        let Ok(lease) = leasepb::Lease::decode(record) else { continue };
        let ttl = lease.ttl.max(lessor.min_ttl());
        leases.push(leasepb::Lease { ttl, ..lease });
    }
    Ok(leases)
}
