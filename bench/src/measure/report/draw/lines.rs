//! A line chart of values over time or another variable.

use super::super::figure::{Lines, Scale};
use super::Viewport;
use super::axis::Axis;
use super::plot::{Area, EndLabel, Plot, span_rows};
use super::svg::Svg;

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
    let x =
        match min > 0.0 && max > min * MAX_LINEAR_RATIO && picture.spans.is_empty() && picture.x != "seconds"
        {
            true => Axis::around(Scale::Log, [min, max], area.left, area.right),
            false => Axis::around(Scale::Linear, [min, max], area.left, area.right),
        };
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
