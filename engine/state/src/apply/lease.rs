//! Applies lease grants, checkpoints and revocations.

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
    CLOCK_KEY, ClockReading, ExactDeadline, ExactTimes, Grant, Lessor, MAX_TTL_SECONDS, lease_exists,
    seconds_rounded_up,
};
use crate::metrics::Operations;

/// Stores a lease and starts its TTL, which is at least this member's minimum.
pub(super) fn grant(
    store: &mut Store,
    lessor: &Lessor,
    host: &dyn Host,
    request: &Grant,
) -> Result<ApplyResult, Failure> {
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
    let record = leasepb::Lease { id, ttl: stored_ttl, remaining_ttl: 0 };
    store.system_put(SystemBucket::Lease, &id.to_be_bytes(), &record.encode_to_vec())?;
    lessor.granted(id, ttl);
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

    store.system_delete(SystemBucket::Lease, &id.to_be_bytes())?;
    lessor.revoked(id);
    Ok(())
}

/// Stores the remaining TTLs of leases, and the library's exact times. Skips leases that no longer exist.
pub(super) fn checkpoint(store: &mut Store, lessor: &Lessor, body: Bytes) -> Result<(), Failure> {
    let request = decode::<LeaseCheckpointRequest>(body.clone())?;
    // Earlier releases skip these fields, so they must not decide whether the request is accepted.
    let exact = ExactTimes::decode(body).unwrap_or_default();

    for (index, checkpoint) in request.checkpoints.iter().enumerate() {
        let key = checkpoint.id.to_be_bytes();
        let Some(stored) = store.system_get(SystemBucket::Lease, &key)? else { continue };
        let Ok(lease) = leasepb::Lease::decode(stored) else { continue };
        let lease = leasepb::Lease { remaining_ttl: checkpoint.remaining_ttl, ..lease };
        let record = exact.deadline(index).unwrap_or_default().record_of(lease);
        store.system_put(SystemBucket::Lease, &key, &record)?;
        lessor.checkpointed(checkpoint.id, checkpoint.remaining_ttl);
    }

    if let Some(reading) = exact.reading {
        let reading = ClockReading { term: store.applied().term, ..reading };
        store.system_put(SystemBucket::Meta, CLOCK_KEY, &reading.encode_to_vec())?;
    }
    Ok(())
}

/// Removes the library's lease clock once a server runs. A snapshot in etcd's format lacks it, so the members' hashes
/// could differ. The library does not update the remaining TTLs, so they first get the time that is left on that clock.
pub(super) fn remove_clock(store: &mut Store, lessor: &Lessor) -> Result<(), engine::Error> {
    let Some(reading) = ClockReading::stored(store.contents())? else { return Ok(()) };
    for (key, record) in store.contents().system_range(SystemBucket::Lease)? {
        let Some(deadline_micros) = ExactDeadline::micros_in(&record, reading.clock_id) else { continue };
        let Ok(lease) = leasepb::Lease::decode(record) else { continue };
        // The value 0 would mean the full TTL.
        let remaining_ttl = seconds_rounded_up(reading.time_until(deadline_micros)).max(1);
        if remaining_ttl < lease.remaining_ttl {
            let record = leasepb::Lease { remaining_ttl, ..lease }.encode_to_vec();
            store.system_put(SystemBucket::Lease, &key, &record)?;
            lessor.continue_from(lease.id, remaining_ttl);
        }
    }
    store.system_delete(SystemBucket::Meta, CLOCK_KEY).map(drop)
}

/// The leases for `lessor`. A TTL that was stored with another minimum is raised, as in etcd.
pub fn stored(store: &Store, lessor: &Lessor) -> Result<Vec<leasepb::Lease>, engine::Error> {
    let mut leases = Vec::new();
    for (_, record) in store.contents().system_range(SystemBucket::Lease)? {
        let Ok(lease) = leasepb::Lease::decode(record) else { continue };
        let ttl = lease.ttl.max(lessor.min_ttl());
        leases.push(leasepb::Lease { ttl, ..lease });
    }
    Ok(leases)
}
