//! Named keyspaces: the keys below a prefix, without that prefix.

mod transaction;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::End;

use super::Store;
use crate::member::MemberState;
use crate::{
    Batch, Entry, Error, Iter, KeyRange, Keys, LeaseId, OwnedIter, Result, Revision, View, ViewEntry,
    ViewValue, Watcher, reserved,
};

pub use transaction::TransactionKeyspace;

const SEPARATOR: char = '/';

/// A named part of a store with keys of its own, like a table.
///
/// The key `ada` of the keyspace `users` is the ordinary key `users/ada`, for the store and for the clients of a server
/// on its directory. So a keyspace needs no creation and takes no space, and one write can change several. Its key
/// may be empty: that is the key `users/`.
///
/// ```
/// # let store = graven::Store::temporary()?;
/// let users = store.keyspace("users")?;
/// let emails = store.keyspace("emails")?;
/// users.put("ada", "Ada")?;
/// emails.put("a@example.org", "ada")?;
///
/// store.transaction(|txn| {
///     txn.keyspace(&emails).delete("a@example.org")?;
///     txn.keyspace(&emails).put("ada@example.org", "ada")
/// })?;
/// assert_eq!(emails.range(..)?.next().unwrap()?.key, b"ada@example.org");
/// assert_eq!(store.get("users/ada")?, users.get("ada")?);
/// # Ok::<(), graven::Error>(())
/// ```
#[derive(Clone)]
pub struct Keyspace {
    store: Store,
    /// The name and the separator.
    prefix: String,
}

/// # Keyspaces
impl Store {
    /// The keyspace with this name, which must not be empty or contain `/`. Like a clone, it keeps the store open.
    pub fn keyspace(&self, name: &str) -> Result<Keyspace> {
        if name.is_empty() || name.contains(SEPARATOR) {
            let reason =
                format!("the name of a keyspace must not be empty or contain {SEPARATOR}, but is {name:?}");
            return Err(Error::InvalidArgument { reason });
        }
        reserved::reject(name.as_bytes())?;
        self.member.check()?;
        Ok(Keyspace { store: self.clone(), prefix: format!("{name}{SEPARATOR}") })
    }

    /// The names of the keyspaces that have keys, in order. It takes one lookup for each keyspace, and a step for each key
    /// without a `/`.
    pub fn keyspaces(&self) -> Result<Vec<String>> {
        names(&self.view()?).map_err(|error| self.member.read_failed(error))
    }
}

fn names(visible: &View) -> Result<Vec<String>, engine::Error> {
    let view = visible.contents();
    let mut names = Vec::new();
    let mut keys = view.range(&engine::KeyRange::all(), 0).heads_only();
    while let Some(item) = keys.try_next()? {
        let separator = item.key.iter().position(|byte| char::from(*byte) == SEPARATOR);
        let Some(length) = separator else { continue };
        if visible.hides(item.head.lease)? {
            continue;
        }
        if let Ok(name) = str::from_utf8(&item.key[..length])
            && !name.is_empty()
        {
            names.push(name.to_owned());
        }

        // Skip the other keys with this prefix.
        let End::Before(start) = engine::KeyRange::prefix(&item.key[..=length]).end else { break };
        keys = view.range(&engine::KeyRange { start, end: End::Unbounded }, 0).heads_only();
    }
    // The keys are in the order of the names with their separator: `a-b/` precedes `a/`.
    names.sort_unstable();
    Ok(names)
}

impl Keyspace {
    /// The name.
    pub fn name(&self) -> &str {
        self.prefix.trim_end_matches(SEPARATOR)
    }

    /// The store's key for a key of this keyspace, for a [`Condition`](crate::Condition) or a
    /// [`Loader`](crate::Loader).
    pub fn key(&self, key: impl AsRef<[u8]>) -> Vec<u8> {
        [self.prefix.as_bytes(), key.as_ref()].concat()
    }

    /// Like [`Keyspace::key`], for a range.
    pub fn key_range(&self, range: impl Into<KeyRange>) -> KeyRange {
        let range = range.into();
        if range.has_nan() {
            return range;
        }
        let engine::KeyRange { start, end } = range.0;
        let end = match end {
            End::Single => End::Single,
            End::Before(end) => End::Before(self.key(end).into()),
            End::Unbounded => engine::KeyRange::prefix(self.prefix.as_bytes()).end,
        };
        KeyRange(engine::KeyRange { start: Bytes::from(self.key(start)), end })
    }

