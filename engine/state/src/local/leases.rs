//! Grants, renews and expires leases, and checkpoints their remaining TTLs as a leader does.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use entries::SpaceEffect;
use prost::Message;

use super::propose::Proposals;
use super::request::{EncodedRequest, Origin};
use super::{Error, Response};
use crate::kv::Operation;
use crate::lease::{CheckpointMode, Grant, Lessor, Renewal, RevocationPacer};
use crate::status;

/// The maximum number of checkpoints in one entry, as in etcd.
const MAX_CHECKPOINTS: usize = 1000;
/// An upper bound of one checkpoint's encoded size.
const CHECKPOINT_BYTES: usize = 32;

/// The TTL of a lease, in whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// The TTL after a renewal.
    pub granted_seconds: i64,
    /// The time until it expires, rounded toward zero. It is negative if the revocation is overdue.
    pub remaining_seconds: i64,
}

pub(super) struct Leases {
    pub(super) lessor: Arc<Lessor>,
    proposals: Arc<Proposals>,
    checkpoints_per_entry: usize,
    /// Held while checkpoints are written, so that the entry that clears one comes after the entry that sets it.
    checkpointing: Mutex<()>,
}

impl Leases {
    pub(super) fn new(lessor: Arc<Lessor>, proposals: Arc<Proposals>, max_request_bytes: usize) -> Leases {
        // One checkpoint less leaves space for the entry's header.
        let checkpoints_per_entry = (max_request_bytes / CHECKPOINT_BYTES - 1).min(MAX_CHECKPOINTS);
        Leases { lessor, proposals, checkpoints_per_entry, checkpointing: Mutex::default() }
    }

    /// Returns the id and the TTL of the new lease.
    pub(super) fn grant(&self, ttl_seconds: i64) -> Result<(i64, i64), Error> {
        let id = self.proposals.ids.next_lease();
        let ttl = ttl_seconds.max(self.lessor.min_ttl());
        let request = Grant { ttl, id, is_final: true }.encode_to_vec();
        self.proposals.propose(EncodedRequest::new(Operation::LeaseGrant, &request))?;
        // The thread of the tasks may be asleep without a deadline.
        self.proposals.shared.timer.set_now();
        Ok((id, ttl))
    }

    pub(super) fn revoke(&self, id: i64) -> Result<i64, Error> {
        let request = LeaseRevokeRequest { id }.encode_to_vec();
        let response = self.proposals.propose(EncodedRequest::new(Operation::LeaseRevoke, &request))?;
        Ok(response.revision())
    }

    pub(super) fn keep_alive(&self, id: i64) -> Result<i64, Error> {
        // A read-only member renews no lease.
        self.proposals.queue()?;
        loop {
            self.proposals.shared.check()?;
            match self.lessor.renew(id) {
                Renewal::Renewed(ttl) => return Ok(ttl),
                // The stored remaining TTL is cleared first, or a reopened member would continue from it.
                Renewal::Checkpointed { .. } => {
                    let _checkpointing = self.checkpointing();
                    self.propose_checkpoints(vec![LeaseCheckpoint { id, remaining_ttl: 0 }], Origin::Task)?;
                }
                // The lessor forgets a lease before the deletion of its keys is published. A further revocation waits
                // for that, or fails if the disk is too full.
                Renewal::Unknown | Renewal::Expiring if self.is_stored(id)? => {
                    self.revoke(id)?;
                }
                Renewal::Unknown | Renewal::Expiring => return Err(Error::LeaseNotFound),
                Renewal::NotPrimary => unreachable!("the lessor of an open member is primary"),
            }
        }
    }

    pub(super) fn time(&self, id: i64) -> Result<LeaseTime, Error> {
        self.proposals.shared.check()?;
        match self.lessor.remaining(id) {
            Some(remaining) => {
                Ok(LeaseTime { granted_seconds: remaining.ttl, remaining_seconds: remaining.seconds })
            }
            // As in `keep_alive`, the keys must be gone before the caller learns of the end.
            None if self.is_stored(id)? => {
                self.revoke(id)?;
                Err(Error::LeaseNotFound)
            }
            None => Err(Error::LeaseNotFound),
        }
    }

