//! The store's methods for leases.

use std::time::Duration;

use state::lease::MAX_TTL_SECONDS;

use super::Store;
use crate::operation::Operation;
use crate::{Error, LeaseId, Result, Revision};

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// # Leases
impl Store {
    /// Creates a lease. Unless it is kept alive, it expires after `ttl`, and its keys are deleted at one revision.
    ///
    /// The TTL is rounded up to whole seconds, and to at least 2. It must not exceed 9 billion seconds. Leases are
    /// durable, and do not age while the store is closed. Closing stores their remaining time, rounded up to whole
    /// seconds. After a crash a lease may get back a fiftieth of its TTL, between 5 and 300 seconds.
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
        let seconds = ttl.as_nanos().div_ceil(NANOS_PER_SECOND);
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
        if seconds > MAX_TTL_SECONDS {
            let reason = format!("the TTL is {ttl:?}, and the limit is {MAX_TTL_SECONDS}s");
            return Err(Error::InvalidArgument { reason });
        }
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
        self.shared.member.check().map_err(Error::from_member)?;
        let mut leases: Vec<_> = self.shared.member.leases().into_iter().filter_map(LeaseId::new).collect();
        leases.sort_unstable();
        Ok(leases)
    }
}

/// The time of an overdue lease is negative, and becomes zero.
fn from_seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.try_into().unwrap_or(0))
}
