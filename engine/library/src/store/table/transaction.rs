//! A table within a transaction.

use std::borrow::Cow;
use std::time::Duration;

use super::range::encode_range;
use super::{AsKey, AsValue, Key, KeyPrefix, Table, TableIter, TableRange, Value};
use crate::{LeaseId, Result, Transaction, TransactionIter, TransactionKeys, TransactionKeyspace};

/// A [`Table`] within a [`Transaction`]. Its methods are those of the transaction, with the table's types.
///
/// A value that cannot be encoded fails the whole transaction, as any failed write does. Bytes that cannot be decoded
/// fail only the read, so the transaction can replace them. Its iterators borrow only the transaction and the
/// [`Table`], so a function can return one.
#[derive(Debug)]
pub struct TransactionTable<'t, K, V> {
    txn: &'t Transaction,
    keyspace: TransactionKeyspace<'t>,
    table: &'t Table<K, V>,
}

impl Transaction {
    /// Reads and writes a table as a part of this transaction. Several can be in use at the same time. With a table of
    /// another store, every call fails with [`Error::WrongStore`](crate::Error::WrongStore).
    ///
    /// ```
    /// use graven::TableDefinition;
    ///
    /// const AGES: TableDefinition<String, u8> = TableDefinition::new("ages");
    /// const BY_AGE: TableDefinition<(u8, String), ()> = TableDefinition::new("by-age");
    /// # let store = graven::Store::temporary()?;
    /// let ages = store.table(AGES)?;
    /// let by_age = store.table(BY_AGE)?;
    /// ages.put("ada", 36)?;
    ///
    /// store.transaction(|txn| {
    ///     for user in txn.table(&ages).range(..) {
    ///         let (name, age) = user?;
    ///         txn.table(&by_age).put((age, name), ())?;
    ///     }
    ///     Ok::<_, graven::Error>(())
    /// })?;
    /// assert_eq!(by_age.count((30,)..(40,))?, 1);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn table<'t, K: Key, V: Value>(&'t self, table: &'t Table<K, V>) -> TransactionTable<'t, K, V> {
        TransactionTable { txn: self, keyspace: self.keyspace(&table.keyspace), table }
    }
}

impl<'t, K: Key, V: Value> TransactionTable<'t, K, V> {
    /// See [`Transaction::range`].
    pub fn range(&self, range: impl Into<TableRange<K>>) -> TableIter<TransactionIter<'t>, K, V> {
        let entries = self.entries(range);
        TableIter::new(entries, &self.table.codec, |codec, pair| {
            let (key, value) = pair?;
            codec.decode_pair(&key, &value)
        })
    }

    /// The keys and values of [`TableRange::prefix`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> TableIter<TransactionIter<'t>, K, V> {
        self.range(TableRange::prefix(prefix))
    }

    /// See [`Transaction::keys`].
    pub fn keys(&self, range: impl Into<TableRange<K>>) -> TableIter<TransactionKeys<'t>, K, V, K> {
        let keys = TransactionKeys::new(self.entries(range));
        TableIter::new(keys, &self.table.codec, |codec, key| codec.decode_key(&key?))
    }

    fn entries(&self, range: impl Into<TableRange<K>>) -> TransactionIter<'t> {
        let prefix_bytes = self.check_read().map(|()| self.table.codec.prefix.len());
        self.txn.range(self.table.key_range(range)).without_prefix(prefix_bytes)
    }
}

