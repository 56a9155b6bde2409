//! A table within a batch or a load.

use std::time::Duration;

use super::range::encode_range;
use super::{AsKey, AsValue, Key, Table, TableRange, Value};
use crate::{Batch, BatchKeyspace, LeaseId, Loader, Result};

/// A [`Table`] within a [`Batch`]. Its methods are those of the batch, with the table's types. One that fails adds
/// nothing.
#[derive(Debug)]
pub struct BatchTable<'b, K, V> {
    batch: &'b mut Batch,
    table: &'b Table<K, V>,
}

impl Batch {
    /// Adds writes of a table to this batch. A store in another directory than the table's then rejects the batch with
    /// [`Error::WrongStore`](crate::Error::WrongStore).
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let ages = store.table(graven::TableDefinition::<String, u8>::new("ages"))?;
    /// let mut batch = graven::Batch::new();
    /// batch.table(&ages).put("ada", 36)?.delete("bob");
    /// store.write(&batch)?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn table<'b, K: Key, V: Value>(&'b mut self, table: &'b Table<K, V>) -> BatchTable<'b, K, V> {
        BatchTable { batch: self, table }
    }
}

impl<K: Key, V: Value> BatchTable<'_, K, V> {
    /// See [`Batch::put`]. Fails if the value cannot be encoded.
    pub fn put(&mut self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<&mut Self> {
        let (key, value) = self.table.codec.encode_pair(key, &value)?;
        self.keyspace().put(key, value);
        Ok(self)
    }

    /// See [`Batch::put_with_lease`]. Fails if the value cannot be encoded.
    pub fn put_with_lease(
        &mut self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        lease: LeaseId,
    ) -> Result<&mut Self> {
        let (key, value) = self.table.codec.encode_pair(key, &value)?;
        self.keyspace().put_with_lease(key, value, lease);
        Ok(self)
    }

    /// See [`Batch::put_with_ttl`]. Fails if the value cannot be encoded, or the TTL is too long.
    pub fn put_with_ttl(
        &mut self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        ttl: Duration,
    ) -> Result<&mut Self> {
        self.put_with_lease(key, value, LeaseId::provisional(ttl)?)
    }

    /// See [`Batch::delete`].
    pub fn delete(&mut self, key: impl AsKey<K>) -> &mut Self {
        let key = self.table.codec.encode_key(key);
        self.keyspace().delete(key);
        self
    }

    /// See [`Batch::delete_range`]. Fails if a bound has a NaN.
    pub fn delete_range(&mut self, range: impl Into<TableRange<K>>) -> Result<&mut Self> {
        let range = encode_range(range).validated()?;
        self.keyspace().delete_range(range);
        Ok(self)
    }

    /// For a write. The batch then depends on the table's record.
    fn keyspace(&mut self) -> BatchKeyspace<'_> {
        self.batch.records.add(&self.table.record);
        self.batch.keyspace(&self.table.keyspace)
    }
}

/// A [`Table`] within a [`Loader`]. Its methods are those of the loader, with the table's types.
#[derive(Debug)]
pub struct LoaderTable<'l, K, V> {
    loader: &'l mut Loader,
    table: &'l Table<K, V>,
}

impl Loader {
    /// Adds puts of a table to this load. With a table of another store, every call fails with
    /// [`Error::WrongStore`](crate::Error::WrongStore).
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let squares = store.table(graven::TableDefinition::<u64, u64>::new("squares"))?;
    /// let mut loader = store.loader();
    /// for number in 0..1000 {
    ///     loader.table(&squares).put(number, number * number)?;
    /// }
    /// loader.finish()?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn table<'l, K: Key, V: Value>(&'l mut self, table: &'l Table<K, V>) -> LoaderTable<'l, K, V> {
        LoaderTable { loader: self, table }
    }
}

impl<K: Key, V: Value> LoaderTable<'_, K, V> {
    /// See [`Loader::put`].
    pub fn put(&mut self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<()> {
        self.add(key, value, 0)
    }

    /// See [`Loader::put_with_ttl`].
    pub fn put_with_ttl(&mut self, key: impl AsKey<K>, value: impl AsValue<V>, ttl: Duration) -> Result<()> {
        self.add(key, value, LeaseId::provisional(ttl)?.get())
    }

    /// `lease` is 0 for none.
    fn add(&mut self, key: impl AsKey<K>, value: impl AsValue<V>, lease: i64) -> Result<()> {
        let Table { keyspace, codec, record } = self.table;
        keyspace.check_store(&self.loader.store)?;
        let (key, value) = codec.encode_pair(key, &value)?;
        self.loader.add((&keyspace.key(&key), &value, lease), Some(record))
    }
}
