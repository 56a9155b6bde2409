//! Keeps the database from getting ahead of the log, and has the writes that the owner waits for: the last checkpoint,
//! the spills of a batch (`apply/spills.rs`), and the extents of an exclusive write.

use std::time::Duration;

use base::mutants::fault;
use engine::{BackgroundWrite, BackgroundWriteDone, Error, Store, Write, WriteOutcome};

use super::Maintainer;
use super::report::log_write;

/// The time between two attempts to spill on a full disk.
const SPILL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A checkpoint that has begun, and that no thread writes yet.
pub(super) struct HeldCheckpoint {
    /// The last entry that it contains.
    applied_index: u64,
    write: BackgroundWrite,
}

impl Maintainer {
    /// The log is durable up to `index`, so a checkpoint may include it.
    pub fn log_durable(&mut self, index: u64) {
        self.log_durable = index;
    }

    /// Whether a checkpoint waits for [`Maintainer::log_durable`].
    pub fn holds_checkpoint(&self) -> bool {
        self.held_checkpoint.is_some()
    }

    /// Waits for the background write in progress, if there is one. The next step reports it.
    pub(crate) fn finish_write(&mut self, store: &mut Store) -> Result<(), Error> {
        let written = self.wait_for_write();
        if let Some(outcome) = self.schedules.finish(store, written, (self.clock)())? {
            self.written = Some(outcome);
        }
        Ok(())
    }

    /// Waits for the running steps of the sweep, and takes their results.
    pub(crate) fn finish_sweeps(&mut self, store: &mut Store) -> Result<(), Error> {
        self.sweepers.wait();
        while !self.is_hashing()
            && let Some(swept) = self.sweepers.finished()
        {
            self.schedules.complete_sweep(store, swept)?;
        }
        Ok(())
    }

    /// Returns the write for the writer thread. A new checkpoint is held until the log has its entries.
    ///
    /// Entries may be applied before they are in this member's log: those that only a quorum of others has written, and
    /// the library's unsynced writes. A crash must not leave them in the database without the log.
    pub(super) fn order_after_log(
        &mut self,
        mut new: Option<BackgroundWrite>,
        store: &Store,
    ) -> Option<BackgroundWrite> {
        if let Some(write) = new.take_if(|write| matches!(write, BackgroundWrite::Checkpoint(_))) {
            self.held_checkpoint = Some(HeldCheckpoint { applied_index: store.applied().index, write });
        }
        new.or_else(|| self.release_checkpoint())
    }

    /// The held checkpoint, if the log has all its entries.
    fn release_checkpoint(&mut self) -> Option<BackgroundWrite> {
        let durable = self.log_durable;
        fault!(Mutant::CheckpointAheadOfLog, let durable = u64::MAX);
        let released = self.held_checkpoint.take_if(|held| held.applied_index <= durable)?;
        Some(released.write)
    }

    /// Writes a last checkpoint, so that the database file is complete without the log. A full disk is no error,
    /// because the log has every entry.
    pub fn checkpoint_before_stop(&mut self, store: &mut Store) -> Result<(), Error> {
        store.check_corruption()?;
        let applied_index = store.applied().index;
        if applied_index == 0 || applied_index > self.log_durable {
            return Ok(());
        }

        // Only one write runs at a time, so the one in progress is completed first.
        if let Some(checkpoint) = self.release_checkpoint() {
            self.begin_write(checkpoint);
        }
        let written = self.wait_for_write();
        let mut outcome = self.schedules.finish(store, written, (self.clock)())?;

        // A checkpoint begins only from a published state. This one runs on the calling thread, without pauses.
        store.publish();
        if let Some(checkpoint) = self.schedules.begin_checkpoint(store, (self.clock)()) {
            let written = checkpoint.run(&mut |_| ());
            outcome = self.schedules.finish(store, Some(written), (self.clock)())?;
        }

        match outcome {
            Some(WriteOutcome::NoSpace { error, .. }) => {
                tracing::warn!(%error, "no space for a last checkpoint; the newest changes are only in the log");
            }
            Some(outcome) => log_write(&outcome, store),
            None => {}
        }
        Ok(())
    }

    /// Completes the background write in progress, and moves all changes from memory to the file. `on_chunk` is called
    /// whenever a part of them is written.
    pub(crate) fn spill(
        &mut self,
        write: &mut Write<'_>,
        on_chunk: &mut dyn FnMut(u64),
    ) -> Result<(), Error> {
        // The log's progress is reported only between batches, so a held checkpoint would never start.
        self.held_checkpoint = None;
        let written = self.wait_for_write();
        if let Some(outcome) = self.schedules.finish_within(write, written, (self.clock)())? {
            self.written = Some(outcome);
        }
        write.spill(on_chunk)
    }

    /// Starts to write the closed extents of the exclusive write, without pauses. Returns whether there are any.
    pub(crate) fn begin_exclusive_extents(&mut self, store: &mut Store) -> bool {
        let Some(extents) = store.begin_exclusive_extents() else { return false };
        self.writer.set_pace(u64::MAX, false);
        self.begin_write(BackgroundWrite::Extents(extents));
        true
    }

    /// Call it once after each write that [`Maintainer::begin_exclusive_extents`] has begun.
    pub(crate) fn wait_for_exclusive_extents(&mut self) -> Result<BackgroundWriteDone, Error> {
        self.wait_for_write().expect("no step takes the result during an exclusive write")
    }

    /// For a batch that cannot continue until the disk has space.
    pub(crate) fn pause_before_next_spill(&self) {
        std::thread::sleep(SPILL_RETRY_INTERVAL);
    }
}
