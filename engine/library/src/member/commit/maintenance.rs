//! The committer's work between two groups: checkpoints, and the upkeep of the log.
//!
//! The database and the log wait for each other. A checkpoint is written only when all entries that it contains are
//! durable in the log, and the log releases entries only when a checkpoint has them. So after any crash the log
//! continues the database.

use std::time::{Duration, Instant};

use base::mutants::fault;
use state::apply::StateMachine;

use super::Committer;
use crate::member::Error;
use crate::member::log::Log;

/// After this long without a request, the log shrinks as soon as a checkpoint has all its entries.
const SHRINK_AFTER: Duration = Duration::from_secs(3);

impl Committer {
    /// Runs one step of maintenance. Returns the time until the next round is needed without a request.
    pub(super) fn maintain(&mut self, now: Instant) -> Result<Option<Duration>, Error> {
        if self.shared.is_closing() {
            return Ok(None);
        }

        // The step holds a checkpoint back until the log has all its entries.
        self.machine.maintainer_mut().log_durable(self.log.durable_index());
        let step = self.machine.step()?;

        self.log.follow_data(self.store().data_bytes());
        if step.short_of_space {
            self.log.release_spares();
        }
        let release_before = step.release_before;
        fault!(CommitFault::ReleasesApplied, let release_before = Some(self.log.durable_index()));
        if step.log_damaged {
            self.replace_corrupt_log()?;
        } else if let Some(index) = release_before {
            // A checkpoint has the earlier entries, so no recovery needs them.
            self.with_log(|log| log.release_before(index))?;
        }

        if self.machine.maintainer_mut().take_log_erasure_request() {
            self.erase_log()?;
            // The next step reports the end of the defragmentation to the thread that waits for it.
            return Ok(Some(Duration::ZERO));
        }

        self.maintain_idle_log(now.saturating_duration_since(self.last_request))?;
        Ok(self.time_to_next_round(now))
    }

    fn maintain_idle_log(&mut self, idle_time: Duration) -> Result<(), Error> {
        let is_idle = idle_time >= self.tick;
        if idle_time >= SHRINK_AFTER && self.may_shrink_log() {
            self.with_log(Log::shrink)?;
        } else if is_idle && self.log.needs_seal {
            // After a seal, recovery cannot mistake corruption of the last group for a torn write.
            self.with_log(Log::seal)?;
        }
        if is_idle {
            self.log.close_idle_descriptors();
        }
        Ok(())
    }

    /// The first of the times at which the engine or the log has work.
    fn time_to_next_round(&self, now: Instant) -> Option<Duration> {
        let time_to_step = self.machine.state.maintainer().time_to_next_step(self.tick);

        let sync_at = self.log.unwritten_since.map(|since| since + self.tick);
        let seal_at = self.log.needs_seal.then(|| self.last_request + self.tick);
        let shrink_at = self.may_shrink_log().then(|| self.last_request + SHRINK_AFTER);
        let repair_at = self.is_log_corrupt.then(|| now + self.tick);
        let log_work_at = [sync_at, seal_at, shrink_at, repair_at].into_iter().flatten().min();
        let time_to_log_work = log_work_at.map(|at| at.saturating_duration_since(now));

        [time_to_step, time_to_log_work].into_iter().flatten().min()
    }

    fn may_shrink_log(&self) -> bool {
        !self.log.is_small && self.is_log_obsolete()
    }

    /// Whether a checkpoint of this process has every entry.
    pub(super) fn is_log_obsolete(&self) -> bool {
        self.machine.checkpointed_index() > self.opened_at
            && self.is_log_checkpointed()
            && self.log.unwritten_since.is_none()
    }

    /// Whether the database file has every durable entry.
    fn is_log_checkpointed(&self) -> bool {
        self.machine.checkpointed_index() == self.log.durable_index()
    }

    /// Stores the state while memory still has it, and starts a new log. See `maintenance/scrub.rs`.
    fn replace_corrupt_log(&mut self) -> Result<(), Error> {
        self.checkpoint_now()?;
        let is_replaced = self.is_log_checkpointed() && self.with_log(Log::restart)?;
        self.is_log_corrupt = !is_replaced;
        if is_replaced {
            self.machine.maintainer_mut().log_restarted();
        }
        Ok(())
    }

    /// The last part of an erasure.
    fn erase_log(&mut self) -> Result<(), Error> {
        self.checkpoint_now()?;
        let result = if self.is_log_checkpointed() {
            self.with_log(Log::erase)?
        } else {
            Err("no space for a checkpoint".to_owned())
        };
        self.log.close_idle_descriptors();
        self.machine.maintainer_mut().log_erased(result);
        Ok(())
    }

    /// Syncs the log, and then writes a checkpoint at full speed. On a full disk it succeeds without a checkpoint.
    pub(super) fn checkpoint_now(&mut self) -> Result<(), Error> {
        self.log.append_and_sync(&self.shared, None)?;
        self.machine.maintainer_mut().log_durable(self.log.durable_index());
        let _stall = base::threads::Stall::begin();
        self.machine.with_state(StateMachine::checkpoint_before_stop)
    }
}
