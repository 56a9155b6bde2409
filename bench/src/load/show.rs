//! Shows the results of a load, as an HTML page and in the terminal. Both share most of their text.

use super::document::{Count, Document, Ending, Results, Settings, Verified};
use super::plan::Kind;
use crate::activity::Activity;
use crate::measure::report::{
    Block, Curve, Fact, Figure, HeatMap, Line, Lines, Page, Percentiles, Section, Verdict,
};
use crate::measure::{Align, Latencies, Table, Timeline, Tone, print_line, units};
use crate::runner::series;

/// A page with the key results, the percentiles, and their course over time.
pub(super) fn page(document: &Document) -> Page {
    let (results, load) = (&document.results, &document.load);
    let summary = document.summary();
    let per_second = units::rounded(results.per_second);
    let failed = document.failed();
    let search = document.search.as_ref();
    let mut reasons = Vec::from_iter(search.map(|search| search.conclusion()));
    reasons.extend(document.error_text());
    let warnings = document.warnings();
    reasons.extend(warnings.clone());
    let trend = results.trend.clone().unwrap_or_default();
    reasons.extend(trend.falls.iter().map(|fall| format!("The rate fell {}.", fall.time_text())));
    reasons.extend(results.limit.iter().map(|limit| format!("Limit: {}", limit.text)));
    if failed > 0 {
        reasons.push(format!("{} failed", units::counted(failed as usize, "request")));
    }
    let is_interrupted = document.ending == Ending::Interrupted && results.wrong == 0;
    let is_missed = search.is_some_and(|search| search.rate.is_none());
    let tone = if (document.error_text().is_some() || is_missed) && !is_interrupted {
        Tone::Bad
    } else if is_interrupted || failed > 0 || !warnings.is_empty() || !trend.falls.is_empty() {
        Tone::Warn
    } else {
        Tone::Good
    };
    let verdict = Verdict {
        tone,
        headline: format!("{per_second} {}/s, p99 {}", load.counted, units::micros(summary.p99_us)),
        reasons,
        figures: vec![
            Fact::new(format!("{}/s", load.counted), per_second),
            Fact::new("p50", units::micros(summary.p50_us)),
            Fact::new("p99", units::micros(summary.p99_us)),
            Fact::new("longest", units::micros(summary.max_us)),
        ],
    };
    let at = match &document.server.endpoints[..] {
        [] => String::new(),
        endpoints => format!(" at {}", endpoints.join(", ")),
    };
    let mut facts = vec![
        Fact::new("load", describe(load)),
        Fact::new("target", format!("{}{at}", document.server.title())),
        Fact::new("client", client(document)).why("the load generator competes with a local target for CPU"),
    ];
    facts.extend(process(document).map(|process| Fact::new("server process", process)));
    for line in others(results) {
        let (name, value) = line.split_once(": ").expect("each line has a name");
        facts.push(Fact::new(name, value));
    }
    facts.push(Fact::new("client machine", machine(document)));
    let mut sections = Vec::from_iter(search.map(|search| search.section()));
    sections.extend([latencies(document), over_time(document)]);
    sections.extend(failures(document));
    // The facts of a page come before its sections, and a search begins with its chart.
    if search.is_some() {
        sections.insert(1, Section::new("setup", "What was measured").with(std::mem::take(&mut facts)));
    }
    Page {
        title: format!("{}{}", load.name, if at.is_empty() { " on the engine" } else { &at }),
        subtitle: format!("{}, {}", document.server.title(), document.load.pace()),
        verdict: Some(verdict),
        facts,
        sections,
        footer: format!("graven-bench {}", document.program),
    }
}

/// Omits the disk, because the client writes only results.
fn machine(document: &Document) -> String {
    let machine = &document.machine;
    let memory = units::bytes(machine.memory_bytes);
    format!("{} CPUs ({}), {memory} of memory, Linux {}", machine.cpus, machine.processor, machine.kernel)
}