    /// Whether readers still see the lease.
    fn is_stored(&self, id: i64) -> Result<bool, Error> {
        let shared = &self.proposals.shared;
        let view = shared.reader.view();
        let found = view.system_get(engine::SystemBucket::Lease, &id.to_be_bytes());
        found.map(|record| record.is_some()).map_err(|error| shared.read_failed(error))
    }

    /// Proposes as many revocations as the pace allows. Returns whether more leases may be waiting.
    pub(super) fn revoke_expired(&self, pacer: &mut RevocationPacer) -> bool {
        // The pace is in real time, whatever the lessor's clock says.
        let now = Instant::now();
        while self.proposals.shared.has_memory(SpaceEffect::Frees)
            && pacer.admits(now, self.lessor.revocations_in_flight())
        {
            let Some(expired) = self.lessor.next_expired() else {
                pacer.idle();
                return false;
            };
            // Apply reads the same pages, and handles an error.
            let keys =
                self.proposals.shared.reader.view().lease_keys(expired.id).map_or(0, |keys| keys.len());
            pacer.proposed(now, keys);
            if let Err(error) = self.propose_revocation(expired.id) {
                self.lessor.revocation_ended(revocation_outcome(Err(error)));
                return false;
            }
        }
        true
    }

    /// Queues the revocation of an expired lease, and does not wait for it.
    fn propose_revocation(&self, id: i64) -> Result<(), Error> {
        let body = LeaseRevokeRequest { id }.encode_to_vec();
        let lessor = Arc::clone(&self.lessor);
        let shared = Arc::clone(&self.proposals.shared);
        let done = move |result: Result<Response, Error>| {
            if let Ok(response) = &result {
                shared.add_expired(response.revision());
            }
            lessor.revocation_ended(revocation_outcome(result.map(drop)));
        };
        let request = EncodedRequest::new(Operation::LeaseRevoke, &body).with_origin(Origin::Task);
        self.proposals.propose_then(request, done)
    }

    /// Stores the remaining TTLs that are out of date, so that a reopened member continues from them.
    pub(super) fn checkpoint(&self) -> Result<(), Error> {
        let mut outdated = self.lessor.outdated(CheckpointMode::Kept);
        outdated.sort_unstable();
        for ids in outdated.chunks(self.checkpoints_per_entry) {
            let _checkpointing = self.checkpointing();
            let checkpoints = self.lessor.begin_checkpoints(ids, CheckpointMode::Kept);
            let proposed = self.propose_checkpoints(checkpoints, Origin::Task);
            self.lessor.end_checkpoints(ids);
            proposed?;
        }
        Ok(())
    }

    /// Stores all remaining TTLs of a member that is closing. A lease whose time is up gets the least, one second.
    pub(super) fn checkpoint_before_close(&self) -> Result<(), Error> {
        let _checkpointing = self.checkpointing();
        let checkpoints = self.lessor.begin_last_checkpoints();
        for chunk in checkpoints.chunks(self.checkpoints_per_entry) {
            self.propose_checkpoints(chunk.to_vec(), Origin::Close)?;
        }
        Ok(())
    }

    fn checkpointing(&self) -> MutexGuard<'_, ()> {
        self.checkpointing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn propose_checkpoints(&self, checkpoints: Vec<LeaseCheckpoint>, origin: Origin) -> Result<(), Error> {
        // Only clearing may use the reserve of a full disk.
        let clears = checkpoints.iter().all(|checkpoint| checkpoint.remaining_ttl == 0);
        let space_effect = if clears { SpaceEffect::Frees } else { SpaceEffect::Needs };
        let body = &LeaseCheckpointRequest { checkpoints }.encode_to_vec();
        let request = EncodedRequest { operation: Operation::LeaseCheckpoint, body, space_effect, origin };
        self.proposals.propose(request).map(drop)
    }
}

/// A lease that a caller has revoked meanwhile is no failure.
fn revocation_outcome(result: Result<(), Error>) -> Result<(), status::Status> {
    match result {
        Ok(()) | Err(Error::LeaseNotFound) => Ok(()),
        Err(error) => Err(error.to_status()),
    }
}
