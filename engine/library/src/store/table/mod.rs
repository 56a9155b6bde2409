//! Tables: keyspaces with types for their keys and values.
//!
//! A table only encodes its arguments, calls its keyspace, and decodes the result. So it promises what the keyspace
//! promises, also after a crash. The key `("mail", 7)` of the table `jobs` is this ordinary key:
//!
//! ```text
//!   j o b s /   02 m a i l 00   15 07
//!   keyspace    a string        an integer of one byte
//! ```
//!
//! `tuple.rs` has that encoding, and `key.rs` maps Rust's types to it. Any writer can put other bytes into the keyspace.
//! They are no corruption of the store, so they fail only the call that reads them. A table also records its types
//! (`crate::type_record`), and each read and write checks that record (`records.rs`).

mod batch;
mod inspect;
#[cfg(feature = "serde")]
mod json;
mod key;
mod migrate;
mod range;
mod records;
mod text;
mod transaction;
mod tuple;
mod value;
mod view;
mod watch;

use std::any::type_name;
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use super::{Keyspace, Store};
use crate::operation::Operation;
use crate::type_record::TypeRecord;
use crate::{Error, KeyRange, Keys, LeaseId, OwnedIter, Result, Revision, View};
use range::encode_range;
use value::short_type_name;

pub use batch::{BatchTable, LoaderTable};
pub use inspect::{InspectedEntry, InspectedKeyspace};
#[cfg(feature = "serde")]
pub use json::Json;
pub use key::{AsKey, FromTuple, Key, KeyPrefix, Uuid};
pub use range::{TableIter, TableRange};
pub use transaction::TransactionTable;
pub use value::{AsValue, BorrowedValue, Value, ValueError};
pub use view::ViewTable;
pub use watch::{TableEvent, TableWatcher};

/// The name and the types of a [`Table`], for a `const`.
pub struct TableDefinition<K, V> {
    name: &'static str,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Key, V: Value> TableDefinition<K, V> {
    /// The name is that of the table's [`Keyspace`]. For a name that is known only at run time, use [`Table::new`].
    pub const fn new(name: &'static str) -> TableDefinition<K, V> {
        TableDefinition { name, types: PhantomData }
    }
}

impl<K, V> Clone for TableDefinition<K, V> {
    fn clone(&self) -> TableDefinition<K, V> {
        *self
    }
}

impl<K, V> Copy for TableDefinition<K, V> {}

impl<K, V> fmt::Debug for TableDefinition<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TableDefinition").field(&self.name).finish()
    }
}

/// A [`Keyspace`] whose keys have the type [`K`](Key), and whose values have the type [`V`](Value). Views,
/// transactions, batches and loaders have `table` too.
///
/// A table records the [names](Value::recorded_name) of its types with its first put, and keeps them when it is emptied.
/// From then on, each read and write with other types fails with [`Error::WrongType`], until [`Store::migrate`] changes
/// them. A read of bytes that do not decode fails with [`Error::Decode`], and the store stays usable.
/// The other errors are those of the store's methods.
///
/// ```
/// use graven::TableDefinition;
///
/// /// The tasks, by queue and priority.
/// const JOBS: TableDefinition<(String, i32), String> = TableDefinition::new("jobs");
/// # let store = graven::Store::temporary()?;
///
/// let jobs = store.table(JOBS)?;
/// jobs.put(("mail", 10), "send the newsletter")?;
/// jobs.put(("mail", -1), "reset a password")?;
/// jobs.put(("print", 0), "print the invoice")?;
///
/// assert_eq!(jobs.get(("print", 0))?.unwrap(), "print the invoice");
/// let ((_queue, priority), task) = jobs.prefix(("mail",))?.next().unwrap()?;
/// assert_eq!(priority, -1);
/// assert_eq!(task, "reset a password");
/// # Ok::<(), graven::Error>(())
/// ```
pub struct Table<K, V> {
    keyspace: Keyspace,
    codec: Codec<K, V>,
    record: Arc<TypeRecord>,
}

/// # Tables
impl Store {
    /// The table with this definition. It needs no creation, and like a clone it keeps the store open. Fails with
    /// [`Error::InvalidArgument`] if the name is empty or contains `/`, and with [`Error::WrongType`] if the table has
    /// recorded other types.
    ///
    /// A table of release 0.6.0 or earlier may have no record, and gets it with its first write. Until then this fails
    /// with [`Error::Decode`] if neither its first nor its last entry has these types.
    pub fn table<K: Key, V: Value>(&self, definition: TableDefinition<K, V>) -> Result<Table<K, V>> {
        let table = Table::unopened(self.keyspace(definition.name)?, None);
        table.check_opening()?;
        Ok(table)
    }
}

