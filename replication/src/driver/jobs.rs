//! The work that a thread takes under raft's lock, and does after it has unlocked, and the workers that it needs.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::mutants::fault;
use entries::{Cells, Error, ReplicatedState, StageTime};

use crate::apply_stage::{ApplyStage, StageThread};
use crate::policy::WritePolicy;
use crate::preparation::{ConcurrentJob, MAX_PREPARING};
use crate::raft_core::RaftCore;
use crate::storage::job::LogWrite;
use crate::sync::{self, ThreadPool};

/// For the log, apply and raft. They start with the member.
pub(super) const MIN_WORKERS: usize = 3;
/// With those for further writes and for preparing.
pub(super) const MAX_WORKERS: usize = MIN_WORKERS + (wal::MAX_WRITES_IN_FLIGHT - 1) + MAX_PREPARING;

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
    ThisThread,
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
    pub(super) fn take(core: &mut RaftCore<S>, log: &LogWorkers) -> Result<Jobs<S>, Error> {
        if core.can_install() {
            core.install_snapshot()?;
        }
        let Some(write) = take_log_job(core, log)? else {
            let apply = core.take_apply(None)?;
            let concurrent = if apply.is_none() { core.concurrent.take_job() } else { None };
            return Ok(Jobs { concurrent, ..Jobs::new(None, apply) });
        };

        // Only a short batch shares a thread, and only with a write.
        let shares_thread = core.policy.shares_log_thread(core.storage.write_latency())
            && core.is_only_member()
            && !write.is_read()
            && write.can_start()
            && core.has_short_apply_job();
        let apply = if shares_thread { core.take_apply(None)? } else { None };
        Ok(Jobs::new(Some(write), apply))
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

/// A stage is measured about once in this much of its CPU time, so the clock costs it less than one percent.
const SAMPLE_PERIOD_NANOS: u64 = 200_000;
/// Of this many sections, one is measured on average, however short they are.
const MAX_WEIGHT: u64 = 64;

thread_local! {
    static RANDOM: Cell<u64> = const { Cell::new(1) };
}

/// Estimates the CPU time of the serial stages.
///
/// Workers change roles, so a thread's total says nothing about a stage. And a thread's CPU clock is a system call, too
/// slow for every section of a stage. So a random sample of the sections is measured and scaled up. The chance is fixed
/// before a section starts, so the estimate has no bias.
///
/// A measured section. Drop it on the thread that started it.
pub(super) struct Sample<'s> {
    stage: &'s StageTime,
    /// The number of sections that it stands for.
    weight: u64,
    /// Includes the cost of one reading of the clock.
    start: Duration,
}

impl Sample<'_> {
    /// Starts a section of `stage`. `None` if it is not in the sample.
    #[inline]
    pub(super) fn start(stage: &StageTime) -> Option<Sample<'_>> {
        let weight = match stage.mean_nanos.load(Ordering::Relaxed) {
            0 => 1,
            mean => (SAMPLE_PERIOD_NANOS / mean).clamp(1, MAX_WEIGHT),
        };
        // Knuth's linear congruential generator, whose high bits are the good ones.
        let random = RANDOM.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        RANDOM.set(random);
        // The chance is one in `weight`.
        let is_measured = (random >> 32) * weight < 1 << 32;
        if !is_measured {
            return None;
        }
        let before = sync::thread_cpu_time();
        let now = sync::thread_cpu_time();
        let clock_cost = now.saturating_sub(before);
        Some(Sample { stage, weight, start: now + clock_cost })
    }
}

impl Drop for Sample<'_> {
    fn drop(&mut self) {
        let nanos = sync::thread_cpu_time().saturating_sub(self.start).as_nanos() as u64;
        self.stage.total_nanos.fetch_add(nanos * self.weight, Ordering::Relaxed);
        // A moving average. The added 1 keeps it from 0, which means that nothing was measured yet.
        let mean = self.stage.mean_nanos.load(Ordering::Relaxed);
        self.stage.mean_nanos.store((7 * mean + nanos) / 8 + 1, Ordering::Relaxed);
    }
}

/// How many workers must exist.
///
/// A job of the log can block for any time, and so can apply. Each has a required worker, and one more is left for raft
/// and the short jobs. So the log gets another job in flight only after another worker has become required. The thread
/// pool adds and ends further workers with the load.
#[derive(Default)]
pub(super) struct LogWorkers {
    /// The required workers beyond `MIN_WORKERS`.
    added: usize,
    /// The log's jobs in flight, and their maximum since the last tick.
    running: usize,
    max_running: usize,
    is_adding: bool,
    /// A thread could not start since the last tick.
    has_failed: bool,
    was_read: bool,
}

impl LogWorkers {
    pub(super) fn has_free(&self) -> bool {
        fault!(DriverFault::LogTakesAllWorkers, return true);
        self.running <= self.added
    }

    /// While workers are short, a steady load of writes must not starve the reads for a follower.
    pub(super) fn prefers_read(&self) -> bool {
        self.has_failed && !self.was_read
    }

    pub(super) fn begin_job(&mut self, is_read: bool) {
        self.running += 1;
        self.max_running = self.max_running.max(self.running);
        self.was_read = is_read;
    }

    pub(super) fn end_job(&mut self) {
        self.running -= 1;
    }

    pub(super) fn can_add(&self) -> bool {
        !self.has_free() && !self.is_adding && !self.has_failed
    }

    /// Returns the number of workers that the caller must make required, outside raft's lock.
    pub(super) fn begin_adding(&mut self) -> usize {
        self.is_adding = true;
        MIN_WORKERS + self.added + 1
    }

    pub(super) fn end_adding(&mut self, has_started: bool) {
        self.is_adding = false;
        self.has_failed = !has_started;
        if has_started {
            self.added += 1;
        }
    }

    /// Lets the workers end that the log has not needed since the last tick.
    pub(super) fn tick(&mut self, threads: &ThreadPool) {
        if !self.is_adding {
            self.added = self.max_running.saturating_sub(1);
            self.max_running = self.running;
            self.has_failed = false;
            threads.keep_at_most(MIN_WORKERS + self.added);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate divided by the true time, and the share of the sections that were measured.
    fn estimate(section_nanos: &[u64]) -> (f64, f64) {
        let stage = StageTime::default();
        let sections = 200_000;
        let mut total = 0;
        let mut samples = 0;
        for nanos in section_nanos.iter().cycle().take(sections) {
            let sample = Sample::start(&stage);
            sync::spend_cpu_time(Duration::from_nanos(*nanos));
            samples += u32::from(sample.is_some());
            drop(sample);
            total += nanos;
            // Another stage on the same thread.
            sync::spend_cpu_time(Duration::from_micros(5));
        }
        (stage.total_nanos.into_inner() as f64 / total as f64, f64::from(samples) / sections as f64)
    }

    #[test]
    fn few_short_sections_and_all_long_ones_are_measured_without_bias() {
        for (nanos, max_share) in [(&[500][..], 0.02), (&[500, 500, 500, 20_000], 0.05), (&[400_000], 1.0)] {
            let (ratio, share) = estimate(nanos);
            assert!((0.9..1.1).contains(&ratio) && share <= max_share, "{nanos:?}: {ratio}, {share}");
        }
        assert!(estimate(&[400_000]).1 > 0.99);
    }
}
