//! Grants, renews and expires leases.
//!
//! `leases/checkpoints.rs` stores their deadlines, on the clock of `leases/clock.rs`. `leases/expired.rs` hides the
//! keys whose deletion is overdue. `commit/key_leases.rs` grants and ends the leases of puts with a TTL. Only opening,
//! listing and snapshots visit all leases.

mod checkpoints;
mod clock;
mod expired;
mod snapshots;
mod stored_deadlines;
mod wall_times;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use entries::SpaceEffect;
use prost::Message;
use state::kv::Operation;
use state::lease::{
    ExactCheckpoint, Grant, KEY_LEASE_IDS, Lessor, Remaining, Renewal, RevocationPacer, lease_exists,
};

use super::propose::Proposals;
use super::request::{Origin, Request};
use super::{Error, Response, Settings};
use stored_deadlines::StoredClock;

pub(super) use checkpoints::encode_checkpoints;
pub(crate) use clock::{BOOT_ID, LeaseClock, Resumed, lessor_clock, resume};
pub(crate) use expired::Expired;
pub(crate) use snapshots::restore_deadlines;

/// The maximum number of checkpoints in one entry, as in etcd.
pub(super) const MAX_CHECKPOINTS: usize = 1000;
/// An upper bound of their entry without them: its header, and the reading of the clock.
pub(super) const CHECKPOINT_HEADER_BYTES: usize = 224;

/// Opening queues this many revocations before it waits for them.
const REVOCATIONS_PER_SYNC: usize = 1000;

/// A lease needs neither a revocation nor a checkpoint this soon after its grant or renewal.
pub(super) const MAX_WAKE_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct Leases {
    pub(super) lessor: Arc<Lessor>,
    proposals: Arc<Proposals>,
    /// Held while checkpoints are queued, so that the entry of a renewal comes after those with an older deadline.
    checkpointing: Mutex<()>,
    clock: Arc<LeaseClock>,
    ages_while_closed: bool,
    /// Each grant and renewal stores its deadline, for the next opening or for readers in other processes.
    stores_deadlines: bool,
    /// Only in a read-only member.
    stored: Option<StoredClock>,
    ids: Arc<LeaseIds>,
    /// The leases whose time was up at the opening, until they are revoked.
    expired_while_closed: Mutex<Vec<i64>>,
}

impl Leases {
    pub(super) fn new(
        lessor: Arc<Lessor>,
        proposals: Arc<Proposals>,
        resumed: Resumed,
        options: &Settings,
    ) -> Leases {
        Leases {
            ids: resumed.ids,
            stored: (options.is_read_only).then(|| StoredClock::new(&lessor, options)),
            lessor,
            proposals,
            checkpointing: Mutex::default(),
            clock: resumed.clock,
            ages_while_closed: options.ages_leases_while_closed,
            stores_deadlines: options.ages_leases_while_closed || options.is_shared,
            expired_while_closed: Mutex::new(resumed.expired),
        }
    }

    /// The last step of opening for writing. It may wait for maintenance, so it must not run on `graven-store`.
    pub(super) fn finish_opening(&self) -> Result<(), Error> {
        let expired = std::mem::take(&mut *base::threads::lock(&self.expired_while_closed));
        // A program that runs only briefly would never reach the paced expiry.
        expired.chunks(REVOCATIONS_PER_SYNC).try_for_each(|ids| self.revoke_together(ids))?;
        if !self.stores_deadlines {
            return Ok(());
        }
        self.store_deadlines(&self.lessor.without_exact_deadline())
    }

