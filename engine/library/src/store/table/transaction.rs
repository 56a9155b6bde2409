//! A table within a transaction.

use std::borrow::Cow;

use super::codec::Codec;
use super::{AsKey, AsValue, Key, KeyPrefix, Table, TableIter, TableRange, Value, encode_range};
use crate::{LeaseId, Result, Transaction, TransactionIter, TransactionKeys, TransactionKeyspace};

/// A [`Table`] within a [`Transaction`]. Its methods are those of the transaction, with the table's types.
///
/// A value that cannot be encoded fails the whole transaction, as any failed write does. Bytes that cannot be decoded
/// fail only the read, so the transaction can replace them.
#[derive(Debug)]
pub struct TransactionTable<'t, K, V> {
    txn: &'t Transaction,
    keyspace: TransactionKeyspace<'t>,
    codec: &'t Codec<K, V>,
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
        TransactionTable { txn: self, keyspace: self.keyspace(&table.keyspace), codec: &table.codec }
    }
}

impl<K: Key, V: Value> TransactionTable<'_, K, V> {
    /// See [`Transaction::get`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = self.codec.encode_key(key);
        let Some(value) = self.keyspace.get(&key)? else { return Ok(None) };
        self.codec.decode_value(&key, &value).map(Some)
    }

    /// See [`Transaction::contains`].
    pub fn contains(&self, key: impl AsKey<K>) -> Result<bool> {
        self.keyspace.contains(self.codec.encode_key(key))
    }

    /// See [`Table::lease`].
    pub fn lease(&self, key: impl AsKey<K>) -> Result<Option<LeaseId>> {
        let entry = self.keyspace.entry(self.codec.encode_key(key))?;
        Ok(entry.and_then(|entry| entry.lease))
    }

    /// See [`Transaction::range`].
    pub fn range(&self, range: impl Into<TableRange<K>>) -> TableIter<TransactionIter<'_>, K, V> {
        let pairs = self.keyspace.range(encode_range(range));
        TableIter::new(pairs, self.codec, |codec, pair| {
            let (key, value) = pair?;
            codec.decode_pair(&key, &value)
        })
    }

    /// The keys and values of [`TableRange::prefix`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> TableIter<TransactionIter<'_>, K, V> {
        self.range(TableRange::prefix(prefix))
    }

    /// See [`Transaction::keys`].
    pub fn keys(&self, range: impl Into<TableRange<K>>) -> TableIter<TransactionKeys<'_>, K, V, K> {
        let keys = self.keyspace.keys(encode_range(range));
        TableIter::new(keys, self.codec, |codec, key| codec.decode_key(&key?))
    }

    /// See [`Transaction::count`]. It decodes nothing.
    pub fn count(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.count(encode_range(range))
    }

    /// See [`Transaction::put`].
    pub fn put(&mut self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<()> {
        let key = self.codec.encode_key(key);
        let value = self.encode_value(&key, &value)?;
        self.keyspace.put(key, value)
    }

    /// See [`Transaction::put_with_lease`].
    pub fn put_with_lease(
        &mut self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        lease: LeaseId,
    ) -> Result<()> {
        let key = self.codec.encode_key(key);
        let value = self.encode_value(&key, &value)?;
        self.keyspace.put_with_lease(key, value, lease)
    }

    /// See [`Transaction::put_keeping_lease`].
    pub fn put_keeping_lease(&mut self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<()> {
        let key = self.codec.encode_key(key);
        let value = self.encode_value(&key, &value)?;
        self.keyspace.put_keeping_lease(key, value)
    }

    /// See [`Transaction::delete`].
    pub fn delete(&mut self, key: impl AsKey<K>) -> Result<()> {
        self.keyspace.delete(self.codec.encode_key(key))
    }

    /// See [`Transaction::delete_range`].
    pub fn delete_range(&mut self, range: impl Into<TableRange<K>>) -> Result<()> {
        self.keyspace.delete_range(encode_range(range))
    }

    fn encode_value<'v>(&self, key: &[u8], value: &'v impl AsValue<V>) -> Result<Cow<'v, [u8]>> {
        self.txn.fail_on_error(self.codec.encode_value(key, value))
    }
}
