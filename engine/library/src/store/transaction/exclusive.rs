//! Exclusive transactions: how a transaction becomes one, empties its buffer, and commits.
//!
//! No other write happens during an exclusive transaction (`owner.rs`), so its view stays current and it need not record
//! its reads. Its writes stay in the buffer and in sorted files (`sorted_files/`). The store sees them only at the
//! commit, so there is nothing to undo before that. `ascending.rs` has the one exception.

use bytes::Bytes;
use engine::{End, KeyRange};
use mutants::fault;
use state::local::KeyWriter;

use super::cursor::Cursors;
use super::owner::Ownership;
use super::range_set::{RangeSet, half_open};
use super::reads::Reads;
use super::sorted_files::{Merge, SortedFiles};
use super::writes::{MAX_MEMORY_BYTES, Write, Writes};
use super::{Mode, State, Transaction};
use crate::key_range::successor;
use crate::owned_iter::Side;
use crate::request::ValidRequest;
use crate::store::Store;
use crate::{Error, Result, Revision};

/// What a commit has passed to the tree, for the retention.
struct Applied {
    bytes: usize,
    has_deletion: bool,
}

/// # Exclusive transactions
impl Store {
    /// Begins a transaction of any size that never has a conflict. It waits for the writes in progress. All later writes
    /// and the expiry of leases wait until it is committed or dropped, while reads and watchers continue.
    ///
    /// Its memory is bounded: beyond an eighth of [`Options::memory_bytes`](crate::Options::memory_bytes) or 256 MiB, its
    /// writes go to temporary files in the store's directory, so it needs disk space for them twice. If it fits into that
    /// memory and a log entry, it commits through the log, like any other write. Otherwise its commit always syncs.
    ///
    /// A transaction that only puts ascending keys without leases needs no temporary files, and is faster. Another thread
    /// applies those puts, so a later call may return their error. Any other write or a read after them first copies them
    /// to such a file. So that read can fail like a write.
    ///
    /// A [`Watcher`](crate::Watcher) receives whole revisions, so it holds all of the transaction's changes in its range
    /// in memory at once. Leases age meanwhile, and their renewals may wait. So a lease whose TTL is shorter than the
    /// transaction can expire at its end.
    ///
    /// The thread that has used the transaction last *owns* it. That thread's calls that could wait for the transaction
    /// fail with [`Error::WouldDeadlock`]: writes, other commits, granting, renewing or revoking a lease, `compact`,
    /// `defragment`, `sync` and `close`. The owner must not wait for such a call of another thread either.
    ///
    /// Fails with [`Error::ReadOnly`] in a read-only store. A write or the commit fails with [`Error::NoSpace`] on a
    /// full disk, and the transaction has then changed nothing.
    ///
    /// ```
    /// # let store = graven::Store::temporary()?;
    /// let mut txn = store.begin_exclusive()?;
    /// txn.delete_range(graven::KeyRange::prefix("prices/"))?;
    /// for number in 0..10_000 {
    ///     txn.put(format!("prices/{number}"), "0")?;
    /// }
    /// assert_eq!(store.put("other", ""), Err(graven::Error::WouldDeadlock));
    /// txn.commit()?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn begin_exclusive(&self) -> Result<Transaction> {
        self.check_may_write()?;
        let ownership = Box::new(Ownership::acquire(self)?);
        self.begin_in(Mode::Exclusive(ownership), Reads::unrecorded())
    }
}

impl Transaction {
    /// Call it after each write. It empties a full buffer, unless the transaction has the limits of a batch.
    pub(super) fn make_room(&self, state: &mut State) -> Result<()> {
        if matches!(state.mode, Mode::Limited) {
            return state.writes.check_size();
        }
        // The buffer's memory does not count here, because it includes overwritten values.
        if self.fits_into_log(state) {
            return Ok(());
        }
        self.become_exclusive(state)?;
        if state.ascending.is_active() {
            return self.apply_ascending_puts(state);
        }
        if state.writes.memory_bytes() > self.buffer_bytes().min(MAX_MEMORY_BYTES) {
            self.move_buffer_to_files(state)?;
        }
        Ok(())
    }

