//! `graven-disk endure`: writes past a disk's cache or credit, and judges the disk at the level that remains.
//!
//! `budget` decides how much is written. The loads are either durable writes, or a fill and random `overwrites`.
//! Both run in a `session`, whose `writers` write to test files and leave a `recording`.

mod arguments;
mod budget;
mod overwrites;
mod recording;
mod session;
mod writers;

use bench::measure::disks::{DeviceStack, WriteCache};
use bench::measure::{DeviceCounter, Error, Result, Setup, check_outputs, guard};

use crate::document::{Document, Ending, Fitness, Kind, Measurement, Program, write_json};
use crate::endurance::{EndedBy, Endurance, Load, LoadResult, Recovery, Sample, Wear, is_at_rate, last};
use crate::phase::Thresholds;
use crate::stall_monitor::StallMonitor;
use crate::{Outcome, report, verdict};
use budget::SYNCS_SPACE_BYTES;
use recording::Recording;
use session::{AFTER_VERDICT, REST_SYNC_SECONDS, Session, unless_interrupted};
use writers::{Files, Writers};

pub(crate) use arguments::Arguments;

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, target, json, html, .. } = arguments;
    arguments.validate()?;
    let stalls = StallMonitor::start();
    stalls.time(|| guard::check_dir(dir, arguments.allow_tmpfs))?;
    stalls.time(|| guard::check_no_member(dir))?;
    let outputs = [("--json", json.as_deref()), ("--html", html.as_deref())];
    stalls.time_if_on_disk(dir, [json, html], || check_outputs(outputs))?;
    let session = Session::begin(arguments, stalls.clone())?;
    let mut document = Document { kind: Kind::Endure, ..Document::new(dir, false) };
    document.setup = Some(Setup::of(dir));
    let mut endurance = Endurance { tbw: arguments.tbw, ..Endurance::default() };
    let written_before = session.sensors.written_bytes();
    let mut measured = run_loads(&session, &mut endurance);
    document.ending = match &measured {
        Ok(_) if !session.is_interrupted() => Ending::Complete,
        Ok(_) | Err(Error::Interrupted) => Ending::Interrupted,
        Err(_) => Ending::Unfinished,
    };
    if let Ok(measurement) = &mut measured {
        measurement.free_bytes = Some(session.space.free);
        endurance.drive_written_bytes =
            written_before.and_then(|before| Some([before, session.sensors.written_bytes()?]));
    }
    // The reports may need the space of the test files.
    session.remove_files();
    let outcome = measured.map(|mut measurement| {
        stalls.add_to(&mut measurement);
        endurance.wear = Program::ALL.map(|program| wear(&measurement, program, arguments.tbw)).into();
        let verdict = verdict::conclude(&measurement, target.program(), &document, &Thresholds::default());
        let verdict = stalls.with_doubts(verdict, document.kind);
        document.check = Some(measurement);
        document.verdict.insert(verdict).outcome.into()
    });
    document.endurance = Some(endurance);
    report::show(&document);
    json.iter().try_for_each(|path| write_json(&document, path))?;
    html.iter().try_for_each(|path| report::write_page(&document, path))?;
    if document.ending == Ending::Interrupted { Err(Error::Interrupted) } else { outcome }
}

/// `endurance` has what was measured, also after an error.
fn run_loads(session: &Session<'_>, endurance: &mut Endurance) -> Result<Measurement> {
    let mut left = session.budget.write_bytes - session.budget.check_bytes;
    if session.budget.fill_bytes > 0 {
        let files = overwrites::fill(session, &mut left, endurance)?;
        if session.arguments.loads().contains(&Load::Random) {
            return overwrites::measure(session, &files, left, endurance);
        }
    }
    measure(session, left, &mut endurance.loads)
}

fn wear(measurement: &Measurement, program: Program, tbw: Option<f64>) -> Wear {
    let figures = measurement.of(program);
    // The device also counts what other processes write.
    let counted = figures.device_bytes_per_second.filter(|_| measurement.neighbors.is_empty());
    let gigabytes_per_day = counted.unwrap_or(figures.bytes_per_second) * 86_400.0 / 1e9;
    Wear {
        program: program.name().to_owned(),
        gigabytes_per_day,
        counted_by_device: counted.is_some(),
        years: tbw.map(|tbw| tbw * 1e3 / gigabytes_per_day / 365.0).filter(|years| years.is_finite()),
    }
}

/// The test syncs before the recovery take at most this share of the steady rate, at which a credit returns.
const MAX_REST_SHARE: f64 = 0.05;

/// The loads of durable writes, which use up a cache or a credit, and the recovery after them.
///
/// A load runs until its rate has fallen and is steady, because the rate before a fall is steady too. The verdict
/// follows at once, before the disk recovers. Of two verdicts, the worse one counts.
///
/// `left` is the budget without one verdict.
fn measure(session: &Session<'_>, mut left: u64, results: &mut Vec<LoadResult>) -> Result<Measurement> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wear_counts_the_bytes_of_the_device_if_there_is_one() {
        let mut measurement = Measurement::default();
        measurement.graven.bytes_per_second = 1e6;
        measurement.etcd.bytes_per_second = 1e6;
        measurement.etcd.device_bytes_per_second = Some(5e6);
        let found = Program::ALL.map(|program| wear(&measurement, program, Some(630.0)));
        let figures =
            found.map(|wear| (wear.gigabytes_per_day, wear.years.map(f64::round), wear.counted_by_device));
        assert_eq!(figures, [(86.4, Some(20.0), false), (432.0, Some(4.0), true)]);
        measurement.neighbors = vec!["dd".into()];
        assert_eq!(wear(&measurement, Program::Etcd, None).gigabytes_per_day.round() as u32, 86);
    }
}
