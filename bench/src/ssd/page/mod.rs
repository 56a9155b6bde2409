//! Renders a report as an HTML page: the banner, the results with their limits, the charts, and every measurement.

mod charts;

#[cfg(test)]
mod tests;

use crate::measure::report::{Block, Fact, Page, Section, Threshold, Verdict};
use crate::measure::units::{bytes, counted_plain, micros, number, rounded, seconds};
use crate::measure::{Cell, Latencies, Table, Tone, printable};
use crate::runner::series::{self, MIB};
use crate::ssd::report::{Ending, Load, Report, Row, share_text};
use charts::{commits_section, reads_section, write_ceiling};

const UNKNOWN: &str = "unknown";

/// The page of a run, also of one that has not finished.
pub fn page(report: &Report) -> Page {
    let sections = [
        results(report),
        over_time(report),
        commits_section(report),
        reads_section(report),
        ceilings(report),
        measurements(report),
        Section::new("setup", "What was measured").with(facts(report)),
    ];
    Page {
        title: format!("Graven's store on {}", drive(report)),
        subtitle: report.setup.line(),
        verdict: Some(banner(report)),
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

fn percentile_text(latency: &Latencies, share: f64) -> String {
    if latency.count() == 0 { UNKNOWN.to_owned() } else { micros(latency.micros(share)) }
}

/// For example `2 stores, 8 threads, 64 keys a call`.
fn callers_text(row: &Row) -> String {
    let mut parts =
        vec![counted_plain(row.stores as u64, "store"), counted_plain(row.threads as u64, "thread")];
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
        limits.push(Fact::new(row.name(), limit).why(row.details().join("; ").replacen(".;", ";", 1)));
    }
    let explanation = "MiB/s counts only the bytes of the values. The share compares all that the device did with \
                       the nearest of its ceilings, which vary by a few percent, so it can reach 105 %. A latency is \
                       that of one call. The amplification is the device's bytes for each byte of a value.";
    let mut section = section.with(table).with(explanation).with(limits);
    section.blocks.extend(report.aged_lines().into_iter().map(Block::from));
    section
}

fn over_time(report: &Report) -> Section {
    let mut section = Section::new("time", "Second by second");
    if let Some(last) = report.series.last() {
        let spans = Vec::from_iter(report.falls.iter().map(|fall| fall.span(last.start + last.seconds)));
        let figures = series::figures(&report.series, 0.0, &spans, write_ceiling(report).map(threshold));
        section = section
            .with("The run has the ceilings, and then the preload, the commits and the reads of each size.");
        section.blocks.extend(figures.into_iter().map(Block::from));
    }
    section
}

fn threshold(bytes_per_second: f64) -> Threshold {
    Threshold { at: bytes_per_second / MIB, label: format!("ceiling: {}", byte_rate(bytes_per_second)) }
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

/// The top of the page: what the store gets, the ceiling, the share and the limit.
fn banner(report: &Report) -> Verdict {
    let commits = fastest(report, Load::Commit, |row| row.bytes_per_second);
    let headline = match commits {
        _ if report.ending == Ending::Failed => "The run failed".to_owned(),
        Some(row) => commits_text(row),
        None => "No rate of commits was measured".to_owned(),
    };
    let mut reasons = warnings(report);
    let tone = if report.ending == Ending::Failed || report.loses_writes {
        Tone::Bad
    } else if reasons.is_empty() {
        Tone::Plain
    } else {
        Tone::Warn
    };
    // A device that has returned wrong data has no result to lead with.
    if report.ending == Ending::Failed {
        return Verdict { tone, headline, reasons, figures: Vec::new() };
    }
    let evidence = commits.map(|row| printable(&row.reason)).filter(|reason| !reason.is_empty());
    let reads = fastest(report, Load::Read, |row| row.operations_per_second).map(reads_text);
    reasons.splice(..0, evidence.into_iter().chain(reads));
    Verdict { tone, headline, reasons, figures: commits.map_or_else(Vec::new, |row| figures(report, row)) }
}

fn fastest(report: &Report, load: Load, rate: fn(&Row) -> f64) -> Option<&Row> {
    report.best_rows().filter(|row| row.load == load).max_by(|one, other| rate(one).total_cmp(&rate(other)))
}

fn figures(report: &Report, commits: &Row) -> Vec<Fact> {
    let rate = |rate: Option<f64>| rate.map_or_else(|| UNKNOWN.to_owned(), byte_rate);
    vec![
        Fact::new("the device writes", rate(commits.device.map(|traffic| traffic.written_bytes_per_second))),
        Fact::new("its ceiling", rate(write_ceiling(report))),
        Fact::new("share of the nearest ceiling", share_text(commits)),
        Fact::new("the limit", commits.limit.name()),
    ]
}

fn commits_text(row: &Row) -> String {
    let subject = match row.stores {
        0 | 1 => "The store commits".to_owned(),
        stores => format!("{stores} stores commit"),
    };
    format!("{subject} {} with values of {}", byte_rate(row.bytes_per_second), bytes(row.value_bytes))
}

fn reads_text(row: &Row) -> String {
    format!(
        "The store reads {} uncached values of {} a second. Share of the ceiling: {}. Limit: {}.",
        rounded(row.operations_per_second),
        bytes(row.value_bytes),
        share_text(row),
        row.limit.name()
    )
}