    /// A lease that finds no room stays expired. Its keys are hidden, and the store's thread repeats its revocation.
    fn revoke_together(&self, ids: &[i64]) -> Result<(), Error> {
        let mut revocations = Vec::new();
        for &id in ids {
            let request = Request::end_lease(id);
            revocations.push(self.proposals.submit(request)?);
        }
        for revocation in revocations {
            match revocation.wait() {
                // The store's thread may have been first.
                Ok(_) | Err(Error::LeaseNotFound) => {}
                Err(Error::NoSpace { .. } | Error::Rejected { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the id of the new lease.
    pub(crate) fn grant(&self, ttl_seconds: i64) -> Result<i64, Error> {
        let id = self.ids.next();
        let ttl = ttl_seconds.max(self.lessor.min_ttl());
        let body = Grant { ttl, id, is_final: true }.encode_to_vec();
        let request = Request::encoded(Operation::LeaseGrant, &body);
        let grant = self.proposals.submit(request)?;

        let mut checkpoint = None;
        // Apply rejects a TTL that is too large for an `Instant`.
        if self.stores_deadlines
            && let Some(deadline) = self.lessor.now().checked_add(Duration::from_secs(ttl.unsigned_abs()))
        {
            let exact = ExactCheckpoint { id, remaining_ttl: ttl, deadline };
            checkpoint = self.submit_exact(&[exact], SpaceEffect::Needs, Origin::Task).ok();
        }

        let granted = grant.wait();
        // A lease whose checkpoint is rejected exists, and gets another when that is due.
        if let Some(checkpoint) = checkpoint {
            let _ = checkpoint.wait();
        }
        self.wake_tasks();
        granted.map(|_| id)
    }

    /// The thread of the tasks may be asleep for longer than a lease can wait.
    fn wake_tasks(&self) {
        self.proposals.shared.timer.set_within(MAX_WAKE_DELAY);
    }

    /// Deletes a lease with its keys, and returns the revision.
    pub(crate) fn revoke(&self, id: i64) -> Result<i64, Error> {
        let response = self.proposals.propose(Request::end_lease(id))?;
        Ok(response.revision)
    }

    /// Returns the TTL. [`Error::LeaseNotFound`] means that the keys are deleted too.
    pub(crate) fn keep_alive(&self, id: i64) -> Result<i64, Error> {
        // A read-only member renews no lease.
        self.proposals.queue()?;
        loop {
            self.proposals.shared.check()?;
            match self.lessor.renew(id) {
                Renewal::Renewed(_) | Renewal::Checkpointed { .. } if self.stores_deadlines => {
                    self.store_renewal(id)?;
                    return Ok(self.time(id)?.ttl);
                }
                Renewal::Renewed(ttl) => return Ok(ttl),
                // The stored remaining TTL is cleared first, or a reopened member would continue from it.
                Renewal::Checkpointed { .. } => {
                    self.clear_checkpoint(id)?;
                    self.wake_tasks();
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

    pub(crate) fn time(&self, id: i64) -> Result<Remaining, Error> {
        self.proposals.shared.check()?;
        match self.lessor.remaining(id) {
            Some(remaining) => {
                let seconds = self.stored_seconds_left(id)?.unwrap_or(remaining.seconds);
                Ok(Remaining { seconds, ..remaining })
            }
            // As in `keep_alive`, the keys must be gone before the caller learns of the end.
            None if self.is_stored(id)? => {
                self.revoke(id)?;
                Err(Error::LeaseNotFound)
            }
            None => Err(Error::LeaseNotFound),
        }
    }

    /// The lessor of a read-only member does not count down.
    fn stored_seconds_left(&self, id: i64) -> Result<Option<i64>, Error> {
        let Some(stored) = &self.stored else { return Ok(None) };
        let shared = &self.proposals.shared;
        let left = stored.time_left(&shared.reader.view(), id).map_err(|error| shared.read_failed(error))?;
        Ok(left.map(|left| left.as_secs().cast_signed()))
    }

    /// Whether readers still see the lease.
    fn is_stored(&self, id: i64) -> Result<bool, Error> {
        let shared = &self.proposals.shared;
        lease_exists(shared.reader.view().contents(), id).map_err(|error| shared.read_failed(error))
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
            let keys = self.proposals.shared.reader.view().contents().count_lease_keys(expired.id);
            pacer.proposed(now, keys.unwrap_or(0) as usize);
            if let Err(error) = self.propose_revocation(expired.id) {
                self.lessor.revocation_ended(revocation_outcome(Err(error)));
                return false;
            }
        }
        true
    }

    /// Queues the revocation of an expired lease, and does not wait for it.
    fn propose_revocation(&self, id: i64) -> Result<(), Error> {
        let lessor = Arc::clone(&self.lessor);
        let shared = Arc::clone(&self.proposals.shared);
        let proposed_at = lessor.now();
        let done = move |result: Result<Response, Error>| {
            match &result {
                Ok(response) => shared.add_expired(response.revision),
                Err(_) => lessor.delay_retry(id, proposed_at),
            }
            lessor.revocation_ended(revocation_outcome(result.map(drop)));
        };
        let request = Request::end_lease(id).with_origin(Origin::Task);
        self.proposals.propose_then(request, done)
    }
}

/// A lease that a caller has revoked meanwhile is no failure.
fn revocation_outcome(result: Result<(), Error>) -> Result<(), String> {
    match result {
        Ok(()) | Err(Error::LeaseNotFound) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

const COUNTER_BITS: u32 = 48;
const MAX_COUNTER: i64 = (1 << COUNTER_BITS) - 1;
/// As in a server's ids, each millisecond has 256 of them.
const BITS_PER_MILLISECOND: u32 = 8;

const KEY_LEASE_PREFIX: i64 = *KEY_LEASE_IDS.start();

/// The ids of new leases: a prefix of 16 bits, and a counter that starts at the time of the opening.
pub(in crate::member) struct LeaseIds {
    /// Of the other leases.
    prefix: i64,
    last_counter: AtomicI64,
}

impl LeaseIds {
    fn new(member_id: u64, since_epoch: Duration, lessor: &Lessor) -> LeaseIds {
        let mut prefix = (member_id << COUNTER_BITS).cast_signed() & i64::MAX;
        if prefix == KEY_LEASE_PREFIX {
            prefix += 1 << COUNTER_BITS;
        }

        // The wall clock may have been set back, so the counter also starts after those of the existing leases.
        let mut counter = (since_epoch.as_millis() << BITS_PER_MILLISECOND) as i64 & MAX_COUNTER;
        for ids in [prefix..=prefix | MAX_COUNTER, KEY_LEASE_IDS] {
            let last_id = lessor.last_id(ids).unwrap_or(0);
            counter = counter.max(last_id & MAX_COUNTER);
        }
        LeaseIds { prefix, last_counter: AtomicI64::new(counter) }
    }

    fn next(&self) -> i64 {
        // The id 0 means "no lease".
        (self.prefix | self.next_counter()).max(1)
    }

    pub(in crate::member) fn next_for_key(&self) -> i64 {
        KEY_LEASE_PREFIX | self.next_counter()
    }

    fn next_counter(&self) -> i64 {
        (self.last_counter.fetch_add(1, Ordering::Relaxed) + 1) & MAX_COUNTER
    }
}
