//! Keeps the database from getting ahead of the log, and writes the last checkpoint.

use base::mutants::fault;
use engine::{BackgroundWrite, BackgroundWriteOutcome, MaintenanceOutput, Store};

use super::Maintainer;
use crate::maintenance::Error;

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

    /// Waits for the background write in progress, if there is one.
    pub(crate) fn finish_write(&mut self, store: &mut Store) -> Result<(), Error> {
        let written = self.writer.wait();
        if let Some(outcome) = self.engine.finish(store, written, (self.clock)())? {
            self.report_write(&outcome, store);
        }
        Ok(())
    }

    /// Takes a new checkpoint out of `output`, and puts the held one there once the log has its entries.
    ///
    /// Entries may be applied before they are in this member's log: those that only a quorum of others has written, and
    /// the library's unsynced writes. A crash must not leave them in the database without the log.
    pub(super) fn order_checkpoint_after_log(&mut self, output: &mut MaintenanceOutput, store: &Store) {
        if let Some(write) = output.write.take_if(|write| matches!(write, BackgroundWrite::Checkpoint(_))) {
            self.held_checkpoint = Some(HeldCheckpoint { applied_index: store.applied().index, write });
        }
        if output.write.is_none() {
            output.write = self.release_checkpoint();
        }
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
            self.writer.begin(checkpoint);
        }
        let written = self.writer.wait();
        let mut outcome = self.engine.finish(store, written, (self.clock)())?;

        // A checkpoint begins only from a published state. This one runs on the calling thread, without pauses.
        store.publish();
        if let Some(checkpoint) = self.engine.begin_checkpoint(store, (self.clock)()) {
            let written = checkpoint.run(&mut |_| ());
            outcome = self.engine.finish(store, Some(written), (self.clock)())?;
        }

        match outcome {
            Some(BackgroundWriteOutcome::NoSpace { error, .. }) => {
                tracing::warn!(%error, "no space for a last checkpoint; the newest changes are only in the log");
            }
            Some(outcome) => self.report_write(&outcome, store),
            None => {}
        }
        Ok(())
    }
}
