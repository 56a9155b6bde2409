//! `graven-bench storage`: measures the WAL and the engine against their goals. Except for the rows of the WAL alone,
//! it uses the server's own state machine and maintenance, through the library.
//!
//! Each row of the goals is one file in `rows/`. A row is measured in rounds, and the variants that it compares are
//! interleaved within a round. The disk is probed between rounds (`measure::DiskBaseline`). If its speed changes by
//! more than 30 %, the round is repeated or, if that would take too long, marked. The results are medians with their
//! minimum and maximum.
//!
//! The command writes only to its own directory (`measure::WorkDir`), announces how much it will write, and cleans up
//! even after Ctrl-C (`measure::Stop`).
//!
//! Runs the rounds of a row. The disk is probed between rounds, and a round is repeated if the baseline changed.

mod arguments;
mod child;
mod drive;
mod load;
mod report;
mod rows;
mod timings;
mod writers;

use std::path::Path;
use std::time::Instant;

use graven::Store;

use crate::error::{Error, Result};
use crate::measure::machine::{Device, Machine};
use crate::measure::{
    DirOwner, DiskBaseline, Probe, Stop, WorkDir, check_outputs, free_bytes, guard, note, print_line,
};
use arguments::Sizes;
use report::{BaselineProbes, FORMAT, Measure, Rounds, Row, Spec};
use rows::RowKind;
use timings::Recorder;

pub(crate) use arguments::Arguments;
pub(crate) use child::{ChildArguments, run_child};
pub(crate) use report::Report;

pub(crate) struct Bench {
    arguments: Arguments,
    sizes: Sizes,
    method: wal::Method,
    baseline: DiskBaseline,
    device: Option<Device>,
    stop: Stop,
    /// Declared last, so that it is removed after all files are closed.
    dir: WorkDir,
}

impl Bench {
    /// Probes the disk baseline once.
    fn probe(&mut self) -> Result<Probe> {
        self.baseline.probe(self.sizes.probe, &self.stop)
    }

    fn open_store(&self, dir: &Path) -> Result<Store> {
        Ok(self.sizes.options(self.method).open(dir)?)
    }

    /// Also records the member's longest pauses, which costs a system call for each reading of its clock.
    fn open_timed_store(&self, dir: &Path) -> Result<(Store, Recorder)> {
        let (options, recorder) = Recorder::attach(self.sizes.options(self.method));
        Ok((options.open(dir)?, recorder))
    }
}

/// A removed row that compared other embedded stores. `--only` still accepts it.
const OTHER_STORES: &str = "peers";
const DIR_OWNER: DirOwner = DirOwner { program: "graven-bench", option: "another --dir" };

/// Measures the selected rows and prints them.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let kinds = selected(&arguments.only)?;
    if arguments.only.iter().any(|name| name == OTHER_STORES) {
        note("peers: other stores are not measured here; bench/stores/run compares them with the library");
    }
    if kinds.is_empty() {
        return Ok(());
    }
    let sizes = Sizes::of(arguments);
    let mut earlier = match (&arguments.json, arguments.resume) {
        (Some(path), true) if path.exists() => Some(Report::read(path)?),
        _ => None,
    };
    if earlier.as_ref().is_some_and(|report| report.quick != arguments.quick) {
        return Err(Error::Usage(
            "--resume: the file was written with a different setting of --quick".to_owned(),
        ));
    }
    let known = |kind: &&RowKind| {
        earlier.as_ref().is_some_and(|report| report.rows.iter().any(|row| row.name == kind.name))
    };
    let (kept, wanted): (Vec<&RowKind>, Vec<&RowKind>) = kinds.iter().copied().partition(known);
    for kind in kept {
        note(format_args!("{}: keeping the earlier result", kind.name));
    }
    let stop = Stop::listen()?;
    let dir = WorkDir::create(&arguments.dir, DIR_OWNER)?;
    announce(&wanted, &sizes, arguments.quick, dir.path())?;
    check_outputs([("--json", arguments.json.as_deref())])?;

    let method = arguments.wal_method.method();
    let baseline = DiskBaseline::create(dir.path(), sizes.baseline_bytes, method)?;
    let machine = Machine::of(dir.path(), baseline.method());
    note(machine.line());
    let mut report = earlier.take().unwrap_or_else(|| Report {
        format: FORMAT,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        quick: arguments.quick,
        machine,
        rows: Vec::new(),
    });
    let device = Device::of(dir.path());
    let mut bench = Bench { arguments: arguments.clone(), sizes, method, baseline, device, stop, dir };
    for kind in wanted {
        note(format_args!("{}: {}", kind.name, kind.title));
        // Ctrl-C also stops a row's child processes. Report the interruption instead of their exit.
        let row = (kind.run)(kind, &mut bench).or_else(|error| bench.stop.check().and(Err(error)))?;
        if let Some(why) = &row.skipped {
            note(format_args!("{}: SKIPPED: {why}", kind.name));
        }
        report.rows.retain(|other| other.name != row.name);
        report.rows.push(row);
        let position = |name: &str| rows::ALL.iter().position(|kind| kind.name == name);
        report.rows.sort_by_key(|row| position(&row.name));
        if let Some(path) = &arguments.json {
            report.write(path)?;
        }
    }
    print_line(report.machine.line());
    if report.quick {
        print_line("--quick: this is a smoke test, and its results are meaningless");
    }
    print_line(report.table());
    Ok(())
}