    fn fits_into_log(&self, state: &State) -> bool {
        !state.has_writes_outside_buffer() && state.writes.fit_into_log(self.buffer_bytes())
    }

    /// Whether only [`commit`] can commit the transaction. A large deletion alone does not need that, because any batch
    /// may have one (`large_deletions.rs`).
    pub(super) fn needs_exclusive_commit(&self) -> bool {
        let state = self.state();
        match state.mode {
            Mode::Limited => false,
            Mode::Growing => state.reads.is_incomplete() || state.writes.may_exceed_an_entry(),
            Mode::Exclusive(_) => true,
        }
    }

    pub(super) fn buffer_bytes(&self) -> usize {
        self.store.shared.sequencer.buffer_bytes
    }

    /// Fails with [`Error::Conflict`] if what the transaction has read is no longer current.
    fn become_exclusive(&self, state: &mut State) -> Result<()> {
        if matches!(state.mode, Mode::Exclusive(_)) {
            return Ok(());
        }
        if self.pending.is_some() {
            // An attempt within a turn would wait for itself.
            return Err(Error::Conflict);
        }

        let ownership = Box::new(Ownership::acquire(&self.store)?);
        let newest = self.store.view()?;
        let is_current = state.reads.are_unchanged(self.first_view.stored(), newest.stored());
        let is_current = is_current.map_err(|error| self.read_failed(error))?;
        fault!(ExclusiveFault::BecomesExclusiveUnchecked, let is_current = true);
        if !is_current {
            return Err(Error::Conflict);
        }

        self.exclusive_view.get_or_init(|| Box::new(newest));
        state.mode = Mode::Exclusive(ownership);
        state.reads = Reads::unrecorded();
        state.skipped = RangeSet::default();
        state.cursors = Cursors::default();
        Ok(())
    }

    /// Moves the buffer to sorted files. What the transaction reads stays the same.
    fn move_buffer_to_files(&self, state: &mut State) -> Result<()> {
        let writes = &state.writes;
        state.cursors = Cursors::default();
        // The puts are now below the buffer, where cursors must find them.
        state.skipped.exclude(writes);

        self.write_deleted_ranges(&mut state.sorted_files, &writes.deleted)?;
        let mut file = state.sorted_files.begin_file(&self.store);
        for (key, write) in writes.in_key_order() {
            file.push(key, &write)?;
        }
        file.finish()?;
        state.writes.clear();
        Ok(())
    }

    /// Sorted files have no ranges, so each key of a range gets a deletion. No other write can add a key any more.
    fn write_deleted_ranges(&self, sorted_files: &mut SortedFiles, ranges: &RangeSet) -> Result<()> {
        let older = sorted_files.frozen();
        let mut file = sorted_files.begin_file(&self.store);
        for range in ranges.iter() {
            fault!(ExclusiveFault::KeepsFileKeyInRange, continue);
            let mut written = older.range(&range, Side::Front)?;
            while let Some(key) = written.key() {
                if !written.is_deletion() {
                    file.push(key, &Write::DELETION)?;
                }
                written.advance()?;
            }
        }
        file.finish()?;
        drop(older);

        let mut file = sorted_files.begin_file(&self.store);
        for range in ranges.iter() {
            let mut stored = self.view().stored().range(&range, 0).heads_only();
            while let Some(item) = stored.try_next().map_err(|error| self.read_failed(error))? {
                file.push(item.key, &Write::DELETION)?;
            }
        }
        file.finish()
    }

    fn deletes_many_keys(&self, writes: &Writes) -> Result<bool> {
        let ranges = Vec::from_iter(writes.deleted.iter());
        self.store.is_large_deletion(&ranges, self.buffer_bytes())
    }
}

