//! A table within a load.

use std::time::Duration;

use super::{AsKey, AsValue, Key, Table, Value};
use crate::{Loader, Result};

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
        self.add(key, value, |loader, key, value| loader.put(key, value))
    }

    /// See [`Loader::put_with_ttl`].
    pub fn put_with_ttl(&mut self, key: impl AsKey<K>, value: impl AsValue<V>, ttl: Duration) -> Result<()> {
        self.add(key, value, |loader, key, value| loader.put_with_ttl(key, value, ttl))
    }

    /// Calls `put` with the store's key and the encoded value.
    fn add(
        &mut self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        put: impl FnOnce(&mut Loader, &[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let Table { keyspace, codec, record } = self.table;
        keyspace.check_store(&self.loader.store)?;
        let (key, value) = codec.encode_pair(key, &value)?;
        put(self.loader, &keyspace.key(&key), &value)?;
        // Only now, because the put may have written the earlier ones and removed their records from the loader.
        self.loader.records.add(record.as_ref());
        Ok(())
    }
}
