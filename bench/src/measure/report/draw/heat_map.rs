//! A heat map of latency over time. Darker cells hold more requests.

use std::fmt::Write as _;

use super::super::figure::{HeatMap, Scale};
use super::Viewport;
use super::plot::{Area, Axis, EndLabel, Plot, span_rows};
use super::svg::{Svg, coordinate};
use crate::measure::latencies::Latencies;

const LEVELS: usize = 6;
const ROWS: usize = 44;

pub(super) fn draw(picture: &HeatMap, viewport: Viewport) -> Svg {
    let (height, columns) = if viewport == Viewport::Wide { (340.0, 150) } else { (320.0, 60) };
    let area = Area::new(viewport, height, &["p99"], span_rows(&picture.spans));
    let columns = columns_of(picture, columns);
    let seconds = (picture.timeline.len().max(1)) as f64 * picture.timeline.interval().as_secs_f64();
    let x = Axis::exact(Scale::Linear, 0.0, seconds, area.left, area.right);
    let total = picture.timeline.total();
    let (low, high) = (total.histogram().min_nz() as f64 / 1e3, total.max().as_nanos() as f64 / 1e3);
    let y = Axis::around(
        Scale::Log,
        if total.count() == 0 { [f64::NAN; 2] } else { [low, high] },
        area.bottom,
        area.top,
    );

    let mut plot = Plot::new(viewport, height, area, x, y);
    plot.vertical("latency", "us");
    plot.spans(&picture.spans);
    cells(&mut plot, &columns);
    plot.horizontal_numbers("seconds since the start");

    let mut labels = Vec::new();
    for (share, name, class) in [(0.5, "p50", "p50"), (0.99, "p99", "p99")] {
        let points: Vec<(f64, f64)> = columns
            .iter()
            .map(|(at, latencies)| match latencies.count() {
                0 => (0.0, f64::NAN),
                _ => (plot.x.position(*at), plot.y.position(latencies.micros(share))),
            })
            .collect();
        let end = points.iter().rev().find(|(_, y)| y.is_finite()).map_or(f64::NAN, |(_, y)| *y);
        plot.svg.polyline("line under", points.iter().copied());
        plot.svg.polyline(&format!("line {class}"), points);
        labels.push(EndLabel { name, class: class.to_owned(), y: end });
    }
    plot.end_labels(labels);
    plot.svg
}

/// The center of each column in seconds, and its latencies.
fn columns_of(picture: &HeatMap, max: usize) -> Vec<(f64, Latencies)> {
    let interval = picture.timeline.interval().as_secs_f64();
    let group_size = picture.timeline.len().div_ceil(max).max(1);
    let mut columns: Vec<(f64, Latencies)> = Vec::new();
    for (number, latencies) in picture.timeline.intervals().enumerate() {
        match columns.last_mut().filter(|_| !number.is_multiple_of(group_size)) {
            Some((_, column)) => column.merge(&latencies),
            None => columns.push(((number as f64 + group_size as f64 / 2.0) * interval, latencies)),
        }
    }
    columns
}

/// Draws one path per color instead of one element per cell.
fn cells(plot: &mut Plot, columns: &[(f64, Latencies)]) {
    let Area { left, right, top, bottom } = plot.area;
    let (low, high) = (plot.y.low.ln(), plot.y.high.ln());
    let mut counts = vec![[0_u64; ROWS]; columns.len()];
    for (column, (_, latencies)) in counts.iter_mut().zip(columns) {
        for bucket in latencies.histogram().iter_recorded() {
            let share = ((bucket.value_iterated_to() as f64 / 1e3).ln() - low) / (high - low);
            let row = (share * ROWS as f64).clamp(0.0, ROWS as f64 - 1.0) as usize;
            column[row] += bucket.count_since_last_iteration();
        }
    }
    let max = counts.iter().flatten().copied().max().unwrap_or(0) as f64;
    let mut shapes = vec![String::new(); LEVELS];
    let width = (right - left) / columns.len().max(1) as f64;
    let height = (bottom - top) / ROWS as f64;
    for (number, column) in counts.iter().enumerate() {
        for (row, count) in column.iter().enumerate().filter(|(_, count)| **count > 0) {
            // The scale is logarithmic, so that one slow request is visible next to thousands of fast ones.
            let share = (*count as f64 + 1.0).ln() / (max + 1.0).ln();
            let level = ((share * LEVELS as f64).ceil() as usize).clamp(1, LEVELS) - 1;
            let (x, y) = (left + number as f64 * width, bottom - (row + 1) as f64 * height);
            let (width, height) = (coordinate(width + 0.3), coordinate(height + 0.3));
            let _ = write!(shapes[level], "M{} {}h{width}v{height}h-{width}z", coordinate(x), coordinate(y));
        }
    }
    for (level, shape) in shapes.iter().enumerate() {
        plot.svg.path(&format!("h{}", level + 1), shape);
    }
}
