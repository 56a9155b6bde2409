//! The handle of an open store: opening and closing, reads, writes and watches.

mod clear;
mod creation;
mod feed;
mod keyspace;
mod leases;
mod loader;
mod maintenance;
mod partial_file;
mod stats;
pub(crate) mod table;
mod transaction;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use base::files;
use state::data_dir::Ownership;

use crate::file_modes::FileModes;
use crate::member::{self, Member, Request, Response, oldest_revision};
use crate::operation::Operation;
use crate::type_record::{TableCheck, TypeRecord};
use crate::view::{check_not_lost, check_revision};
use crate::{
    Batch, Condition, Error, KeyRange, Keys, Options, OwnedIter, Result, Revision, View, Watcher,
    directories, reserved,
};
use loader::Loads;
use transaction::{Phase, Sequencer};

pub use feed::Feed;
pub use keyspace::{BatchKeyspace, Keyspace, TransactionKeyspace, ViewKeyspace};
pub use loader::Loader;
pub use stats::{DataStats, StageTime, Stages, Stats};
pub use transaction::{Transaction, TransactionEntry, TransactionIter, TransactionKeys};

/// An open store. Clones share it, and any thread may use it.
///
/// Writes block until they are durable, so async code should call them where it may block. Every read sees all writes
/// that have returned.
///
/// The store is closed when its last clone is dropped. [`Store::close`] says when its directory is unlocked.
#[derive(Clone)]
pub struct Store {
    member: Arc<Member>,
    sequencer: Arc<Sequencer>,
}

impl Options {
    /// Like [`Store::open`], with these options.
    pub fn open(&self, dir: impl AsRef<Path>) -> Result<Store> {
        let options = self.0.validated()?;
        // Opening also lists directories and reads small files through the standard library.
        files::occupy_stdio();
        let dir = directories::absolute(dir.as_ref())?;
        directories::check_new(&dir, options.wal_dir.as_deref())?;
        let wal_dir = options.wal_dir.clone();
        let may_write = !options.is_read_only;
        if let Some(wal_dir) = &wal_dir {
            // The check removes a stale id from a directory without a log, which a read-only store must not do.
            if may_write || !files::log_files(wal_dir).is_empty() {
                directories::check_log_owner(&dir, wal_dir)?;
            }
        }

        // The plan must see which directories do not exist yet.
        let modes = FileModes::plan(&dir, &options);
        // A transaction gets an eighth of the memory limit for its writes, and as much again for its reads.
        let buffer_bytes = options.buffer_bytes.unwrap_or(options.max_write_memory_bytes() / 2);
        let sequencer = Arc::new(Sequencer::new(buffer_bytes, options.deadlock_timeout));
        let timeout = options.lock_timeout;
        let member = member::open(&dir, options).map_err(|error| match error {
            Error::Locked { path, .. } => Error::Locked { path, timeout },
            error => error,
        })?;
        if may_write && let Some(wal_dir) = &wal_dir {
            directories::record_log_owner(&dir, wal_dir);
        }
        if may_write {
            modes.apply(member.file_mode)?;
            // The member has given its directories their owner. The database and the ids may be newer than that.
            Ownership::plan(&dir, wal_dir.as_deref()).apply();
        }
        Ok(Store { member: Arc::new(member), sequencer })
    }
}

/// # Opening and closing
impl Store {
    /// Opens the store in `dir` with the default [`Options`], and creates it if necessary. After a crash it replays
    /// the log first.
    ///
    /// Fails with [`Error::Locked`] if the directory is in use, and with [`Error::InCluster`] if it belongs to a member
    /// that has peers. [`Options::lock_timeout`] makes it wait for a directory that is in use.
    pub fn open(dir: impl AsRef<Path>) -> Result<Store> {
        Options::new().open(dir)
    }

    /// Closes the store for all clones, which return [`Error::Closed`] afterward. It waits for writes in progress,
    /// writes the last puts of open loaders and a checkpoint ([unless the run was short](Options::lock_timeout)), ends
    /// the background threads, and unlocks the directory.
    ///
    /// Only what still reads the mapped database keeps the lock, until it is dropped or has finished: a [`View`], also
    /// that of an iterator or a transaction, and a [`Watcher`] whose remaining events need the history.
    ///
    /// Dropping the last clone does the same, but cannot return the error of a poisoned store. Neither is needed for
    /// durability, unless [`Options::sync_writes`] is off.
    pub fn close(self) -> Result<()> {
        self.check_may_wait()?;
        self.member.shared.check_process()?;
        let loaded = self.close_loads();
        self.member.close().and(loaded)
    }

    /// For Graven's own tests and benchmarks. This is not part of the stable API.
    #[doc(hidden)]
    pub fn member(&self) -> &Member {
        &self.member
    }
}

