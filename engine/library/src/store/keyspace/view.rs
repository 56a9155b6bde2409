//! A keyspace within a view.

use super::Keyspace;
use crate::{Entry, Iter, KeyRange, Keys, Result, View};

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
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<&'v [u8]>> {
        Ok(self.entry(key)?.map(|entry| entry.value))
    }

    /// See [`View::entry`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry<'v>>> {
        let hidden_bytes = self.prefix_bytes()?;
        let entry = self.view.entry(self.keyspace.key(key))?;
        Ok(entry.map(|entry| Entry { key: &entry.key[hidden_bytes..], ..entry }))
    }

    /// See [`View::get_many`].
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<&'v [u8]>>> {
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
        self.view.keys(self.keyspace.key_range(range)).without_prefix(self.prefix_bytes())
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
