//! `graven-disk endure`: writes past a disk's cache or credit, and judges the disk at the level that remains.
//!
//! The loads are either durable writes, or a fill and random `overwrites`.
//! Both run in a `session`, which has the budget. Its `writers` write to test files and leave a [`Recording`].

mod budget;
mod overwrites;
mod session;
mod writers;

use std::path::PathBuf;
use std::time::Duration;

use bench::measure::disks::{DeviceStack, WriteCache};
use bench::measure::{
    BLOCK, DeviceCounter, Error, Result, Setup, guard, number_and_unit, parse_bytes, parse_duration,
};
use clap::Args;

use crate::document::{Document, Ending, Fitness, Kind, Measurement, Program};
use crate::endurance::{EndedBy, Endurance, Load, LoadResult, Recovery, Sample, Wear, is_at_rate, last};
use crate::phase::{Target, Thresholds};
use crate::report::Outputs;
use crate::stall_monitor::StallMonitor;
use crate::{Outcome, verdict};
use budget::SYNCS_SPACE_BYTES;
use session::{AFTER_VERDICT, REST_SYNC_SECONDS, Session, unless_interrupted};
use writers::{Files, Recording, Writers};

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { dir, target, outputs, .. } = arguments;
    arguments.validate()?;
    let stalls = StallMonitor::start();
    stalls.time(|| guard::check_dir(dir, arguments.allow_tmpfs))?;
    stalls.time(|| guard::check_no_member(dir))?;
    outputs.check(dir, &None, &stalls)?;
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
    outputs.publish(&document)?;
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

const MIN_FILES_BYTES: u64 = 4 << 20;
const MAX_BYTES_IN_FLIGHT: u64 = 256 << 20;

// The options of `graven-disk endure`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The budget: write at most this much, such as 200GiB. It should exceed the disk's cache or credit.
    /// With --fill, the default is the fill and four times the size of the file system.
    #[arg(long, value_name = "SIZE", value_parser = size, allow_hyphen_values = true, required_unless_present = "fill")]
    write: Option<u64>,
    /// First fill the file system to this level with test files, from 1 to 90. Then overwrite them at random.
    #[arg(long, value_name = "PERCENT", value_parser = percent, allow_hyphen_values = true)]
    fill: Option<f64>,
    /// The size of a random overwrite [default: 4KiB].
    #[arg(long, value_name = "SIZE", value_parser = block_size, allow_hyphen_values = true)]
    block_size: Option<u64>,
    /// The number of random overwrites in flight [default: 32].
    #[arg(long, value_name = "COUNT", value_parser = depth, allow_hyphen_values = true)]
    depth: Option<usize>,
    /// Overwrite files of this size in all, so that the budget need not fit into the free space.
    #[arg(long, value_name = "SIZE", value_parser = size, allow_hyphen_values = true)]
    space: Option<u64>,
    /// The terabytes written for which the drive is rated. The report then gives its years.
    #[arg(long, value_name = "TB", value_parser = terabytes, allow_hyphen_values = true)]
    tbw: Option<f64>,
    #[command(flatten)]
    target: Target,
    /// Run only this load [default: random with --fill, --block-size or --depth; otherwise bytes and syncs].
    #[arg(long, value_name = "LOAD")]
    only: Option<Load>,
    /// The length of a round. A steady state takes five or more, and the verdict six, but at most a minute.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    round: Duration,
    /// The longest time for each load. It does not limit the fill.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    max_time: Duration,
    /// The idle time between the loads, and before the recovery is measured.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    rest: Duration,
    #[command(flatten)]
    outputs: Outputs,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    allow_tmpfs: bool,
}

impl Arguments {
    /// The loads after the fill.
    fn loads(&self) -> Vec<Load> {
        match self.only {
            Some(load) => vec![load],
            None if self.fill.is_some() || self.block_size.is_some() || self.depth.is_some() => {
                vec![Load::Random]
            }
            None => vec![Load::Bytes, Load::Syncs],
        }
    }

    fn block_bytes(&self) -> u64 {
        self.block_size.unwrap_or(Load::Random.default_write_bytes())
    }

