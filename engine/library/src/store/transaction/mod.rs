//! Serializable transactions.
//!
//! A transaction reads a view, and keeps its writes and the ranges that it has read in memory. Its commit takes a turn
//! (`turns.rs`), checks that nothing in those ranges has changed (`reads.rs`), and submits one batch. It waits for the
//! disk after its turn, so the next commits share the sync (`commit.rs`).
//!
//! Its views verify each page anew, because what it reads may be stored again with a new checksum.
//!
//! The state at a turn is the newest view plus the *pending* writes: those that are submitted and not yet durable
//! (`pending.rs`). Writes outside of transactions are never in flight then (`phases.rs`). The check compares two views
//! and needs no history, so a compaction does not affect it.
//!
//! A closure that has a conflict runs again within its turn, and reads the pending writes too. No write can come between
//! that attempt and its commit, so it does not starve, and the transactions on one key form a chain within one sync:
//!
//! ```text
//!   view: n = 5     turn of A: reads 5, submits 6     B: reads the pending 6, submits 7     one sync
//! ```
//!
//! Two things can still change what a turn has seen: a pending write may be rejected, and a lease may end. So the batch
//! has a [`Condition`](crate::Condition) for each pending value and each lease that the transaction has read. B submits
//! "if n = 6, put 7".
//!
//! A result without a commit, also an error, has no such conditions. It is returned only if the pending writes have
//! succeeded and the leases that it has read still exist then, because it then equals a read at the revision of the last
//! pending write. Otherwise, and if a pending write has a lease, the closure runs again without them.
//!
//! A transaction that outgrows its memory or a log entry takes none of these steps. It becomes *exclusive*
//! (`growth.rs`): all other writes wait, and its full buffers go to sorted files (`sorted_files/`), or to the tree
//! if they have only ascending puts. `exclusive_commit.rs` commits it.

mod commit;
mod count;
mod cursor;
mod direct;
mod exclusive_commit;
mod growth;
mod iter;
mod leases;
mod owner;
mod pending;
mod phases;
#[cfg(test)]
mod range_deletion_tests;
mod range_set;
mod reads;
mod sorted_files;
mod tables;
#[cfg(test)]
mod tests;
mod turns;
mod writes;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use engine::End;

use super::Store;
use crate::type_record::TypeRecords;
use crate::{Error, KeyRange, LeaseId, Result, Revision, View, reserved};
pub(super) use commit::Sequencer;
use cursor::Cursors;
use growth::AscendingPuts;
pub use iter::{TransactionIter, TransactionKeys};
pub use leases::TransactionEntry;
use owner::Ownership;
use pending::PendingValues;
pub(super) use phases::Phase;
use range_set::{RangeSet, half_open};
use reads::Reads;
use sorted_files::SortedFiles;
use tables::Tables;
use writes::{Write, Writes};

/// About the memory of an entry of a map beyond its bytes: its handles, its share of a node, and its allocations.
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// Reads and writes that take effect as if no other write ran at the same time.
///
/// [`Store::transaction`] passes one to a closure, and [`Store::begin`] and [`Store::begin_exclusive`] return one. It
/// reads one state of the store with its own writes on top. Other readers see nothing of it until it commits, and
/// dropping it discards its writes.
///
/// It verifies the checksum of each page at its first use, and again after five seconds. A read of a corrupt page fails
/// with [`Error::Corrupt`].
///
/// A transaction of [`Store::begin`] has the limits of a [`Batch`](crate::Batch), and the others may have any size. After
/// a write has failed, all calls and the commit return its error, so no part of the transaction is written.
#[must_use = "a transaction writes nothing until it is committed"]
pub struct Transaction {
    store: Store,
    /// The view at the beginning. Reads use [`Transaction::view`].
    first_view: View,
    /// The newest view, if the transaction has become exclusive after its beginning.
    exclusive_view: OnceLock<Box<View>>,
    /// Between the view and the own writes. Only in an attempt within a turn.
    pending: Option<Arc<PendingValues>>,
    /// A lower limit for its buffer than the store's, which also limits the memory of its commit.
    max_buffer_bytes: usize,
    /// It changes only under the lock of `state`. A direct scan reads it without that.
    write_count: AtomicU64,
    /// A lock rather than a cell, because a `TransactionKeyspace` writes through a shared reference, and is `Send`.
    /// Boxed, because a debug build keeps many copies of a transaction on the caller's stack.
    state: Box<Mutex<State>>,
}

