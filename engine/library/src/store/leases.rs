//! The store's methods for leases.

use std::sync::Arc;
use std::time::Duration;

use super::Store;
use crate::lease::rounded_ttl;
use crate::operation::Operation;
use crate::type_record::TypeRecord;
use crate::{Batch, Condition, Error, LeaseId, Result, Revision, View};

/// # Leases
impl Store {
    /// Sets a key that expires after `ttl`, with one sync. Returns the new revision. The TTL is rounded and limited as
    /// by [`Store::grant_lease`], and the other errors are those of [`Store::put`].
    ///
    /// After its deadline no new read of the current state finds the key. It is deleted in the background, and watchers
    /// then get that event.
    ///
    /// The key gets a new lease, which is its [`Entry::lease`](crate::Entry::lease) and works like any other. But that
    /// lease ends when it has no key. The keys that one batch or transaction puts with the same TTL share their lease.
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
        self.put_with_lease(key, value, LeaseId::provisional(ttl)?)
    }

    /// Like [`Store::put`], but the key stays attached to its lease, and so expires when it would have. A key that does
    /// not exist is created without a lease.
    pub fn put_keeping_lease(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision> {
        self.write_keeping_lease(key.as_ref(), value.as_ref(), None)
    }

    /// For a key of a table, `table` is its record.
    pub(super) fn write_keeping_lease(
        &self,
        key: &[u8],
        value: &[u8],
        table: Option<&Arc<TypeRecord>>,
    ) -> Result<Revision> {
        loop {
            let lease = self.view()?.head(key)?.and_then(|head| LeaseId::new(head.lease));
            let mut batch = Batch::new();
            table.inspect(|record| batch.records.add(record));
            batch.add(Operation::Put { key, value, lease: lease.map_or(0, LeaseId::get) });
            if let Some(revision) = self.write_if([Condition::lease_or_none(key, lease)], &batch)? {
                return Ok(revision);
            }
        }
    }

    /// Creates a lease. Unless it is kept alive, it expires after `ttl`, and its keys are deleted at one revision.
    ///
    /// The TTL is rounded up to milliseconds, and must not exceed 9 billion seconds. Leases are as durable as puts.
    /// Their time also passes while the store is closed, in a read-only store, and in a snapshot.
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
        let ttl = rounded_ttl(ttl)?;
        self.check_may_wait()?;
        self.member.check()?;
        let id = self.member.grant_lease(ttl)?;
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
        Ok(self.write_one(put)?.revision)
    }

    /// Starts the time of a lease again, and returns its TTL. Fails with [`Error::LeaseNotFound`] if it is too late.
    ///
    /// The TTL counts from the call, which costs as much as a put. The lease does not expire while the call waits for
    /// other writes, and is renewed once more if that has taken half of its TTL.
    pub fn keep_alive(&self, lease: LeaseId) -> Result<Duration> {
        self.check_may_change(lease)?;
        self.member.keep_alive(lease.get())
    }

    /// Ends a lease now, and deletes its keys. Returns the revision after that.
    pub fn revoke_lease(&self, lease: LeaseId) -> Result<Revision> {
        self.check_may_change(lease)?;
        let revision = self.member.revoke_lease(lease.get())?;
        self.member.compactor.after_deletion(revision);
        self.member.compactor.after_write(revision, 0);
        Ok(revision)
    }

    /// The time until a lease expires, rounded down to milliseconds.
    pub fn time_to_live(&self, lease: LeaseId) -> Result<Duration> {
        // A read-only store reads the database for the time, so the directory must stay locked.
        let _view = self.view_with(lease)?;
        self.member.time_left(lease.get())
    }

    /// The keys that are attached to a lease, in order.
    pub fn lease_keys(&self, lease: LeaseId) -> Result<Vec<Vec<u8>>> {
        let view = self.view_with(lease)?;
        let keys = view.contents().lease_keys(lease.get()).map_err(|error| view.read_failed(error))?;
        Ok(keys.into_iter().map(Vec::from).collect())
    }

    /// All leases that have not expired, in the order of their ids.
    pub fn leases(&self) -> Result<Vec<LeaseId>> {
        let view = self.view()?;
        let mut stored = Vec::new();
        let listed = view.stored().system_entries(engine::SystemBucket::Lease, |key, _| {
            if let Ok(id) = key.try_into() {
                stored.extend(LeaseId::new(i64::from_be_bytes(id)));
            }
            Ok(())
        });
        listed.map_err(|error| view.read_failed(error))?;

        let mut leases = Vec::new();
        for lease in stored {
            if view.has_lease(lease)? {
                leases.push(lease);
            }
        }
        leases.sort_unstable();
        Ok(leases)
    }

    /// The current view. Fails unless it has the lease.
    fn view_with(&self, lease: LeaseId) -> Result<View> {
        let view = self.view()?;
        if view.has_lease(lease)? { Ok(view) } else { Err(Error::LeaseNotFound) }
    }

    fn check_may_change(&self, lease: LeaseId) -> Result<()> {
        self.check_may_wait()?;
        self.member.check_writable()?;
        self.view_with(lease).map(drop)
    }
}
