//! Prints the results of a load.

use super::document::{Count, Document, Results, Settings, Verified};
use super::plan::Kind;
use crate::activity::Activity;
use crate::measure::{Latencies, Table, print_line, units};

/// A table with one row per kind of request and one column per percentile.
pub(super) fn latencies(results: &Results) -> Table {
    let columns = ["", "requests", "requests/s", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"];
    let mut table = Table::labeled(1, columns);
    let mut row = |name: &str, latencies: &Latencies, seconds: f64| {
        let summary = latencies.summary();
        let per_second = if seconds > 0.0 { summary.count as f64 / seconds } else { 0.0 };
        let mut cells =
            vec![name.to_owned(), units::number(summary.count as f64), units::rounded(per_second)];
        cells.extend(
            summary
                .times_us()
                .map(|time| if summary.count == 0 { String::new() } else { units::micros(time) }),
        );
        table.row(cells);
    };
    for kind in &results.kinds {
        row(&kind.name, kind.timeline.total(), kind.seconds.or(kind.part_seconds).unwrap_or(results.seconds));
    }
    if results.kinds_add_up() {
        row("all", &results.latency, results.seconds);
    }
    table
}

pub(super) fn describe(load: &Settings) -> String {
    let Settings { name, key_space, key_bytes, value_bytes, distribution, .. } = load;
    let details = if load.details.is_empty() { String::new() } else { format!(" ({})", load.details) };
    let pace = load.pace();
    if [Kind::SNAPSHOT, Kind::KUBERNETES, Kind::REPLAY].contains(&name.as_str()) {
        return format!("{name}{details}: {pace}");
    }
    format!(
        "{name}{details}: {pace}; keys of {key_bytes} bytes, {distribution} out of {}, \
         values of {value_bytes} bytes",
        units::number(*key_space as f64)
    )
}

/// A one-line summary of the server's resource usage.
pub(super) fn process(document: &Document) -> Option<String> {
    let process = document.results.process.as_ref()?;
    let per_unit = document.load.per_unit();
    let written = match process.written_bytes {
        Some(bytes) => format!("{} bytes written {per_unit}, ", units::number(bytes.round())),
        None => String::new(),
    };
    Some(format!(
        "{} of CPU {per_unit}, {written}{} anonymous memory (peak {}), {} of mapped files",
        units::micros(process.cpu_us),
        units::bytes(process.rss_anon_bytes),
        units::bytes(process.peak_rss_anon_bytes),
        units::bytes(process.rss_file_bytes)
    ))
}

/// One line for each result that is specific to the load.
pub(super) fn others(results: &Results) -> Vec<String> {
    let mut lines = Vec::from_iter(results.trend.iter().flat_map(|trend| trend.lines("requests/s")));
    lines.extend(results.limit.iter().map(|limit| format!("limit: {}", limit.text)));
    match &results.engine {
        Some(engine) => lines.extend(engine.lines()),
        None if results.limit.is_some() => {
            lines.push(format!("compression: {}", Activity::compression(results.member.as_ref())));
        }
        None => {}
    }
    if let Some(stages) = &results.stages {
        lines.push(format!("serial CPU per write: {}", stages.times()));
        lines.push(format!("writes: {}", stages.limit()));
    }
    if let Some(streamed) = &results.streamed {
        lines.push(format!(
            "streamed: {} in {}, {}/s",
            units::bytes(streamed.bytes),
            units::seconds(streamed.seconds),
            units::bytes(streamed.bytes_per_second as u64)
        ));
    }
    for Count { what, count } in &results.counts {
        lines.push(format!("counted: {} {what}", units::number(*count as f64)));
    }
    if let Some(verified) = &results.verified {
        let Verified { committed, unknown, found } = verified;
        let number = |number: u64| units::number(number as f64);
        let unknown = if *unknown > 0 {
            format!(", {} have an unknown outcome", number(*unknown))
        } else {
            String::new()
        };
        lines.push(format!(
            "verified: {} increments were committed{unknown}; the counters add up to {}",
            number(*committed),
            number(*found)
        ));
    }
    lines
}

/// A one-line summary of the load generator's CPU cost.
pub(super) fn client(document: &Document) -> String {
    let Settings { client, threads, seed, joined_parts, .. } = &document.load;
    let seed = if joined_parts.is_some() { String::new() } else { format!(", seed {seed}") };
    let threads = units::counted_plain(*threads as u64, "thread");
    let client = if document.results.engine.is_some() { "with the engine" } else { client };
    format!(
        "{client}, {threads}, {} of CPU {}{seed}",
        units::micros(document.results.client_cpu_us),
        document.load.per_unit()
    )
}

pub(super) fn print(document: &Document) {
    let results = &document.results;
    if let Some(search) = &document.search {
        print_line(format_args!("{}\n\n{}\n", search.table(), search.conclusion()));
    }
    print_line(describe(&document.load));
    print_line(document.server.line());
    print_line("");
    print_line(latencies(results));
    print_line("");
    print_line(format_args!("client: {}", client(document)));
    if let Some(process) = process(document) {
        print_line(format_args!("server: {process}"));
    }
    for line in others(results) {
        print_line(line);
    }
    if results.failures.is_empty() {
        print_line("failures: none");
    }
    for failure in &results.failures {
        print_line(format_args!("failures: {} x {}", units::number(failure.count as f64), failure.what));
    }
    if let Some(lag_warning) = document.lag_warning() {
        print_line(format_args!("CAUTION: {lag_warning}"));
    }
    if let Some(pause_warning) = document.pause_warning() {
        print_line(format_args!("pauses: {pause_warning}"));
    }
    if let Some(complaint) = document.error_text() {
        print_line(format_args!("CAUTION: {complaint}"));
    }
}
