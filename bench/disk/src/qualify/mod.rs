//! `graven-disk qualify`: runs the phases in order and collects their results in one report.

mod phases;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bench::measure::units::bytes;
use bench::measure::{
    Error, Result, Setup, Stop, Storage, free_bytes, guard, is_stream, note, parse_duration, public_path,
    write_json,
};
use clap::Args;

use crate::commit;
use crate::document::{Document, Ending};
use crate::phase::{Context, Settings, Target, Thresholds, log_method};
use crate::report::{self, Outputs};
use crate::stall_monitor::StallMonitor;
use crate::terminal::time_text;
use crate::verdict::rules::P99_US;
use crate::{Outcome, check, disturb, environment, matrix, overtime, predict, recipes, verdict};
use phases::{Phase, Session, verdict_plan};

/// The duration of a run with `--quick`.
const QUICK: Duration = Duration::from_secs(60);
const FULL_SCALE: f64 = 4.0;

pub(crate) fn run(arguments: &QualifyArguments) -> Result<Outcome> {
    let phases = selected(&arguments.phases)?;
    check_bounds(arguments, &phases)?;
    let settings = settings(arguments, &phases);
    let stalls = StallMonitor::start();
    stalls.time(|| guard::check_dir(&arguments.dir, arguments.allow_tmpfs))?;
    arguments.outputs.check(&arguments.dir, &arguments.hdr, &stalls)?;
    if let Some(path) = arguments.hdr.as_ref().filter(|_| phases.iter().all(|phase| phase.name != "time")) {
        return Err(report::no_latencies(path));
    }
    let stop = Stop::listen()?;
    // This comes first, because it frees the space that a killed run has left.
    let dir = stalls.create_work_dir(&arguments.dir)?;
    announce(&phases, &settings, &arguments.dir)?;
    if arguments.quick {
        note("--quick: this is a smoke test, and its results are not reliable");
    }
    let mut document = Document::new(&arguments.dir, arguments.quick);
    document.setup = Some(Setup::of(&arguments.dir));
    document.missing_journal = Storage::of(&arguments.dir).missing_journal;
    let (free_bytes, thresholds) = (free_bytes(&arguments.dir)?, arguments.thresholds);
    let mut session = Session::new(Context { settings, stop, dir }, stalls.clone(), document);
    match measure(&phases, &mut session, arguments.outputs.json.as_deref()) {
        Ok(()) => session.document.ending = Ending::Complete,
        Err((phase, Error::Interrupted)) => return interrupted(phase, session, arguments),
        Err((_, error)) => return Err(error),
    }
    let mut document = stalls.time(|| session.finish());
    if let Some(mut measurement) = document.check.take() {
        measurement.free_bytes = Some(free_bytes);
        stalls.add_to(&mut measurement);
        let verdict = verdict::conclude(&measurement, arguments.target.program(), &document, &thresholds);
        document.verdict = Some(stalls.with_doubts(verdict, document.kind));
        document.check = Some(measurement);
    } else if let Some(reason) = &document.missing_journal {
        note(format_args!("graven-disk: {reason}"));
    }
    publish(&document, arguments)?;
    Ok(document.verdict.map_or(Outcome::Fit, |verdict| verdict.outcome.into()))
}

/// Rejects a flag of the verdict that the selected phases could not judge.
fn check_bounds(arguments: &QualifyArguments, phases: &[&Phase]) -> Result<()> {
    let flags = [
        ("--p99", arguments.thresholds.p99.is_some(), "time,verdict"),
        ("--p999", arguments.thresholds.p999.is_some(), "time,verdict"),
        ("--puts", arguments.thresholds.puts.is_some(), "log,verdict"),
        ("--nodes", arguments.target.nodes.is_some(), "verdict"),
        ("--for", arguments.target.program.is_some(), "verdict"),
    ];
    let is_selected = |name| phases.iter().any(|phase| phase.name == name);
    match flags.iter().find(|(_, is_given, needed)| *is_given && !needed.split(',').all(is_selected)) {
        Some((flag, _, needed)) => {
            Err(Error::Usage(format!("{flag} cannot be judged: --phases must include {needed}")))
        }
        None => Ok(()),
    }
}

