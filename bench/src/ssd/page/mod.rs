//! Renders a report as an HTML page: the `banner`, the results with their limits, the `charts`, and every measurement.

mod banner;
mod charts;
#[cfg(test)]
mod tests;

use crate::measure::report::{Fact, Page, Section};
use crate::measure::units::{bytes, micros, number, percent, rounded, seconds};
use crate::measure::{Cell, Latencies, Table, Tone, printable};
use crate::ssd::report::{Report, Row};

const MIB: f64 = (1 << 20) as f64;
const UNKNOWN: &str = "unknown";

/// The page of a run, also of one that has not finished.
pub fn page(report: &Report) -> Page {
    let sections = [
        results(report),
        charts::commits(report),
        charts::reads(report),
        ceilings(report),
        measurements(report),
        Section::new("setup", "What was measured").with(facts(report)),
    ];
    Page {
        title: format!("Graven's store on {}", drive(report)),
        subtitle: report.setup.line(),
        verdict: Some(banner::banner(report)),
        sections: sections.into_iter().filter(|section| !section.blocks.is_empty()).collect(),
        footer: format!("Made by graven-bench {}.", printable(&report.program)),
        ..Page::default()
    }
}

/// The drive, the command and the resources of the process.
pub fn facts(report: &Report) -> Vec<Fact> {
    let settings = &report.settings;
    let mut facts = report.facts();
    facts.push(Fact::new("CPUs", settings.cpus.to_string()));
    facts.push(Fact::new("memory", bytes(settings.memory_bytes)));
    if !settings.cgroup_limits.is_empty() {
        facts.push(Fact::new("limits of a cgroup", printable(&settings.cgroup_limits.join("; "))));
    }
    facts.push(Fact::new(
        "written",
        format!("{} in {}", bytes(report.written_bytes), seconds(report.seconds)),
    ));
    facts
}

/// What a reader must see beside the results: how the run ended, and its remarks.
pub fn warnings(report: &Report) -> Vec<String> {
    let mut lines = Vec::from_iter(report.error.iter().map(|error| format!("Error: {error}")));
    lines.extend(report.ending.warning().map(str::to_owned));
    if report.too_short_for_cache && !report.remarks.iter().any(|remark| remark.contains("drive's cache")) {
        lines.push("The run may have been too short to leave the drive's cache.".to_owned());
    }
    lines.iter().chain(&report.remarks).map(|line| printable(line)).collect()
}

fn drive(report: &Report) -> String {
    report.setup.drive_name().unwrap_or_else(|| format!("the disk of {}", report.drive_name()))
}

fn byte_rate(bytes_per_second: f64) -> String {
    bytes(bytes_per_second as u64) + "/s"
}

fn share_text(row: &Row) -> String {
    row.share_of_ceiling.map_or_else(|| UNKNOWN.to_owned(), |share| percent((share * 100.0).round() / 100.0))
}

fn percentile_text(latency: &Latencies, share: f64) -> String {
    if latency.count() == 0 { UNKNOWN.to_owned() } else { micros(latency.micros(share)) }
}

/// For example `2 stores, 8 threads, 64 keys a call`.
fn callers_text(row: &Row) -> String {
    let counted = |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let mut parts = vec![counted(row.stores, "store"), counted(row.threads, "thread")];
    parts.extend((row.keys_per_call > 1).then(|| format!("{} keys a call", row.keys_per_call)));
    parts.join(", ")
}

fn results(report: &Report) -> Section {
    let section = Section::new("results", "What the store gets, and its limits");
    if report.best_rows().next().is_none() {
        return section;
    }
    let mut table =
        Table::labeled(1, ["load", "MiB/s", "keys/s", "of the ceiling", "limit", "p99", "amplification"]);
    let mut limits = Vec::new();
    for row in report.best_rows() {
        table.row([
            row.name(),
            number(row.bytes_per_second / MIB),
            rounded(row.operations_per_second),
            share_text(row),
            row.limit.name().to_owned(),
            percentile_text(&row.latency, 0.99),
            row.device_bytes_per_byte.map_or_else(|| UNKNOWN.to_owned(), number),
        ]);
        let limit = format!("Limit: {} ({})", row.limit.name(), callers_text(row));
        limits.push(Fact::new(row.name(), limit).why(printable(&row.reason)));
    }
    let explanation = "MiB/s counts only the bytes of the values. The share compares all that the device did with \
                       the nearest of its ceilings, which vary by a few percent, so it can exceed 100 %. A latency is \
                       that of one call. The amplification is the device's bytes for each byte of a value.";
    section.with(table).with(explanation).with(limits)
}

fn ceilings(report: &Report) -> Section {
    let section = Section::new("ceilings", "The device's ceilings");
    let mut table = Table::labeled(1, ["load", "depth", "MiB/s", "IOPS", "p50", "p99", "limit"]);
    for ceiling in &report.ceilings {
        table.row([
            ceiling.name(),
            ceiling.depth.to_string(),
            number(ceiling.bytes_per_second / MIB),
            rounded(ceiling.operations_per_second),
            percentile_text(&ceiling.latency, 0.5),
            percentile_text(&ceiling.latency, 0.99),
            ceiling.limit.name().to_owned(),
        ]);
    }
    if table.is_empty() {
        return section;
    }
    section.with("The device without the store, measured in the same directory.").with(table)
}

fn measurements(report: &Report) -> Section {
    let section = Section::new("measurements", "Every measurement");
    let columns = [
        "load",
        "stores",
        "threads",
        "keys a call",
        "MiB/s",
        "keys/s",
        "p50",
        "p99",
        "p99.9",
        "CPUs",
        "limit",
    ];
    let mut table = Table::labeled(1, columns);
    for row in &report.rows {
        let mut cells = vec![row.name()];
        cells.extend([row.stores, row.threads, row.keys_per_call].map(|count| count.to_string()));
        cells.extend([number(row.bytes_per_second / MIB), rounded(row.operations_per_second)]);
        cells.extend([0.5, 0.99, 0.999].map(|share| percentile_text(&row.latency, share)));
        cells.extend([format!("{:.1}", row.busy_cpus), row.limit.name().to_owned()]);
        let tone = if row.best { Tone::Strong } else { Tone::Plain };
        table.row(cells.into_iter().map(|text| Cell::new(text, tone)));
    }
    if table.is_empty() {
        return section;
    }
    section.with("The bold rows are the results above.").with(table)
}
