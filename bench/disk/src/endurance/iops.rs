//! The first section of the page of `endure`: the IOPS over time, with the steady window and its band.

use bench::measure::report::{Figure, Line, Lines, Scale, Section, Span, Threshold};
use bench::measure::units::{percent, rounded, seconds};

use super::level::{MAX_RANGE, rounds};
use super::{LoadResult, last, rate};

/// If the highest rate exceeds the steady one by this factor, a linear axis would hide the steady part.
const MAX_PEAK_RATIO: f64 = 3.0;
/// The band reaches this share above and below the steady rate.
const BAND: f64 = MAX_RANGE / 2.0;

pub(super) fn section(load: &LoadResult) -> Section {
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
