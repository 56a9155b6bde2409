//! Watches of a table.

use std::fmt;
use std::iter::FusedIterator;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::{Codec, Key, Table, TableRange, Value, encode_range};
use crate::member::{Hold, MemberState, oldest_revision};
use crate::type_record::{StoredRecord, check_types};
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
        self.typed(watcher, self.view()?.revision())
    }

    /// See [`Store::watch_after`](crate::Store::watch_after).
    pub fn watch_after(
        &self,
        range: impl Into<TableRange<K>>,
        revision: Revision,
    ) -> Result<TableWatcher<K, V>> {
        let watcher = self.keyspace.watch_after(encode_range(range), revision)?;
        self.typed(watcher, self.view()?.revision())
    }

    /// See [`Store::feed`](crate::Store::feed). All feeds of a store share their names.
    ///
    /// After a migration, a feed continues with the new types. If those encode its range differently, open it with the old
    /// types ([`Table::new`]) to receive the events before the migration, and then replace it.
    pub fn feed(&self, name: &str, range: impl Into<TableRange<K>>) -> Result<Feed<TableWatcher<K, V>>> {
        let checked_at = match self.view().map(|view| view.revision()) {
            Err(Error::WrongType { .. }) if self.keyspace.store().stored_feed(name)?.is_some() => 0,
            revision => revision?,
        };
        self.keyspace.feed(name, encode_range(range))?.try_map(|watcher| self.typed(watcher, checked_at))
    }

    fn typed(&self, watcher: Watcher, checked_at: Revision) -> Result<TableWatcher<K, V>> {
        let member = Arc::clone(&self.keyspace.store().member.shared);
        Ok(TableWatcher {
            past_types: PastTypes::new(member, self.record.key.clone(), watcher.revision())?,
            watcher,
            codec: self.codec.clone(),
            types: self.record.value[..].into(),
            checked_at,
            end: None,
        })
    }
}

impl<K, V> Feed<TableWatcher<K, V>> {
    /// See [`Watcher::with_previous`].
    pub fn with_previous(self) -> Self {
        self.map(TableWatcher::with_previous)
    }
}

/// A [`Watcher`] of a [`Table`], with the same promises and errors. An event is decoded only when it is read, so bytes
/// that do not decode neither end the watch nor hide the other events of their revision.
///
/// It receives all events up to a later migration, and then ends with [`Error::WrongType`] in place of its next ones. If
/// it begins before an earlier migration, [`TableEvent::with_types`] reads the events that have the old types.
#[must_use = "dropping a watcher ends its watch"]
pub struct TableWatcher<K, V> {
    watcher: Watcher,
    codec: Codec<K, V>,
    /// The value of a record with `K` and `V`.
    types: Arc<[u8]>,
    past_types: PastTypes,
    /// A revision at which the table had these types, or 0. Other types end the watch only after it.
    checked_at: Revision,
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
        self.typed_events(events)
    }

    /// See [`Watcher::recv_timeout`].
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Vec<TableEvent<K, V>>>> {
        let events = self.untyped()?.recv_timeout(timeout)?;
        events.map(|events| self.typed_events(events)).transpose()
    }

    /// See [`Watcher::try_recv`].
    pub fn try_recv(&mut self) -> Result<Option<Vec<TableEvent<K, V>>>> {
        let events = self.untyped()?.try_recv()?;
        events.map(|events| self.typed_events(events)).transpose()
    }

    /// See [`Watcher::recv_async`].
    pub async fn recv_async(&mut self) -> Result<Vec<TableEvent<K, V>>> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// See [`Watcher::poll_recv`].
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<TableEvent<K, V>>>> {
        self.untyped()?.poll_recv(context).map(|events| self.typed_events(events?))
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

    fn typed_events(&mut self, events: Vec<Event>) -> Result<Vec<TableEvent<K, V>>> {
        let revision = events[0].revision();
        let stored = self
            .types_around(revision)
            .inspect_err(|error| self.end = Some((error.clone(), revision - 1)))?;
        let typed = |event| TableEvent {
            event,
            codec: self.codec.clone(),
            types: Arc::clone(&self.types),
            stored: stored.clone(),
        };
        Ok(events.into_iter().map(typed).collect())
    }

    fn types_around(&mut self, revision: Revision) -> Result<TypesAround> {
        let stored =
            TypesAround { before: self.past_types.at(revision - 1)?, after: self.past_types.at(revision)? };
        if revision > self.checked_at {
            self.codec.check_types(&stored.after, &self.types)?;
        }
        Ok(stored)
    }
}

/// The types of a table before and after one revision.
#[derive(Clone, Debug)]
struct TypesAround {
    before: Types,
    after: Types,
}

impl<K, V> Codec<K, V> {
    fn table(&self) -> &str {
        self.prefix.trim_end_matches('/')
    }

    fn check_types(&self, stored: &Types, given: &[u8]) -> Result<()> {
        stored.as_ref().map_or(Ok(()), |stored| check_types(self.table(), stored, given))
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
        Some(received.and_then(|events| self.typed_events(events)))
    }
}

