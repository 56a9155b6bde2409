//! A table within a view.

use super::range::encode_range;
use super::{AsKey, BorrowedValue, Codec, Key, KeyPrefix, Table, TableIter, TableRange, Value};
use crate::{Iter, Keys, LeaseId, Result, View, ViewKeyspace};

/// A [`Table`] within a [`View`]. Its methods are those of the table, at the view's revision.
#[derive(Debug)]
pub struct ViewTable<'v, K, V> {
    keyspace: ViewKeyspace<'v>,
    codec: &'v Codec<K, V>,
}

impl View {
    /// Reads a table at this view's revision. With a table of another store, every call fails with
    /// [`Error::WrongStore`](crate::Error::WrongStore).
    pub fn table<'v, K: Key, V: Value>(&'v self, table: &'v Table<K, V>) -> ViewTable<'v, K, V> {
        ViewTable { keyspace: self.keyspace(&table.keyspace), codec: &table.codec }
    }
}

impl<'v, K: Key, V: Value> ViewTable<'v, K, V> {
    /// See [`View::get`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = self.codec.encode_key(key);
        let Some(value) = self.keyspace.get(&key)? else { return Ok(None) };
        self.codec.decode_value(&key, value).map(Some)
    }

    /// See [`View::contains`].
    pub fn contains(&self, key: impl AsKey<K>) -> Result<bool> {
        self.keyspace.contains(self.codec.encode_key(key))
    }

    /// See [`Table::lease`].
    pub fn lease(&self, key: impl AsKey<K>) -> Result<Option<LeaseId>> {
        let entry = self.keyspace.entry(self.codec.encode_key(key))?;
        Ok(entry.and_then(|entry| entry.lease))
    }

    /// The keys and values of a range. See [`View::range`].
    pub fn range(&self, range: impl Into<TableRange<K>>) -> TableIter<Iter<'v>, K, V> {
        let entries = self.keyspace.range(encode_range(range));
        TableIter::new(entries, self.codec, |codec, entry| {
            let entry = entry?;
            codec.decode_pair(entry.key, entry.value)
        })
    }

    /// The keys and values of [`TableRange::prefix`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> TableIter<Iter<'v>, K, V> {
        self.range(TableRange::prefix(prefix))
    }

    /// See [`View::keys`].
    pub fn keys(&self, range: impl Into<TableRange<K>>) -> TableIter<Keys, K, V, K> {
        let keys = self.keyspace.keys(encode_range(range));
        TableIter::new(keys, self.codec, |codec, key| codec.decode_key(&key?))
    }

    /// See [`View::count`]. It decodes nothing.
    pub fn count(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.count(encode_range(range))
    }
}

/// # Reads without a copy
impl<'v, K: Key, V: BorrowedValue> ViewTable<'v, K, V> {
    /// Like [`ViewTable::get`], but the value is borrowed from the view.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let names = store.table(graven::TableDefinition::<u64, String>::new("names"))?;
    /// names.put(1, "Ada")?;
    /// let view = store.view()?;
    /// assert_eq!(view.table(&names).get_borrowed(1)?, Some("Ada"));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn get_borrowed(&self, key: impl AsKey<K>) -> Result<Option<V::Borrowed<'v>>> {
        let key = self.codec.encode_key(key);
        let Some(value) = self.keyspace.get(&key)? else { return Ok(None) };
        self.codec.borrow_value(&key, value).map(Some)
    }

    /// Like [`ViewTable::range`], but the values are borrowed from the view.
    pub fn range_borrowed(
        &self,
        range: impl Into<TableRange<K>>,
    ) -> TableIter<Iter<'v>, K, V, (K, V::Borrowed<'v>)> {
        let entries = self.keyspace.range(encode_range(range));
        TableIter::new(entries, self.codec, |codec, entry| {
            let entry = entry?;
            Ok((codec.decode_key(entry.key)?, codec.borrow_value(entry.key, entry.value)?))
        })
    }
}

impl<K, V> Clone for ViewTable<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for ViewTable<'_, K, V> {}
