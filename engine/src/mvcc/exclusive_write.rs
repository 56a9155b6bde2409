//! An exclusive write: any number of changes at one revision, which become durable without a log or are undone.
//!
//! It lasts from [`Store::begin_exclusive`] to its commit or abort. In between, the owner of the store must not
//! publish, run maintenance or begin other writes. Readers keep the view from before it. `btree::checkpoint::spill`
//! explains how its memory stays bounded, and why a crash leaves all of it or nothing.
//!
//! Its changes are reported neither by [`Store::take_changes`] nor in any other way. They are in the history.

use super::checkpoint::WritePosition;
use super::layout::state::State;
use super::{Applied, BackgroundWriteDone, ExtentWrite, Store, View, Write};
use crate::error::Error;

/// The exclusive write in progress. The counters from before it are those of the published view.
#[derive(Clone, Copy, Default)]
pub(super) struct ExclusiveWrite {
    change_count: i64,
}

impl Store {
    /// Panics unless [`Store::is_checkpointed`] is true.
    pub fn begin_exclusive(&mut self) {
        self.assert_no_partial_write();
        assert!(self.is_checkpointed(), "an exclusive write begins at a checkpoint");
        assert!(!self.reporter.has_observer(), "an observer cannot undo changes");
        self.working.tree.begin_exclusive();
        self.exclusive = Some(ExclusiveWrite::default());
    }

    /// The number of changes of the exclusive write, if one is open. It includes the puts that wait for a direct load.
    #[inline]
    pub fn exclusive_changes(&self) -> Option<i64> {
        self.exclusive.map(|write| write.change_count + self.load.count_waiting_puts() as i64)
    }

    fn open_exclusive(&self) -> ExclusiveWrite {
        self.exclusive.expect("an exclusive write is open")
    }

    /// Continues the exclusive write. An error is a storage failure, after which the store must not be used.
    pub fn write_exclusive<T>(
        &mut self,
        change: impl FnOnce(&mut Write<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.end_load()?;
        self.write_young(change)
    }

    /// Like [`Store::write_exclusive`], for a change that concerns none of the puts that wait for a direct load.
    pub(super) fn write_young<T>(
        &mut self,
        change: impl FnOnce(&mut Write<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let ExclusiveWrite { change_count } = self.open_exclusive();
        let mut write = self.begin().resume_after(change_count);
        let result = change(&mut write)?;
        let change_count = write.suspend();

        self.set_exclusive_changes(change_count);
        Ok(result)
    }

    pub(super) fn set_exclusive_changes(&mut self, change_count: i64) {
        self.exclusive = Some(ExclusiveWrite { change_count });
    }

    /// The counters with the changes so far.
    fn exclusive_state(&self) -> State {
        let has_changes = self.open_exclusive().change_count > 0;
        let revision =
            if has_changes { self.working.state.revision + 1 } else { self.working.state.revision };
        State { revision, ..self.working.state }
    }

    /// A view with the changes so far, which no [`Reader`](super::Reader) gets. It stays valid after an abort.
    pub fn exclusive_view(&mut self) -> Result<View, Error> {
        self.assert_no_partial_write();
        self.end_load()?;
        Ok(View::new(
            self.working.tree.publish(),
            self.exclusive_state(),
            self.working.tables.current.clone(),
        ))
    }

    /// Moves the changes of the exclusive write from memory to the file. Errors are as in
    /// [`Checkpoint::run`](super::Checkpoint::run), and the reserve of the file counts as used.
    pub fn spill(&mut self) -> Result<(), Error> {
        self.assert_no_partial_write();
        self.working.close_tail_or_poison()?;
        self.working.tree.spill(&mut |_| ())
    }

    /// Starts an early write of all closed extents that are in memory. `None` if there are none. Until
    /// [`Store::end_exclusive_extents`], the exclusive write may continue, but must not spill, commit or abort.
    #[must_use]
    pub fn begin_exclusive_extents(&mut self) -> Option<ExtentWrite> {
        self.assert_no_partial_write();
        self.working.tree.begin_exclusive_early_write().map(ExtentWrite::of)
    }

    /// Takes the result of the write from [`Store::begin_exclusive_extents`], and points the exclusive write at the
    /// extents. Returns false if the file has no room for them. An error is a storage failure.
    pub fn end_exclusive_extents(
        &mut self,
        result: Result<BackgroundWriteDone, Error>,
    ) -> Result<bool, Error> {
        self.working.tree.take_back_borrowed();
        match result? {
            BackgroundWriteDone::Extents(done) => self.end_extents(done).map(|()| true),
            BackgroundWriteDone::NoRoom => Ok(false),
            _ => unreachable!("an exclusive write has no other background write"),
        }
    }

    /// Makes the exclusive write durable with a checkpoint at the index `applied`, and returns its revision. Readers
    /// see it after [`Store::publish`]. After a lack of space it is still open.
    pub fn commit_exclusive(&mut self, applied: Applied) -> Result<i64, Error> {
        self.assert_no_partial_write();
        self.end_load()?;
        self.working.close_tail_or_poison()?;
        let state = State { applied, ..self.exclusive_state() };
        self.working.tree.set_meta(state.encode());
        self.working.tree.commit_exclusive()?;

        self.exclusive = None;
        self.working.state = state;
        self.durable = WritePosition::new(applied, self.working.appender.appended());
        self.compressor.compress_stored_history(&self.working);
        while self.release_memory() {}
        Ok(state.revision)
    }

    /// Call it right after [`Store::commit_exclusive`], so that the write survives the corruption of either meta page.
    /// Errors are as in [`Checkpoint::run`](super::Checkpoint::run).
    pub fn repeat_checkpoint(&mut self) -> Result<(), Error> {
        self.working.tree.repeat_checkpoint()
    }

    /// Undoes the exclusive write, and publishes. An error is a storage failure.
    pub fn abort_exclusive(&mut self) -> Result<(), Error> {
        self.assert_no_partial_write();
        self.working.tree.abort_exclusive()?;
        self.exclusive = None;
        self.working.state = self.published;
        // The heads of the write stay in their filters, which does no harm.
        self.working.tables.current = self.reader.view().shared_tables();
        self.load.roll_back();
        self.sweep.roll_back();
        self.working.appender.roll_back(self.durable.appended());
        self.publish();
        while self.release_memory() {}
        Ok(())
    }
}
