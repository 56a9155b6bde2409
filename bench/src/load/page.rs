//! The HTML page of a load.

use super::document::{Document, Ending};
use super::plan::Kind;
use super::table;
use crate::measure::report::{
    Block, Curve, Fact, Figure, HeatMap, Line, Lines, Page, Percentiles, Section, Verdict,
};
use crate::measure::{Align, Table, Timeline, Tone, units};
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
        Fact::new("load", table::describe(load)),
        Fact::new("target", format!("{}{at}", document.server.title())),
        Fact::new("client", table::client(document))
            .why("the load generator competes with a local target for CPU"),
    ];
    facts.extend(table::process(document).map(|process| Fact::new("server process", process)));
    for line in table::others(results) {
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
    let mut section = Section::new("latency", "Latency").with(from).with(table::latencies(results));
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
