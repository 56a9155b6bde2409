//! The work that a thread takes under raft's lock, and does after it has unlocked.

use entries::{Cells, Error, ReplicatedState};

use super::cpu_time::Sample;
use super::workers::LogWorkers;
use crate::apply_stage::{ApplyStage, StageThread};
use crate::policy::{SHORT_WRITE, WritePolicy};
use crate::raft_core::RaftCore;
use crate::raft_core::concurrent::ConcurrentJob;
use crate::storage::job::LogWrite;

/// The jobs of one thread. With a write and the apply stage, that runs while the disk is busy.
pub(super) struct Jobs<S: ReplicatedState> {
    pub(super) write: Option<LogWrite>,
    pub(super) apply: Option<Box<ApplyStage<S>>>,
    pub(super) concurrent: Option<ConcurrentJob>,
    pub(super) next_apply: NextApply,
}

/// Which thread runs the apply stage's next batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NextApply {
    /// Any worker, which is woken for it if necessary.
    AnyWorker,
    /// This thread, after its write.
    Postponed,
}

impl<S: ReplicatedState> Jobs<S> {
    pub(super) fn new(write: Option<LogWrite>, apply: Option<Box<ApplyStage<S>>>) -> Jobs<S> {
        Jobs { write, apply, concurrent: None, next_apply: NextApply::AnyWorker }
    }

    /// Whether `take` may return one, or a worker must be added for one.
    pub(super) fn exist(core: &RaftCore<S>, log: &LogWorkers, next_apply: NextApply) -> bool {
        (core.has_log_job() && (log.has_free() || log.can_add()))
            || core.can_install()
            || core.concurrent.has_job()
            || (next_apply == NextApply::AnyWorker && core.has_apply_job())
    }

    /// The log's job comes first, because a quorum may wait for it. Apply goes to another thread, unless sharing this one
    /// delays no request.
    pub(super) fn take(
        core: &mut RaftCore<S>,
        log: &LogWorkers,
        is_postponed: &mut bool,
    ) -> Result<Jobs<S>, Error> {
        if core.can_install() {
            core.install_snapshot()?;
        }
        let Some(write) = take_log_job(core, log)? else {
            *is_postponed = false;
            let apply = core.take_apply(None)?;
            let concurrent = if apply.is_none() { core.concurrent.take_job() } else { None };
            return Ok(Jobs { concurrent, ..Jobs::new(None, apply) });
        };

        // Only a short batch shares a thread, and only with a write.
        let Some(demand) = core.apply_demand().filter(|demand| demand.is_short && !write.is_read()) else {
            return Ok(Jobs::new(Some(write), None));
        };
        let latency = core.storage.write_latency();
        if core.policy.shares_log_thread(latency) && core.is_only_member() && write.can_start() {
            return Ok(Jobs::new(Some(write), core.take_apply(None)?));
        }

        // A batch is not postponed twice in a row, so a steady load of writes cannot starve it.
        let is_short_write = latency.is_some_and(|latency| latency < SHORT_WRITE);
        *is_postponed = is_short_write && !demand.is_awaited && !*is_postponed;
        let next_apply = if *is_postponed { NextApply::Postponed } else { NextApply::AnyWorker };
        Ok(Jobs { next_apply, ..Jobs::new(Some(write), None) })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.write.is_none() && self.apply.is_none() && self.concurrent.is_none()
    }

    /// Runs the apply stage, if it is one of the jobs. A write starts before it, so that the two overlap.
    pub(super) fn apply(&mut self, cells: &Cells, policy: WritePolicy) {
        let Some(stage) = &mut self.apply else { return };
        if let Some(write) = &mut self.write {
            let _sample = Sample::start(&cells.log_time);
            write.start();
        }
        let sample = Sample::start(&cells.apply_time);
        stage.run(&mut ApplyThread { write: self.write.as_mut(), cells, sample, policy });
    }

    pub(super) fn run(&mut self, cells: &Cells, policy: WritePolicy) {
        if let Some(job) = &self.concurrent {
            job.run();
        }
        self.apply(cells, policy);
        if let Some(write) = &mut self.write {
            let _sample = if write.is_read() { None } else { Sample::start(&cells.log_time) };
            write.run();
        }
    }
}

fn take_log_job<S: ReplicatedState>(
    core: &mut RaftCore<S>,
    log: &LogWorkers,
) -> Result<Option<LogWrite>, Error> {
    if !log.has_free() {
        return Ok(None);
    }
    if log.prefers_read()
        && let Some(read) = core.take_read()
    {
        return Ok(Some(read));
    }
    core.take_write()
}

struct ApplyThread<'j> {
    write: Option<&'j mut LogWrite>,
    cells: &'j Cells,
    sample: Option<Sample<'j>>,
    policy: WritePolicy,
}

impl StageThread for ApplyThread<'_> {
    fn poll(&mut self) -> bool {
        self.write.as_mut().is_some_and(|write| write.poll())
    }

    /// The work is no part of the stage's CPU time if more cores would give it another thread.
    fn run_concurrent(&mut self, work: &mut dyn FnMut()) {
        if self.policy.offloads_preparing() {
            return work();
        }
        drop(self.sample.take());
        work();
        self.poll();
        self.sample = Sample::start(&self.cells.apply_time);
    }

    fn finish(&mut self, work: &mut dyn FnMut()) {
        let sample = Sample::start(&self.cells.finish_time);
        work();
        drop(sample);
        self.poll();
    }
}
