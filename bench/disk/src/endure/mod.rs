//! `graven-disk endure`: writes past a disk's cache or credit, and judges the disk at the level that remains.
//!
//! A load runs until its rate has fallen and is steady, because the rate before a fall is steady too. The verdict
//! follows at once, before the disk recovers. Of two verdicts, the worse one counts.

mod arguments;
mod writers;

use std::path::Path;
use std::time::Duration;

use measure::units::{bytes, seconds};
use measure::{DirOwner, Error, Progress, Result, Stop, WorkDir, check_outputs, free_bytes, guard, note};

pub(crate) use arguments::Arguments;
use writers::{DeviceCounter, SYNCS_SPACE_BYTES, Writers};

use crate::check::Plan;
use crate::document::{Document, Ending, Fitness, Kind, Measurement, Program};
use crate::endurance::{Endurance, Level, Load, LoadResult, MIN_FALL, Recovery, Sample, Wear, last, rate};
use crate::outcome::Outcome;
use crate::phase::Thresholds;
use crate::{report, verdict};

const OWNER: DirOwner = DirOwner { program: "graven-disk", option: "another DIR" };
const MIN_LOAD_BYTES: u64 = 16 << 20;

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, target, json, html, .. } = arguments;
    guard::check_dir(dir, arguments.allow_tmpfs)?;
    guard::check_no_member(dir)?;
    check_outputs([("--json", json.as_deref()), ("--html", html.as_deref())])?;
    let session = Session::begin(arguments)?;
    let mut document = Document { kind: Kind::Endure, ..Document::new(dir, false) };
    let mut endurance = Endurance::default();
    let measured = session.measure(&mut endurance.loads);
    // The reports may need the space of the test files.
    drop(session);
    if let Err(Error::Interrupted) = measured {
        document.ending = Ending::Interrupted;
    }
    let outcome = measured.map(|measurement| {
        endurance.wear = Program::ALL.map(|program| wear(&measurement, program, arguments.tbw)).into();
        let verdict = verdict::conclude(&measurement, target.program(), &document, &Thresholds::default());
        document.check = Some(measurement);
        document.ending = Ending::Complete;
        document.verdict.insert(verdict).outcome.into()
    });
    document.endurance = Some(endurance);
    report::show(&document);
    json.iter().try_for_each(|path| document.write(path))?;
    html.iter().try_for_each(|path| report::write_page(&document, path))?;
    outcome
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

/// A tenth of the file system stays free: below that, a kubelet evicts pods by default.
fn reserve_bytes(dir: &Path) -> Result<u64> {
    let found = rustix::fs::statvfs(dir).map_err(|error| Error::io("get the size of", dir)(error.into()))?;
    Ok(found.f_blocks.saturating_mul(found.f_frsize) / 10)
}

struct Session<'a> {
    arguments: &'a Arguments,
    check: Plan,
    work: WorkDir,
    stop: Stop,
    reserve_bytes: u64,
}