/// Runs the phases. On failure, returns the name of the phase and its error.
fn measure(
    phases: &[&'static Phase],
    session: &mut Session,
    json: Option<&Path>,
) -> Result<(), (&'static str, Error)> {
    for phase in phases {
        let failed = |error| (phase.name, error);
        let result = session.run(phase);
        // The results must survive a failure. So a file is saved after each phase, and a stream once a phase has failed.
        let has_failed = result.as_ref().is_err_and(|error| !matches!(error, Error::Interrupted));
        let due = json.filter(|path| if is_stream(path) { has_failed } else { result.is_ok() });
        let saved = due.map_or(Ok(()), |path| write_json(&session.document, path));
        result.and(saved).map_err(failed)?;
    }
    Ok(())
}

/// Prints and saves the results of the completed phases. Output files without data are not written.
fn interrupted(phase: &str, mut session: Session, arguments: &QualifyArguments) -> Result<Outcome> {
    session.document.ending = Ending::Interrupted;
    let document = session.finish();
    let clean = format!("the temporary files in {} were removed", public_path(&arguments.dir));
    if document.is_empty() {
        note(format_args!("graven-disk: interrupted before anything was measured; {clean}"));
        return Ok(Outcome::Interrupted);
    }
    let written = publish(&document, arguments)?;
    let names: Vec<String> = written.iter().map(|path| path.display().to_string()).collect();
    let files =
        if names.is_empty() { String::new() } else { format!(" and written to {}", names.join(" and ")) };
    note(format_args!(
        "graven-disk: interrupted in the phase {phase}; the phases before it are shown{files}; {clean}"
    ));
    Ok(Outcome::Interrupted)
}

/// Prints the report, and writes the requested files for which there is data. Returns their paths.
fn publish<'a>(document: &Document, arguments: &'a QualifyArguments) -> Result<Vec<&'a PathBuf>> {
    let mut written = arguments.outputs.publish(document)?;
    if let Some(path) = arguments.hdr.as_ref().filter(|_| document.over_time.is_some()) {
        report::write_log(document, path)?;
        written.push(path);
    }
    Ok(written)
}

/// The requested phases, in run order.
fn selected(names: &[String]) -> Result<Vec<&'static Phase>> {
    if let Some(name) = names.iter().find(|name| !PHASES.iter().any(|phase| phase.name == *name)) {
        let known: Vec<_> = PHASES.iter().map(|phase| phase.name).collect();
        return Err(Error::Usage(format!("there is no phase '{name}'; the phases are {}", known.join(", "))));
    }
    let wanted = |phase: &&Phase| names.is_empty() || names.iter().any(|name| name == phase.name);
    Ok(PHASES.iter().filter(wanted).collect())
}

fn settings(arguments: &QualifyArguments, phases: &[&Phase]) -> Settings {
    let duration = if arguments.quick { Some(QUICK) } else { arguments.duration };
    let scale = match duration {
        Some(duration) => {
            // With `--quick`, scale as for a run of all phases, so that a single phase does not get longer.
            let among = if arguments.quick { PHASES.iter().collect() } else { phases.to_vec() };
            let whole: Duration = among.iter().map(|phase| (phase.cost)(&Settings::default()).time).sum();
            duration.as_secs_f64() / whole.as_secs_f64().max(1.0)
        }
        None if arguments.full => FULL_SCALE,
        None => 1.0,
    };
    Settings { scale, method: arguments.method, target: arguments.target }
}

/// Checks the free space and prints how much will be written.
fn announce(phases: &[&Phase], settings: &Settings, dir: &Path) -> Result<()> {
    let costs = phases.iter().map(|phase| (phase.cost)(settings));
    let written = costs.clone().map(|cost| cost.written).sum();
    let peak_bytes = costs.clone().map(|cost| cost.peak_bytes).max().unwrap_or(0);
    let time = costs.map(|cost| cost.time).sum();
    let remedy = "free some space, give another DIR, or choose fewer --phases";
    guard::check_space_for_new_files(dir, peak_bytes, written, remedy)?;
    note(format_args!(
        "measuring {}: writes up to {}, at most {} at one time ({} free); this takes about {}, or twice as long or \
         more on a slow disk; everything is removed at the end",
        public_path(dir),
        bytes(written),
        bytes(peak_bytes),
        bytes(free_bytes(dir)?),
        time_text(time),
    ));
    Ok(())
}

/// Options of `graven-disk qualify`.
#[derive(Args, Clone, Debug)]
pub(crate) struct QualifyArguments {
    /// Directory on the disk to measure. Only a temporary subdirectory is written to, and it is removed at the end.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) target: Target,
    /// Run for one minute in total. This is a smoke test; its figures are not reliable.
    #[arg(long, conflicts_with_all = ["duration", "full"])]
    pub(crate) quick: bool,
    /// Run four times as long as by default.
    #[arg(long, conflicts_with = "duration")]
    pub(crate) full: bool,
    /// Total time, divided among the phases.
    #[arg(long, value_name = "TIME", value_parser = total_time)]
    pub(crate) duration: Option<Duration>,
    /// Run only these phases, separated by commas. See the list below.
    #[arg(long, value_name = "PHASES", value_delimiter = ',')]
    pub(crate) phases: Vec<String>,
    #[command(flatten)]
    outputs: Outputs,
    /// Write the latencies over time to FILE as an HdrHistogram log.
    #[arg(long, value_name = "FILE")]
    pub(crate) hdr: Option<PathBuf>,
    #[command(flatten)]
    thresholds: Thresholds,
    /// How appends to the log are made durable.
    #[arg(long, default_value = "auto", value_parser = log_method())]
    pub(crate) method: wal::Method,
    /// Allow DIR to be on a tmpfs.
    #[arg(long)]
    pub(crate) allow_tmpfs: bool,
}

