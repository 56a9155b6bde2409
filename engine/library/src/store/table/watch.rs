//! Watches of a table.

use std::fmt;
use std::iter::FusedIterator;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::{Codec, Key, Table, TableRange, Value, encode_range};
use crate::member::{Hold, MemberState, oldest_revision};
use crate::type_record::TypeRecord;
use crate::{Error, Event, Feed, Result, Revision, Watcher};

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
        self.typed(watcher)
    }

    /// See [`Store::watch_after`](crate::Store::watch_after).
    pub fn watch_after(
        &self,
        range: impl Into<TableRange<K>>,
        revision: Revision,
    ) -> Result<TableWatcher<K, V>> {
        let watcher = self.keyspace.watch_after(encode_range(range), revision)?;
        self.record.check(&self.keyspace.store().view_at(revision)?)?;
        self.typed(watcher)
    }

    fn typed(&self, watcher: Watcher) -> Result<TableWatcher<K, V>> {
        let member = Arc::clone(self.view()?.member());
        Ok(TableWatcher {
            watcher,
            codec: self.codec.clone(),
            member,
            record: Arc::clone(&self.record),
            end: None,
        })
    }

    /// See [`Store::feed`](crate::Store::feed). All feeds of a store share their names.
    pub fn feed(&self, name: &str, range: impl Into<TableRange<K>>) -> Result<Feed<TableWatcher<K, V>>> {
        let member = Arc::clone(self.view()?.member());
        let feed = self.keyspace.feed(name, encode_range(range))?;
        let (codec, record) = (self.codec.clone(), Arc::clone(&self.record));
        Ok(feed.map(|watcher| TableWatcher { watcher, codec, member, record, end: None }))
    }
}

impl<K, V> Feed<TableWatcher<K, V>> {
    /// See [`Watcher::with_previous`].
    pub fn with_previous(self) -> Self {
        self.map(TableWatcher::with_previous)
    }
}

/// A [`Watcher`] of a [`Table`], with the same promises and errors. An event is decoded only when it is read, so bytes
/// that do not decode neither end the watch nor hide the other events of their revision. Once the table has other
/// types, the watch ends with [`Error::WrongType`] in place of its next events.
#[must_use = "dropping a watcher ends its watch"]
pub struct TableWatcher<K, V> {
    watcher: Watcher,
    codec: Codec<K, V>,
    member: Arc<MemberState>,
    record: Arc<TypeRecord>,
    /// The error of a check of the types, and the revision that was reached before it.
    end: Option<(Error, Revision)>,
}

impl<K, V> TableWatcher<K, V> {
    /// See [`Watcher::with_previous`].
    pub fn with_previous(self) -> TableWatcher<K, V> {
        TableWatcher { watcher: self.watcher.with_previous(), ..self }
    }

    /// See [`Watcher::recv`].
    pub fn recv(&mut self) -> Result<Vec<TableEvent<K, V>>> {
        let events = self.untyped()?.recv()?;
        self.with_types(events)
    }

    /// See [`Watcher::recv_timeout`].
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Vec<TableEvent<K, V>>>> {
        let events = self.untyped()?.recv_timeout(timeout)?;
        events.map(|events| self.with_types(events)).transpose()
    }

    /// See [`Watcher::try_recv`].
    pub fn try_recv(&mut self) -> Result<Option<Vec<TableEvent<K, V>>>> {
        let events = self.untyped()?.try_recv()?;
        events.map(|events| self.with_types(events)).transpose()
    }

    /// See [`Watcher::recv_async`].
    pub async fn recv_async(&mut self) -> Result<Vec<TableEvent<K, V>>> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// See [`Watcher::poll_recv`].
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<TableEvent<K, V>>>> {
        self.untyped()?.poll_recv(context).map(|events| self.with_types(events?))
    }

    /// See [`Watcher::revision`].
    pub fn revision(&self) -> Revision {
        self.end.as_ref().map_or_else(|| self.watcher.revision(), |(_, reached)| *reached)
    }

    fn untyped(&mut self) -> Result<&mut Watcher> {
        match &self.end {
            Some((error, _)) => Err(error.clone()),
            None => Ok(&mut self.watcher),
        }
    }

    fn with_types(&mut self, events: Vec<Event>) -> Result<Vec<TableEvent<K, V>>> {
        let revision = events[0].revision();
        self.check_types(revision).inspect_err(|error| self.end = Some((error.clone(), revision - 1)))?;
        Ok(events.into_iter().map(|event| TableEvent { event, codec: self.codec.clone() }).collect())
    }

    fn check_types(&self, revision: Revision) -> Result<()> {
        let hold = Hold::new(Arc::clone(&self.member));
        if hold.check_locked().is_err() {
            return self.record.is_stored(hold.last_record(&self.record.key)).map(drop);
        }
        let view = hold.reader().view();
        self.record.check_at(&hold, &view, view.revision())?;
        // The table may have had other types in between.
        if revision < view.revision() {
            self.record.look_up(&hold, &view, revision.max(oldest_revision(&view)))?;
        }
        Ok(())
    }
}

impl<K, V> fmt::Debug for TableWatcher<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableWatcher").field("watcher", &self.watcher).field("types", &self.codec).finish()
    }
}

impl<K, V> Iterator for TableWatcher<K, V> {
    type Item = Result<Vec<TableEvent<K, V>>>;

    fn next(&mut self) -> Option<Self::Item> {
        let received = self.untyped().ok()?.next()?;
        Some(received.and_then(|events| self.with_types(events)))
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
