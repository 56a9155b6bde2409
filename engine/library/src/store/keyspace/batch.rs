//! A keyspace within a batch.

use std::time::Duration;

use super::Keyspace;
use crate::{Batch, KeyRange, LeaseId};

/// A [`Keyspace`] within a [`Batch`]. Its methods are those of the batch, with the keyspace's keys.
#[derive(Debug)]
#[non_exhaustive]
pub struct BatchKeyspace<'b> {
    batch: &'b mut Batch,
    keyspace: &'b Keyspace,
}

impl Batch {
    /// Adds writes of a keyspace to this batch. A store in another directory than the keyspace's then rejects the batch
    /// with [`Error::WrongStore`](crate::Error::WrongStore).
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let users = store.keyspace("users")?;
    /// let emails = store.keyspace("emails")?;
    /// let mut batch = graven::Batch::new();
    /// batch.keyspace(&users).put("ada", "Ada");
    /// batch.keyspace(&emails).delete("a@example.org").put("ada@example.org", "ada");
    /// store.write(&batch)?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn keyspace<'b>(&'b mut self, keyspace: &'b Keyspace) -> BatchKeyspace<'b> {
        self.add_store(keyspace.store.path(), keyspace.name());
        BatchKeyspace { batch: self, keyspace }
    }
}

impl BatchKeyspace<'_> {
    /// See [`Batch::put`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.batch.put(self.keyspace.key(key), value);
        self
    }

    /// See [`Batch::put_with_lease`].
    pub fn put_with_lease(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> &mut Self {
        self.batch.put_with_lease(self.keyspace.key(key), value, lease);
        self
    }

    /// See [`Batch::put_with_ttl`].
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> &mut Self {
        self.batch.put_with_ttl(self.keyspace.key(key), value, ttl);
        self
    }

    /// See [`Batch::delete`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.batch.delete(self.keyspace.key(key));
        self
    }

    /// See [`Batch::delete_range`].
    pub fn delete_range(&mut self, range: impl Into<KeyRange>) -> &mut Self {
        self.batch.delete_range(self.keyspace.key_range(range));
        self
    }
}
