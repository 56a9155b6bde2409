//! What all measurements of a run share: the runner, the budgets of time and writes, the ceilings, and the rows so far.

use std::time::Duration;

use super::plan::Plan;
use crate::load::job::values::scramble;
use crate::runner::counters::{Counters, ratio};
use crate::runner::limit::{Ceilings, Evidence, Finding, Limit, Traffic, Work};
use crate::runner::series::{Fall, Trend};
use crate::runner::{GuardedRunner, Measured, Schedule};
use crate::ssd::report::{Load, Row};

/// A ceiling holds for a row that exceeds it by no more than this.
pub(super) const MAX_SHARE: f64 = 1.05;
const MIN_READS: u64 = 16;
/// About a fifth of a run writes nothing, so a measurement may write more than its share of the time allows.
const WRITE_SHARE_FACTOR: f64 = 1.25;
/// This much of the budget is kept for what writes although it is spent, such as closing a store.
const KEPT_BYTES: u64 = 256 << 20;

pub(super) struct Session<'a> {
    pub(super) plan: &'a Plan,
    pub(super) runner: GuardedRunner,
    pub(super) ceilings: Ceilings,
    /// Each with its callers' runnable share. Their limits are named at the end, when all ceilings are known.
    pub(super) rows: Vec<(Row, f64)>,
    /// The start of the run, in seconds since the Unix epoch.
    begun: f64,
    seed: u64,
}

impl<'a> Session<'a> {
    pub(super) fn new(plan: &'a Plan, runner: GuardedRunner) -> Session<'a> {
        let begun = base::text::since_epoch().saturating_sub(runner.machine.elapsed());
        let (seed, begun) = (begun.as_nanos() as u64, begun.as_secs_f64());
        Session { plan, runner, ceilings: Ceilings::default(), rows: Vec::new(), begun, seed }
    }

    pub(super) fn new_seed(&mut self) -> u64 {
        self.seed = scramble(self.seed.wrapping_add(1));
        self.seed
    }

    /// The time until this share of the run is over.
    pub(super) fn time_until(&self, share: f64) -> Duration {
        self.plan.share(share).saturating_sub(self.runner.machine.elapsed())
    }

    /// What is left of the budget.
    pub(super) fn writable_bytes(&self) -> u64 {
        self.plan.write_bytes.saturating_sub(self.runner.machine.written_bytes() + KEPT_BYTES)
    }

    /// A measurement of this length, with its part of the budget.
    pub(super) fn schedule(&self, time: Duration) -> Schedule {
        let time_left = self.time_until(1.0).max(self.plan.share(0.1));
        let share = (time.div_duration_f64(time_left) * WRITE_SHARE_FACTOR).min(0.5);
        Schedule { written_bytes: (self.writable_bytes() as f64 * share) as u64, ..Schedule::lasting(time) }
    }

    /// Adds a row that has its load, size, stores, threads and keys per call. Returns its rate.
    pub(super) fn add_row(&mut self, mut row: Row, measured: &Measured) -> f64 {
        let (total, last) = (measured.total(), measured.series.last().cloned().unwrap_or_default());
        (row.started, row.ended) = (self.begun + total.start, self.begun + last.start + last.seconds);
        row.seconds = total.seconds;
        row.operations_per_second = total.per_second(total.keys);
        row.bytes_per_second = row.operations_per_second * row.value_bytes as f64;
        row.latency = measured.latencies();
        row.device = Traffic::of(&total);
        let device_bytes = if row.load == Load::Commit { total.written_bytes } else { total.read_bytes };
        row.device_bytes_per_byte =
            total.device.map(|_| ratio(device_bytes, total.keys * row.value_bytes as f64));
        row.busy_cpus = total.per_second(total.cpu_seconds);
        row.trend =
            row.best.then(|| Trend::of_stores(&measured.series, |it| it.keys, row.stores).after(total.start));
        let rate = row.operations_per_second;
        self.rows.push((Row { counters: Some(total), ..row }, measured.runnable_share()));
        rate
    }

    pub(super) fn evidence<'e>(
        &'e self,
        work: Work,
        total: &'e Counters,
        runnable_share: f64,
    ) -> Evidence<'e> {
        Evidence {
            work,
            total,
            runnable_share,
            ceilings: &self.ceilings,
            resources: &self.runner.machine.resources,
        }
    }

    /// Each row with its limit, by the ceilings so far.
    pub(super) fn findings(&self) -> impl Iterator<Item = (&Row, Finding<'_>)> {
        self.rows.iter().filter_map(|(row, runnable_share)| {
            let work = match row.load {
                Load::Commit => Work::Commits { stores: row.stores },
                Load::Read | Load::ReadBesideWrites => Work::Reads { depth: row.depth() },
            };
            Some((row, self.evidence(work, row.counters.as_ref()?, *runnable_share).finding()))
        })
    }

    pub(super) fn rows(&self, falls: &[Fall]) -> Vec<Row> {
        let complete = |(row, Finding { limit, reason, nearest }): (&Row, Finding<'_>)| {
            let share_of_ceiling = nearest.map(|(_, share)| share).filter(|share| *share <= MAX_SHARE);
            let (start, end) = (row.started - self.begun, row.ended - self.begun);
            let is_during =
                |fall: &Fall| fall.from_seconds < end && fall.to_seconds.is_none_or(|to| start < to);
            let doubt = if limit == Limit::Stage && falls.iter().any(is_during) {
                Some("The device was far slower than its ceilings at this time.")
            } else {
                (row.load != Load::Commit && row.latency.count() < MIN_READS)
                    .then_some("There were too few reads to tell.")
            };
            let (limit, reason) = doubt.map_or((limit, reason), |doubt| (Limit::Unknown, doubt.to_owned()));
            Row { limit, reason, share_of_ceiling, ..row.clone() }
        };
        self.findings().map(complete).collect()
    }
}
