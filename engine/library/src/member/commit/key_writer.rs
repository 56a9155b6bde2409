//! Writes the keys of an exclusive transaction, while the background writer writes its history to the database.
//!
//! Most of the bytes of a large transaction are closed extents, which never change again. Writing them and reading them
//! back takes longer than changing the tree, and needs little of the CPU.

use base::thresholds::crossed;
use engine::{BackgroundWriteDone, End, KeyRange, MAX_PUT_BYTES};
use state::kv::Operation;
use state::lease::{StoredLease, provisional_ttl};
use state::space::write_cost::{KeyChange, LEAF_BYTES, key_range};

use super::Committer;
use super::without_log::KeysToDelete;
use crate::key_range::successor;
use crate::member::{Error, Expired};
use crate::thresholds::{CHECKED_WRITE_BYTES, MAX_UNWRITTEN_EXTENT_BYTES, MIN_EARLIER_EXTENT_BYTES};

/// Extents are written early once they take this fraction of the memory for changes, or [`MAX_UNWRITTEN_EXTENT_BYTES`].
const EXTENTS_DIVISOR: usize = 4;

/// See [`Exclusive::write_keys`](crate::member::Exclusive::write_keys). After an error, all its calls return that error.
pub struct KeyWriter<'c> {
    committer: &'c mut Committer,
    is_writing_extents: bool,
    /// About the most memory that the writes since the last check have taken.
    unchecked_bytes: usize,
    /// The changes spill at this size, or at the committer's limit.
    max_bytes: usize,
    error: Option<Error>,
}

impl Committer {
    /// No early write is in progress when this returns.
    pub(in crate::member) fn write_keys<T>(
        &mut self,
        call: impl FnOnce(&mut KeyWriter<'_>) -> T,
    ) -> Result<T, Error> {
        let mut writer = KeyWriter {
            committer: self,
            is_writing_extents: false,
            unchecked_bytes: 0,
            max_bytes: usize::MAX,
            error: None,
        };
        writer.begin_earlier_extents();
        let result = call(&mut writer);
        writer.finish().map(|()| result)
    }
}

impl KeyWriter<'_> {
    pub(crate) fn limit_memory(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    /// Sets a key, and attaches it to `lease`, or to none if that is 0. A provisional lease becomes a new one.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: i64) -> Result<(), Error> {
        self.unless_failed(|writer| {
            writer.check_put(key, value)?;
            let lease = writer.find_or_grant(lease)?;
            if lease == 0 {
                writer.committer.machine.check_address_space()?;
                writer.committer.write_database(|store| store.put_exclusive(key, value))?;
            } else {
                writer.committer.write_exclusive(|write| write.put(key, value, lease).map(drop))?;
            }
            writer.after_write(key.len() + value.len())
        })
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), Error> {
        self.unless_failed(|writer| {
            writer.committer.write_exclusive(|write| write.delete(key).map(drop))?;
            writer.after_write(key.len())
        })
    }

    /// Deletes the keys of a range, and returns their number.
    pub fn delete_range(&mut self, range: &KeyRange) -> Result<u64, Error> {
        self.unless_failed(|writer| {
            let mut rest = range.clone();
            let mut deleted = 0;
            loop {
                let committer = &mut *writer.committer;
                let part =
                    committer.write_exclusive(|write| KeysToDelete::first_of(&rest, write.view_current()))?;
                deleted += committer.write_exclusive(|write| part.delete(write))?;
                writer.make_room()?;
                match part.keys.last() {
                    Some(last) if rest.end != End::Single => rest.start = successor(last),
                    _ => return Ok(deleted),
                }
            }
        })
    }

    /// Returns the number of deleted keys.
    pub(super) fn apply(&mut self, change: KeyChange<'_>) -> Result<u64, Error> {
        match change {
            KeyChange::Put { key, value, lease } => self.put(key, value, lease).map(|()| 0),
            KeyChange::Delete { key, range_end } => self.delete_range(&key_range(key, range_end)),
            KeyChange::EndLease(id) => self.unless_failed(|writer| writer.delete_lease(id)),
        }
    }

    /// Deletes the keys of a lease, which also detaches them, and then its record.
    fn delete_lease(&mut self, id: i64) -> Result<u64, Error> {
        let mut deleted = 0;
        loop {
            let committer = &mut *self.committer;
            let part =
                committer.write_exclusive(|write| KeysToDelete::first_of_lease(id, write.view_current()))?;
            let keys = committer.write_exclusive(|write| part.delete(write))?;
            if keys == 0 {
                committer.with_store(|store| StoredLease::remove(store, id))?;
                return Ok(deleted);
            }
            deleted += keys;
            self.make_room()?;
        }
    }

