//! Line charts: of values over time or another variable, and of latency by percentile.

use super::super::figure::{Lines, Percentiles, Scale};
use super::Viewport;
use super::plot::{Area, Axis, EndLabel, Plot, span_rows};
use super::svg::Svg;
use crate::measure::latencies::Latencies;

/// Above this ratio, an x axis other than time is logarithmic.
const MAX_LINEAR_RATIO: f64 = 100.0;
/// The vertical axis extends to a threshold that is within this factor of the values.
const MAX_THRESHOLD_RATIO: f64 = 1.25;

pub(super) fn draw(picture: &Lines, viewport: Viewport) -> Svg {
    let height = if viewport == Viewport::Wide { 320.0 } else { 300.0 };
    let names: Vec<&str> = picture.lines.iter().map(|line| &*line.name).collect();
    let area = Area::new(viewport, height, &names, span_rows(&picture.spans));
    let positions = || picture.lines.iter().flat_map(|line| line.points.iter().copied());
    let (min, max) =
        positions().fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), (x, _)| (low.min(x), high.max(x)));
    let is_log =
        min > 0.0 && max > min * MAX_LINEAR_RATIO && picture.spans.is_empty() && picture.x != "seconds";
    let x = Axis::around(if is_log { Scale::Log } else { Scale::Linear }, [min, max], area.left, area.right);
    let values = || positions().map(|(_, y)| y);
    let lowest = values().fold(f64::INFINITY, f64::min);
    let highest = values().fold(0.0, f64::max);
    let thresholds = picture.thresholds.iter().map(|threshold| threshold.at);
    let near =
        thresholds.filter(|at| (lowest / MAX_THRESHOLD_RATIO..=highest * MAX_THRESHOLD_RATIO).contains(at));
    let y = Axis::around(picture.scale, values().chain(near), area.bottom, area.top).rounded(5);

    let mut plot = Plot::new(viewport, height, area, x, y);
    let title = if picture.unit == "us" { "latency" } else { &picture.unit };
    plot.spans(&picture.spans);
    plot.vertical(title, if picture.unit == "us" { "us" } else { "" });
    plot.horizontal_numbers(&picture.x);
    let mut labels = Vec::new();
    for (number, line) in picture.lines.iter().enumerate() {
        let class = format!("s{}", number % 6 + 1);
        let points: Vec<(f64, f64)> =
            line.points.iter().map(|(x, y)| (plot.x.position(*x), plot.y.position(*y))).collect();
        let end = points.iter().rev().find(|(_, y)| y.is_finite()).map_or(f64::NAN, |(_, y)| *y);
        // A line through a single point would be invisible.
        if let [point] = points[..]
            && point.1.is_finite()
        {
            plot.svg.dot(&format!("dot {class}"), point, 3.5);
        }
        plot.svg.polyline(&format!("line {class}"), points);
        labels.push(EndLabel { name: &line.name, class, y: end });
    }
    plot.thresholds(&picture.thresholds);
    plot.end_labels(labels);
    plot.svg
}

const STEPS: u32 = 160;
/// No run has enough samples for more nines.
const MAX_NINES: f64 = 6.0;

/// A chart of latency by percentile. Both axes are logarithmic, so the tail gets as much space as the body.
pub(super) fn draw_percentiles(picture: &Percentiles, viewport: Viewport) -> Svg {
    let height = if viewport == Viewport::Wide { 340.0 } else { 300.0 };
    let names: Vec<&str> = picture.curves.iter().map(|curve| &*curve.name).collect();
    let area = Area::new(viewport, height, &names, 0);

    let count = picture.curves.iter().map(|curve| curve.latencies.count()).max().unwrap_or(0);
    let nines = (count.max(100) as f64).log10().min(MAX_NINES);
    let x = Axis::exact(Scale::Linear, 0.0, nines, area.left, area.right);
    let points: Vec<Vec<(f64, f64)>> =
        picture.curves.iter().map(|curve| points(&curve.latencies, nines)).collect();
    let values = points.iter().flatten().map(|(_, micros)| *micros);
    let y = Axis::around(Scale::Log, values, area.bottom, area.top);

    let mut plot = Plot::new(viewport, height, area, x, y);
    plot.vertical("latency", "us");
    plot.horizontal("share of requests that were faster", &ticks(nines));
    let mut labels = Vec::new();
    for (number, (curve, points)) in picture.curves.iter().zip(&points).enumerate() {
        let class = format!("s{}", number % 6 + 1);
        let positions: Vec<(f64, f64)> = points
            .iter()
            .map(|(nines, micros)| (plot.x.position(*nines), plot.y.position(*micros)))
            .collect();
        if let Some(end) = positions.last() {
            plot.svg.dot(&format!("dot {class}"), *end, 3.0);
            labels.push(EndLabel { name: &curve.name, class: class.clone(), y: end.1 });
        }
        plot.svg.polyline(&format!("line {class}"), positions);
    }
    plot.thresholds(&picture.thresholds);
    plot.end_labels(labels);
    plot.svg
}

/// (nines, microseconds) pairs, up to the percentile that the sample count supports. The last point is the maximum.
fn points(latencies: &Latencies, nines: f64) -> Vec<(f64, f64)> {
    if latencies.count() == 0 {
        return Vec::new();
    }
    let own = (latencies.count() as f64).log10().min(nines);
    let mut points: Vec<(f64, f64)> = (0..STEPS)
        .map(|step| f64::from(step) / f64::from(STEPS) * own)
        .map(|nines| (nines, latencies.micros(1.0 - 10f64.powf(-nines))))
        .collect();
    points.push((own, latencies.max().as_nanos() as f64 / 1e3));
    points
}

fn ticks(nines: f64) -> Vec<(f64, String)> {
    let named = [
        (0.5_f64, "50 %"),
        (0.9, "90 %"),
        (0.99, "99 %"),
        (0.999, "99.9 %"),
        (0.9999, "99.99 %"),
        (0.99999, "99.999 %"),
    ];
    let positions = named.map(|(share, text)| (-(1.0 - share).log10(), text.to_owned()));
    positions.into_iter().filter(|(position, _)| *position <= nines + 1e-9).collect()
}