/// # Reads
impl<K: Key, V: Value> Table<K, V> {
    /// See [`Store::get`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = self.key(key);
        let Some(value) = self.keyspace.store().get_in(&key, Some(&self.record))? else { return Ok(None) };
        self.codec.decode_value(&key[self.codec.prefix.len()..], &value).map(Some)
    }

    /// See [`Store::contains`].
    pub fn contains(&self, key: impl AsKey<K>) -> Result<bool> {
        self.keyspace.store().contains_in(&self.key(key), Some(&self.record))
    }

    /// The lease of a key. `None` if it has none, or does not exist.
    pub fn lease(&self, key: impl AsKey<K>) -> Result<Option<LeaseId>> {
        self.view()?.table(self).lease(key)
    }

    /// The keys and values of a range. See [`Store::range`].
    pub fn range(&self, range: impl Into<TableRange<K>>) -> Result<TableIter<OwnedIter, K, V>> {
        Ok(self.decoded(self.entries(range)?))
    }

    /// The keys and values of [`TableRange::prefix`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> Result<TableIter<OwnedIter, K, V>> {
        self.range(TableRange::prefix(prefix))
    }

    /// See [`Store::keys`].
    pub fn keys(&self, range: impl Into<TableRange<K>>) -> Result<TableIter<Keys, K, V, K>> {
        let keys = Keys::new(self.entries(range)?);
        Ok(TableIter::new(keys, &self.codec, |codec, key| codec.decode_key(&key?)))
    }

    /// See [`Keyspace::count`]. It decodes nothing.
    pub fn count(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.view()?.count(self.key_range(range))
    }

    /// A view in which the table has its types.
    fn view(&self) -> Result<View> {
        let view = self.keyspace.store().view()?;
        self.record.check(&view)?;
        Ok(view)
    }

    fn entries(&self, range: impl Into<TableRange<K>>) -> Result<OwnedIter> {
        let entries = self.view()?.into_range(self.key_range(range).validated()?);
        Ok(entries.without_prefix(Ok(self.codec.prefix.len())))
    }

    fn decoded(&self, entries: OwnedIter) -> TableIter<OwnedIter, K, V> {
        TableIter::new(entries, &self.codec, |codec, entry| {
            let entry = entry?;
            codec.decode_pair(&entry.key, &entry.value)
        })
    }
}

/// # Writes
impl<K: Key, V: Value> Table<K, V> {
    /// See [`Store::put`].
    pub fn put(&self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<Revision> {
        self.write(key, value, 0)
    }

    /// See [`Store::put_with_lease`].
    pub fn put_with_lease(
        &self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        lease: LeaseId,
    ) -> Result<Revision> {
        self.write(key, value, lease.get())
    }

    /// See [`Store::put_with_ttl`].
    pub fn put_with_ttl(
        &self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        ttl: Duration,
    ) -> Result<Revision> {
        self.put_with_lease(key, value, LeaseId::provisional(ttl)?)
    }

    /// See [`Store::put_keeping_lease`].
    pub fn put_keeping_lease(&self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<Revision> {
        let (key, value) = self.codec.encode_pair(key, &value)?;
        self.keyspace.store().write_keeping_lease(&self.keyspace.key(&key), &value, Some(&self.record))
    }

    /// See [`Store::delete`].
    pub fn delete(&self, key: impl AsKey<K>) -> Result<bool> {
        let deleted = self.keyspace.store().delete_keys(&self.key(key), b"", Some(&self.record))?;
        Ok(deleted > 0)
    }

    /// See [`Store::delete_range`].
    pub fn delete_range(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.store().delete_range_in(self.key_range(range), Some(&self.record))
    }

    /// See [`Store::clear_range`]. It is not atomic.
    pub fn clear_range(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.store().clear_range_in(self.key_range(range), Some(&self.record))
    }

    /// See [`Keyspace::clear`]. It is not atomic, and also deletes keys that do not decode. The record of the
    /// table's types stays.
    pub fn clear(&self) -> Result<u64> {
        self.clear_range(..)
    }

    /// `lease` is 0 for none.
    fn write(&self, key: impl AsKey<K>, value: impl AsValue<V>, lease: i64) -> Result<Revision> {
        let (key, value) = self.codec.encode_pair(key, &value)?;
        let put = Operation::Put { key: &self.keyspace.key(key), value: &value, lease };
        self.keyspace.store().put_in_table(put, &self.record)
    }
}

/// # Calls without types
impl<K: Key, V: Value> Table<K, V> {
    /// A table whose name is known only at run time. Where [`Store::table`] would fail, its reads and writes do.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// # let year = 2026;
    /// let totals: graven::Table<String, u64> = graven::Table::new(store.keyspace(&format!("totals-{year}"))?);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn new(keyspace: Keyspace) -> Table<K, V> {
        let table = Table::unopened(keyspace, None);
        match table.check_opening() {
            Err(misfit @ Error::Decode { .. }) => Table::unopened(table.keyspace, Some(misfit)),
            // Each call meets any other error again.
            _ => table,
        }
    }

    fn unopened(keyspace: Keyspace, misfit: Option<Error>) -> Table<K, V> {
        let record = Self::record_of(keyspace.name());
        // After an error, each call meets it again.
        let stored = keyspace.store().get(&record.key).unwrap_or_default().unwrap_or_default();
        let mut record = record.with_migrations_of(&stored);
        record.misfit = misfit;
        Table { codec: Codec::new(&keyspace), keyspace, record: Arc::new(record) }
    }

    fn record_of(table: &str) -> TypeRecord {
        TypeRecord::new(table, &K::recorded_key_name(&[]), &V::recorded_name())
    }

    fn check_opening(&self) -> Result<()> {
        let view = self.view()?;
        if self.record.check(&view)? || view.contains(&self.record.key)? {
            return Ok(());
        }
        let mut entries = view.table(self).range(..);
        match entries.next() {
            Some(Err(error)) if !matches!(entries.next_back(), Some(Ok(_))) => Err(error),
            _ => Ok(()),
        }
    }

    /// The keyspace, which has the encoded keys and values.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The store's key for a key of this table, for a [`crate::Condition`]. [`Value::encode`] gives the value for it.
    pub fn key(&self, key: impl AsKey<K>) -> Vec<u8> {
        self.keyspace.key(self.codec.encode_key(key))
    }

    /// Like [`Table::key`], for a range. If a bound has a NaN, each call that takes the range fails with
    /// [`Error::InvalidArgument`].
    pub fn key_range(&self, range: impl Into<TableRange<K>>) -> KeyRange {
        self.keyspace.key_range(encode_range(range))
    }

    /// The reverse of [`Table::key`], for example for [`Store::lease_keys`]. Fails with [`Error::Decode`] if the store's key
    /// is not a key of this table.
    pub fn decode_key(&self, store_key: impl AsRef<[u8]>) -> Result<K> {
        let store_key = store_key.as_ref();
        let Some(key) = self.keyspace.strip(store_key) else {
            let reason = format!("the key is not in the table {:?}", self.keyspace.name());
            return Err(Error::Decode { key: store_key.to_vec(), reason });
        };
        self.codec.decode_key(key)
    }
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Table<K, V> {
        Table { keyspace: self.keyspace.clone(), codec: self.codec.clone(), record: Arc::clone(&self.record) }
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("name", &self.keyspace.name()).field("types", &self.codec).finish()
    }
}

/// The conversion between a table's types and the bytes of its keyspace, with errors that name the key.
///
/// It does not hold the keyspace, because iterators and watchers must not keep the store open.
struct Codec<K, V> {
    /// What the store's keys have before the keyspace's.
    prefix: Arc<str>,
    /// A function's result, so that a table is `Send` and `Sync` whatever its types are.
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Codec<K, V> {
    fn new(keyspace: &Keyspace) -> Codec<K, V> {
        Codec { prefix: format!("{}/", keyspace.name()).into(), types: PhantomData }
    }

    fn store_key(&self, key: &[u8]) -> Vec<u8> {
        [self.prefix.as_bytes(), key].concat()
    }
}

impl<K: Key, V: Value> Codec<K, V> {
    fn encode_key(&self, key: impl AsKey<K>) -> Vec<u8> {
        key::encode::<K>(&key).finish()
    }

