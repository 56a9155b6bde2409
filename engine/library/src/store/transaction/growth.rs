//! How a transaction grows beyond a batch: it becomes exclusive, and empties its buffer whenever that is full.
//!
//! No other write happens during an exclusive transaction (`owner.rs`), so its view stays current and it need not record
//! its reads. Its writes stay in the buffer and in sorted files (`sorted_files/`). The store sees them only at the
//! commit, so there is nothing to undo before that. Ascending puts are the one exception.
//!
//! A large transaction that only puts ascending keys passes them to the tree before its commit.
//!
//! Sorted files (`sorted_files/`) order the writes and keep the last one of each key. Ascending puts need neither. No
//! reader sees them in the tree before the commit, and dropping the transaction discards them.
//!
//! Any other write, or a read after the first put, ends this for the rest of the transaction. The puts are then moved from
//! the tree to a sorted file.

use std::ops::ControlFlow;
use std::sync::Arc;

use api::mvccpb::KeyValue;
use base::mutants::fault;
use base::thresholds::crossed;
use prost::Message as _;

use super::cursor::forget_skipped_if_large;
use super::owner::{EndsWith, Ownership};
use super::range_set::RangeSet;
use super::reads::Reads;
use super::sorted_files::SortedFiles;
use super::writes::{Write, Writes};
use super::{Mode, State, Transaction};
use crate::key_range::successor;
use crate::store::Store;
use crate::thresholds::{ASCENDING_PART_BYTES, MAX_BUFFER_BYTES};
use crate::{Error, Result, View, member};

/// # Exclusive transactions
impl Store {
    /// Begins a transaction of any size that never has a conflict. It waits for the writes in progress. All later writes
    /// wait until it is committed or dropped, while reads and watchers continue. Keys that expire meanwhile are hidden
    /// from other reads at once, and deleted afterward.
    ///
    /// Its memory is bounded: beyond an eighth of [`Options::memory_bytes`](crate::Options::memory_bytes) or 256 MiB, its
    /// writes go to temporary files in the store's directory, so it needs disk space for them twice. If it fits into that
    /// memory and a log entry, it commits through the log, like any other write. Otherwise its commit always syncs.
    ///
    /// A transaction that only puts ascending keys without leases needs no temporary files, and is faster. Any other
    /// write or a read after those puts first copies them to such a file. So that read can fail like a write.
    ///
    /// A [`Watcher`](crate::Watcher) receives whole revisions, so it holds all of the transaction's changes in its range
    /// in memory at once. Leases age meanwhile, and their renewals may wait. So a lease whose TTL is shorter than the
    /// transaction can expire at its end.
    ///
    /// The transaction may move between threads, such as those of tokio's `spawn_blocking`. The thread that has used it
    /// last *owns* it. If that thread waits for it, and no other thread uses or ends it within
    /// [`Options::deadlock_timeout`](crate::Options::deadlock_timeout), the call fails with [`Error::WouldDeadlock`]. These
    /// calls wait: writes, other commits, granting, renewing or revoking a lease, `compact`, `defragment`, `sync` and
    /// `close`. A thread that holds the transaction must not wait for such a call of another thread either.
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
    /// txn.commit()?;
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn begin_exclusive(&self) -> Result<Transaction> {
        self.begin_exclusive_until(EndsWith::Call)
    }

    pub(super) fn begin_exclusive_until(&self, ends_with: EndsWith) -> Result<Transaction> {
        self.check_may_write()?;
        let ownership = Box::new(Ownership::acquire(self, ends_with)?);
        let first_view = self.exclusive_view(&ownership)?;
        Ok(Transaction { first_view, ..self.begin_in(Mode::Exclusive(ownership), Reads::unrecorded())? })
    }

    /// It hides exactly the keys that the commit treats as expired.
    fn exclusive_view(&self, ownership: &Ownership) -> Result<View> {
        let expired = ownership.writer.expired().clone();
        Ok(View::current(self.newest()?, Arc::clone(&self.member.shared), expired).verifying())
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
        if state.writes.memory_bytes() > self.buffer_bytes().min(MAX_BUFFER_BYTES.get()) {
            crossed!(MAX_BUFFER_BYTES, state.writes.deleted = RangeSet::default());
            self.move_buffer_to_files(state)?;
        }
        Ok(())
    }

    pub(super) fn fits_into_log(&self, state: &State) -> bool {
        !state.has_writes_outside_buffer() && state.writes.fit_into_log(self.buffer_bytes())
    }

    pub(super) fn buffer_bytes(&self) -> usize {
        self.store.sequencer.buffer_bytes.min(self.max_buffer_bytes)
    }

    /// Fails with [`Error::Conflict`] if what the transaction has read is no longer current.
    pub(super) fn become_exclusive(&self, state: &mut State) -> Result<()> {
        if matches!(state.mode, Mode::Exclusive(_)) {
            return Ok(());
        }
        if self.pending.is_some() {
            // An attempt within a turn would wait for itself.
            return Err(Error::Conflict);
        }

        let ownership = Box::new(Ownership::acquire(&self.store, EndsWith::Closure)?);
        let newest = self.store.exclusive_view(&ownership)?;
        let is_current = state.reads.are_unchanged(&self.first_view, &newest)?;
        fault!(ExclusiveFault::BecomesExclusiveUnchecked, let is_current = true);
        if !is_current {
            return Err(Error::Conflict);
        }

        self.exclusive_view.get_or_init(|| Box::new(newest));
        state.mode = Mode::Exclusive(ownership);
        state.reads = Reads::unrecorded();
        state.skipped = RangeSet::default();
        state.reset_scans();
        Ok(())
    }

