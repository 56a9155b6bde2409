//! Renders the results of `endure` as the sections of an HTML page.

use bench::measure::report::{
    Block, Curve, Fact, Figure, Line, Lines, Percentiles, Scale, Section, Span, Threshold,
};
use bench::measure::units::{micros, percent, rounded, seconds};
use bench::measure::{Summary, Table};
use bench::runner::series::MAX_RANGE;

use super::level::rounds;
use super::{Endurance, Load, LoadResult, MIB, Sample, last, rate, written_axis};

pub(crate) fn sections(endurance: &Endurance) -> Vec<Section> {
    let loads: Vec<_> = endurance.loads.iter().filter(|load| !load.samples.is_empty()).collect();
    let mut sections = Vec::from_iter(endurance.iops_load().map(iops_section));
    sections.extend([rates(endurance, &loads), latencies(&loads), reads(endurance), wear(endurance, &loads)]);
    sections.retain(|section| !section.blocks.is_empty());
    sections
}

fn rates(endurance: &Endurance, loads: &[&LoadResult]) -> Section {
    let mut section = Section::new("endurance", "Sustained writes");
    // Small writes have their chart in IOPS. Only the chart of large ones shows the cache.
    let shown_in_iops = endurance.iops_load().map(|load| load.load).filter(|load| *load != Load::Bytes);
    for load in loads.iter().filter(|load| Some(load.load) != shown_in_iops) {
        section = section.with(Figure::new(load.title(), rate_plot(load)));
    }
    let findings = |load: &LoadResult| Fact::new(load.title(), endurance.findings(load).join(" "));
    section.with(endurance.loads.iter().map(findings).collect::<Vec<_>>())
}

fn rate_plot(load: &LoadResult) -> Lines {
    let (x, unit_bytes) = written_axis(load.written_bytes());
    let points = load.curve().into_iter().map(|(written, rate)| (written / unit_bytes, rate));
    let span = |size| Span { from: 0.0, to: size as f64 / unit_bytes, label: "cache or credit".to_owned() };
    Lines {
        x,
        unit: "MiB/s".to_owned(),
        lines: vec![Line { name: load.name(), points: points.collect() }],
        spans: load.cache().map(span).into_iter().collect(),
        ..Lines::default()
    }
}

fn latencies(loads: &[&LoadResult]) -> Section {
    let mut section = Section::new("latency", "Latency of writes");
    let mut curves = Vec::new();
    for load in loads {
        curves.extend(load.latencies.clone().map(|latencies| Curve { name: load.name(), latencies }));
        let end =
            load.last_latencies.clone().filter(|_| load.load != Load::Fill && load.level.fall.is_some());
        curves.extend(end.map(|latencies| Curve { name: format!("{}, at the end", load.name()), latencies }));
    }
    if !curves.is_empty() {
        let table =
            percentiles("load", curves.iter().map(|curve| (curve.name.clone(), curve.latencies.summary())));
        section = section
            .with(Figure::new("Percentiles", Percentiles { curves, thresholds: Vec::new() }))
            .with(table);
    }
    for load in loads {
        section =
            section.with(Figure::new(format!("Latency over time: {}", load.name()), latency_plot(load)));
    }
    section
}

fn percentiles(heading: &str, rows: impl Iterator<Item = (String, Summary)>) -> Table {
    let mut table = Table::labeled(1, [heading, "p50", "p99", "p99.9", "longest"]);
    for (name, Summary { p50_us, p99_us, p999_us, max_us, .. }) in rows {
        table.row([name].into_iter().chain([p50_us, p99_us, p999_us, max_us].map(micros)));
    }
    table
}

fn latency_plot(load: &LoadResult) -> Lines {
    let [mut mean, mut longest] =
        ["mean", "longest"].map(|name| Line { name: name.into(), points: Vec::new() });
    for (before, end) in load.intervals() {
        mean.points
            .push((end.seconds, (end.latency_sum_us - before.latency_sum_us) / (end.writes - before.writes)));
        longest.points.push((end.seconds, end.longest_us));
    }
    latency_lines("seconds", vec![mean, longest])
}

fn latency_lines(x: &str, lines: Vec<Line>) -> Lines {
    Lines { x: x.to_owned(), unit: "us".to_owned(), scale: Scale::Log, lines, ..Lines::default() }
}

