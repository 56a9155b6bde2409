//! The JSON report of a run. The text, the page and comparisons are derived from it.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::document;
use crate::load::embedded::beside_memory;
use crate::measure::report::Fact;
use crate::measure::units::{bytes, counted_plain, micros, number, rounded, seconds};
use crate::measure::{
    Align, Format, Latencies, Setup, Table, printable, public_command, public_path, run_facts,
};
pub use crate::runner::counters::Counters;
pub use crate::runner::limit::{Ceiling, DeviceLoad, Limit, Traffic};
use crate::runner::limit::{fullest_stage, percent};
use crate::runner::series::{Fall, MIB, Trend};

/// The format of all reports of `graven-bench`.
pub const FORMAT: Format = Format { program: document::FORMAT, version: document::VERSION };
/// The field `kind` of this command's reports.
pub const KIND: &str = "ssd";
/// Shorter measurements are mostly opening, closing and noise.
pub const MIN_RELIABLE_SECONDS: f64 = 0.5;

/// The results of one run. A saved report may come from anyone, so its text must be escaped before it is shown.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The program of [`FORMAT`].
    pub format: String,
    /// The version of [`FORMAT`].
    pub version: u32,
    /// [`KIND`].
    pub kind: String,
    /// Graven's version.
    pub program: String,
    /// The start time in seconds since the Unix epoch.
    pub begun: u64,
    /// The directory, without a user's name.
    pub dir: String,
    /// The command line.
    pub command: String,
    /// The drives, the file system and the kernel.
    pub setup: Setup,
    /// The flags' values, and the resources of the process.
    pub settings: Settings,
    /// How the run ended.
    pub ending: Ending,
    /// The error that ended the run.
    pub error: Option<String>,
    /// The length of the run.
    pub seconds: f64,
    /// What the run wrote in all.
    pub written_bytes: u64,
    /// Whether the run may have ended before the drive's cache did. A remark says so too.
    pub too_short_for_cache: bool,
    /// Whether the storage is in memory, or drops syncs. A remark says so too.
    pub loses_writes: bool,
    /// Whether a cache above the device may have served reads. A remark says so too.
    pub may_read_a_cache: bool,
    /// What the device does without the engine.
    pub ceilings: Vec<Ceiling>,
    /// What it does through the engine, in the order of the measurements.
    pub rows: Vec<Row>,
    /// The stores of the rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aged: Vec<Aged>,
    /// The whole run, with a sample for each second and for each shorter measurement.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub series: Vec<Counters>,
    /// The periods in which the device was far slower than its ceilings, with rates in bytes a second.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub falls: Vec<Fall>,
    /// Sentences that a reader must see beside the results.
    pub remarks: Vec<String>,
}

/// The flags' values, and the resources of the process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The sizes of the values.
    pub value_bytes: Vec<u64>,
    /// `--stores`, if it was given.
    pub stores: Option<usize>,
    /// `--threads`, if it was given.
    pub threads: Option<usize>,
    /// `--batch`, if it was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<usize>,
    /// The most that the files take at one time.
    pub space_bytes: u64,
    /// The most that the run may write.
    pub max_written_bytes: u64,
    /// `--max-time`.
    pub max_seconds: f64,
    /// The processors that the process may use.
    pub cpus: usize,
    /// The machine's memory, or the cgroup's limit if that is lower.
    pub memory_bytes: u64,
    /// The cgroup's limits on I/O and CPU time, in words.
    pub cgroup_limits: Vec<String>,
}

/// How a run ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// All phases finished.
    Complete,
    /// A signal stopped it.
    Interrupted,
    /// An error stopped it.
    #[default]
    Failed,
}

/// The stores of one size of values, after they were preloaded and overwritten.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Aged {
    /// The size of a value.
    pub value_bytes: u64,
    /// The number of stores.
    pub stores: usize,
    /// The keys of all of them.
    pub keys: u64,
    /// The random overwrites before the first row.
    pub overwrites: u64,
    /// The size of their files.
    pub file_bytes: u64,
    /// Whether the space has ended the preload before its time.
    pub is_bounded_by_space: bool,
}

