//! A table within a view.

use super::{AsKey, BorrowedValue, Key, KeyPrefix, Table, TableIter, TableRange, Value};
use crate::{Iter, Keys, LeaseId, OwnedIter, Result, View};

/// A [`Table`] within a [`View`]. Its methods are those of the table, at the view's revision and with the types of
/// that revision.
#[derive(Debug)]
pub struct ViewTable<'v, K, V> {
    view: &'v View,
    table: &'v Table<K, V>,
}

impl View {
    /// Reads a table at this view's revision. With a table of another store, every call fails with
    /// [`Error::WrongStore`](crate::Error::WrongStore).
    pub fn table<'v, K: Key, V: Value>(&'v self, table: &'v Table<K, V>) -> ViewTable<'v, K, V> {
        ViewTable { view: self, table }
    }
}

impl<K: Key, V: Value> ViewTable<'_, K, V> {
    /// See [`View::get`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<V>> {
        let prefix_bytes = self.check()?;
        let key = self.table.key(key);
        self.view
            .get(&key)?
            .map(|value| self.table.codec.decode_value(&key[prefix_bytes..], &value))
            .transpose()
    }

    /// See [`View::contains`].
    pub fn contains(&self, key: impl AsKey<K>) -> Result<bool> {
        self.check()?;
        self.view.contains(self.table.key(key))
    }

    /// See [`Table::lease`].
    pub fn lease(&self, key: impl AsKey<K>) -> Result<Option<LeaseId>> {
        self.check()?;
        Ok(self.view.head(&self.table.key(key))?.and_then(|head| LeaseId::new(head.lease)))
    }

    /// The keys and values of a range. See [`View::into_range`].
    pub fn range(&self, range: impl Into<TableRange<K>>) -> TableIter<OwnedIter, K, V> {
        self.table.decoded(self.entries(range))
    }

    /// The keys and values of [`TableRange::prefix`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> TableIter<OwnedIter, K, V> {
        self.range(TableRange::prefix(prefix))
    }

    /// See [`View::keys`].
    pub fn keys(&self, range: impl Into<TableRange<K>>) -> TableIter<Keys, K, V, K> {
        TableIter::new(Keys::new(self.entries(range)), &self.table.codec, |codec, key| {
            codec.decode_key(&key?)
        })
    }

    /// See [`View::count`]. It decodes nothing.
    pub fn count(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.check()?;
        self.view.count(self.table.key_range(range))
    }

    fn entries(&self, range: impl Into<TableRange<K>>) -> OwnedIter {
        self.view.clone().into_range(self.table.key_range(range)).without_prefix(self.check())
    }

    /// Fails for another store or other types. Returns the length of the table's prefix.
    #[inline]
    fn check(&self) -> Result<usize> {
        let prefix_bytes = self.table.keyspace.prefix_bytes_in(self.view.member())?;
        self.table.record.check(self.view)?;
        Ok(prefix_bytes)
    }
}

/// # Reads without a copy
impl<'v, K: Key, V: BorrowedValue> ViewTable<'v, K, V> {
    /// Like [`ViewTable::get`], but the value is borrowed from the view, unless it is stored compressed.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let names = store.table(graven::TableDefinition::<u64, String>::new("names"))?;
    /// names.put(1, "Ada")?;
    /// let view = store.view()?;
    /// assert_eq!(view.table(&names).get_borrowed(1)?.as_deref(), Some("Ada"));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn get_borrowed(&self, key: impl AsKey<K>) -> Result<Option<V::Borrowed<'v>>> {
        let prefix_bytes = self.check()?;
        let key = self.table.key(key);
        let Some(value) = self.view.get(&key)? else { return Ok(None) };
        self.table.codec.borrow_value(&key[prefix_bytes..], value.0).map(Some)
    }

    /// Like [`ViewTable::range`], but the values are borrowed from the view, unless they are stored compressed.
    pub fn range_borrowed(
        &self,
        range: impl Into<TableRange<K>>,
    ) -> TableIter<Iter<'v>, K, V, (K, V::Borrowed<'v>)> {
        let entries = self.view.range(self.table.key_range(range)).without_prefix(self.check());
        TableIter::new(entries, &self.table.codec, |codec, entry| {
            let entry = entry?;
            Ok((codec.decode_key(entry.key)?, codec.borrow_value(entry.key, entry.value.0)?))
        })
    }
}

impl<K, V> Clone for ViewTable<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for ViewTable<'_, K, V> {}
