//! Grants, renews and revokes leases.
//!
//! Each lease has its deadline in its record and in an index by time (`lease/stored.rs`), so an open store keeps nothing
//! in memory for it, and opening visits none. A key has expired once the lease clock (`lease/clock.rs`) has reached that
//! deadline. The clock never goes back, so this holds in every process, and after a crash (`leases/deadlines.rs`).
//!
//! `leases/expired.rs` hides such keys from reads. The committer deletes them later (`commit/expired_keys.rs`), and
//! grants the leases of puts with a TTL (`commit/key_leases.rs`).

mod deadlines;
mod expired;

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use engine::{Contents, SystemBucket};
use entries::SpaceEffect;
use prost::Message;
use state::kv::Operation;
use state::lease::{CheckpointTimes, Grant, GrantTimes, KEY_LEASE_IDS, StoredLease, micros};

use super::request::{Origin, Request};
use super::{Error, Member};

pub(super) use deadlines::Deadlines;
pub(crate) use expired::Expired;

impl Member {
    /// Returns the id of the new lease. The TTL is whole milliseconds.
    pub(crate) fn grant_lease(&self, ttl: Duration) -> Result<i64, Error> {
        let id = self.deadlines.ids.next();
        let (_kept, called_at) = self.deadlines.keep_new(id);
        let lease = StoredLease::new(id, ttl, called_at + micros(ttl));
        self.proposals.propose(Request::encoded(Operation::LeaseGrant, &encode_grant(&lease)))?;
        self.renew_after_long_wait(lease, called_at)?;
        Ok(id)
    }

    /// Returns the TTL, which counts from this call. The lease does not expire while the call waits for other writes.
    pub(crate) fn keep_alive(&self, id: i64) -> Result<Duration, Error> {
        let kept = self.deadlines.keep(id, &self.shared.reader).map_err(|error| self.read_failed(error))?;
        let (_kept, called_at, lease) = kept.ok_or(Error::LeaseNotFound)?;
        self.renew(lease, called_at)?;
        self.renew_after_long_wait(lease, called_at)?;
        Ok(lease.exact_ttl())
    }

    /// The caller could not renew the lease while it waited, so this does it in its place.
    fn renew_after_long_wait(&self, lease: StoredLease, called_at: u64) -> Result<(), Error> {
        let now = self.deadlines.clock.now_micros();
        let ttl = micros(lease.exact_ttl());
        if ttl > 0 && now.saturating_sub(called_at) > ttl / 2 { self.renew(lease, now) } else { Ok(()) }
    }

    /// A renewal waits for no memory, and may use the reserve of a full disk.
    fn renew(&self, lease: StoredLease, from_micros: u64) -> Result<(), Error> {
        let body = encode_deadlines(&[lease.until(from_micros + micros(lease.exact_ttl()))]);
        let request = Request::encoded(Operation::LeaseCheckpoint, &body);
        self.proposals.propose(request.with_effect(SpaceEffect::Frees).with_origin(Origin::Task)).map(drop)
    }

    /// Deletes a lease with its keys, and returns the revision.
    pub(crate) fn revoke_lease(&self, id: i64) -> Result<i64, Error> {
        Ok(self.proposals.propose(Request::end_lease(id))?.revision)
    }

    /// The deadlines of the leases in a view that was just taken, as records for a snapshot.
    pub(crate) fn save_deadlines(&self, view: &engine::View) -> Result<Vec<Vec<u8>>, engine::Error> {
        let now = self.deadlines.now();
        state::snapshot::save_deadlines(view.contents(), self.deadlines.clock.read(), |lease| {
            now.deadline_of(lease)
        })
    }

    /// The time until the deadline, rounded down to milliseconds.
    pub(crate) fn time_left(&self, id: i64) -> Result<Duration, Error> {
        let (view, now) = self.deadlines.view_at_now(&self.shared.reader);
        let lease =
            StoredLease::read(view.contents().verifying(), id).map_err(|error| self.read_failed(error))?;
        let deadline = lease.and_then(|lease| now.deadline_of(&lease)).ok_or(Error::LeaseNotFound)?;
        Ok(Duration::from_millis(deadline.saturating_sub(now.micros) / 1000))
    }
}

/// The body of the entry that grants this lease.
pub(super) fn encode_grant(lease: &StoredLease) -> Vec<u8> {
    let StoredLease { id, ttl, deadline_micros, rounding_millis, .. } = *lease;
    // Two encoded messages in a row are one message with the fields of both.
    let mut body = Grant { ttl, id, is_final: true }.encode_to_vec();
    GrantTimes { deadline_micros, rounding_millis }.encode_raw(&mut body);
    body
}

/// The body of the entry that gives existing leases these deadlines.
pub(super) fn encode_deadlines(leases: &[StoredLease]) -> Vec<u8> {
    let checkpoint =
        |lease: &StoredLease| LeaseCheckpoint { id: lease.id, remaining_ttl: lease.remaining_ttl };
    let mut body =
        LeaseCheckpointRequest { checkpoints: leases.iter().map(checkpoint).collect() }.encode_to_vec();
    let deadlines_micros = leases.iter().map(|lease| lease.deadline_micros).collect();
    CheckpointTimes { deadlines_micros, ..CheckpointTimes::default() }.encode_raw(&mut body);
    body
}

const COUNTER_BITS: u32 = 48;
const MAX_COUNTER: i64 = (1 << COUNTER_BITS) - 1;
/// As in a server's ids, each millisecond has 256 of them.
const BITS_PER_MILLISECOND: u32 = 8;

const KEY_LEASE_PREFIX: i64 = *KEY_LEASE_IDS.start();

/// The ids of new leases: a prefix of 16 bits, and a counter that starts at the time of the opening.
pub(super) struct LeaseIds {
    /// Of the other leases.
    prefix: i64,
    last_counter: AtomicI64,
}

impl LeaseIds {
    fn new(member_id: u64, since_epoch: Duration, contents: Contents<'_>) -> Result<LeaseIds, engine::Error> {
        let mut prefix = (member_id << COUNTER_BITS).cast_signed() & i64::MAX;
        // The provisional ids have the prefix after that of the key leases.
        if (KEY_LEASE_PREFIX..=KEY_LEASE_PREFIX + (1 << COUNTER_BITS)).contains(&prefix) {
            prefix += 2 << COUNTER_BITS;
        }

        // The wall clock may have been set back, so the counter also starts after those of the existing leases.
        let mut counter = (since_epoch.as_millis() << BITS_PER_MILLISECOND) as i64 & MAX_COUNTER;
        for prefix in [prefix, KEY_LEASE_PREFIX] {
            let last =
                contents.system_key_before(SystemBucket::Lease, &(prefix | MAX_COUNTER).to_be_bytes())?;
            let last_id = last.and_then(|key| key.try_into().ok()).map_or(0, i64::from_be_bytes);
            if last_id & !MAX_COUNTER == prefix {
                counter = counter.max(last_id & MAX_COUNTER);
            }
        }
        Ok(LeaseIds { prefix, last_counter: AtomicI64::new(counter) })
    }

    fn next(&self) -> i64 {
        // The id 0 means "no lease".
        (self.prefix | self.next_counter()).max(1)
    }

    pub(super) fn next_for_key(&self) -> i64 {
        KEY_LEASE_PREFIX | self.next_counter()
    }

    fn next_counter(&self) -> i64 {
        (self.last_counter.fetch_add(1, Ordering::Relaxed) + 1) & MAX_COUNTER
    }
}
