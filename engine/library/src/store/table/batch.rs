//! A table within a batch or a load.
//!
//! A batch or a deletion of checked tables has the condition that their records are as they were just read. So a write
//! that has waited for a migration fails, and of two first puts with different types only one succeeds.

use std::time::Duration;

use super::range::encode_range;
use super::{AsKey, AsValue, Key, Table, TableRange, Value};
use crate::member::{Request, Response};
use crate::operation::Operation;
use crate::type_record::{TypeRecord, TypeRecords};
use crate::{Batch, BatchKeyspace, Condition, LeaseId, Loader, Result, Revision, Store};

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

    /// For a write. The batch then depends on the record of a checked table.
    fn keyspace(&mut self) -> BatchKeyspace<'_> {
        self.batch.records.add(self.table.record.as_ref());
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

impl Store {
    /// [`Store::write_if`] for a batch with checked tables. It adds their missing records, unless it only deletes.
    pub(in crate::store) fn write_with_records(
        &self,
        conditions: &[Condition],
        batch: &Batch,
    ) -> Result<Option<Revision>> {
        let mut revisions = self.record_revisions(&batch.records)?;
        loop {
            let mut all_conditions = conditions.to_vec();
            let mut with_records = None;
            for (record, revision) in batch.records.0.iter().zip(&revisions) {
                all_conditions.push(Condition::mod_revision(&record.key, *revision));
                // A batch that empties the store deletes the record too.
                if batch.has_put && (*revision == 0 || batch.has_unbounded_delete) {
                    with_records.get_or_insert_with(|| batch.clone()).put(&record.key, &record.value);
                }
            }
            if let Some(revision) =
                self.write_batch(&all_conditions, with_records.as_ref().unwrap_or(batch))?
            {
                return Ok(Some(revision));
            }

            let expected = std::mem::replace(&mut revisions, self.record_revisions(&batch.records)?);
            if revisions == expected && !conditions.is_empty() {
                return Ok(None);
            }
        }
    }

    /// [`Store::write_one`] for a deletion in a checked table. It adds no record.
    pub(in crate::store) fn write_one_with_record(
        &self,
        deletion: Operation<'_>,
        record: &TypeRecord,
    ) -> Result<Response> {
        loop {
            let unchanged = Condition::mod_revision(&record.key, self.record_revision(record)?);
            let request = Request::single(deletion)?.if_true(&unchanged);
            let bytes = request.size_bytes();
            if let Some(response) = self.commit(request)? {
                self.after_operation(response.revision, deletion, bytes);
                return Ok(response);
            }
        }
    }

    /// Whether the store has all these records. Fails if it has other types for one.
    pub(in crate::store) fn has_records(&self, records: &TypeRecords) -> Result<bool> {
        Ok(self.record_revisions(records)?.iter().all(|revision| *revision > 0))
    }

    /// The mod revision of each record, or 0. Fails if a table has other types in the store, or earlier in the list.
    fn record_revisions(&self, TypeRecords(records): &TypeRecords) -> Result<Vec<Revision>> {
        let mut revisions = Vec::with_capacity(records.len());
        for (index, record) in records.iter().enumerate() {
            revisions.push(self.record_revision(record)?);
            let earlier = records[..index].iter().find(|other| other.key == record.key);
            record.is_stored(earlier.map(|other| &other.value[..]))?;
        }
        Ok(revisions)
    }

    /// The mod revision of a record, or 0. Fails if the table has other types in the store.
    pub(super) fn record_revision(&self, record: &TypeRecord) -> Result<Revision> {
        let view = self.view()?;
        let entry = view.entry(&record.key)?;
        record.is_stored(entry.map(|entry| entry.value))?;
        Ok(entry.map_or(0, |entry| entry.mod_revision))
    }
}
