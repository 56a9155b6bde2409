//! The committer's work after the last group.
//!
//! Closing writes a last checkpoint, so that the next opening has no log to read. Processes that take turns at a store
//! ([`Settings::lock_timeout`](crate::member::Settings::lock_timeout)) hold its lock meanwhile, and that checkpoint takes
//! longer than the replay of a few entries. So they leave those in the log, as a crash would.

use super::Committer;
use crate::member::Error;
use crate::member::log::Log;

/// A process that takes turns writes no last checkpoint for up to this many entries and changed bytes.
const MAX_LEFT_ENTRIES: u64 = 32;
const MAX_LEFT_BYTES: u64 = 256 << 10;

impl Committer {
    /// A poisoned member writes nothing more.
    pub(in crate::member) fn close(mut self: Box<Self>) -> Result<(), Error> {
        if self.shared.failure().is_some() {
            return Ok(());
        }
        self.abort_exclusive()?;
        self.end_all_empty_leases()?;
        self.log.append_and_sync(&self.shared, None)?;
        if self.may_leave_entries_in_log() {
            // That write usually only grows the file. But it may be a checkpoint, or find the disk full.
            let finished = self.machine.state_mut().finish_background_write();
            finished.map_err(|error| self.shared.paths.of_engine(error))?;
        }
        if !self.may_leave_entries_in_log() {
            self.checkpoint_now()?;
            self.shrink_files()?;
        }

        self.shared.set_log_stats(self.log.stats());
        self.log.close().map_err(|error| self.shared.paths.of_wal(error))
    }

    fn may_leave_entries_in_log(&self) -> bool {
        let state = self.machine.state();
        let has_only_earlier_checkpoint =
            self.opened_at > 0 && self.machine.checkpointed_index() == self.opened_at;
        self.takes_turns
            && has_only_earlier_checkpoint
            && self.log.durable_index() - self.opened_at <= MAX_LEFT_ENTRIES
            && self.changed_bytes() <= MAX_LEFT_BYTES
            && self.log.stats().segments == 1
            && !self.log.needs_next_segment_soon()
            && !self.is_log_corrupt
            && !state.store().compaction_pending()
            && !state.maintainer().holds_checkpoint()
            && !state.maintainer().is_out_of_space()
    }

    fn shrink_files(&mut self) -> Result<(), Error> {
        let checkpointed = self.machine.checkpointed_index();
        if self.is_log_obsolete() {
            // Otherwise each later process would have to make the next segment ready for its reserve.
            if self.takes_turns && self.log.needs_next_segment_soon() {
                self.with_log(Log::restart)?;
            }
            self.with_log(Log::shrink)?;
            self.with_store(engine::Store::shrink_file)?;
        } else if checkpointed > self.opened_at {
            self.with_log(|log| log.release_before(checkpointed + 1))?;
        }
        Ok(())
    }
}
