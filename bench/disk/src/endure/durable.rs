//! The loads of durable writes, which use up a cache or a credit, and the recovery after them.
//!
//! A load runs until its rate has fallen and is steady, because the rate before a fall is steady too. The verdict
//! follows at once, before the disk recovers. Of two verdicts, the worse one counts.

use bench::measure::disks::{DeviceStack, WriteCache};
use bench::measure::{DeviceCounter, Result};

use super::arguments::Arguments;
use super::budget::SYNCS_SPACE_BYTES;
use super::files::Files;
use super::recording::Recording;
use super::session::{AFTER_VERDICT, REST_SYNC_SECONDS, Session, unless_interrupted};
use super::writers::Writers;
use crate::document::{Fitness, Measurement};
use crate::endurance::{EndedBy, Load, LoadResult, Recovery, Sample, is_at_rate, last};
use crate::verdict;

/// The test syncs before the recovery take at most this share of the steady rate, at which a credit returns.
const MAX_REST_SHARE: f64 = 0.05;

/// `left` is the budget without one verdict.
pub(super) fn measure(
    session: &Session<'_>,
    mut left: u64,
    results: &mut Vec<LoadResult>,
) -> Result<Measurement> {
    let Arguments { space, only, target, .. } = *session.arguments;
    let (dir, check_bytes) = (session.work.path(), session.budget.check_bytes);
    let mut measurements = Vec::new();
    for load in session.arguments.loads() {
        if !results.is_empty() {
            session.rest(REST_SYNC_SECONDS)?;
        }
        let (count, files_bytes) = match (load, DeviceStack::below(dir).write_cache()) {
            (Load::Bytes, _) => (4, space.unwrap_or(session.budget.write_bytes)),
            // The kernel merges concurrent flushes, so more writers would count each several times.
            (_, WriteCache::Volatile | WriteCache::Forced) => (1, SYNCS_SPACE_BYTES / 16),
            _ => (16, SYNCS_SPACE_BYTES),
        };
        let kept = if load == Load::Bytes && only.is_none() { left / 4 } else { 0 };
        let files = Files::create(dir, load, count, files_bytes, &session.direct_io)?;
        let mut writers =
            Writers::new(dir, &files, load, load.default_write_bytes(), count as usize, left - kept)?;
        let result = session.run_load(&mut writers, results, 0, |level, _| level.fall.is_some())?;
        if let Some(fall) = result.level.fall {
            let counter = DeviceCounter::start(dir);
            measurements.push(Measurement { credit_ended: true, ..session.measure_for_verdict()? });
            writers.budget_bytes =
                writers.budget_bytes.saturating_sub(counter.max_written_bytes().saturating_sub(check_bytes));
            let recovered = recovery(session, &mut writers, fall, result.level.writes_per_second);
            result.recovery = unless_interrupted(recovered)?.flatten();
        }
        // The next load may need a verdict too.
        left = (kept + writers.budget_bytes).saturating_sub(result.level.fall.map_or(0, |_| check_bytes));
    }
    let worst = measurements.into_iter().max_by_key(|measurement| {
        let judgment = verdict::judge(measurement, target.program());
        (judgment.fitness == Fitness::Unfit, judgment.fitness != Fitness::Fit, judgment.p99_us as u64)
    });
    worst.map_or_else(|| session.measure_for_verdict(), Ok)
}

/// `None` if the budget ends before the rest.
fn recovery(
    session: &Session<'_>,
    writers: &mut Writers<'_>,
    fall: Sample,
    steady_rate: f64,
) -> Result<Option<Recovery>> {
    let Arguments { round, max_time, rest, .. } = *session.arguments;
    let is_slow = |samples: &[Sample]| is_at_rate(samples, round.as_secs_f64(), steady_rate);
    if session.write(AFTER_VERDICT, writers, max_time, &mut Recording::new(round), is_slow)? != EndedBy::Done
    {
        return Ok(None);
    }
    session.rest(REST_SYNC_SECONDS.max(1.0 / (MAX_REST_SHARE * steady_rate)))?;
    let mut after = Recording::new(round);
    let ended_by = session.write("recovery", writers, max_time, &mut after, is_slow)?;
    let share = (last(&after.samples).credit(steady_rate) / fall.credit(steady_rate)).clamp(0.0, 1.0);
    Ok(Some(Recovery { rest_seconds: rest.as_secs_f64(), share, complete: ended_by == EndedBy::Done }))
}