/// # Reads
impl Store {
    /// A copy of the value of a key. [`View::get`] borrows it instead.
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.get_in(key.as_ref(), None)
    }

    /// For a key of a table, `table` is its record.
    #[inline]
    fn get_in(&self, key: &[u8], table: Option<&TypeRecord>) -> Result<Option<Vec<u8>>> {
        let member = &self.member;
        member.check()?;
        let (view, may_have_expired) = member.view_with_deadline_check();
        self.check_view(&view, table)?;
        let failed = |error| member.read_failed(error);
        let Some(item) = view.contents().verifying_again().get_for_value(key, 0).map_err(failed)? else {
            return Ok(None);
        };
        if item.head.lease != 0 && may_have_expired() {
            return self.get_unless_expired(key, table);
        }
        Ok(Some(item.key_value().map_err(failed)?.value.into_owned()))
    }

    #[inline(never)]
    fn get_unless_expired(&self, key: &[u8], table: Option<&TypeRecord>) -> Result<Option<Vec<u8>>> {
        let view = self.view()?;
        self.check_view(view.stored(), table)?;
        Ok(view.get(key)?.map(Vec::from))
    }

    /// Call it before reading the newest view.
    #[inline]
    fn check_view(&self, view: &engine::View, table: Option<&TypeRecord>) -> Result<()> {
        self.member.check_still_open()?;
        table.map_or(Ok(()), |record| record.check_at(&self.member.shared, view, view.revision()).map(drop))
    }

    /// Whether a key exists. This reads no value. Fails only if the store is closed or poisoned, or after a `fork`.
    #[inline]
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.contains_in(key.as_ref(), None)
    }

    #[inline]
    fn contains_in(&self, key: &[u8], table: Option<&TypeRecord>) -> Result<bool> {
        let member = &self.member;
        member.check()?;
        let (view, may_have_expired) = member.view_with_deadline_check();
        self.check_view(&view, table)?;
        match view
            .contents()
            .verifying_again()
            .get_without_numbers(key, 0)
            .map_err(|error| member.read_failed(error))?
        {
            Some(item) if item.head.lease != 0 && may_have_expired() => self.view()?.contains(key),
            item => Ok(item.is_some()),
        }
    }

    /// Copies of the keys of a range at the current revision. This reads no value. It fails like [`Store::contains`].
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// store.put("videos/intro", vec![0; 1 << 20])?;
    /// store.put("videos/outro", vec![0; 1 << 20])?;
    /// let names: Vec<_> = store.keys(graven::KeyRange::prefix("videos/"))?.collect::<Result<_, _>>()?;
    /// assert_eq!(names, [b"videos/intro", b"videos/outro"]);
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn keys(&self, range: impl Into<KeyRange>) -> Result<Keys> {
        Ok(Keys::new(self.range(range)?))
    }

    /// Copies of the entries of a range at the current revision. [`View::range`] borrows them instead.
    pub fn range(&self, range: impl Into<KeyRange>) -> Result<OwnedIter> {
        Ok(self.view()?.into_range(range.into().validated()?))
    }

    /// Copies of the entries whose keys begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<OwnedIter> {
        self.range(KeyRange::prefix(prefix))
    }

    /// A view of the current revision, for ranges, counts and several reads that must be consistent.
    #[inline]
    pub fn view(&self) -> Result<View> {
        let member = &self.member;
        member.check()?;
        let (view, expired) = member.current_view();
        member.check_still_open()?;
        Ok(View::current(view, Arc::clone(&member.shared), expired))
    }

    /// A view of an earlier revision. Fails with [`Error::Compacted`] or [`Error::FutureRevision`] unless the revision
    /// is between [`Store::oldest_revision`] and [`Store::revision`], and with [`Error::LostRevision`] if a restore has
    /// skipped it.
    ///
    /// The history does not depend on the time: it has an expired key up to the revision of its deletion.
    pub fn view_at(&self, revision: Revision) -> Result<View> {
        let view = self.newest()?;
        check_revision(&self.member.shared, &view, revision)?;
        Ok(View::of_history(view, Arc::clone(&self.member.shared), revision))
    }

    /// The current revision.
    pub fn revision(&self) -> Result<Revision> {
        Ok(self.newest()?.revision())
    }

    /// The oldest revision that can be read: that of the last compaction, or 1.
    pub fn oldest_revision(&self) -> Result<Revision> {
        Ok(oldest_revision(&self.newest()?))
    }

    /// It also has the expired keys that are not deleted yet.
    #[inline]
    fn newest(&self) -> Result<engine::View> {
        self.member.check()?;
        let view = self.member.reader().view();
        self.member.check_still_open()?;
        Ok(view)
    }
}