/// One measurement through the engine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// The kind of operation.
    pub load: Load,
    /// The size of a value.
    pub value_bytes: u64,
    /// The number of stores.
    pub stores: usize,
    /// The calling threads of all stores.
    pub threads: usize,
    /// The keys of one commit, or of one call that reads.
    pub keys_per_call: usize,
    /// Whether this row is the result among those of its load and size. The others show the way to it.
    pub best: bool,
    /// The start of the measurement, in seconds since the Unix epoch.
    pub started: f64,
    /// Its end. The pauses between its rounds are not part of `seconds`.
    pub ended: f64,
    /// The length of the measurement, without its warm-up.
    pub seconds: f64,
    /// Keys that were written or read.
    pub operations_per_second: f64,
    /// The bytes of their values.
    pub bytes_per_second: f64,
    /// Of one call.
    pub latency: Latencies,
    /// What the device did meanwhile. `None` if it has no counters.
    pub device: Option<Traffic>,
    /// The bytes that the device wrote, or read for a load of reads, for each byte of a value.
    pub device_bytes_per_byte: Option<f64>,
    /// The device's traffic as a share of the nearest ceiling, where 1 is all of it. `None` if no ceiling has held.
    pub share_of_ceiling: Option<f64>,
    /// The processors that this process kept busy.
    pub busy_cpus: f64,
    /// What kept the rate from being higher.
    pub limit: Limit,
    /// The evidence for `limit`, in one sentence.
    pub reason: String,
    /// The sum of its samples, with the times of the stores' stages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counters: Option<Counters>,
    /// Of a result's commits, in keys a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trend: Option<Trend>,
}

/// The operations of a [`Row`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Load {
    /// Durable commits.
    #[default]
    Commit,
    /// Reads of uncached keys.
    Read,
    /// The same, while other threads commit.
    ReadBesideWrites,
}

impl Report {
    /// The report of a run that starts now. This can wait for the disk.
    pub fn new(dir: &Path) -> Report {
        Report {
            format: FORMAT.program.to_owned(),
            version: FORMAT.version,
            kind: KIND.to_owned(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            begun: base::text::since_epoch().as_secs(),
            dir: public_path(dir),
            command: public_command(FORMAT.program),
            setup: Setup::of(dir),
            ..Report::default()
        }
    }

    /// What was measured, when and how.
    pub fn facts(&self) -> Vec<Fact> {
        let run = run_facts(&self.program, self.begun, Some(&self.command));
        self.setup.facts().into_iter().chain(run).collect()
    }

    /// A short name for titles and legends: the drive's, or else the directory.
    pub fn drive_name(&self) -> String {
        self.setup.drive_name().unwrap_or_else(|| printable(&self.dir))
    }

    /// A sentence on the stores of each size.
    pub(super) fn aged_lines(&self) -> Vec<String> {
        let line = |aged: &Aged| {
            let [keys, overwrites] = [aged.keys, aged.overwrites].map(|count| rounded(count as f64));
            format!(
                "Values of {}: {} with {keys} keys, after {overwrites} overwrites: {}.{}",
                bytes(aged.value_bytes),
                counted_plain(aged.stores as u64, "store"),
                beside_memory(aged.file_bytes, self.settings.memory_bytes),
                if aged.is_bounded_by_space { " A larger --space would make them larger." } else { "" },
            )
        };
        self.aged.iter().map(line).collect()
    }

    /// The result of each load and size.
    pub fn best_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.best)
    }
}

impl Ending {
    /// What a reader must know about a run that is not complete.
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Ending::Complete => None,
            Ending::Interrupted => Some("The run was interrupted: only the finished measurements are shown."),
            Ending::Failed => Some("The run failed: only the finished measurements are shown."),
        }
    }
}

impl Row {
    /// For example `commits of 4 KiB`.
    pub fn name(&self) -> String {
        let size = bytes(self.value_bytes);
        match self.load {
            Load::Commit => format!("commits of {size}"),
            Load::Read => format!("reads of {size}"),
            Load::ReadBesideWrites => format!("reads of {size} beside writes"),
        }
    }

    /// For example `log, 12 % busy and 80 % waiting`.
    pub fn fullest_stage(&self) -> Option<String> {
        fullest_stage(self.counters.as_ref()?)
    }

    /// The evidence for the limit, the fullest stage, and the steady state.
    pub(super) fn details(&self) -> Vec<String> {
        let stage = self.fullest_stage().map(|stage| format!("fullest stage: {stage}"));
        let trend = self.trend.iter().flat_map(|trend| trend.lines("keys/s"));
        [printable(&self.reason)].into_iter().chain(stage).chain(trend).collect()
    }

    /// The keys in flight.
    pub fn depth(&self) -> usize {
        self.threads.saturating_mul(self.keys_per_call)
    }
}

const PERCENTILES: [&str; 3] = ["p50", "p99", "p99.9"];