/// Makes a transaction with writes exclusive if it is not, and commits it.
pub(super) fn commit(txn: Transaction) -> Result<Revision> {
    let is_small = {
        let mut state = txn.state();
        txn.become_exclusive(&mut state)?;
        txn.fits_into_log(&state) && !txn.deletes_many_keys(&state.writes)?
    };
    let store = txn.store.clone();
    // This drops the views, which would keep the pages that the commit replaces.
    let State { mode, writes, sorted_files, ascending, .. } = txn.into_state();
    let Mode::Exclusive(ownership) = mode else { unreachable!("the transaction has just become exclusive") };

    if is_small {
        let batch = writes.to_batch();
        // A deleted range with puts grows in a log entry. If that is too large, the tree takes the writes directly.
        if let Ok(request) = ValidRequest::txn(&[], &batch) {
            let revision = ownership.end(|writer| request.commit_logged(writer))?;
            store.after_batch(revision, &batch);
            return Ok(revision);
        }
    }

    let mut applied = Applied { bytes: ascending.applied_bytes, has_deletion: false };
    let revision = ownership.end(|mut writer| {
        let mut sorted_files = sorted_files.into_merge()?;
        let written = writer.write_keys(|keys| {
            applied.delete_ranges(keys, &writes)?;
            applied.write_keys(keys, &writes, &mut sorted_files)
        });
        written.map_err(Error::from_member)??;
        // The rest of the commit may need their memory and their disk space.
        drop((writes, sorted_files));
        writer.commit().map_err(Error::from_member)
    })?;
    // These may compact, which would wait for the transaction.
    if applied.has_deletion {
        store.shared.compactor.after_deletion(&store.shared.member, revision);
    }
    store.after_write(revision, applied.bytes);
    Ok(revision)
}

impl Applied {
    /// Deletes the buffer's ranges, except for the keys that it puts afterward. A revision changes a key at most once.
    fn delete_ranges(&mut self, writer: &mut KeyWriter<'_, '_>, writes: &Writes) -> Result<()> {
        for range in writes.deleted.iter() {
            let mut start = range.start.clone();
            for key in writes.put_keys(&range) {
                self.delete_range(writer, KeyRange { start, end: End::Before(Bytes::copy_from_slice(key)) })?;
                start = successor(key);
            }
            self.delete_range(writer, KeyRange { start, end: range.end.clone() })?;
        }
        Ok(())
    }

    fn delete_range(&mut self, writer: &mut KeyWriter<'_, '_>, range: KeyRange) -> Result<()> {
        let Some(range) = half_open(range) else { return Ok(()) };
        let keys = writer.delete_range(&range).map_err(Error::from_member)?;
        self.has_deletion |= keys > 0;
        Ok(())
    }

    /// Applies the last write of each key, in key order.
    fn write_keys(
        &mut self,
        writer: &mut KeyWriter<'_, '_>,
        writes: &Writes,
        sorted_files: &mut Merge,
    ) -> Result<()> {
        let mut buffered = writes.in_key_order().peekable();
        while let Some(key) = sorted_files.key() {
            let mut is_hidden = writes.deleted.contains(key);
            while let Some((newer_key, write)) = buffered.next_if(|(newer_key, _)| *newer_key <= key) {
                is_hidden |= newer_key == key;
                self.write_key(writer, newer_key, &write)?;
            }
            if !is_hidden {
                self.write_key(writer, key, &sorted_files.write()?)?;
            }
            sorted_files.advance()?;
        }
        for (key, write) in buffered {
            self.write_key(writer, key, &write)?;
        }
        Ok(())
    }

    fn write_key(&mut self, writer: &mut KeyWriter<'_, '_>, key: &[u8], write: &Write<'_>) -> Result<()> {
        self.bytes += write.operation(key).txn_len();
        let written = match &write.value {
            Some(value) => writer.put(key, value, write.lease.map_or(0, crate::LeaseId::get)),
            None => {
                self.has_deletion = true;
                writer.delete(key)
            }
        };
        written.map_err(Error::from_member)
    }
}