/// # Writes
impl Store {
    /// Sets a key, and detaches it from its lease if it has one. Returns the new revision. The key must not be empty.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision> {
        let put = Operation::Put { key: key.as_ref(), value: value.as_ref(), lease: 0 };
        Ok(self.write_one(put)?.revision)
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let deleted = self.delete_keys(key.as_ref(), b"", None)?;
        Ok(deleted > 0)
    }

    /// Deletes the keys of a range atomically, and returns their number. Other writes wait meanwhile, for a time that
    /// grows with that number. [`Store::clear_range`] lets them continue.
    ///
    /// It stays within [`Options::memory_bytes`]: a range with too many keys for that is written directly to the
    /// database, which always syncs. The same holds for a range in a batch or a transaction. On a full disk, a range
    /// that has no room fails with [`Error::Rejected`] or [`Error::NoSpace`], and nothing is deleted.
    pub fn delete_range(&self, range: impl Into<KeyRange>) -> Result<u64> {
        self.delete_range_in(range.into(), None)
    }

    /// `table` is as in [`Store::delete_keys`].
    fn delete_range_in(&self, range: KeyRange, table: Option<&Arc<TypeRecord>>) -> Result<u64> {
        let range = range.validated()?;
        let records = self.count_records(&range.0)?;
        if records > 0 && !reserved::is_whole_store(&range.0) {
            // This takes a deletion on each side of the records, and a batch does not return their counts.
            return self.transaction(|txn| {
                let deleted = txn.count(&range)?;
                txn.delete_range(&range)?;
                Ok(deleted)
            });
        }
        let (key, range_end) = range.into_etcd();
        // Another write may have deleted a record since it was counted.
        Ok(self.delete_keys(&key, &range_end, table)?.saturating_sub(records))
    }

    /// The number of tables whose records are in the range.
    fn count_records(&self, range: &engine::KeyRange) -> Result<u64> {
        reserved::within(range).map_or(Ok(0), |records| self.view()?.count_with_reserved(&records))
    }

    /// Applies a batch atomically, and returns the revision after it. That is a new revision if any key has changed.
    ///
    /// A batch whose changes would take more than a quarter of [`Options::memory_bytes`] is written directly to the
    /// database, which always syncs.
    pub fn write(&self, batch: &Batch) -> Result<Revision> {
        if batch.is_empty() {
            return self.revision();
        }
        let revision = self.write_if([], batch)?;
        Ok(revision.expect("a batch without conditions is always applied"))
    }

    /// Compare and swap: applies a batch if all conditions are true, with no other write in between. Returns the
    /// revision after the batch, or `None` if a condition is false and nothing was written.
    ///
    /// ```
    /// use graven::{Batch, Condition};
    /// # let dir = tempfile::tempdir()?;
    /// # let store = graven::Store::open(&dir)?;
    ///
    /// // Increment a counter. Retry if another thread has changed it since it was read.
    /// loop {
    ///     let view = store.view()?;
    ///     let (count, revision) = match view.entry("visits")? {
    ///         Some(entry) => (u64::from_be_bytes(entry.value.try_into()?), entry.mod_revision),
    ///         None => (0, 0),
    ///     };
    ///     let unchanged = Condition::mod_revision("visits", revision);
    ///     if store.write_if([unchanged], Batch::new().put("visits", (count + 1).to_be_bytes()))?.is_some() {
    ///         break;
    ///     }
    /// }
    /// assert_eq!(store.get("visits")?.unwrap(), 1_u64.to_be_bytes());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn write_if(&self, conditions: impl AsRef<[Condition]>, batch: &Batch) -> Result<Option<Revision>> {
        batch.check_store(self.path())?;
        let mut revisions = conditions.as_ref().iter().filter_map(Condition::revision).peekable();
        if revisions.peek().is_some() {
            check_not_lost(&self.member.shared, &self.newest()?, revisions)?;
        }
        if batch.records.is_empty() {
            self.write_batch(conditions.as_ref(), batch, Vec::new())
        } else {
            self.write_with_records(conditions.as_ref(), batch)
        }
    }

    fn write_batch(
        &self,
        conditions: &[Condition],
        batch: &Batch,
        tables: Vec<TableCheck>,
    ) -> Result<Option<Revision>> {
        let request = Request::batch(conditions, batch)?.in_tables(tables);
        let Some(response) = self.commit(request)? else { return Ok(None) };
        let revision = response.revision;
        self.after_batch(revision, batch);
        Ok(Some(revision))
    }

    /// Returns when all writes that have returned are durable. Only [`Options::sync_writes`] can make that take time.
    pub fn sync(&self) -> Result<()> {
        self.check_may_wait()?;
        self.member.shared.check_process()?;
        self.member.proposals.sync()?;
        self.sequencer.loads.take_failure()
    }

    /// Returns the number of deleted keys. `range_end` is as in etcd's requests. For the keys of a table,
    /// `table` is its record.
    fn delete_keys(&self, key: &[u8], range_end: &[u8], table: Option<&Arc<TypeRecord>>) -> Result<u64> {
        let deletion = Operation::Delete { key, range_end };
        match table {
            Some(record) => self.delete_in_table(deletion, record),
            None => Ok(self.write_one(deletion)?.live_deleted_keys()),
        }
    }

    /// Writes one put or delete, and then compacts if the retention asks for that.
    fn write_one(&self, operation: Operation<'_>) -> Result<Response> {
        self.write_one_in(operation, Vec::new())
    }

    fn write_one_in(&self, operation: Operation<'_>, tables: Vec<TableCheck>) -> Result<Response> {
        let request = Request::single(operation)?.in_tables(tables);
        let bytes = request.size_bytes();
        let response = self.commit(request)?.expect("a request without conditions is always applied");
        if !operation.is_put() {
            self.member.compactor.after_deletion(response.revision);
        }
        self.member.compactor.after_write(response.revision, bytes);
        Ok(response)
    }

    /// Returns when the request is visible, and by default durable. `None` if one of its conditions was false.
    fn commit(&self, request: Request<'_>) -> Result<Option<Response>> {
        // A transaction checks its reads only while no such write is in flight.
        let _in_flight = self.begin_write(Phase::Direct)?;
        let pending = self.member.proposals.submit(request)?;
        // This thread now commits all queued requests, or waits for the thread that does. The steps are in
        // `Committer::commit` (`engine/library/src/member/commit.rs`), and `Committer::route` decides whether the
        // request needs too much memory or disk space.
        pending.wait()
    }

    fn after_batch(&self, revision: Revision, batch: &Batch) {
        if batch.has_delete {
            self.member.compactor.after_deletion(revision);
        }
        self.member.compactor.after_write(revision, batch.size_bytes());
    }
}

