//! The work that a thread takes under raft's lock, and does after it has unlocked.

use std::time::Duration;

use super::cpu_time::Sample;
use crate::apply_stage::ApplyStage;
use crate::error::Error;
use crate::raft_core::RaftCore;
use crate::state_machine::ReplicatedState;
use crate::status::Cells;
use crate::storage::job::LogWrite;

/// Work that no caller waits for may wait for a write of this duration.
const SHORT_WRITE: Duration = Duration::from_micros(500);

/// The jobs of one thread. With a write and the apply stage, that runs while the disk is busy.
pub(super) struct Jobs<S: ReplicatedState> {
    pub(super) write: Option<LogWrite>,
    pub(super) apply: Option<Box<ApplyStage<S>>>,
    /// The apply stage has work, which this thread does after the write.
    pub(super) postpones_apply: bool,
}

impl<S: ReplicatedState> Jobs<S> {
    pub(super) fn new(write: Option<LogWrite>, apply: Option<Box<ApplyStage<S>>>) -> Jobs<S> {
        Jobs { write, apply, postpones_apply: false }
    }

    /// The log's job comes first, because a quorum may wait for it. Apply goes to another thread, unless sharing this one
    /// delays no request.
    pub(super) fn take(core: &mut RaftCore<S>, is_postponed: &mut bool) -> Result<Jobs<S>, Error> {
        if core.can_install() {
            core.install_snapshot()?;
        }
        let Some(write) = core.take_write()? else {
            *is_postponed = false;
            return Ok(Jobs::new(None, core.take_apply(None)?));
        };
        let Some(demand) = core.apply_demand().filter(|demand| demand.is_short && !write.is_read()) else {
            return Ok(Jobs::new(Some(write), None));
        };
        if core.shares_thread && core.is_only_member() && write.can_start() {
            return Ok(Jobs::new(Some(write), core.take_apply(None)?));
        }
        let is_short_write = core.storage.write_latency().is_some_and(|latency| latency < SHORT_WRITE);
        *is_postponed = is_short_write && !demand.is_awaited && !*is_postponed;
        Ok(Jobs { postpones_apply: *is_postponed, ..Jobs::new(Some(write), None) })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.write.is_none() && self.apply.is_none()
    }

    pub(super) fn apply(&mut self, cells: &Cells) {
        let Some(stage) = &mut self.apply else { return };
        if let Some(write) = &mut self.write {
            let _sample = Sample::start(&cells.log_time);
            write.start();
        }
        let _sample = Sample::start(&cells.apply_time);
        stage.run(&mut || self.write.iter_mut().for_each(LogWrite::poll));
    }

    pub(super) fn run(&mut self, cells: &Cells) {
        self.apply(cells);
        if let Some(write) = &mut self.write {
            let _sample = if write.is_read() { None } else { Sample::start(&cells.log_time) };
            write.run();
        }
    }
}