#[derive(Default)]
struct State {
    mode: Mode,
    /// The buffer: the writes that have not moved to a sorted file or the tree.
    writes: Writes,
    /// Between the view and the buffer. Only in an exclusive transaction.
    sorted_files: SortedFiles,
    ascending: AscendingPuts,
    cursors: Cursors,
    /// The calls of [`State::reset_scans`].
    reset_count: u64,
    reads: Reads,
    /// Ranges in which an iterator can find only the buffer's puts. See `cursor.rs`.
    skipped: RangeSet,
    /// The last counted ranges, with their counts after the own writes.
    counts: Vec<(engine::KeyRange, u64)>,
    has_put: bool,
    tables: Tables,
    /// The acknowledgments of feeds.
    feed_changes: Vec<state::feeds::FeedChange>,
    failure: Option<Error>,
}

/// What a transaction does when its writes outgrow its memory or a log entry.
#[derive(Default)]
enum Mode {
    /// It fails at the limits of a batch.
    #[default]
    Limited,
    /// It becomes exclusive.
    Growing,
    /// It moves them to sorted files, or to the tree if they are ascending puts.
    Exclusive(Box<Ownership>),
}

/// # Transactions
impl Store {
    /// Runs a closure as a serializable transaction, and commits it if it returns `Ok`. The writes are then as durable as
    /// those of [`Store::put`]. If the closure returns `Err` or panics, nothing is written.
    ///
    /// If another write changes what the closure has read, it runs again, so it should have no other effects. Other
    /// writes wait during that second attempt. A further attempt is rare: a lease or a count is involved, or an earlier
    /// write was rejected. The result that is returned, also an error, is from an attempt that has read one revision.
    ///
    /// The transaction may have any size. Once its writes outgrow a log entry or an eighth of
    /// [`Options::memory_bytes`](crate::Options::memory_bytes), it becomes [exclusive](Store::begin_exclusive). If what
    /// it has read is no longer current then, its calls fail with [`Error::Conflict`]. The closure should return that
    /// error, and then runs again, exclusively from the start. After reads beyond that size, any other write counts as a
    /// change.
    ///
    /// The closure must not wait for a write of another thread, which may be waiting for the closure. A put, delete or
    /// batch on this store from within the closure, other than through its argument, fails with
    /// [`Error::InvalidArgument`].
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// # store.put("waiting/1", "send the invoice")?;
    /// // Each job is claimed once, by however many threads.
    /// let job = store.transaction(|txn| {
    ///     let Some((key, job)) = txn.prefix("waiting/").next().transpose()? else { return Ok(None) };
    ///     txn.delete(key)?;
    ///     txn.put("running/worker-7", &job)?;
    ///     Ok::<_, graven::Error>(Some(job))
    /// })?;
    /// assert_eq!(job.unwrap(), b"send the invoice");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// The closure cannot change what it has captured, because a second attempt would miss what the first has taken. To
    /// write from an iterator that runs only once, use [`Store::begin_exclusive`].
    ///
    /// ```compile_fail,E0596
    /// # let store = graven::Store::temporary()?;
    /// let mut rows = vec!["a", "b"];
    /// store.transaction(|txn| rows.drain(..).try_for_each(|row| txn.put(row, "")))?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn transaction<T, E: From<Error>>(
        &self,
        body: impl Fn(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut unrecorded = TypeRecords::default();
        let value = commit::run(self, &mut |txn: &mut Transaction| {
            let result = body(txn);
            unrecorded = txn.take_unrecorded_tables();
            result
        })?;
        self.record_after_deletion(unrecorded.iter());
        Ok(value)
    }

