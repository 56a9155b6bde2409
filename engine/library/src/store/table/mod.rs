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
//! They are no corruption of the store, so they fail only the call that reads them. A checked table also records its
//! types (`crate::type_record`), and its writes depend on that record (`batch.rs`).

mod batch;
mod inspect;
#[cfg(feature = "serde")]
mod json;
mod key;
mod range;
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
use crate::type_record::TypeRecord;
use crate::{Batch, Error, KeyRange, Keys, LeaseId, OwnedIter, Result, Revision, reserved};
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
    is_checked: bool,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Key, V: Value> TableDefinition<K, V> {
    /// The name is that of the table's [`Keyspace`]. For a name that is known only at run time, use [`Table::new`].
    pub const fn new(name: &'static str) -> TableDefinition<K, V> {
        TableDefinition { name, is_checked: false, types: PhantomData }
    }

    /// Makes the table record the names of its types, atomically with its next put. From then on, [`Store::table`]
    /// fails with [`Error::WrongType`] for any definition with other types. So do the writes of a checked table that is
    /// open already. Reads do not look at the record.
    ///
    /// The record stays when the table is emptied. [`TransactionTable::record_types`] replaces it, for a migration.
    ///
    /// ```
    /// use graven::{Error, TableDefinition};
    ///
    /// const BALANCES: TableDefinition<String, u64> = TableDefinition::new("balances").checked();
    /// # let store = graven::Store::temporary()?;
    /// store.table(BALANCES)?.put("ada", 100)?;
    /// let signed = store.table(TableDefinition::<String, i64>::new("balances"));
    /// assert!(matches!(signed, Err(Error::WrongType { .. })));
    /// # Ok::<(), Error>(())
    /// ```
    pub const fn checked(self) -> TableDefinition<K, V> {
        TableDefinition { is_checked: true, ..self }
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
/// Only a [checked](TableDefinition::checked) table stores its types. A read of bytes that do not decode fails with
/// [`Error::Decode`], and the store stays usable. The other errors are those of the store's methods.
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
    /// Only in a checked table.
    record: Option<Arc<TypeRecord>>,
}

/// # Tables
impl Store {
    /// The table with this definition. It needs no creation, and like a clone it keeps the store open. Fails with
    /// [`Error::InvalidArgument`] if the name is empty or contains `/`, and with [`Error::WrongType`] if the table has
    /// recorded other types. A table that has a record is [checked](TableDefinition::checked) with any definition.
    pub fn table<K: Key, V: Value>(&self, definition: TableDefinition<K, V>) -> Result<Table<K, V>> {
        let table = Table::new(self.keyspace(definition.name)?);
        if definition.is_checked || self.contains(reserved::record_key(definition.name))? {
            return table.checked();
        }
        Ok(table)
    }
}

/// # Reads
impl<K: Key, V: Value> Table<K, V> {
    /// See [`Store::get`].
    pub fn get(&self, key: impl AsKey<K>) -> Result<Option<V>> {
        let key = self.codec.encode_key(key);
        let Some(value) = self.keyspace.get(&key)? else { return Ok(None) };
        self.codec.decode_value(&key, &value).map(Some)
    }

    /// See [`Store::contains`].
    pub fn contains(&self, key: impl AsKey<K>) -> Result<bool> {
        self.keyspace.contains(self.codec.encode_key(key))
    }

    /// The lease of a key. `None` if it has none, or does not exist.
    pub fn lease(&self, key: impl AsKey<K>) -> Result<Option<LeaseId>> {
        let mut entries = self.keyspace.range(KeyRange::key(self.codec.encode_key(key)))?;
        Ok(entries.next().transpose()?.and_then(|entry| entry.lease))
    }

    /// The keys and values of a range. See [`Store::range`].
    pub fn range(&self, range: impl Into<TableRange<K>>) -> Result<TableIter<OwnedIter, K, V>> {
        let entries = self.keyspace.range(encode_range(range))?;
        Ok(TableIter::new(entries, &self.codec, |codec, entry| {
            let entry = entry?;
            codec.decode_pair(&entry.key, &entry.value)
        }))
    }

    /// The keys and values of [`TableRange::prefix`].
    pub fn prefix(&self, prefix: impl KeyPrefix<K>) -> Result<TableIter<OwnedIter, K, V>> {
        self.range(TableRange::prefix(prefix))
    }

    /// See [`Store::keys`].
    pub fn keys(&self, range: impl Into<TableRange<K>>) -> Result<TableIter<Keys, K, V, K>> {
        let keys = self.keyspace.keys(encode_range(range))?;
        Ok(TableIter::new(keys, &self.codec, |codec, key| codec.decode_key(&key?)))
    }

    /// See [`Keyspace::count`]. It decodes nothing.
    pub fn count(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.count(encode_range(range))
    }
}

/// # Writes
impl<K: Key, V: Value> Table<K, V> {
    /// See [`Store::put`].
    pub fn put(&self, key: impl AsKey<K>, value: impl AsValue<V>) -> Result<Revision> {
        let (key, value) = self.codec.encode_pair(key, &value)?;
        if self.record.is_some() {
            return self.write(|batch| batch.put(self.keyspace.key(&key), value));
        }
        self.keyspace.put(key, value)
    }

    /// See [`Store::put_with_lease`].
    pub fn put_with_lease(
        &self,
        key: impl AsKey<K>,
        value: impl AsValue<V>,
        lease: LeaseId,
    ) -> Result<Revision> {
        let (key, value) = self.codec.encode_pair(key, &value)?;
        if self.record.is_some() {
            return self.write(|batch| batch.put_with_lease(self.keyspace.key(&key), value, lease));
        }
        self.keyspace.put_with_lease(key, value, lease)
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
        self.keyspace.store().write_keeping_lease(&self.keyspace.key(&key), &value, self.record.as_ref())
    }

    /// See [`Store::delete`].
    pub fn delete(&self, key: impl AsKey<K>) -> Result<bool> {
        let deleted = self.keyspace.store().delete_keys(&self.key(key), b"", self.record.as_deref())?;
        Ok(deleted > 0)
    }

    /// See [`Store::delete_range`].
    pub fn delete_range(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.store().delete_range_in(self.key_range(range), self.record.as_deref())
    }

    /// See [`Store::clear_range`]. It is not atomic.
    pub fn clear_range(&self, range: impl Into<TableRange<K>>) -> Result<u64> {
        self.keyspace.store().clear_range_in(self.key_range(range), self.record.as_deref())
    }

    /// See [`Keyspace::clear`]. It is not atomic, and also deletes keys that do not decode. The record of a checked
    /// table's types stays.
    pub fn clear(&self) -> Result<u64> {
        self.clear_range(..)
    }

    fn new_record(&self) -> TypeRecord {
        TypeRecord::new(self.keyspace.name(), &K::recorded_key_name(&[]), &V::recorded_name())
    }

    /// Writes a batch that depends on the table's record. `add` must use the store's keys.
    fn write(&self, add: impl FnOnce(&mut Batch) -> &mut Batch) -> Result<Revision> {
        let mut batch = Batch::new();
        batch.records.add(self.record.as_ref());
        self.keyspace.store().write(add(&mut batch))
    }
}

/// # Calls without types
impl<K: Key, V: Value> Table<K, V> {
    /// Gives a keyspace types, and ignores any that it has recorded.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// # let year = 2026;
    /// let totals: graven::Table<String, u64> = graven::Table::new(store.keyspace(&format!("totals-{year}"))?);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn new(keyspace: Keyspace) -> Table<K, V> {
        Table { codec: Codec::new(&keyspace), keyspace, record: None }
    }

    /// Like [`TableDefinition::checked`], for a name that is known only at run time. Fails with [`Error::WrongType`] if
    /// the table has recorded other types. If it has no record, and neither its first nor its last entry has these
    /// types, the call fails with [`Error::Decode`].
    pub fn checked(self) -> Result<Table<K, V>> {
        let record = self.new_record();
        if self.keyspace.store().record_revision(&record)? == 0 {
            self.decode_first_or_last()?;
        }
        Ok(Table { record: Some(Arc::new(record)), ..self })
    }

    /// A record of wrong types would lock out the right ones.
    fn decode_first_or_last(&self) -> Result<()> {
        let mut entries = self.range(..)?;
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
        Table { keyspace: self.keyspace.clone(), codec: self.codec.clone(), record: self.record.clone() }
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

    fn borrow_value<'v>(&self, key: &[u8], value: &'v [u8]) -> Result<V::Borrowed<'v>>
    where
        V: BorrowedValue,
    {
        V::decode_borrowed(value).map_err(|cause| self.invalid_value(key, &cause))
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