    fn depth(&self) -> usize {
        self.depth.unwrap_or(32)
    }

    /// The smallest fill that can be overwritten.
    fn min_files_bytes(&self) -> u64 {
        self.block_bytes().next_multiple_of(MIN_FILES_BYTES)
    }

    /// Rejects flags that contradict each other.
    fn validate(&self) -> Result<(), Error> {
        let is_random = self.loads().contains(&Load::Random);
        let problem = if self.max_time / 5 < self.round {
            "a steady state takes five times --round: give a longer --max-time"
        } else if !is_random && (self.block_size.is_some() || self.depth.is_some()) {
            "--block-size and --depth apply to random overwrites: leave out --only"
        } else if self.block_bytes() * self.depth() as u64 > MAX_BYTES_IN_FLIGHT {
            "--block-size times --depth is more than 256MiB: lower one of them"
        } else if is_random && self.fill.is_some() && self.space.is_some() {
            "--fill and --space both set the size of the files to overwrite: give one of them"
        } else if self.only == Some(Load::Bytes) && self.fill.is_some() && self.space.is_none() {
            "--only bytes writes other files than --fill: give their size with --space"
        } else if self.space.is_some_and(|space| space < self.min_files_bytes()) {
            "--space is too small for --block-size: give a larger one"
        } else {
            return Ok(());
        };
        Err(Error::Usage(problem.to_owned()))
    }
}

fn size(text: &str) -> Result<u64, &'static str> {
    let found = parse_bytes(text)
        .map(|bytes| bytes as u64)
        .filter(|bytes| (MIN_FILES_BYTES..=1 << 50).contains(bytes));
    found.ok_or("give a size from 4MiB to 1024TiB, such as 200GiB")
}

fn block_size(text: &str) -> Result<u64, &'static str> {
    let blocks = parse_bytes(text).map(|bytes| bytes / BLOCK as f64);
    let blocks = blocks.filter(|blocks| blocks.fract() == 0.0 && (1.0..=4096.0).contains(blocks));
    blocks
        .map(|blocks| blocks as u64 * BLOCK as u64)
        .ok_or("give a multiple of 4KiB up to 16MiB, such as 128KiB")
}

fn depth(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|depth| (1..=256).contains(depth)).ok_or("give a number from 1 to 256")
}

fn percent(text: &str) -> Result<f64, &'static str> {
    let found = text.strip_suffix('%').unwrap_or(text).trim().parse().ok();
    found
        .filter(|percent| (1.0..=90.0).contains(percent))
        .ok_or("give a percentage from 1 to 90, such as 80: a tenth of the file system stays free")
}

fn terabytes(text: &str) -> Result<f64, &'static str> {
    // Data sheets write 1,200 TBW. Any other comma may be a decimal point.
    let is_group = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count() == 3;
    let is_grouped = text.split(',').skip(1).all(is_group) && !text.contains(['p', 'P']);
    let text = if is_grouped { text.replace(',', "") } else { text.to_owned() };
    let found = number_and_unit(&text).and_then(|(number, unit)| match unit.as_str() {
        "" | "t" | "tb" | "tbw" => Some(number),
        "p" | "pb" | "pbw" => Some(number * 1e3),
        _ => None,
    });
    found
        .filter(|found| (0.1..=1e7).contains(found))
        .ok_or("give the terabytes of the data sheet, such as 600")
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

    #[test]
    fn accepts_the_spellings_of_fio_and_of_data_sheets() {
        assert_eq!(["200G", "200g", "200Gi", "200 GiB", "204800m"].map(size), [Ok(200 << 30); 5]);
        assert_eq!(["200GB", "0.2tb"].map(size), [Ok(200_000_000_000); 2]);
        assert_eq!(["4k", "4KiB", "4096"].map(block_size), [Ok(4096); 3]);
        assert_eq!(["1200", "1200TBW", "1,200 TBW", "1200tb", "1.2PBW"].map(terabytes), [Ok(1200.0); 5]);
        assert!(["1,2PB", "87,5", "600GB", "TBW"].map(terabytes).iter().all(Result::is_err));
    }
}
