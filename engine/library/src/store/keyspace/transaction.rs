//! A keyspace within a transaction.

use std::time::Duration;

use super::Keyspace;
use crate::{KeyRange, LeaseId, Result, Transaction, TransactionEntry, TransactionIter, TransactionKeys};

/// A [`Keyspace`] within a [`Transaction`]. Its methods are those of the transaction, with the keyspace's keys.
#[derive(Debug)]
pub struct TransactionKeyspace<'t> {
    txn: &'t Transaction,
    keyspace: &'t Keyspace,
}

impl Transaction {
    /// Reads and writes a keyspace as a part of this transaction. Several can be in use at the same time. With a keyspace
    /// of another store, every call fails with [`Error::WrongStore`](crate::Error::WrongStore).
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let users = store.keyspace("users")?;
    /// let emails = store.keyspace("emails")?;
    /// store.transaction(|txn| {
    ///     let users = txn.keyspace(&users);
    ///     let mut emails = txn.keyspace(&emails);
    ///     for user in users.range(..) {
    ///         let (name, email) = user?;
    ///         emails.put(email, name)?;
    ///     }
    ///     Ok::<_, graven::Error>(())
    /// })?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn keyspace<'t>(&'t self, keyspace: &'t Keyspace) -> TransactionKeyspace<'t> {
        TransactionKeyspace { txn: self, keyspace }
    }
}

impl<'t> TransactionKeyspace<'t> {
    /// See [`Transaction::range`].
    pub fn range(&self, range: impl Into<KeyRange>) -> TransactionIter<'t> {
        self.txn.range(self.keyspace.key_range(range)).without_prefix(self.prefix_bytes())
    }

    /// See [`Transaction::prefix`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> TransactionIter<'t> {
        self.range(KeyRange::prefix(prefix))
    }

    /// See [`Transaction::keys`].
    pub fn keys(&self, range: impl Into<KeyRange>) -> TransactionKeys<'t> {
        TransactionKeys::new(self.range(range))
    }
}

impl TransactionKeyspace<'_> {
    /// See [`Transaction::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.prefix_bytes()?;
        self.txn.get(self.keyspace.key(key))
    }

    /// See [`Transaction::contains`].
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.prefix_bytes()?;
        self.txn.contains(self.keyspace.key(key))
    }

    /// See [`Transaction::count`].
    pub fn count(&self, range: impl Into<KeyRange>) -> Result<u64> {
        self.prefix_bytes()?;
        self.txn.count(self.keyspace.key_range(range))
    }

    /// See [`Transaction::put`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write_key(key.as_ref(), Some(value.as_ref()), None)
    }

    /// See [`Transaction::put_with_lease`].
    pub fn put_with_lease(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<()> {
        self.write_key(key.as_ref(), Some(value.as_ref()), Some(lease))
    }

    /// See [`Transaction::put_with_ttl`].
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<()> {
        let lease = self.txn.fail_on_error(LeaseId::provisional(ttl))?;
        self.put_with_lease(key, value, lease)
    }

    /// See [`Transaction::entry`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<TransactionEntry>> {
        self.prefix_bytes()?;
        self.txn.entry(self.keyspace.key(key))
    }

    /// See [`Transaction::put_keeping_lease`].
    pub fn put_keeping_lease(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.txn.fail_on_error(self.prefix_bytes())?;
        self.txn.write_keeping_lease(&self.keyspace.key(key), value.as_ref())
    }

    /// See [`Transaction::delete`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write_key(key.as_ref(), None, None)
    }

    /// See [`Transaction::delete_range`].
    pub fn delete_range(&mut self, range: impl Into<KeyRange>) -> Result<()> {
        self.txn.fail_on_error(self.prefix_bytes())?;
        self.txn.write_deleted_range(self.keyspace.key_range(range))
    }

    fn write_key(&self, key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>) -> Result<()> {
        self.txn.fail_on_error(self.prefix_bytes())?;
        self.txn.write_key(&self.keyspace.key(key), value, lease)
    }

    fn prefix_bytes(&self) -> Result<usize> {
        self.keyspace.prefix_bytes_in(&self.txn.store().member.shared)
    }
}
