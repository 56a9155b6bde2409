//! Watches of a table.

use std::iter::FusedIterator;
use std::task::{Context, Poll};
use std::time::Duration;

use super::{Codec, Key, Table, TableRange, Value, encode_range};
use crate::{Event, Result, Revision, Watcher};

/// # Watches
impl<K: Key, V: Value> Table<K, V> {
    /// See [`Store::watch`](crate::Store::watch).
    ///
    /// ```
    /// use graven::{TableDefinition, TableRange};
    ///
    /// const LIMITS: TableDefinition<(String, String), u32> = TableDefinition::new("limits");
    /// # let store = graven::Store::temporary()?;
    /// let limits = store.table(LIMITS)?;
    /// let mut watcher = limits.watch(TableRange::prefix(("ada",)))?;
    /// limits.put(("ada", "uploads"), 20)?;
    ///
    /// for event in watcher.recv()? {
    ///     let (_user, limit) = event.key()?;
    ///     assert_eq!(limit, "uploads");
    ///     assert_eq!(event.value()?, Some(20));
    /// }
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn watch(&self, range: impl Into<TableRange<K>>) -> Result<TableWatcher<K, V>> {
        let watcher = self.keyspace.watch(encode_range(range))?;
        Ok(TableWatcher { watcher, codec: self.codec.clone() })
    }

    /// See [`Store::watch_after`](crate::Store::watch_after).
    pub fn watch_after(
        &self,
        range: impl Into<TableRange<K>>,
        revision: Revision,
    ) -> Result<TableWatcher<K, V>> {
        let watcher = self.keyspace.watch_after(encode_range(range), revision)?;
        Ok(TableWatcher { watcher, codec: self.codec.clone() })
    }
}

/// A [`Watcher`] of a [`Table`], with the same promises and errors. An event is decoded only when it is read, so bytes
/// that do not decode neither end the watch nor hide the other events of their revision.
#[derive(Debug)]
#[must_use = "dropping a watcher ends its watch"]
pub struct TableWatcher<K, V> {
    watcher: Watcher,
    codec: Codec<K, V>,
}

impl<K, V> TableWatcher<K, V> {
    /// See [`Watcher::with_previous`].
    pub fn with_previous(self) -> TableWatcher<K, V> {
        TableWatcher { watcher: self.watcher.with_previous(), codec: self.codec }
    }

    /// See [`Watcher::recv`].
    pub fn recv(&mut self) -> Result<Vec<TableEvent<K, V>>> {
        let events = self.watcher.recv()?;
        Ok(self.with_types(events))
    }

    /// See [`Watcher::recv_timeout`].
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Vec<TableEvent<K, V>>>> {
        let events = self.watcher.recv_timeout(timeout)?;
        Ok(events.map(|events| self.with_types(events)))
    }

    /// See [`Watcher::try_recv`].
    pub fn try_recv(&mut self) -> Result<Option<Vec<TableEvent<K, V>>>> {
        let events = self.watcher.try_recv()?;
        Ok(events.map(|events| self.with_types(events)))
    }

    /// See [`Watcher::recv_async`].
    pub async fn recv_async(&mut self) -> Result<Vec<TableEvent<K, V>>> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// See [`Watcher::poll_recv`].
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<TableEvent<K, V>>>> {
        self.watcher.poll_recv(context).map_ok(|events| self.with_types(events))
    }

    /// See [`Watcher::revision`].
    pub fn revision(&self) -> Revision {
        self.watcher.revision()
    }

    fn with_types(&self, events: Vec<Event>) -> Vec<TableEvent<K, V>> {
        events.into_iter().map(|event| TableEvent { event, codec: self.codec.clone() }).collect()
    }
}

impl<K, V> Iterator for TableWatcher<K, V> {
    type Item = Result<Vec<TableEvent<K, V>>>;

    fn next(&mut self) -> Option<Self::Item> {
        let received = self.watcher.next()?;
        Some(received.map(|events| self.with_types(events)))
    }
}

impl<K, V> FusedIterator for TableWatcher<K, V> {}

/// A put or a deletion of one key of a [`Table`]. Its methods decode at each call, and may fail with
/// [`Error::Decode`](crate::Error::Decode).
#[derive(Clone, Debug)]
pub struct TableEvent<K, V> {
    event: Event,
    codec: Codec<K, V>,
}

impl<K: Key, V: Value> TableEvent<K, V> {
    /// The changed key.
    pub fn key(&self) -> Result<K> {
        self.codec.decode_key(self.event.key())
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.event.revision()
    }

    /// The new value, or `None` if the key was deleted.
    pub fn value(&self) -> Result<Option<V>> {
        let Some(value) = self.event.value() else { return Ok(None) };
        self.codec.decode_value(self.event.key(), value).map(Some)
    }

    /// The value before the change, or `None` if the change created the key. Always `None` without
    /// [`TableWatcher::with_previous`].
    pub fn previous(&self) -> Result<Option<V>> {
        let Some(previous) = self.event.previous() else { return Ok(None) };
        self.codec.decode_value(previous.key, previous.value).map(Some)
    }

    /// The event of the table's keyspace, which has the bytes, the version and the lease.
    pub fn untyped(&self) -> &Event {
        &self.event
    }
}
