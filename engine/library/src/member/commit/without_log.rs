//! The beginning and the commit of an exclusive transaction, whose writes (`key_writer.rs`) go to the database without
//! an entry in the log.
//!
//! The first write waits for a checkpoint of all earlier entries. From then on no maintenance runs. The changes spill
//! to free pages of the database whenever they take too much memory, and [`Committer::store_exclusive`] makes them
//! durable.

use std::time::Instant;

use base::mutants::fault;
use base::thresholds::crossed;
use bytes::Bytes;
use engine::{Applied, Contents, KeyRange, Store, View, Write};
use entries::{Position, SpaceEffect};
use state::feeds::FeedChange;
use state::kv::Operation;
use state::space::write_cost::KeyChange;

use super::Committer;
use super::route::Changes;
use crate::member::log::Log;
use crate::member::{Error, Response};
use crate::thresholds::{DELETED_PART_BYTES, DELETED_PART_KEYS, EXCLUSIVE_MEMORY_DIVISOR};

impl Committer {
    /// Opens an exclusive write in the store.
    pub(in crate::member) fn begin_exclusive(&mut self) -> Result<(), Error> {
        if self.is_log_corrupt {
            return Err(self.log_rejection());
        }
        self.machine.check_alarms(Operation::DeleteRange)?;
        self.with_store(Store::restore_reserve)?;

        // The commit releases the log, which needs a checkpoint of this process. That needs a new entry.
        if self.machine.state.last_applied().index == self.opened_at {
            let at = self.append_empty_entry()?;
            self.apply_empty_entry(at)?;
        }

        // This also completes the background write in progress.
        self.checkpoint_now()?;
        // A direct load has no events, so it would end even the watchers and feeds of other keys.
        let has_consumers = self.shared.hub.has_watchers() || !self.read(state::feeds::Feed::all)?.is_empty();
        let store = self.machine.state.store_mut();
        if !store.is_checkpointed() {
            return Err(self.no_space_in_database());
        }
        store.set_direct_loads(self.unkept_write_bytes.filter(|_| !has_consumers));
        store.begin_exclusive();
        self.types_epoch = super::new_epoch();
        Ok(())
    }

    #[inline]
    pub(super) fn has_exclusive_write(&self) -> bool {
        self.store().exclusive_changes().is_some()
    }

    fn has_exclusive_changes(&self) -> bool {
        self.store().exclusive_changes().is_some_and(|count| count > 0)
    }

    pub(in crate::member) fn exclusive_view(&mut self) -> Result<View, Error> {
        self.write_database(engine::Store::exclusive_view)
    }