/// Parses `--duration`. Below ten seconds the phases are too short, and more than a day is not useful.
fn total_time(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(10)..=Duration::from_secs(24 * 3600);
    let found = parse_duration(text)?;
    if range.contains(&found) { Ok(found) } else { Err("give a duration between 10s and 24h".to_owned()) }
}

pub(crate) fn phases_help() -> String {
    let mut text = "Phases, and the seconds each takes by default:\n".to_owned();
    let settings = Settings::default();
    for phase in PHASES {
        let seconds = (phase.cost)(&settings).time.as_secs_f64();
        text.push_str(&format!("  {:<12} {seconds:>4.0}  {}\n", phase.name, phase.about));
    }
    text
}

/// All phases, in the order in which they run. A phase may use the results of earlier ones.
const PHASES: &[Phase] = &[
    Phase {
        name: "environment",
        about: "the device, the file system and their limits",
        cost: environment::cost,
        run: |session| {
            environment::run(&session.context).map(|found| session.document.environment = Some(found))
        },
    },
    Phase {
        name: "matrix",
        about: "the fastest method for durable writes on this disk",
        cost: matrix::cost,
        run: |session| matrix::run(&session.context).map(|found| session.document.matrix = Some(found)),
    },
    Phase {
        name: "recipes",
        about: "the fio recipes of IBM and OpenShift, for comparison",
        cost: recipes::cost,
        run: |session| recipes::run(&session.context).map(|found| session.document.recipes = Some(found)),
    },
    Phase {
        name: "log",
        about: "Graven's own log: closed loop to 1,024 writers, open loop up to the knee",
        cost: commit::cost,
        run: |session| {
            session
                .with_log(|context, log, _| commit::run(context, log, P99_US))
                .map(|found| session.document.commit = Some(found))
        },
    },
    Phase {
        name: "disturbance",
        about: "the log alone, and with a checkpoint, a reader and a neighbor that syncs",
        cost: disturb::cost,
        run: |session| {
            let began = Instant::now();
            let found = session.with_log(disturb::run)?;
            // The time of a checkpoint tells a long flush from a stall.
            if let Some(seconds) = found.checkpoint_seconds() {
                session.stalls.describe_load(began, disturb::CHECKPOINT_BYTES as f64, seconds, true);
            }
            session.document.disturbance = Some(found);
            Ok(())
        },
    },
    Phase {
        name: "time",
        about: "a steady load at half the knee, at most 20,000 records/s, second by second",
        cost: overtime::cost,
        run: |session| session.with_log(overtime::run).map(|found| session.document.over_time = Some(found)),
    },
    Phase {
        name: "prediction",
        about: "the puts per second of a real Graven member",
        cost: predict::cost,
        run: |session| {
            let method = session.method();
            // No later phase uses the test log, and the member needs its space.
            session.log = None;
            let over_time = session.document.over_time.as_ref();
            session.document.prediction = Some(predict::run(&session.context, method, over_time)?);
            Ok(())
        },
    },
    Phase {
        name: "verdict",
        about: "the load of a control plane, written as Graven and etcd do, as in check",
        cost: |settings| verdict_plan(settings).cost(),
        run: |session| {
            let method = session.method();
            session.log = None;
            let Session { context: Context { settings, stop, dir }, document, .. } = session;
            let mut found = check::Plan { method, ..verdict_plan(settings) }.measure(dir, stop)?;
            if let Some(time) = &document.over_time {
                let stalls = time.findings.iter().map(overtime::Finding::stall_us);
                found.longest_stall_us = stalls.fold(found.longest_stall_us, f64::max);
                let from = time.spans.last().map_or(0.0, |span| span.from);
                found.add_slowdown(overtime::passing_slowdown_us(&time.seconds, from));
            }
            document.check = Some(found);
            Ok(())
        },
    },
];

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn rejects_a_duration_out_of_range() {
        assert_eq!(total_time("5m"), Ok(Duration::from_secs(300)));
        for bad in ["9s", "25h"] {
            assert!(total_time(bad).is_err(), "{bad}");
        }
    }
}