fn latencies(document: &Document) -> Section {
    let results = &document.results;
    let mut curves: Vec<Curve> = results
        .kinds
        .iter()
        .filter(|kind| kind.timeline.total().count() > 0)
        .map(|kind| Curve { name: kind.name.clone(), latencies: kind.timeline.total().clone() })
        .collect();
    if results.kinds_add_up() {
        curves.push(Curve { name: "all".to_owned(), latencies: results.latency.clone() });
    }
    let from = match document.load.rate {
        _ if document.load.name == Kind::SNAPSHOT => {
            "The latency of a snapshot is from its request to its last byte. The latency of a put is from its \
             scheduled time."
        }
        Some(_) => {
            "Latency is measured from the scheduled time of a request, so a stall affects every request that was \
             scheduled during it."
        }
        None => {
            "Closed loop: the clients send nothing during a stall, so the percentiles hide it. Use --rate to measure \
             the latency that users would see."
        }
    };
    let mut section = Section::new("latency", "Latency").with(from).with(latency_table(results));
    if !curves.is_empty() {
        section = section
            .with(Figure::new("Latency by percentile", Percentiles { curves, ..Percentiles::default() }));
    }
    section
}

fn over_time(document: &Document) -> Section {
    let results = &document.results;
    let mut all = Timeline::new();
    let mut lines = Vec::new();
    // If the kinds do not add up, the heat map shows only the puts.
    let has_puts = results.primary_kinds().any(|kind| kind.name.starts_with("put"));
    // A kind that ran during the setup has a different time axis.
    for kind in results.kinds.iter().filter(|kind| kind.seconds.is_none()) {
        if !kind.aside && (results.kinds_add_up() || !has_puts || kind.name.starts_with("put")) {
            all.merge(&kind.timeline);
        }
        let counts = kind.timeline.intervals().enumerate();
        let points = counts.map(|(second, latencies)| (second as f64, latencies.count() as f64)).collect();
        lines.push(Line { name: kind.name.clone(), points });
    }
    let mut section = Section::new("time", "Over time");
    if all.is_empty() {
        return section.with("No request succeeded.");
    }
    let falls = results.trend.iter().flat_map(|trend| &trend.falls);
    let spans = Vec::from_iter(falls.map(|fall| fall.span(results.seconds)));
    let points = Vec::from_iter(results.rates().iter().map(|it| (it.start + it.seconds / 2.0, it.rate)));
    let chart = |lines| Lines {
        x: "seconds".to_owned(),
        unit: "requests/s".to_owned(),
        lines,
        spans: spans.clone(),
        ..Lines::default()
    };
    let has_rates = points.len() > 1;
    if has_rates {
        let completed = vec![Line { name: "all".to_owned(), points }];
        section = section.with(Figure::new("Requests completed per second", chart(completed)));
    }
    if !has_rates || lines.len() > 1 {
        let caption = "The last second is usually incomplete.";
        section = section.with(Figure::new("Requests started per second", chart(lines)).caption(caption));
    }
    section = section.with(Figure::new("Latency over time", HeatMap { timeline: all, spans: spans.clone() }));
    if let Some(series @ [first, ..]) = results.engine.as_ref().map(|engine| &engine.series[..]) {
        section
            .blocks
            .extend(series::figures(series, first.start, &spans, None).into_iter().map(Block::from));
    }
    section
}

fn failures(document: &Document) -> Option<Section> {
    let failures = &document.results.failures;
    if failures.is_empty() {
        return None;
    }
    let mut table = Table::new([("error", Align::Left), ("count", Align::Right)]);
    for failure in failures {
        table.row([failure.what.clone(), units::number(failure.count as f64)]);
    }
    let note = Block::Note(Tone::Warn, "The latencies exclude failed requests.".to_owned());
    Some(Section::new("failures", "Failures").with(note).with(table))
}

/// A table with one row per kind of request and one column per percentile.
fn latency_table(results: &Results) -> Table {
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

fn describe(load: &Settings) -> String {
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
fn process(document: &Document) -> Option<String> {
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
fn client(document: &Document) -> String {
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
    print_line(latency_table(results));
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
