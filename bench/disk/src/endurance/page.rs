//! Renders the results of `endure` as the sections of an HTML page.

use bench::measure::report::{Block, Curve, Fact, Figure, Line, Lines, Percentiles, Scale, Section, Span};
use bench::measure::units::micros;
use bench::measure::{Summary, Table};

use super::{Endurance, Load, LoadResult, MIB, Sample, iops, last, written_axis};

pub(crate) fn sections(endurance: &Endurance) -> Vec<Section> {
    let loads: Vec<_> = endurance.loads.iter().filter(|load| !load.samples.is_empty()).collect();
    let mut sections = Vec::from_iter(endurance.iops_load().map(iops::section));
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
        .with(Figure::new(super::show::READS_TITLE, latency_lines("MiB/s of random overwrites", lines)))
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
