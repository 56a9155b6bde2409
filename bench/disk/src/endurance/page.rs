//! Renders the results of `endure` as the sections of an HTML page.

use bench::measure::report::{
    Curve, Fact, Figure, Line, Lines, Percentiles, Scale, Section, Span, Threshold,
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
    // Small writes have their chart in IOPS. Only the chart of large ones shows the cache.
    let shown_in_iops = endurance.iops_load().map(|load| load.load).filter(|load| *load != Load::Bytes);
    let others = loads.iter().filter(|load| Some(load.load) != shown_in_iops);
    let findings = |load: &LoadResult| Fact::new(load.title(), endurance.findings(load).join(" "));
    Section::new("endurance", "Sustained writes")
        .with_all(others.map(|load| Figure::new(load.title(), rate_plot(load))))
        .with(endurance.loads.iter().map(findings).collect::<Vec<_>>())
}

fn rate_plot(load: &LoadResult) -> Lines {
    let (x, unit_bytes) = written_axis(load.written_bytes());
    let span = |size| Span { from: 0.0, to: size as f64 / unit_bytes, label: "cache or credit".to_owned() };
    let line = Line::new(load.name(), load.curve(unit_bytes));
    Lines { spans: Vec::from_iter(load.cache().map(span)), ..Lines::new(&x, "MiB/s", [line]) }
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
    section.with_all(loads.iter().copied().map(latency_plot))
}

fn percentiles(heading: &str, rows: impl Iterator<Item = (String, Summary)>) -> Table {
    let mut table = Table::labeled(1, [heading, "p50", "p99", "p99.9", "longest"]);
    for (name, Summary { p50_us, p99_us, p999_us, max_us, .. }) in rows {
        table.row([name].into_iter().chain([p50_us, p99_us, p999_us, max_us].map(micros)));
    }
    table
}

fn latency_plot(load: &LoadResult) -> Figure {
    let intervals = load.intervals();
    let mean = intervals.iter().map(|(before, end)| {
        (end.seconds, (end.latency_sum_us - before.latency_sum_us) / (end.writes - before.writes))
    });
    let longest = intervals.iter().map(|(_, end)| (end.seconds, end.longest_us));
    let lines = Lines::of_latencies("seconds", [Line::new("mean", mean), Line::new("longest", longest)]);
    Figure::new(format!("Latency over time: {}", load.name()), lines)
}

fn reads(endurance: &Endurance) -> Section {
    let section = Section::new("reads", "Reads beside writes");
    if endurance.reads.is_empty() {
        return section;
    }
    let line = |name: &str, value: fn(Summary) -> f64| {
        Line::new(
            name,
            endurance.reads.iter().map(|at| (at.written_bytes_per_second / MIB, value(at.latency))),
        )
    };
    let lines = vec![line("p50", |latency| latency.p50_us), line("p99", |latency| latency.p99_us)];
    section
        .with(Figure::new(
            super::sentences::READS_TITLE,
            Lines::of_latencies("MiB/s of random overwrites", lines),
        ))
        .with(percentiles("beside", endurance.reads.iter().map(|at| (at.writes_text(), at.latency))))
}

fn wear(endurance: &Endurance, loads: &[&LoadResult]) -> Section {
    let mut plot = Lines::new("seconds", "degrees Celsius", []);
    let mut before = 0.0;
    for load in loads {
        let point = |sample: &Sample| Some((before + sample.seconds, sample.celsius?));
        plot.lines.push(Line::new(load.name(), load.samples.iter().filter_map(point)));
        before += last(&load.samples).seconds;
    }
    let has_curve = plot.lines.iter().any(|line| line.points.len() > 1);
    let (lacks_count, lacks_temperature) =
        (endurance.drive_written_bytes.is_none(), endurance.temperatures().next().is_none());
    Section::new("wear", "Wear and temperature")
        .with_all(endurance.wear_findings())
        .with_all(has_curve.then(|| Figure::new("The drive's temperature during the loads", plot)))
        .with_all(lacks_count.then_some("The drive's own count of bytes written is unknown."))
        .with_all(lacks_temperature.then_some("The drive's temperature is unknown."))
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
    let window = || Figure::new("The steady window alone", plot(load, from, "seconds in the window"));
    section.with(Figure::new(load.title(), whole).caption(caption)).with_all(has_high_peak.then(window))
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
    let lines = [Line::new(load.name(), points)].into_iter().chain(round_means(load, start));
    Lines { thresholds: band(load), ..Lines::new(x, "IOPS", lines) }
}

/// A horizontal line for each round. `None` without a steady state, and for an older report.
fn round_means(load: &LoadResult, start: f64) -> Option<Line> {
    let end = last(&load.samples).seconds;
    let from = load.level.steady_from(end).and(load.level.rounds_from_seconds)?;
    let points = rounds(from, end).into_iter().flat_map(|[from, to]| {
        let mean = rate(&load.samples, from, to);
        [(from - start, mean), (to - start, mean)]
    });
    Some(Line::new("rounds", points))
}

fn band(load: &LoadResult) -> Vec<Threshold> {
    if !load.level.steady {
        return Vec::new();
    }
    let steady = load.level.writes_per_second;
    let label = format!("{} IOPS +-{}", rounded(steady), percent(BAND));
    vec![
        Threshold { at: steady * (1.0 + BAND), label },
        Threshold { at: steady * (1.0 - BAND), label: String::new() },
    ]
}