impl<K, V> FusedIterator for TableWatcher<K, V> {}

/// A put or a deletion of one key of a [`Table`]. Its methods decode at each call, and may fail with
/// [`Error::Decode`]. They fail with [`Error::WrongType`] for bytes from before a migration.
///
/// A migration is one revision, which puts every entry. Its deleted keys and its previous values have the old types.
#[derive(Clone, Debug)]
pub struct TableEvent<K, V> {
    event: Event,
    codec: Codec<K, V>,
    /// The value of a record with `K` and `V`.
    types: Arc<[u8]>,
    stored: TypesAround,
}

impl<K: Key, V: Value> TableEvent<K, V> {
    /// The changed key.
    pub fn key(&self) -> Result<K> {
        let stored = if self.event.value().is_some() { &self.stored.after } else { &self.stored.before };
        self.codec.check_types(stored, &self.types)?;
        self.codec.decode_key(self.event.key())
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.event.revision()
    }

    /// The new value, or `None` if the key was deleted.
    pub fn value(&self) -> Result<Option<V>> {
        let Some(value) = self.event.value() else { return Ok(None) };
        self.codec.check_types(&self.stored.after, &self.types)?;
        self.codec.decode_value(self.event.key(), value).map(Some)
    }

    /// The value before the change, or `None` if the change created the key. Always `None` without
    /// [`TableWatcher::with_previous`].
    pub fn previous(&self) -> Result<Option<V>> {
        let Some(previous) = self.event.previous() else { return Ok(None) };
        self.codec.check_types(&self.stored.before, &self.types)?;
        self.codec.decode_value(previous.key, previous.value).map(Some)
    }

    /// The same event, to be read with the types that the table had before a migration.
    pub fn with_types<OldK: Key, OldV: Value>(&self) -> TableEvent<OldK, OldV> {
        TableEvent {
            event: self.event.clone(),
            codec: Codec { prefix: Arc::clone(&self.codec.prefix), types: PhantomData },
            types: Table::<OldK, OldV>::record_of(self.codec.table())
                .with_migrations_of(&self.types)
                .value
                .into(),
            stored: self.stored.clone(),
        }
    }

    /// The event of the table's keyspace, which has the bytes, the version and the lease.
    pub fn untyped(&self) -> &Event {
        &self.event
    }
}

/// The value of a table's record. `None` if it had no record, which lets any types read it.
type Types = Option<Arc<[u8]>>;

/// No types match it.
const UNKNOWN: &[u8] = b"?\n?";

/// The types that a table had at the revisions of a watcher's events.
///
/// The history has them, as the changes of the table's record. But a watcher's queued events outlive a compaction and the
/// closing of the store. So it remembers the record that it has seen last, which applies until the next version.
struct PastTypes {
    member: Arc<MemberState>,
    record_key: Vec<u8>,
    seen: Option<StoredRecord>,
    /// `seen` is known to apply up to this revision.
    seen_until: Revision,
}

impl PastTypes {
    fn new(member: Arc<MemberState>, record_key: Vec<u8>, first: Revision) -> Result<PastTypes> {
        let mut types = PastTypes { member, record_key, seen: None, seen_until: 0 };
        types.at(first).map(|_| types)
    }

    /// The revisions of the calls must not decrease.
    fn at(&mut self, revision: Revision) -> Result<Types> {
        if revision > self.seen_until
            && let Some((found, until)) =
                self.find(revision).map_err(|error| self.member.read_failed(error))?
        {
            let seen = self.seen.as_ref();
            let is_next_version = |seen: &StoredRecord| {
                (seen.head.create, seen.head.version + 1) == (found.head.create, found.head.version)
            };
            // Entries from before a table's first record have the types of that record.
            let is_first = found.head.version == 1 && seen.is_none_or(|seen| seen.value == found.value);
            if found.head.modified <= revision || is_first {
                (self.seen, self.seen_until) = (Some(found), until);
            } else if !seen.is_some_and(is_next_version) {
                return Ok(Some(UNKNOWN.into()));
            }
        }
        Ok(self.seen.as_ref().map(|seen| Arc::clone(&seen.value)))
    }

    /// The record at `revision`, or else the oldest later one that can be read, and a revision up to which it applies.
    fn find(&self, revision: Revision) -> Result<Option<(StoredRecord, Revision)>, engine::Error> {
        let hold = Hold::new(Arc::clone(&self.member));
        if hold.check_locked().is_err() {
            return Ok(hold.last_record(&self.record_key).map(|last| (last.clone(), Revision::MAX)));
        }
        let view = hold.reader().view();
        let read = |at: Revision| {
            let at = at.max(oldest_revision(&view));
            let item = view.get(&self.record_key, at)?;
            item.map(|item| Ok::<_, engine::Error>((StoredRecord::of(&item)?, at))).transpose()
        };
        let newest = read(view.revision())?;
        if newest.as_ref().is_some_and(|(newest, _)| newest.head.modified <= revision) {
            return Ok(newest);
        }
        match (read(revision)?, newest) {
            (None, Some((newest, _))) => read(newest.head.create),
            (found, _) => Ok(found),
        }
    }
}