    pub(super) fn write_exclusive<T>(
        &mut self,
        change: impl FnOnce(&mut Write<'_>) -> Result<T, engine::Error>,
    ) -> Result<T, Error> {
        self.machine.check_address_space()?;
        self.with_store(|store| store.write_exclusive(change))
    }

    /// The memory for the changes of an exclusive write.
    #[inline]
    pub(super) fn max_exclusive_bytes(&self) -> usize {
        let state = &self.machine.state;
        state.maintainer().max_dirty_bytes(state.store()) / EXCLUSIVE_MEMORY_DIVISOR.get()
    }

    /// Makes the exclusive write durable and visible, and returns its revision. After [`Error::NoSpace`] it may still
    /// be open.
    pub(in crate::member) fn commit_exclusive(&mut self) -> Result<i64, Error> {
        let has_changed_keys = self.has_exclusive_changes();
        if !has_changed_keys && self.feed_changes.is_empty() {
            self.abort_exclusive()?;
            return Ok(self.store().revision());
        }
        let revision = self.store_exclusive()?;
        if has_changed_keys { self.publish_exclusive(revision) } else { self.machine.publish() }?;
        Ok(revision)
    }

    /// If `call` commits an exclusive write, that includes these changes.
    pub(in crate::member) fn with_feed_changes<T>(
        &mut self,
        changes: Vec<FeedChange>,
        call: impl FnOnce(&mut Committer) -> T,
    ) -> T {
        self.feed_changes = changes;
        let result = call(self);
        self.feed_changes = Vec::new();
        result
    }

    /// Writes the changes in the open exclusive write, and commits it. They change no key twice, and a lease that they
    /// end has keys. After an error the write may still be open.
    ///
    /// They are written in key order. Otherwise each spill would write most leaves again.
    pub(super) fn commit_changes<'a>(&mut self, changes: impl Changes<'a>) -> Result<Response, Error> {
        let key_of = |change: &KeyChange<'a>| match *change {
            KeyChange::Put { key, .. } | KeyChange::Delete { key, .. } => key,
            KeyChange::EndLease(_) => &[],
        };
        if changes.clone().is_sorted_by_key(|change| key_of(&change)) {
            return self.commit_sorted_changes(changes);
        }
        let mut sorted = Vec::from_iter(changes);
        sorted.sort_unstable_by_key(key_of);
        self.commit_sorted_changes(sorted.into_iter())
    }

    fn commit_sorted_changes<'a>(&mut self, changes: impl Changes<'a>) -> Result<Response, Error> {
        let mut deleted_keys = 0;
        self.write_keys(|keys| {
            for change in changes {
                deleted_keys += keys.apply(change)?;
            }
            Ok::<_, Error>(())
        })??;
        Ok(Response { revision: self.commit_exclusive()?, deleted_keys, expired_keys: 0 })
    }

    /// Makes the exclusive write durable, and returns its revision.
    ///
    /// | a crash after step | the next opening finds |
    /// |---|---|
    /// | 1 or 2 | the state from before the write |
    /// | 3 | the same, and an empty entry, which changes nothing |
    /// | 4 | the whole write |
    fn store_exclusive(&mut self) -> Result<i64, Error> {
        // 1. Spill the rest. Unlike a checkpoint, that leaves the reserve of the database.
        self.store_exclusive_leases()?;
        for change in self.feed_changes.clone() {
            self.with_store(|store| change.apply(store))?;
        }
        self.write_database(Store::spill)?;
        self.check_directory(Instant::now())?;

        // 2. Release all entries, which the database has. A server would send a log that begins with the first entry
        //    to a new member, which would then lack this write. Now it must send a snapshot.
        if !self.release_earlier_entries()? {
            return Err(self.log_rejection());
        }

        // 3. Give the write an index of its own, so that a database without it is known to be older.
        let at = self.append_empty_entry()?;

        // 4. Write a checkpoint at that index. The write is DURABLE when this call returns.
        let applied = Applied { index: at.index, term: at.term };
        let revision = match self.write_database(|store| store.commit_exclusive(applied)) {
            Err(error @ Error::NoSpace { .. }) => {
                self.abort_exclusive()?;
                self.apply_empty_entry(at)?;
                return Err(error);
            }
            committed => committed?,
        };

        // 5. Release the empty entry. If the new meta page became corrupt, opening would otherwise apply that entry to
        //    the previous checkpoint, and silently lose the write.
        self.release_empty_entry()?;
        Ok(revision)
    }

    /// Shows a durable exclusive write to the readers, and then to the watchers.
    fn publish_exclusive(&mut self, revision: i64) -> Result<(), Error> {
        self.machine.publish()?;
        self.shared.hub.published_in_history(&self.shared.reader, revision);
        self.last_request = Instant::now();
        Ok(())
    }

    /// Returns false if the log cannot get a new segment.
    fn release_earlier_entries(&mut self) -> Result<bool, Error> {
        fault!(ExclusiveFault::KeepsEarlierEntries, return Ok(true));
        if self.with_log(Log::restart)? {
            return Ok(true);
        }
        // On a full disk, the new segment needs the file of an older one.
        let checkpointed = self.machine.checkpointed_index();
        self.with_log(|log| log.recycle_before(checkpointed + 1))?;
        self.with_log(Log::restart)
    }

    fn release_empty_entry(&mut self) -> Result<(), Error> {
        fault!(ExclusiveFault::KeepsEmptyEntry, return Ok(()));
        if self.with_log(Log::restart)? {
            return Ok(());
        }
        // The log has no space for a new segment. The entry is harmless if both meta pages have the write.
        match self.write_database(Store::repeat_checkpoint) {
            Err(error @ Error::NoSpace { .. }) => {
                tracing::warn!(%error, "until the next checkpoint, only one meta page has a large transaction");
                Ok(())
            }
            repeated => repeated,
        }
    }

    fn append_empty_entry(&mut self) -> Result<Position, Error> {
        if !self.log_has_space(0, SpaceEffect::Frees)? {
            return Err(self.log_rejection());
        }
        let at = self.log.push(Bytes::new(), Instant::now());
        self.log.append_and_sync(&self.shared, None)?;
        Ok(at)
    }

    pub(super) fn apply_empty_entry(&mut self, at: Position) -> Result<(), Error> {
        self.machine.state.advance(at);
        self.machine.publish()
    }

    /// Discards the exclusive write, if one is open.
    pub(in crate::member) fn abort_exclusive(&mut self) -> Result<(), Error> {
        if !self.has_exclusive_write() {
            return Ok(());
        }
        self.key_leases.exclusive.clear();
        self.with_store(Store::abort_exclusive)?;
        if self.store().room_on_full_disk().is_some() {
            self.with_store(Store::reduce_reserve)?;
        }
        Ok(())
    }

    /// Like [`Committer::abort_exclusive`], but fails if that would discard a change.
    pub(in crate::member) fn abort_unchanged_exclusive(&mut self) -> Result<(), Error> {
        if self.has_exclusive_changes() {
            return Err(Error::Rejected {
                reason: "a transaction with unlogged writes cannot commit through the log".into(),
            });
        }
        self.abort_exclusive()
    }

    /// Calls the store, and converts its error.
    pub(super) fn with_store<T>(
        &mut self,
        call: impl FnOnce(&mut Store) -> Result<T, engine::Error>,
    ) -> Result<T, Error> {
        call(self.machine.state.store_mut()).map_err(|error| self.shared.paths.of_engine(error))
    }

    /// Like [`Committer::with_store`], for a call that has no effect if the file cannot grow, whatever limits it.
    pub(super) fn write_database<T>(
        &mut self,
        call: impl FnOnce(&mut Store) -> Result<T, engine::Error>,
    ) -> Result<T, Error> {
        match call(self.machine.state.store_mut()) {
            Err(engine::Error::Limit { .. }) => Err(self.no_space_in_database()),
            result => result.map_err(|error| self.shared.paths.of_engine(error)),
        }
    }

    pub(super) fn no_space_in_database(&self) -> Error {
        Error::NoSpace { path: self.shared.paths.database.clone() }
    }

    pub(super) fn log_rejection(&self) -> Error {
        self.log.rejection(&self.shared.paths.log)
    }
}