    fn unless_failed<T>(&mut self, call: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        call(self).inspect_err(|error| self.error = Some(error.clone()))
    }

    fn check_put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let bytes = key.len() + value.len();
        if bytes > MAX_PUT_BYTES {
            return Err(Error::TooLarge { bytes, limit: MAX_PUT_BYTES });
        }
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        self.committer.machine.check_alarms(Operation::Put)
    }

    fn find_or_grant(&mut self, lease: i64) -> Result<i64, Error> {
        if lease == 0 {
            return Ok(0);
        }
        if let Some(ttl) = provisional_ttl(lease) {
            return Ok(self.committer.exclusive_lease(ttl));
        }
        // The state before this write counts, because the write may have taken a key lease's only key.
        let shared = &self.committer.shared;
        let is_live = Expired::default().is_live(shared.reader.view().contents(), lease);
        let is_live = is_live.map_err(|error| shared.paths.of_engine(error))?;
        if is_live { Ok(lease) } else { Err(Error::LeaseNotFound) }
    }

    fn after_write(&mut self, bytes: usize) -> Result<(), Error> {
        // Each key may change a leaf of its own.
        self.unchecked_bytes += bytes + LEAF_BYTES as usize;
        if self.unchecked_bytes < CHECKED_WRITE_BYTES.get() {
            return Ok(());
        }
        crossed!(CHECKED_WRITE_BYTES);
        self.make_room()
    }

    /// Begins to write the closed extents if they are many. Spills all changes if they have reached the limit.
    fn make_room(&mut self) -> Result<(), Error> {
        self.unchecked_bytes = 0;
        // Closing waits for the call of the committer.
        self.committer.shared.check()?;

        let limit = self.committer.max_exclusive_bytes().min(self.max_bytes);
        let backlog = self.committer.store().checkpoint_backlog();
        if backlog.dirty_bytes >= limit {
            self.wait_for_extents()?;
            if self.committer.store().checkpoint_backlog().dirty_bytes >= limit {
                self.committer.write_database(engine::Store::spill)?;
            }
        } else if backlog.whole_bytes >= (limit / EXTENTS_DIVISOR).min(MAX_UNWRITTEN_EXTENT_BYTES.get()) {
            crossed!(MAX_UNWRITTEN_EXTENT_BYTES);
            self.wait_for_extents()?;
            self.begin_extents();
        }
        Ok(())
    }

    /// The end of a call waits for the early write in progress. One that begins with the call has the most time.
    fn begin_earlier_extents(&mut self) {
        if self.committer.store().checkpoint_backlog().whole_bytes >= MIN_EARLIER_EXTENT_BYTES.get() {
            crossed!(MIN_EARLIER_EXTENT_BYTES);
            self.begin_extents();
        }
    }

    fn begin_extents(&mut self) {
        self.is_writing_extents = self.committer.machine.state.begin_exclusive_extents();
    }

    fn wait_for_extents(&mut self) -> Result<(), Error> {
        let Some(result) = self.wait_for_result() else { return Ok(()) };
        let had_room = self.committer.write_database(|store| store.end_exclusive_extents(result))?;
        if had_room { Ok(()) } else { Err(self.committer.no_space_in_database()) }
    }

    fn wait_for_result(&mut self) -> Option<Result<BackgroundWriteDone, engine::Error>> {
        let is_writing = std::mem::take(&mut self.is_writing_extents);
        is_writing.then(|| self.committer.machine.state.wait_for_exclusive_extents())
    }

    /// Returns the first error, unless the early write in progress has a failure of the storage.
    fn finish(mut self) -> Result<(), Error> {
        let written = self.unless_failed(KeyWriter::make_room);
        if written.as_ref().is_err_and(Error::is_storage_failure) {
            // The store must not be changed any more. If the early write has poisoned the tree, its error names the
            // cause.
            return match self.wait_for_result() {
                Some(Err(cause @ (engine::Error::Io { .. } | engine::Error::Damaged { .. }))) => {
                    Err(self.committer.shared.paths.of_engine(cause))
                }
                _ => written,
            };
        }
        match self.wait_for_extents() {
            Err(error) if error.is_storage_failure() => Err(error),
            ended => written.and(ended),
        }
    }
}