/// # Watches
impl Store {
    /// Watches the changes of a range from now on.
    pub fn watch(&self, range: impl Into<KeyRange>) -> Result<Watcher> {
        self.member.check()?;
        Watcher::new(&self.member.shared, range.into().validated()?.0, None, None)
    }

    /// Watches the changes of a range after `revision`, beginning with those in the history. The revision must be valid
    /// for [`Store::view_at`].
    ///
    /// To keep a copy of a range, take a view, watch after [`View::revision`], and then read the view. The watcher holds
    /// the history meanwhile.
    pub fn watch_after(&self, range: impl Into<KeyRange>, revision: Revision) -> Result<Watcher> {
        check_revision(&self.member.shared, &self.newest()?, revision)?;
        Watcher::new(&self.member.shared, range.into().validated()?.0, Some(revision), None)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.path()).finish_non_exhaustive()
    }
}

/// A process that reads a store beside its writer. See [`Store::readers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReaderProcess {
    /// The id of the process, as that process sees it. In a container it may differ from the host's.
    pub process_id: u32,
    /// The bytes of the database file that the writer cannot reuse, until the process has refreshed and dropped its older
    /// views, or has ended. Space that several readers hold counts for those with the oldest state.
    pub held_bytes: u64,
}

/// # Readers in other processes
impl Store {
    /// In a store that is [shared](Options::shared) and [read-only](Options::read_only), makes all writes
    /// visible that were durable before the call. Returns the current revision, which never decreases. Existing views
    /// do not change. Any other store is always current.
    ///
    /// It applies the new writes in memory, so its time grows with their size. It never waits for the writer, which
    /// need not be running.
    ///
    /// Fails with [`Error::Io`], [`Error::Corrupt`] or
    /// [`Error::Unusable`] if the files cannot be read. That does not
    /// poison the store: it stays at its revision, and the call may be repeated.
    pub fn refresh(&self) -> Result<Revision> {
        self.member.refresh()
    }

    /// In the writer of a [shared](Options::shared) store, the processes that read it, and the space that each
    /// one holds. In any other store the list is empty.
    ///
    /// The writer cannot take that space back. If a reader hangs, end its process.
    ///
    /// Fails with [`Error::Io`] if the system cannot list the locks of the readers,
    /// which does not poison the store.
    pub fn readers(&self) -> Result<Vec<ReaderProcess>> {
        let held = self.member.held_bytes_by_process()?.into_iter();
        Ok(held.map(|(process_id, held_bytes)| ReaderProcess { process_id, held_bytes }).collect())
    }
}