impl<K: Key, V: Value> TransactionTable<'_, K, V> {
    /// See [`Transaction::get`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<V>> {
        self.check_read()?;
        let key = self.table.codec.encode_key(key);
        let Some(value) = self.keyspace.get(&key)? else { return Ok(None) };
        self.table.codec.decode_value(&key, &value).map(Some)
    }

    /// See [`Transaction::contains`].
    pub fn contains(&self, key: impl AsKey<K>) -> Result<bool> {
        self.check_read()?;
        self.keyspace.contains(self.table.codec.encode_key(key))
    }

    /// See [`Table::lease`].
    pub fn lease(&self, key: impl AsKey<K>) -> Result<Option<LeaseId>> {
        self.check_read()?;
        let entry = self.keyspace.entry(self.table.codec.encode_key(key))?;
        Ok(entry.and_then(|entry| entry.lease))
    }

    /// See [`Transaction::count`]. It decodes nothing.
    pub fn count(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.check_read()?;
        self.keyspace.count(encode_range(range))
    }

    /// See [`Transaction::put`].
    pub fn put(&mut self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<()> {
        let (key, value) = self.prepare_put(key, &value)?;
        self.keyspace.put(key, value)
    }

    /// See [`Transaction::put_with_lease`].
    pub fn put_with_lease(
        &mut self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        lease: LeaseId,
    ) -> Result<()> {
        let (key, value) = self.prepare_put(key, &value)?;
        self.keyspace.put_with_lease(key, value, lease)
    }

    /// See [`Transaction::put_with_ttl`].
    pub fn put_with_ttl(&mut self, key: impl AsKey<K>, value: impl AsValue<V>, ttl: Duration) -> Result<()> {
        let lease = self.txn.fail_on_error(LeaseId::provisional(ttl))?;
        self.put_with_lease(key, value, lease)
    }

    /// See [`Transaction::put_keeping_lease`].
    pub fn put_keeping_lease(&mut self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<()> {
        let (key, value) = self.prepare_put(key, &value)?;
        self.keyspace.put_keeping_lease(key, value)
    }

    /// See [`Transaction::delete`].
    pub fn delete(&mut self, key: impl AsKey<K>) -> Result<()> {
        self.prepare_deletion()?;
        self.keyspace.delete(self.table.codec.encode_key(key))
    }

    /// See [`Transaction::delete_range`].
    pub fn delete_range(&mut self, range: impl Into<TableRange<K>>) -> Result<()> {
        self.prepare_deletion()?;
        self.keyspace.delete_range(encode_range(range))
    }

    /// Records this table's types in place of any others, and leaves its entries as they are. That suits a type that has
    /// only a new name, and integer keys of another width. [`Store::migrate`](crate::Store::migrate) converts
    /// the entries.
    ///
    /// ```
    /// use graven::{Table, TableDefinition};
    ///
    /// # let store = graven::Store::temporary()?;
    /// store.table(TableDefinition::<u32, String>::new("names"))?.put(7, "Ada")?;
    /// let names = Table::<u64, String>::new(store.keyspace("names")?);
    /// store.transaction(|txn| txn.table(&names).record_types())?;
    /// assert_eq!(names.get(7)?.unwrap(), "Ada");
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn record_types(&mut self) -> Result<()> {
        let record = &self.table.record;
        let stored = self.txn.fail_on_error(self.txn.get(&record.key))?.unwrap_or_default();
        self.replace_record(Some(&record.replacing(&stored)))
    }

    /// Removes the record of the table's types, whichever they are. With `delete_range(..)` nothing remains of the
    /// table.
    pub fn forget_types(&mut self) -> Result<()> {
        self.replace_record(None)
    }

    fn replace_record(&self, value: Option<&[u8]>) -> Result<()> {
        self.txn.fail_on_error(self.check_store())?;
        self.txn.replace_record(&self.table.record.key, value)
    }

    /// Every put calls this. It encodes the key and the value, and records the table's types.
    fn prepare_put<'v>(
        &self,
        key: impl AsKey<K>,
        value: &'v impl AsValue<V>,
    ) -> Result<(Vec<u8>, Cow<'v, [u8]>)> {
        let pair = self.txn.fail_on_error(self.table.codec.encode_pair(key, value))?;
        let recorded = self.check_store().and_then(|()| self.txn.before_table_put(&self.table.record));
        self.txn.fail_on_error(recorded.map(|()| pair))
    }

    fn prepare_deletion(&self) -> Result<()> {
        self.txn.fail_on_error(
            self.check_store().and_then(|()| self.txn.before_table_deletion(&self.table.record)),
        )
    }

    fn check_read(&self) -> Result<()> {
        self.check_store()?;
        self.txn.check_types(&self.table.record)
    }

    fn check_store(&self) -> Result<()> {
        self.table.keyspace.check_store(self.txn.store())
    }
}