impl Session<'_> {
    /// Rejects a budget that is too small, or does not fit.
    fn begin(arguments: &Arguments) -> Result<Session<'_>> {
        let Arguments { dir, write, round, max_time, .. } = arguments;
        let time = round.saturating_mul(6).clamp(Duration::from_secs(1), Duration::from_secs(60));
        let check = Plan { nodes: arguments.target.nodes(), time, method: wal::Method::Auto };
        let (cost, budget) = (check.cost(), bytes(*write));
        if *write < cost.written + MIN_LOAD_BYTES {
            let least = (cost.written + MIN_LOAD_BYTES).div_ceil(1 << 20);
            return Err(Error::Usage(format!(
                "--write {budget} is too little for a verdict: give {least}MiB or more"
            )));
        }
        if *max_time / 5 < *round {
            return Err(Error::Usage(
                "a steady state takes five times --round: give a longer --max-time".to_owned(),
            ));
        }
        // This comes first, because it frees the space that a killed run has left.
        let (stop, work) = (Stop::listen()?, WorkDir::create(dir, OWNER)?);
        let space = if arguments.only == Some(Load::Syncs) { 0 } else { arguments.space.unwrap_or(*write) };
        let needed = space.min(write - cost.written) + SYNCS_SPACE_BYTES + cost.peak_bytes;
        let (free, reserve_bytes) = (free_bytes(dir)?, reserve_bytes(dir)?);
        let space = format!("{} of the {} that are free", bytes(needed), bytes(free));
        let (dir, reserve, max_time) = (dir.display(), bytes(reserve_bytes), seconds(max_time.as_secs_f64()));
        if needed + reserve_bytes > free {
            return Err(Error::Usage(format!(
                "--write {budget} does not fit into {dir}: it needs {space}, and {reserve} stay free for others; \
                 give a smaller --write, or a smaller --space to overwrite"
            )));
        }
        note(format_args!(
            "measuring {dir}: writes up to {budget} and takes {space}; each load lasts up to {max_time} and slows \
             other users of the disk; everything is removed at the end"
        ));
        Ok(Session { arguments, check, work, stop, reserve_bytes })
    }

    /// `results` has what was measured, also after an error.
    fn measure(&self, results: &mut Vec<LoadResult>) -> Result<Measurement> {
        let Arguments { write, space, only, target, .. } = *self.arguments;
        let (round, cost) = (self.arguments.round.as_secs_f64(), self.check.cost());
        // The margin is for metadata, which is known only afterwards.
        let check_bytes = cost.written + (write - cost.written) / 20;
        let (mut left, mut measurements) = (write - check_bytes, Vec::new());
        for load in only.map_or(vec![Load::Bytes, Load::Syncs], |load| vec![load]) {
            if !results.is_empty() {
                self.rest()?;
            }
            let kept = if load == Load::Bytes && only.is_none() { left / 4 } else { 0 };
            let mut writers = Writers::create(self.work.path(), load, space.unwrap_or(write), left - kept)?;
            let (name, mut samples) = (format!("writes of {}", bytes(load.write_bytes())), Vec::new());
            let written = self.write(&name, &mut writers, &mut samples, |samples| {
                matches!(Level::of(samples, round), Level { steady: true, fall: Some(_), .. })
            });
            let level = Level::of(&samples, round);
            results.push(LoadResult { load, writers: writers.count(), level, recovery: None, samples });
            written?;
            if let Some((fall, result)) = level.fall.zip(results.last_mut()) {
                let counter = DeviceCounter::start(self.work.path());
                measurements
                    .push(Measurement { credit_ended: true, ..self.check.measure(&self.work, &self.stop)? });
                writers.budget_bytes =
                    writers.budget_bytes.saturating_sub(counter.bytes().saturating_sub(check_bytes));
                result.recovery = self.recovery(&mut writers, fall, level.writes_per_second)?;
            }
            // The next load may need a verdict too.
            left = (kept + writers.budget_bytes).saturating_sub(level.fall.map_or(0, |_| check_bytes));
        }
        let worst = measurements.into_iter().max_by_key(|measurement| {
            let judgment = verdict::judge(measurement, target.program());
            (judgment.fitness == Fitness::Unfit, judgment.fitness != Fitness::Fit, judgment.p99_us as u64)
        });
        worst.map_or_else(|| self.check.measure(&self.work, &self.stop), Ok)
    }

    /// `None` if the budget ends before the rest.
    fn recovery(
        &self,
        writers: &mut Writers<'_>,
        fall: Sample,
        steady_rate: f64,
    ) -> Result<Option<Recovery>> {
        let is_slow = |samples: &[Sample]| {
            let (end, round) = (last(samples).seconds, self.arguments.round.as_secs_f64());
            end >= round && rate(samples, end - round, end) < MIN_FALL * steady_rate
        };
        let (mut before, mut after) = (Vec::new(), Vec::new());
        self.write("using up what came back during the verdict", writers, &mut before, is_slow)?;
        if !is_slow(&before) {
            return Ok(None);
        }
        self.rest()?;
        self.write("recovery", writers, &mut after, is_slow)?;
        let share = (last(&after).credit(steady_rate) / fall.credit(steady_rate)).clamp(0.0, 1.0);
        Ok(Some(Recovery {
            rest_seconds: self.arguments.rest.as_secs_f64(),
            share,
            complete: is_slow(&after),
        }))
    }

    fn rest(&self) -> Result<()> {
        note(format_args!("resting for {}", seconds(self.arguments.rest.as_secs_f64())));
        self.stop.sleep(self.arguments.rest)
    }

    /// Writes until `is_done`, or the end of the budget or the time. Fails if the free space gets short.
    fn write(
        &self,
        name: &str,
        writers: &mut Writers<'_>,
        samples: &mut Vec<Sample>,
        is_done: impl Fn(&[Sample]) -> bool + Sync,
    ) -> Result<()> {
        let Session { arguments: Arguments { dir, round, max_time, .. }, stop, reserve_bytes, .. } = self;
        let (mut progress, write_bytes, budget) =
            (Progress::new(1), writers.write_bytes as f64, writers.budget_bytes);
        progress.stage(name);
        writers.run((*round / 20).min(Duration::from_secs(1)), samples, |samples| {
            stop.check()?;
            if free_bytes(dir)? < *reserve_bytes {
                let (dir, reserve) = (dir.display(), bytes(*reserve_bytes));
                return Err(Error::Wrong(format!(
                    "stopped to leave room for others: {dir} had less than {reserve} free"
                )));
            }
            let Sample { seconds, writes, .. } = last(samples);
            let time_share = seconds / max_time.as_secs_f64();
            progress.update_text(time_share.max(writes * write_bytes / budget as f64), || {
                let now = rate(samples, (seconds - 2.0).max(0.0), seconds);
                format!(
                    "{}, now {}/s",
                    bytes((writes * write_bytes) as u64),
                    bytes((now * write_bytes) as u64)
                )
            });
            Ok(time_share >= 1.0 || is_done(samples))
        })
    }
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
