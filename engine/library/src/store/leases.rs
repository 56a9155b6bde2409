//! The store's methods for leases.

use std::time::Duration;

use state::lease::MAX_TTL_SECONDS;
use state::local;

use super::{Phase, Store};
use crate::operation::Operation;
use crate::request::ValidRequest;
use crate::{Batch, Condition, Error, LeaseId, Result, Revision};

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// # Leases
impl Store {
    /// Sets a key that expires after `ttl`, with one sync. Returns the new revision. The TTL is rounded and limited as
    /// by [`Store::grant_lease`], and the other errors are those of [`Store::put`].
    ///
    /// The key gets a new lease, which is its [`Entry::lease`](crate::Entry::lease) and works like any other. But once
    /// that lease has no key, a later call of this method revokes it.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let minute = std::time::Duration::from_secs(60);
    /// store.put_with_ttl("sessions/ada", "first", minute)?;
    /// store.put_with_ttl("sessions/ada", "second", minute)?;
    /// assert_eq!(store.leases()?.len(), 1);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Revision> {
        let key = key.as_ref();
        let ttl_seconds = to_seconds(ttl)?;
        let member = &self.shared.member;
        loop {
            let lease = member.next_key_lease();
            let put = ValidRequest::single(Operation::Put { key, value: value.as_ref(), lease })?;
            let in_flight = self.begin_write(Phase::Direct)?;
            let result = member.put_with_ttl(key, put.encoded(), lease, ttl_seconds);
            drop(in_flight);

            // The put has waited for longer than the TTL, such as for memory.
            if matches!(result, Err(local::Error::LeaseNotFound)) {
                continue;
            }
            let revision = result.map_err(Error::from_member)?.revision();
            self.after_write(revision, put.size_bytes());
            return Ok(revision);
        }
    }

    /// Like [`Store::put`], but the key stays attached to its lease, and so expires when it would have. A key that does
    /// not exist is created without a lease.
    pub fn put_keeping_lease(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision> {
        let key = key.as_ref();
        loop {
            let lease = self.lease_of(key)?;
            let mut batch = Batch::new();
            batch.push(Operation::Put { key, value: value.as_ref(), lease: lease.map_or(0, LeaseId::get) });
            if let Some(revision) = self.write_if([Condition::lease_or_none(key, lease)], &batch)? {
                return Ok(revision);
            }
        }
    }

    /// Creates a lease. Unless it is kept alive, it expires after `ttl`, and its keys are deleted at one revision.
    ///
    /// The TTL is rounded up to whole seconds, and to at least 2. It must not exceed 9 billion seconds. Leases are
    /// as durable as puts, and by default do not [age while the store is
    /// closed](crate::Options::age_leases_while_closed). Closing stores their exact remaining time. After a crash a
    /// lease may get back a fiftieth of its TTL, between 5 and 300 seconds, or the time since its last renewal.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// # let store = graven::Store::open(&dir)?;
    /// let lease = store.grant_lease(std::time::Duration::from_secs(600))?;
    /// store.put_with_lease("sessions/ada", "token", lease)?;
    /// store.keep_alive(lease)?;
    ///
    /// store.revoke_lease(lease)?;
    /// assert_eq!(store.get("sessions/ada")?, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn grant_lease(&self, ttl: Duration) -> Result<LeaseId> {
        let seconds = to_seconds(ttl)?;
        self.check_may_wait()?;
        let (id, _) = self.shared.member.grant_lease(seconds).map_err(Error::from_member)?;
        Ok(LeaseId::new(id).expect("the state machine grants no lease with the id 0"))
    }

    /// Like [`Store::put`], and attaches the key to a lease.
    pub fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision> {
        let put = Operation::Put { key: key.as_ref(), value: value.as_ref(), lease: lease.get() };
        Ok(self.write_one(put)?.revision())
    }

    /// Starts the time of a lease again, and returns its TTL. Fails with [`Error::LeaseNotFound`] if it is too late.
    pub fn keep_alive(&self, lease: LeaseId) -> Result<Duration> {
        // A renewal may have to write to the log.
        self.check_may_wait()?;
        self.shared.member.keep_alive(lease.get()).map(from_seconds).map_err(Error::from_member)
    }

    /// Ends a lease now, and deletes its keys. Returns the revision after that.
    pub fn revoke_lease(&self, lease: LeaseId) -> Result<Revision> {
        self.check_may_wait()?;
        let revision = self.shared.member.revoke_lease(lease.get()).map_err(Error::from_member)?;
        self.shared.compactor.after_deletion(&self.shared.member, revision);
        self.after_write(revision, 0);
        Ok(revision)
    }

    /// The time until a lease expires, rounded down to whole seconds.
    pub fn time_to_live(&self, lease: LeaseId) -> Result<Duration> {
        let time = self.shared.member.lease_time(lease.get()).map_err(Error::from_member)?;
        Ok(from_seconds(time.remaining_seconds))
    }

    /// The keys that are attached to a lease, in order.
    pub fn lease_keys(&self, lease: LeaseId) -> Result<Vec<Vec<u8>>> {
        let view = self.newest()?;
        let failed = |error| Error::from_read(&self.shared.member, error);
        let record =
            view.system_get(engine::SystemBucket::Lease, &lease.get().to_be_bytes()).map_err(failed)?;
        if record.is_none() {
            return Err(Error::LeaseNotFound);
        }
        let keys = view.lease_keys(lease.get()).map_err(failed)?;
        Ok(keys.into_iter().map(Vec::from).collect())
    }

    /// All leases, in the order of their ids.
    pub fn leases(&self) -> Result<Vec<LeaseId>> {
        let mut leases = Vec::new();
        let listed = self.newest()?.system_entries(engine::SystemBucket::Lease, |key, _| {
            if let Ok(id) = key.try_into() {
                leases.extend(LeaseId::new(i64::from_be_bytes(id)));
            }
            Ok(())
        });
        listed.map_err(|error| Error::from_read(&self.shared.member, error))?;
        leases.sort_unstable();
        Ok(leases)
    }

    fn lease_of(&self, key: &[u8]) -> Result<Option<LeaseId>> {
        let view = self.newest()?;
        let item = view.get(key, 0).map_err(|error| Error::from_read(&self.shared.member, error))?;
        Ok(item.and_then(|item| LeaseId::new(item.head.lease)))
    }
}

/// Rounds a TTL up, and checks its limit.
fn to_seconds(ttl: Duration) -> Result<i64> {
    let seconds = ttl.as_nanos().div_ceil(NANOS_PER_SECOND);
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    if seconds > MAX_TTL_SECONDS {
        let reason = format!("the TTL is {ttl:?}, and the limit is {MAX_TTL_SECONDS}s");
        return Err(Error::InvalidArgument { reason });
    }
    Ok(seconds)
}

/// The time of an overdue lease is negative, and becomes zero.
fn from_seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.try_into().unwrap_or(0))
}