/// One part of the keys that a write deletes. They are collected first, because the search for them borrows the store.
#[derive(Default)]
pub(super) struct KeysToDelete {
    pub(super) keys: Vec<Vec<u8>>,
    bytes: usize,
}

impl KeysToDelete {
    pub(super) fn first_of(range: &KeyRange, contents: Contents<'_>) -> Result<KeysToDelete, engine::Error> {
        let mut part = KeysToDelete::default();
        let mut found = contents.range(range, 0).heads_only();
        while let Some(item) = found.try_next()? {
            if !part.push(item.key) {
                break;
            }
        }
        Ok(part)
    }

    pub(super) fn first_of_lease(id: i64, contents: Contents<'_>) -> Result<KeysToDelete, engine::Error> {
        let mut part = KeysToDelete::default();
        contents.visit_lease_keys(id, |key| part.push(key))?;
        Ok(part)
    }

    /// Returns whether the part has room for a further key.
    fn push(&mut self, key: &[u8]) -> bool {
        self.bytes += key.len();
        self.keys.push(key.to_vec());
        if self.keys.len() >= DELETED_PART_KEYS.get() {
            crossed!(DELETED_PART_KEYS, self.keys.drain(..self.keys.len() - 1));
            return false;
        }
        if self.bytes >= DELETED_PART_BYTES.get() {
            crossed!(DELETED_PART_BYTES, self.keys.drain(..self.keys.len() - 1));
            return false;
        }
        true
    }

    /// Returns the number of keys that existed.
    pub(super) fn delete(&self, write: &mut Write<'_>) -> Result<u64, engine::Error> {
        let mut deleted = 0;
        for key in &self.keys {
            deleted += u64::from(write.delete(key)?);
        }
        Ok(deleted)
    }
}