    /// The key and the value of a put.
    fn encode_pair<'v>(
        &self,
        key: impl AsKey<K>,
        value: &'v impl AsValue<V>,
    ) -> Result<(Vec<u8>, Cow<'v, [u8]>)> {
        let key = key::encode::<K>(&key).finish_for_put();
        let key = key
            .map_err(|cause| Error::InvalidArgument { reason: format!("cannot encode the key: {cause}") })?;
        let value = value.encode_value().map_err(|cause| {
            let key = self.store_key(&key);
            let reason = format!("cannot encode the value for the key \"{}\": {cause}", key.escape_ascii());
            Error::InvalidArgument { reason }
        })?;
        Ok((key, value))
    }

    fn decode_key(&self, key: &[u8]) -> Result<K> {
        key::decode(key).map_err(|cause| Error::Decode {
            key: self.store_key(key),
            reason: format!("the key is not a valid {}: {cause}", short_type_name::<K>()),
        })
    }

    /// `key` is encoded, and only for the error.
    fn decode_value(&self, key: &[u8], value: &[u8]) -> Result<V> {
        V::decode(value).map_err(|cause| self.invalid_value(key, &cause))
    }

    fn borrow_value<'v>(&self, key: &[u8], value: Cow<'v, [u8]>) -> Result<V::Borrowed<'v>>
    where
        V: BorrowedValue,
    {
        match value {
            Cow::Borrowed(value) => {
                V::decode_borrowed(value).map_err(|cause| self.invalid_value(key, &cause))
            }
            Cow::Owned(value) => self.decode_value(key, &value).map(Into::into),
        }
    }

    fn invalid_value(&self, key: &[u8], cause: &ValueError) -> Error {
        let reason = format!("the value is not a valid {}: {cause}", short_type_name::<V>());
        Error::Decode { key: self.store_key(key), reason }
    }

    fn decode_pair(&self, key: &[u8], value: &[u8]) -> Result<(K, V)> {
        Ok((self.decode_key(key)?, self.decode_value(key, value)?))
    }
}

impl<K, V> Clone for Codec<K, V> {
    fn clone(&self) -> Codec<K, V> {
        Codec { prefix: Arc::clone(&self.prefix), types: PhantomData }
    }
}

impl<K, V> fmt::Debug for Codec<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}, {}>", type_name::<K>(), type_name::<V>())
    }
}