/// The selected rows, in report order.
fn selected(only: &[String]) -> Result<Vec<&'static RowKind>> {
    for name in only {
        if name != OTHER_STORES && !rows::ALL.iter().any(|kind| kind.name == name) {
            let names: Vec<_> = rows::ALL.iter().map(|kind| kind.name).collect();
            return Err(Error::Usage(format!("there is no row '{name}'; the rows are {}", names.join(", "))));
        }
    }
    let wanted = |kind: &&RowKind| only.is_empty() || only.iter().any(|name| name == kind.name);
    Ok(rows::ALL.iter().filter(wanted).collect())
}

/// Announces how much will be written, and fails if it does not fit.
fn announce(kinds: &[&RowKind], sizes: &Sizes, quick: bool, dir: &Path) -> Result<()> {
    let space = kinds.iter().map(|kind| (kind.space)(sizes));
    let written: u64 = space.clone().map(|space| space.written).sum::<u64>() + sizes.baseline_bytes;
    let at_once = space.map(|space| space.at_once).max().unwrap_or(0) + sizes.baseline_bytes;
    let free = free_bytes(dir)?;
    let minutes: f64 = kinds.iter().map(|kind| kind.minutes).sum();
    let time = if quick { "a minute".to_owned() } else { format!("{minutes:.0} minutes") };
    note(format_args!(
        "measuring {} rows in {}: writes up to {}, at most {} at one time ({} free), in about {time}",
        kinds.len(),
        dir.display(),
        size_text(written),
        size_text(at_once),
        size_text(free),
    ));
    let remedy = "choose another --dir, fewer rows with --only, or a smaller --large-gb";
    guard::check_space_for_new_files(dir.parent().unwrap_or(dir), at_once, written, remedy)
}

fn size_text(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{} kB", bytes.div_ceil(1_000)),
        1_000_000..10_000_000_000 => format!("{} MB", bytes.div_ceil(1_000_000)),
        _ => format!("{} GB", bytes.div_ceil(1_000_000_000)),
    }
}

pub(crate) fn rows_help() -> String {
    let mut text = "Rows, and the minutes each takes at full size:\n".to_owned();
    for kind in rows::ALL {
        text.push_str(&format!("  {:<12} {:>4}  {}\n", kind.name, kind.minutes, kind.title));
    }
    text.push_str(
        "\nExit codes: 0 measured, 2 the request cannot be carried out, 130 interrupted, 1 otherwise.",
    );
    text
}

/// Whether a round is repeated if the baseline changed. There are at most as many repeats as kept rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Yes,
    /// The round takes too long to repeat, so it is kept and marked.
    No,
}

/// Measures `count` rounds, and compares the measures with their goals. Each round returns one value per spec, or NaN
/// for a value that it could not measure. The caller adds the row's conditions.
pub(crate) fn measure<const N: usize>(
    kind: &RowKind,
    bench: &mut Bench,
    specs: [Spec; N],
    count: usize,
    repeat: Repeat,
    mut round: impl FnMut(&mut Bench) -> Result<[f64; N]>,
) -> Result<Row> {
    let begun = Instant::now();
    let before = bench.probe()?;
    let (mut last, mut rounds, mut kept) = (before, Rounds::default(), Vec::new());
    let repeats = if repeat == Repeat::Yes { count } else { 0 };
    while rounds.kept < count {
        bench.stop.check()?;
        let values = round(bench)?;
        let after = bench.probe()?;
        let moved = after.differs_from(&last);
        last = after;
        if moved && rounds.repeated < repeats {
            rounds.repeated += 1;
            continue;
        }
        rounds.unsteady += usize::from(moved);
        rounds.kept += 1;
        kept.push(values);
    }
    let column = |at: usize| kept.iter().map(|values| values[at]).collect();
    Ok(Row {
        floor: BaselineProbes { before, after: last, moved: last.differs_from(&before) },
        rounds,
        seconds: begun.elapsed().as_secs_f64(),
        measures: specs.into_iter().enumerate().map(|(at, spec)| Measure::new(spec, column(at))).collect(),
        ..empty_row(kind)
    })
}

pub(crate) fn skipped(kind: &RowKind, why: &str) -> Row {
    Row { skipped: Some(why.to_owned()), ..empty_row(kind) }
}

fn empty_row(kind: &RowKind) -> Row {
    Row { name: kind.name.to_owned(), title: kind.title.to_owned(), ..Row::default() }
}