/// Renders a report for the terminal: the tables, the results with their reasons, and the remarks.
pub fn text(report: &Report) -> String {
    let settings = &report.settings;
    let mut machine = format!("Machine: {} CPUs, {} of memory", settings.cpus, bytes(settings.memory_bytes));
    if !settings.cgroup_limits.is_empty() {
        machine += &printable(&format!("; the cgroup allows {}", settings.cgroup_limits.join(", ")));
    }
    let run = format!("Run: {}, {} written", seconds(report.seconds), bytes(report.written_bytes));
    let mut parts = vec![[report.setup.line(), machine, run].join("\n")];

    let (commits, reads): (Vec<_>, Vec<_>) = report.rows.iter().partition(|row| row.load == Load::Commit);
    let counts = |row: &Row| [row.stores, row.threads, row.keys_per_call];
    let commits = row_table(&commits, ["stores", "all threads", "batch"], counts);
    let reads = row_table(&reads, ["threads", "depth"], |row| [row.threads, row.depth()]);
    let tables = [
        ("The device without the engine", ceilings(report)),
        ("Durable commits, with their checkpoints and compactions (* is the result)", commits),
        ("Reads of uncached keys (* is the result; a latency is that of one call)", reads),
    ];
    let tables = tables.into_iter().filter(|(_, table)| !table.is_empty());
    parts.extend(tables.map(|(title, table)| format!("{title}\n\n{table}")));

    let results: Vec<_> = report.best_rows().map(result).collect();
    let warning = report.ending.warning().map(str::to_owned);
    let remarks: Vec<_> =
        warning.iter().chain(&report.error).chain(&report.remarks).map(|it| printable(it)).collect();
    parts.extend(
        [report.aged_lines(), results, remarks]
            .into_iter()
            .filter(|lines| !lines.is_empty())
            .map(|lines| lines.join("\n")),
    );
    parts.join("\n\n")
}

fn result(row: &Row) -> String {
    let stores = if row.stores > 1 { format!(" in {} stores", row.stores) } else { String::new() };
    format!(
        "{}: {} a second, {} MiB/s{stores}. Limit: {}.\n  {}",
        row.name(),
        rounded(row.operations_per_second),
        number(row.bytes_per_second / MIB),
        row.limit.name(),
        row.details().join("\n  "),
    )
}

/// The first and the last column have text.
fn table(first: &str, figures: &[&[&str]]) -> Table {
    let figures = figures.concat().into_iter().map(|name| (name, Align::Right));
    Table::new([(first, Align::Left)].into_iter().chain(figures).chain([("limit", Align::Left)]))
}

fn rates(operations_per_second: f64, bytes_per_second: f64, latency: &Latencies) -> Vec<String> {
    let percentiles = [0.5, 0.99, 0.999].map(|share| micros(latency.micros(share)));
    [rounded(operations_per_second), number(bytes_per_second / MIB)].into_iter().chain(percentiles).collect()
}

fn ceilings(report: &Report) -> Table {
    let mut table = table("load", &[&["depth", "ops/s", "MiB/s"], &PERCENTILES]);
    for ceiling in &report.ceilings {
        let rates = rates(ceiling.operations_per_second, ceiling.bytes_per_second, &ceiling.latency);
        let limit = ceiling.limit.name().to_owned();
        table.row([ceiling.name(), ceiling.depth.to_string()].into_iter().chain(rates).chain([limit]));
    }
    table
}

fn row_table<const N: usize>(rows: &[&Row], names: [&str; N], counts: impl Fn(&Row) -> [usize; N]) -> Table {
    let mut table =
        table("value", &[&names, &["ops/s", "MiB/s"], &PERCENTILES, &["device B/B", "of ceiling"]]);
    for row in rows {
        let beside = if row.load == Load::ReadBesideWrites { " beside writes" } else { "" };
        let mut cells =
            vec![format!("{}{beside}{}", bytes(row.value_bytes), if row.best { " *" } else { "" })];
        cells.extend(counts(row).map(|count| count.to_string()));
        cells.extend(rates(row.operations_per_second, row.bytes_per_second, &row.latency));
        cells.push(row.device_bytes_per_byte.map_or_else(|| "unknown".to_owned(), number));
        cells.push(share_text(row));
        let stage = row.counters.as_ref().and_then(Counters::fullest_stage);
        let stage = stage.map_or(String::new(), |(name, _)| format!(" ({})", printable(name)));
        cells.push(format!("{}{stage}", row.limit.name()));
        table.row(cells);
    }
    table
}

pub(super) fn share_text(row: &Row) -> String {
    row.share_of_ceiling.map_or_else(|| "unknown".to_owned(), percent)
}