    /// The reverse of [`Keyspace::key`]. `None` if the store's key is not in this keyspace.
    pub fn strip<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(self.prefix.as_bytes())
    }

    /// See [`Store::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.store.get(self.key(key))
    }

    /// See [`Store::contains`].
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.store.contains(self.key(key))
    }

    /// See [`Store::keys`].
    pub fn keys(&self, range: impl Into<KeyRange>) -> Result<Keys> {
        Ok(Keys::new(self.range(range)?))
    }

    /// See [`Store::range`].
    pub fn range(&self, range: impl Into<KeyRange>) -> Result<OwnedIter> {
        Ok(self.store.range(self.key_range(range))?.without_prefix(Ok(self.prefix.len())))
    }

    /// See [`Store::prefix`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<OwnedIter> {
        self.range(KeyRange::prefix(prefix))
    }

    /// The number of keys in a range. See [`View::count`] for its time.
    pub fn count(&self, range: impl Into<KeyRange>) -> Result<u64> {
        self.store.view()?.count(self.key_range(range))
    }

    /// See [`Store::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision> {
        self.store.put(self.key(key), value)
    }

    /// See [`Store::put_with_lease`].
    pub fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision> {
        self.store.put_with_lease(self.key(key), value, lease)
    }

    /// See [`Store::put_with_ttl`](crate::Store::put_with_ttl).
    pub fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Revision> {
        self.store.put_with_ttl(self.key(key), value, ttl)
    }

    /// See [`Store::put_keeping_lease`](crate::Store::put_keeping_lease).
    pub fn put_keeping_lease(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision> {
        self.store.put_keeping_lease(self.key(key), value)
    }

    /// See [`Store::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.store.delete(self.key(key))
    }

    /// See [`Store::delete_range`]. With `..` it empties the keyspace atomically.
    pub fn delete_range(&self, range: impl Into<KeyRange>) -> Result<u64> {
        self.store.delete_range(self.key_range(range))
    }

    /// See [`Store::clear_range`].
    pub fn clear_range(&self, range: impl Into<KeyRange>) -> Result<u64> {
        self.store.clear_range(self.key_range(range))
    }

    /// Deletes all keys of the keyspace, and returns their number. This is not atomic, and other writes continue
    /// meanwhile: see [`Store::clear_range`].
    pub fn clear(&self) -> Result<u64> {
        self.clear_range(..)
    }

    /// See [`Store::watch`]. The events have the keyspace's keys.
    pub fn watch(&self, range: impl Into<KeyRange>) -> Result<Watcher> {
        Ok(self.store.watch(self.key_range(range))?.without_prefix(self.prefix.len()))
    }

    /// See [`Store::watch_after`].
    pub fn watch_after(&self, range: impl Into<KeyRange>, revision: Revision) -> Result<Watcher> {
        Ok(self.store.watch_after(self.key_range(range), revision)?.without_prefix(self.prefix.len()))
    }

    /// See [`Store::feed`]. All feeds of a store share their names.
    pub fn feed(&self, name: &str, range: impl Into<KeyRange>) -> Result<crate::Feed> {
        let feed = self.store.feed(name, self.key_range(range))?;
        Ok(feed.map(|watcher| watcher.without_prefix(self.prefix.len())))
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Fails unless the keyspace belongs to this store.
    pub(super) fn check_store(&self, store: &Store) -> Result<()> {
        self.prefix_bytes_in(&store.member.shared).map(drop)
    }

    /// The length of the prefix. Fails unless the keyspace belongs to the store of this member.
    pub(super) fn prefix_bytes_in(&self, member: &Arc<MemberState>) -> Result<usize> {
        if !Arc::ptr_eq(member, &self.store.member.shared) {
            return Err(Error::WrongStore {
                keyspace: self.name().into(),
                path: self.store.path().to_owned(),
            });
        }
        Ok(self.prefix.len())
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyspace").field("name", &self.name()).finish_non_exhaustive()
    }
}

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

/// A [`Keyspace`] within a [`View`]. Its methods are those of the view, with the keyspace's keys.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ViewKeyspace<'v> {
    view: &'v View,
    keyspace: &'v Keyspace,
}

impl View {
    /// Reads a keyspace at this view's revision. With a keyspace of another store, every call fails with
    /// [`Error::WrongStore`](crate::Error::WrongStore).
    pub fn keyspace<'v>(&'v self, keyspace: &'v Keyspace) -> ViewKeyspace<'v> {
        ViewKeyspace { view: self, keyspace }
    }
}

impl<'v> ViewKeyspace<'v> {
    /// See [`View::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<ViewValue<'v>>> {
        Ok(self.entry(key)?.map(|entry| entry.value))
    }

    /// See [`View::entry`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<ViewEntry<'v>>> {
        let hidden_bytes = self.prefix_bytes()?;
        let entry = self.view.entry(self.keyspace.key(key))?;
        Ok(entry.map(|entry| Entry { key: &entry.key[hidden_bytes..], ..entry }))
    }

    /// See [`View::get_many`].
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<ViewValue<'v>>>> {
        self.prefix_bytes()?;
        let keys: Vec<_> = keys.iter().map(|key| self.keyspace.key(key)).collect();
        self.view.get_many(&keys)
    }

    /// See [`View::contains`].
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.prefix_bytes()?;
        self.view.contains(self.keyspace.key(key))
    }

    /// See [`View::keys`].
    pub fn keys(&self, range: impl Into<KeyRange>) -> Keys {
        let entries = self.view.clone().into_range(self.keyspace.key_range(range));
        Keys::new(entries.without_prefix(self.prefix_bytes()))
    }

    /// See [`View::range`].
    pub fn range(&self, range: impl Into<KeyRange>) -> Iter<'v> {
        self.view.range(self.keyspace.key_range(range)).without_prefix(self.prefix_bytes())
    }

    /// See [`View::prefix`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Iter<'v> {
        self.range(KeyRange::prefix(prefix))
    }

    /// See [`View::count`].
    pub fn count(&self, range: impl Into<KeyRange>) -> Result<u64> {
        self.prefix_bytes()?;
        self.view.count(self.keyspace.key_range(range))
    }

    fn prefix_bytes(&self) -> Result<usize> {
        self.keyspace.prefix_bytes_in(self.view.member())
    }
}