    /// Moves the buffer to sorted files. What the transaction reads stays the same.
    fn move_buffer_to_files(&self, state: &mut State) -> Result<()> {
        state.reset_scans();
        let writes = &state.writes;
        // The puts are now below the buffer, where cursors must find them.
        state.skipped.exclude(writes);
        forget_skipped_if_large(&mut state.skipped, self);

        state.sorted_files.begin_file(&self.store).write_all(writes)?;
        state.writes.clear();
        Ok(())
    }
}

/// Follows the first writes of a transaction, as long as they are ascending puts without a lease.
#[derive(Default)]
pub(super) struct AscendingPuts {
    has_ended: bool,
    /// Both are empty before the first put, which no key is.
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    /// The puts that are in the tree.
    applied_puts: u64,
    /// The size of the puts that are in the tree, as a batch.
    pub(super) applied_bytes: usize,
}

impl AscendingPuts {
    pub(super) fn is_active(&self) -> bool {
        !self.has_ended && !self.last_key.is_empty()
    }

    /// Returns false if a put of this key does not continue them.
    pub(super) fn try_add(&mut self, key: &[u8]) -> bool {
        if self.has_ended || key <= &self.last_key[..] {
            return false;
        }
        if self.first_key.is_empty() {
            self.first_key = key.to_vec();
        }
        key.clone_into(&mut self.last_key);
        true
    }

    /// Calls `copy` with each key and value that the tree has of these puts. The keys ascend, except at the start of a
    /// direct load: the record of a large put precedes those of the small puts that were still waiting for a partition.
    fn for_each_applied(
        &self,
        view: &engine::View,
        mut copy: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), engine::Error> {
        // The values will get new checksums, so no earlier verification counts.
        let (contents, revision) = (view.contents().verifying(), view.revision());
        if view.compact_revision() < revision {
            for change in contents.changes(revision) {
                let put = decode(change?)?;
                if copy(&put.key, &put.value).is_break() {
                    break;
                }
            }
            return Ok(());
        }

        // A direct load has compacted the store, and its puts have no records. This also visits the keys between them.
        let end = engine::End::Before(successor(&self.last_key));
        let range = engine::KeyRange { start: self.first_key.clone().into(), end };
        let (mut keys, mut buffer) = (contents.range(&range, revision), Vec::new());
        while let Some(item) = keys.try_next()? {
            if item.head.modified == revision {
                let put = item.read_key_value(&mut buffer)?;
                if copy(put.key, &put.value).is_break() {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Transaction {
    /// Moves the buffer to the tree if it has a whole part. The transaction must be exclusive.
    pub(super) fn apply_ascending_puts(&self, state: &mut State) -> Result<()> {
        let State { mode, writes, ascending, .. } = state;
        if writes.memory_bytes() <= self.buffer_bytes().min(ASCENDING_PART_BYTES.get()) {
            return Ok(());
        }
        let written = writer_of(mode)
            .write_keys(|keys| writes.puts().try_for_each(|(key, value)| keys.put(key, value, 0)));
        written.flatten()?;
        ascending.applied_puts += writes.puts().count() as u64;
        ascending.applied_bytes += writes.bytes;
        if writes.memory_bytes() > 2 * ASCENDING_PART_BYTES.get() {
            // The first part, or one with a large value, may fill the whole buffer. The next ones need less memory.
            *writes = Writes::default();
        } else {
            writes.clear();
        }
        Ok(())
    }

    /// Afterward the tree has no write of the transaction. After an error the transaction must not commit.
    pub(super) fn end_ascending_puts(&self, state: &mut State) -> Result<()> {
        state.ascending.has_ended = true;
        if state.ascending.applied_bytes == 0 {
            return Ok(());
        }
        let writer = writer_of(&mut state.mode);
        self.copy_applied_puts(&state.ascending, &writer.view()?, &mut state.sorted_files)?;
        crossed!(ASCENDING_PART_BYTES, state.sorted_files = SortedFiles::default());
        writer.discard()?;
        state.ascending.applied_bytes = 0;
        state.reset_scans();
        Ok(())
    }

    fn copy_applied_puts(
        &self,
        puts: &AscendingPuts,
        view: &engine::View,
        to: &mut SortedFiles,
    ) -> Result<()> {
        let mut file = to.begin_file(&self.store);
        let (mut copied, mut written) = (0, Ok(()));
        let read = puts.for_each_applied(view, |key, value| {
            copied += 1;
            written = file.push(key, &Write { value: Some(value.into()), lease: None });
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        written?;
        // The caller discards the originals next.
        let complete = read.and_then(|()| match puts.applied_puts {
            applied if applied == copied => Ok(()),
            applied => Err(inconsistent(format!("it has {copied} of the {applied} puts of a transaction"))),
        });
        complete.map_err(|error| self.store.member.read_failed(error))?;
        file.finish()
    }
}

fn decode(change: engine::StoredChange<'_>) -> Result<KeyValue, engine::Error> {
    KeyValue::decode(change.record)
        .map_err(|error| inconsistent(format!("the record of {:?} is malformed: {error}", change.revision)))
}

fn inconsistent(reason: String) -> engine::Error {
    engine::Error::Inconsistent { file: "the database".into(), reason }
}

fn writer_of(mode: &mut Mode) -> &mut member::Exclusive {
    let Mode::Exclusive(ownership) = mode else {
        unreachable!("only an exclusive transaction changes the tree")
    };
    &mut ownership.writer
}