    /// Begins a transaction, which ends with [`Transaction::commit`] or when it is dropped. It never blocks another
    /// write. Unlike [`Store::transaction`] it leaves retries to the caller, and may have a conflict each time. Its
    /// writes have the limits of a [`Batch`](crate::Batch).
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let mut txn = store.begin()?;
    /// if txn.get("owner")?.is_none() {
    ///     txn.put("owner", "ada")?;
    /// }
    /// store.put("owner", "grace")?;
    /// assert_eq!(txn.commit(), Err(graven::Error::Conflict));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn begin(&self) -> Result<Transaction> {
        self.begin_in(Mode::Limited, Reads::default())
    }

    fn begin_in(&self, mode: Mode, reads: Reads) -> Result<Transaction> {
        Ok(Transaction {
            store: self.clone(),
            first_view: self.view()?.verifying(),
            exclusive_view: OnceLock::new(),
            pending: None,
            max_buffer_bytes: usize::MAX,
            write_count: AtomicU64::new(0),
            state: Box::new(Mutex::new(State { mode, reads, ..State::default() })),
        })
    }
}

impl Transaction {
    /// A copy of the value of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = key.as_ref();
        let mut state = self.state_for_read()?;
        // An own write hides the key, so no other write can conflict with this read.
        if let Some(own) = state.own_write(key)? {
            return Ok(own.value.map(Vec::from));
        }
        state.reads.add_key(key);
        if let Some(pending) = self.pending_value(key) {
            return Ok(pending.map(<[u8]>::to_vec));
        }
        let entry = self.view().entry(key)?;
        state.reads.add_lease(key, entry.as_ref().and_then(|entry| entry.lease));
        Ok(entry.map(|entry| entry.value.into_owned()))
    }

    /// Copies of the keys and values of a range, in both directions. Only the part that the iterator has reached counts
    /// as read: a change beyond it is no conflict.
    pub fn range(&self, range: impl Into<KeyRange>) -> TransactionIter<'_> {
        TransactionIter::new(self, range.into())
    }

    /// The keys that begin with `prefix`, and their values.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> TransactionIter<'_> {
        self.range(KeyRange::prefix(prefix))
    }

    /// Sets a key, and detaches it from its lease if it has one.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write_key(key.as_ref(), Some(value.as_ref()), None)
    }

    /// Sets a key, and attaches it to a lease. The commit fails if the lease does not exist.
    pub fn put_with_lease(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<()> {
        self.write_key(key.as_ref(), Some(value.as_ref()), Some(lease))
    }

    /// Deletes a key, if it exists. This does not read the key.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write_key(key.as_ref(), None, None)
    }

    /// Deletes the keys that a range has at the commit. This does not read the range.
    pub fn delete_range(&mut self, range: impl Into<KeyRange>) -> Result<()> {
        self.write_deleted_range(range.into())
    }

    /// Applies the writes atomically and durably, and returns the revision after them.
    ///
    /// Fails with [`Error::Conflict`] if a key that it has read, any key in a range that it has read, or a count is not as
    /// it was at the beginning. A transaction without writes has no conflict, and returns the revision that it has read.
    /// An exclusive transaction has no conflict either.
    pub fn commit(self) -> Result<Revision> {
        let unrecorded = self.take_unrecorded_tables();
        if unrecorded.is_empty() {
            return commit::commit(self);
        }
        let store = self.store.clone();
        commit::commit(self).inspect(|_| store.record_after_deletion(unrecorded.iter()))
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Call it before the first write.
    pub(super) fn with_buffer_bytes(self, max_buffer_bytes: usize) -> Transaction {
        self.state().sorted_files.max_buffer_bytes = Some(max_buffer_bytes.min(self.buffer_bytes()));
        Transaction { max_buffer_bytes, ..self }
    }

    /// Adds an acknowledgment to the commit. An error counts as that of a write.
    pub(super) fn add_feed_change(&self, change: Result<state::feeds::FeedChange>) -> Result<()> {
        self.write(|state| {
            change?.add_to(&mut state.feed_changes);
            Ok(())
        })
    }

    /// Puts a key, or deletes it if there is no value.
    pub(super) fn write_key(&self, key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>) -> Result<()> {
        self.fail_on_error(reserved::reject(key))?;
        self.write_any_key(key, value, lease)
    }

    fn write_any_key(&self, key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>) -> Result<()> {
        self.write(|state| {
            // The update of a count is a read.
            let is_plain_put = value.is_some() && lease.is_none() && state.counts.is_empty();
            if !(is_plain_put && state.ascending.try_add(key)) {
                self.end_ascending_puts(state)?;
            }
            if !state.counts.is_empty()
                && let Some(written) = half_open(engine::KeyRange::single(Bytes::copy_from_slice(key)))
            {
                let keys_afterward = if value.is_some() { 1 } else { 0 };
                self.update_counts(state, &written, keys_afterward)?;
            }
            state.has_put |= value.is_some();
            state.writes.set(key, value, lease)?;
            self.make_room(state)
        })
    }

    pub(super) fn write_deleted_range(&self, range: KeyRange) -> Result<()> {
        let KeyRange(range) = self.fail_on_error(range.validated())?;
        if range.end == End::Single {
            return self.write_key(&range.start, None, None);
        }
        if let Some(parts) = reserved::split_deletion(&range) {
            return parts.into_iter().try_for_each(|part| self.write_deleted_range(part));
        }
        self.write(|state| {
            let Some(range) = half_open(range) else { return Ok(()) };
            self.end_ascending_puts(state)?;
            self.update_counts(state, &range, 0)?;
            if reserved::within(&range).is_some() {
                state.tables.forget();
            }
            state.writes.delete_range(range)?;
            self.make_room(state)
        })
    }

    /// Counts an error as that of a write, after which the transaction cannot commit.
    pub(super) fn fail_on_error<T>(&self, result: Result<T>) -> Result<T> {
        result.or_else(|error| self.write(|_| Err(error)))
    }

    fn write<T>(&self, change: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let mut state = self.checked_state()?;
        self.write_count.store(self.write_count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        let result = change(&mut state);
        if let Err(error) = &result {
            state.failure = Some(error.clone());
        }
        result
    }

    /// The view below the pending and the own writes. It changes only when the transaction becomes exclusive.
    pub(super) fn view(&self) -> &View {
        self.exclusive_view.get().map_or(&self.first_view, |view| view)
    }

    /// The value of a key after the pending writes. The outer `None` means that they do not change the key.
    fn pending_value(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let pending = self.pending.as_ref()?.get(key)?;
        Some(pending.value.as_deref())
    }

    /// Fails if the store is unusable, or if a write has failed.
    fn checked_state(&self) -> Result<MutexGuard<'_, State>> {
        self.store.member.check()?;
        let mut state = self.state();
        if let Mode::Exclusive(ownership) = &mut state.mode {
            ownership.guard.move_to_this_thread();
            state.sorted_files.merge_for_reads(&self.store);
        }
        if let Some(error) = &state.failure {
            return Err(error.clone());
        }
        Ok(state)
    }

    /// Like [`Transaction::checked_state`]. All own writes are then in the buffer or a sorted file.
    fn state_for_read(&self) -> Result<MutexGuard<'_, State>> {
        let mut state = self.checked_state()?;
        if state.ascending.is_active() {
            self.end_ascending_puts(&mut state).inspect_err(|error| state.failure = Some(error.clone()))?;
        }
        Ok(state)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        base::threads::lock(&self.state)
    }

    fn into_state(self) -> State {
        self.state.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_writes(&self) -> bool {
        let state = self.state();
        !state.writes.is_empty() || state.has_writes_outside_buffer() || !state.feed_changes.is_empty()
    }

    /// Whether it has failed to become exclusive.
    fn has_conflict(&self) -> bool {
        matches!(self.state().failure, Some(Error::Conflict))
    }
}

impl State {
    /// Call it when the view changes, or writes move below the buffer.
    fn reset_scans(&mut self) {
        self.cursors = Cursors::default();
        self.reset_count += 1;
    }

    fn has_writes_outside_buffer(&self) -> bool {
        !self.sorted_files.is_empty() || self.ascending.applied_bytes > 0
    }

    /// The transaction's last write of a key, in the buffer or a sorted file. Only without one does the view count.
    fn own_write(&self, key: &[u8]) -> Result<Option<Write<'_>>> {
        if let Some(write) = self.writes.get(key) {
            return Ok(Some(write));
        }
        self.sorted_files.get(key)
    }
}

/// Counts a visited key or range for the tests.
fn count_step() {
    #[cfg(test)]
    tests::STEPS.set(tests::STEPS.get() + 1);
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("store", &self.store).finish_non_exhaustive()
    }
}
