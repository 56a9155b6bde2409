//! Renders a report for the terminal.

use crate::measure::units::{bytes, micros, number, rounded, seconds};
use crate::measure::{Align, Latencies, Table, printable};
use crate::ssd::page::{MIB, share_text};
use crate::ssd::report::{Load, Report, Row};

const PERCENTILES: [&str; 3] = ["p50", "p99", "p99.9"];

/// The tables, the results with their reasons, and the remarks.
pub fn text(report: &Report) -> String {
    let settings = &report.settings;
    let mut machine = format!("Machine: {} CPUs, {} of memory", settings.cpus, bytes(settings.memory_bytes));
    if !settings.cgroup_limits.is_empty() {
        machine += &printable(&format!("; the cgroup allows {}", settings.cgroup_limits.join(", ")));
    }
    let run = format!("Run: {}, {} written", seconds(report.seconds), bytes(report.written_bytes));
    let mut parts = vec![[report.setup.line(), machine, run].join("\n")];

    let (commits, reads): (Vec<_>, Vec<_>) = report.rows.iter().partition(|row| row.load == Load::Commit);
    let commits = row_table(&commits, ["stores", "all threads"], |row| [row.stores, row.threads]);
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
        [results, remarks].into_iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")),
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
        printable(&row.reason),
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

fn row_table(rows: &[&Row], names: [&str; 2], counts: impl Fn(&Row) -> [usize; 2]) -> Table {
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
        cells.push(row.limit.name().to_owned());
        table.row(cells);
    }
    table
}
