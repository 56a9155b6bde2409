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

mod child;
mod drive;
mod load;
mod report;
mod rows;
mod timings;
mod writers;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use engine::CheckpointPolicy;
use graven::{Options, Retention, Store};

use crate::error::{Error, Result};
use crate::measure::machine::{Device, Machine};
use crate::measure::{
    DirOwner, DiskBaseline, Probe, Stop, WalMethod, WorkDir, check_outputs, free_bytes, guard, is_stream,
    note, print_line, write_json,
};
use report::{BaselineProbes, FORMAT, Measure, Rounds, Row, Spec};
use rows::RowKind;
use timings::Recorder;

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

    /// Also puts `keys` keys, and checkpoints them.
    fn open_filled_store(&self, dir: &Path, keys: u64, value_bytes: usize) -> Result<Store> {
        let store = self.open_store(dir)?;
        load::fill(&self.stop, &store, 0, keys, value_bytes)?;
        drive::flush(&store)?;
        Ok(store)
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
    let stream = arguments.json.as_deref().filter(|path| is_stream(path));
    let mut earlier = match (&arguments.json, arguments.resume) {
        (Some(_), true) if stream.is_some() => {
            return Err(Error::Usage("--resume reads the file of --json: give a regular file".to_owned()));
        }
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
    let measured = wanted.into_iter().try_for_each(|kind| {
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
        arguments.json.iter().filter(|_| stream.is_none()).try_for_each(|path| write_json(&report, path))
    });
    let written = stream.map_or(Ok(()), |path| write_json(&report, path));
    measured.and(written)?;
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

/// Options of `graven-bench storage`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// A directory on the disk to measure. Only a new subdirectory is written to, and it is removed at the end.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Measure only this row; may be given several times. See the list of rows below.
    #[arg(long, value_name = "ROW")]
    pub(crate) only: Vec<String>,
    /// Use small sizes and short rounds, as a smoke test. The results are meaningless.
    #[arg(long)]
    pub(crate) quick: bool,
    /// The number of rounds for rows that repeat (default: 5; with --quick 1).
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=99))]
    pub(crate) rounds: Option<u16>,
    /// Also write the results to FILE after each row.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Keep the rows that the --json file already has, and measure the others.
    #[arg(long, requires = "json")]
    pub(crate) resume: bool,
    /// How WAL appends are made durable.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) wal_method: WalMethod,
    /// The graven binary whose memory is measured. Without it that row is skipped.
    #[arg(long, value_name = "PATH")]
    pub(crate) server: Option<PathBuf>,
    /// Size of the large data set in GB (10^9 bytes of values).
    #[arg(long, value_name = "GB", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=4096))]
    pub(crate) large_gb: u64,
    /// Size of the file that is defragmented in MB (10^6 bytes of values; default: 4000, with --quick 24).
    #[arg(long, value_name = "MB", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) defragment_mb: Option<u64>,
    /// Seconds of load before a row's compaction or defragmentation begins (default: 60).
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) before: Option<u64>,
}

/// The data sizes and durations of all rows.
#[derive(Clone, Debug)]
pub(crate) struct Sizes {
    pub(crate) rounds: usize,
    /// The number of rounds for rows whose rounds are slow.
    pub(crate) long_rounds: usize,
    /// The duration of one round of a throughput measurement.
    pub(crate) round: Duration,
    /// The duration of one baseline probe.
    pub(crate) probe: Duration,
    pub(crate) baseline_bytes: u64,
    pub(crate) segment_bytes: u64,
    /// The amount of changes that triggers a checkpoint.
    pub(crate) dirty_bytes: usize,
    /// The key count for goals that say one million.
    pub(crate) million: u64,
    /// The key count for goals that say ten million.
    pub(crate) ten_million: u64,
    /// How long the load runs before a compaction or defragmentation.
    pub(crate) minute: Duration,
    /// The idle time before the server's memory is read. It is longer than the checkpoint interval.
    pub(crate) idle: Duration,
    /// The number of overwrites and of keys in the `file-size` row.
    pub(crate) overwrites: u64,
    pub(crate) overwritten_keys: u64,
    /// Bytes of values in the file that is defragmented.
    pub(crate) defragment_bytes: u64,
    /// Bytes of values in the small and in the large data set.
    pub(crate) small_set_bytes: u64,
    pub(crate) large_set_bytes: u64,
}

const GB: u64 = 1_000_000_000;

impl Sizes {
    pub(crate) fn of(arguments: &Arguments) -> Sizes {
        let mut sizes = if arguments.quick { Sizes::quick() } else { Sizes::full(arguments.large_gb) };
        if let Some(rounds) = arguments.rounds {
            sizes.rounds = rounds.into();
            sizes.long_rounds = rounds.into();
        }
        if let Some(mb) = arguments.defragment_mb {
            sizes.defragment_bytes = mb * 1_000_000;
        }
        if let Some(seconds) = arguments.before {
            sizes.minute = Duration::from_secs(seconds);
        }
        sizes
    }

    /// The sizes without overrides, for a child process.
    pub(crate) fn plain(quick: bool) -> Sizes {
        if quick { Sizes::quick() } else { Sizes::full(1) }
    }

    fn full(large_gb: u64) -> Sizes {
        Sizes {
            rounds: 5,
            long_rounds: 3,
            round: Duration::from_secs(3),
            probe: Duration::from_millis(500),
            baseline_bytes: 64 << 20,
            segment_bytes: 64 << 20,
            dirty_bytes: CheckpointPolicy::dirty_bytes_for(crate::measure::machine::memory_bytes()),
            million: 1_000_000,
            ten_million: 10_000_000,
            minute: Duration::from_secs(60),
            idle: Duration::from_secs(75),
            overwrites: 10_000_000,
            overwritten_keys: 100_000,
            defragment_bytes: 4 * GB,
            small_set_bytes: GB,
            large_set_bytes: large_gb * GB,
        }
    }

    fn quick() -> Sizes {
        Sizes {
            rounds: 1,
            long_rounds: 1,
            round: Duration::from_millis(50),
            probe: Duration::from_millis(10),
            baseline_bytes: 1 << 20,
            segment_bytes: 4 << 20,
            dirty_bytes: 1 << 20,
            million: 12_000,
            ten_million: 15_000,
            minute: Duration::from_millis(100),
            idle: Duration::from_millis(100),
            overwrites: 20_000,
            overwritten_keys: 2_000,
            defragment_bytes: 24_000_000,
            small_set_bytes: 1_000_000,
            large_set_bytes: 8_000_000,
        }
    }

    /// The options of a store with these sizes. It compresses as a server does, and compacts and defragments only when it
    /// is asked to.
    pub(crate) fn options(&self, method: wal::Method) -> Options {
        Options::new().retention(Retention::All).compression(true).member_options(|member| {
            member.wal = self.wal(method);
            member.checkpoints.dirty_bytes = self.dirty_bytes;
            member.auto_defragment = false;
        })
    }

    /// The options of a WAL with these sizes.
    pub(crate) fn wal(&self, method: wal::Method) -> wal::Options {
        wal::Options { segment_bytes: self.segment_bytes, method, ..wal::Options::default() }
    }

    /// The disk space of the WAL: the tail, the preallocated and spare segments, and those before the last checkpoint.
    pub(crate) fn log_bytes(&self) -> u64 {
        8 * self.segment_bytes + 4 * self.dirty_bytes as u64
    }
}