fn reads(endurance: &Endurance) -> Section {
    let section = Section::new("reads", "Reads beside writes");
    if endurance.reads.is_empty() {
        return section;
    }
    let line = |name: &str, value: fn(Summary) -> f64| Line {
        name: name.to_owned(),
        points: endurance
            .reads
            .iter()
            .map(|at| (at.written_bytes_per_second / MIB, value(at.latency)))
            .collect(),
    };
    let lines = vec![line("p50", |latency| latency.p50_us), line("p99", |latency| latency.p99_us)];
    section
        .with(Figure::new(super::READS_TITLE, latency_lines("MiB/s of random overwrites", lines)))
        .with(percentiles("beside", endurance.reads.iter().map(|at| (at.writes_text(), at.latency))))
}

fn wear(endurance: &Endurance, loads: &[&LoadResult]) -> Section {
    let mut section = Section::new("wear", "Wear and temperature");
    section.blocks.extend(endurance.wear_findings().into_iter().map(Block::Text));
    let mut plot = Lines { x: "seconds".to_owned(), unit: "degrees Celsius".to_owned(), ..Lines::default() };
    let mut before = 0.0;
    for load in loads {
        let point = |sample: &Sample| Some((before + sample.seconds, sample.celsius?));
        plot.lines.push(Line { name: load.name(), points: load.samples.iter().filter_map(point).collect() });
        before += last(&load.samples).seconds;
    }
    if plot.lines.iter().any(|line| line.points.len() > 1) {
        section = section.with(Figure::new("The drive's temperature during the loads", plot));
    }
    if endurance.drive_written_bytes.is_none() {
        section = section.with("The drive's own count of bytes written is unknown.");
    }
    if endurance.temperatures().next().is_none() {
        section = section.with("The drive's temperature is unknown.");
    }
    section
}

/// If the highest rate exceeds the steady one by this factor, a linear axis would hide the steady part.
const MAX_PEAK_RATIO: f64 = 3.0;
/// The band reaches this share above and below the steady rate.
const BAND: f64 = MAX_RANGE / 2.0;

/// The first section of the page of `endure`: the IOPS over time, with the steady window and its band.
fn iops_section(load: &LoadResult) -> Section {
    let section = Section::new("iops", "IOPS over time");
    let end = last(&load.samples).seconds;
    let mut whole = plot(load, 0.0, "seconds");
    let Some(from) = load.level.steady_from(end) else {
        let caption = format!("{} The chart therefore has no steady window.", load.level_text());
        return section.with(Figure::new(load.title(), whole).caption(caption));
    };
    let steady = load.level.writes_per_second;
    let has_high_peak = whole.lines[0].points.iter().any(|(_, iops)| *iops > MAX_PEAK_RATIO * steady);
    if has_high_peak {
        whole.scale = Scale::Log;
    }
    whole.spans.push(Span { from, to: end, label: "steady window".to_owned() });
    let caption = format!(
        "The steady window lasts {}. In it, the means of five rounds differ by at most {}, which is the width of the \
         dashed band. Single points may lie outside it.",
        seconds(end - from),
        percent(MAX_RANGE)
    );
    let section = section.with(Figure::new(load.title(), whole).caption(caption));
    if !has_high_peak {
        return section;
    }
    section.with(Figure::new("The steady window alone", plot(load, from, "seconds in the window")))
}

/// The rate from the second `start` on, which becomes 0.
fn plot(load: &LoadResult, start: f64, x: &str) -> Lines {
    let mut points = Vec::new();
    for (before, end) in load.intervals().into_iter().filter(|(_, end)| end.seconds > start) {
        let iops = rate(&load.samples, before.seconds.max(start), end.seconds);
        if points.is_empty() {
            points.push((0.0, iops));
        }
        points.push((end.seconds - start, iops));
    }
    let mut lines = vec![Line { name: load.name(), points }];
    lines.extend(round_means(load, start));
    Lines { x: x.to_owned(), unit: "IOPS".to_owned(), lines, thresholds: band(load), ..Lines::default() }
}

/// A horizontal line for each round. `None` without a steady state, and for an older report.
fn round_means(load: &LoadResult, start: f64) -> Option<Line> {
    let end = last(&load.samples).seconds;
    let from = load.level.steady_from(end).and(load.level.rounds_from_seconds)?;
    let points = rounds(from, end).into_iter().flat_map(|[from, to]| {
        let mean = rate(&load.samples, from, to);
        [(from - start, mean), (to - start, mean)]
    });
    Some(Line { name: "rounds".to_owned(), points: points.collect() })
}

fn band(load: &LoadResult) -> Vec<Threshold> {
    if !load.level.steady {
        return Vec::new();
    }
    let steady = load.level.writes_per_second;
    vec![
        Threshold {
            at: steady * (1.0 + BAND),
            label: format!("{} IOPS +-{}", rounded(steady), percent(BAND)),
        },
        Threshold { at: steady * (1.0 - BAND), label: String::new() },
    ]
}
