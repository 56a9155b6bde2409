//! Puts with a TTL within a transaction, and reading and keeping the lease of a key.
//!
//! The lease is a part of what was read. If it ends before the commit, the key is gone, and that is a conflict.

use std::time::Duration;

use super::{State, Transaction};
use crate::{LeaseId, Result};

/// A key's value and lease, as a [`Transaction`] sees them. It has no revisions, because the transaction's own writes
/// get theirs only at the commit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionEntry {
    /// The value.
    pub value: Vec<u8>,
    /// The lease whose end deletes the key. After [`Transaction::put_with_ttl`] it is provisional until the commit: a
    /// put with it gets the same TTL, and other calls do not find it.
    pub lease: Option<LeaseId>,
}

impl Transaction {
    /// Sets a key that expires, as [`Store::put_with_ttl`](crate::Store::put_with_ttl) does. The TTL begins with the
    /// commit, and a transaction that does not commit leaves no lease.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let hour = std::time::Duration::from_secs(3600);
    /// store.transaction(|txn| {
    ///     txn.put_with_ttl("sessions/7", "ada", hour)?;
    ///     txn.put("last-login/ada", "today")
    /// })?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<()> {
        let lease = self.fail_on_error(LeaseId::provisional(ttl))?;
        self.put_with_lease(key, value, lease)
    }

    /// Like [`Transaction::get`], with the key's lease.
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<TransactionEntry>> {
        let key = key.as_ref();
        let Some(value) = self.get(key)? else { return Ok(None) };
        let lease = self.read_lease(&mut *self.state_for_read()?, key)?;
        Ok(Some(TransactionEntry { value, lease }))
    }

    /// Sets a key, which stays attached to its lease and so expires when it would have. A key that does not exist is
    /// created without a lease.
    ///
    /// This reads the key. So if its lease ends first, [`Transaction::commit`] fails with
    /// [`Error::Conflict`](crate::Error::Conflict), and the closure of [`Store::transaction`](crate::Store::transaction)
    /// runs again.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// store.put_with_ttl("requests", [1], std::time::Duration::from_secs(60))?;
    /// store.transaction(|txn| match txn.get("requests")? {
    ///     Some(count) => txn.put_keeping_lease("requests", [count[0] + 1]),
    ///     None => Ok(()),
    /// })?;
    /// assert!(store.view()?.entry("requests")?.unwrap().lease.is_some());
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn put_keeping_lease(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write_keeping_lease(key.as_ref(), value.as_ref())
    }

    pub(in crate::store) fn write_keeping_lease(&self, key: &[u8], value: &[u8]) -> Result<()> {
        let lease = self.read_lease(&mut *self.state_for_read()?, key);
        let lease = self.fail_on_error(lease)?;
        self.write_key(key, Some(value), lease)
    }

    /// The lease of a key, without its value. `None` also if the key does not exist.
    fn read_lease(&self, state: &mut State, key: &[u8]) -> Result<Option<LeaseId>> {
        if let Some(own) = state.own_write(key)? {
            return Ok(own.lease);
        }

        let lease = match self.pending.as_ref().and_then(|pending| pending.get(key)) {
            Some(pending) => pending.lease,
            None => {
                let lease = self.view().head(key)?.and_then(|head| LeaseId::new(head.lease));
                state.reads.add_lease(key, lease);
                lease
            }
        };
        state.reads.add_key(key);
        state.reads.add_lease_of_key(key, lease);
        Ok(lease)
    }
}
