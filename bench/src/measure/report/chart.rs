//! Lays out each kind of picture as a chart: its axes, shapes and legend.

use super::figure::{Bars, HeatMap, Knee, Line, Lines, Load, Percentiles, Picture, Scale, Span, value_text};
use super::html::tone_class;
use super::svg::{Axis, Chart, Point, width_of};
use crate::measure::latencies::Latencies;
use crate::measure::units;

impl Picture {
    /// `None` for a matrix, which is an HTML table.
    pub(super) fn chart(&self) -> Option<Chart> {
        match self {
            Picture::Percentiles(picture) => Some(percentiles(picture)),
            Picture::HeatMap(picture) => Some(heat_map(picture)),
            Picture::Knee(picture) => Some(knee(picture)),
            Picture::Bars(picture) => Some(bars(picture)),
            Picture::Lines(picture) => Some(lines(picture, 100.0)),
            Picture::Matrix(_) => None,
        }
    }
}

fn value_axis(unit: &str, scale: Scale, values: impl IntoIterator<Item = f64>) -> Axis {
    match unit {
        "us" => Axis::new("latency", units::micros, scale, values),
        unit => Axis::new(unit, units::rounded, scale, values),
    }
}

/// The horizontal axis is logarithmic if it is not time, and its values differ by more than `max_ratio`.
fn lines(picture: &Lines, max_ratio: f64) -> Chart {
    let points = || picture.lines.iter().flat_map(|line| &line.points);
    let places = || points().map(|(x, _)| *x).chain(picture.spans.iter().map(|span| span.from));
    let (min, max) = (places().fold(f64::INFINITY, f64::min), places().fold(0.0, f64::max));
    let is_time = picture.x.starts_with("seconds") || !picture.spans.is_empty();
    let scale = if !is_time && min > 0.0 && max / min > max_ratio { Scale::Log } else { Scale::Linear };
    let values = points().map(|(_, y)| *y).chain(picture.thresholds.iter().map(|threshold| threshold.at));
    let x = Axis::new(&picture.x, units::rounded, scale, places());
    let mut chart = Chart::new(x, value_axis(&picture.unit, picture.scale, values));
    for (number, line) in picture.lines.iter().enumerate() {
        // Six colors: solid, then dashed, then dotted.
        let class = format!("s{}{}", number % 6 + 1, ["", " dashed", " dotted"][number / 6 % 3]);
        chart.legend.push((class.clone(), line.name.clone()));
        chart.lines.push((class, line.points.clone()));
    }
    Chart { spans: picture.spans.clone(), thresholds: picture.thresholds.clone(), ..chart }
}

fn percentiles(picture: &Percentiles) -> Chart {
    let curves = picture.curves.iter();
    let curves = curves.map(|curve| Line { name: curve.name.clone(), points: tail(&curve.latencies) });
    let picture = Lines { thresholds: picture.thresholds.clone(), ..Lines::of_latencies("", curves) };
    let places = picture.lines.iter().flat_map(|line| &line.points).map(|(one_in, _)| *one_in);
    let share = |one_in: f64| (((1.0 - 1.0 / one_in) * 1e6).round() / 1e4).to_string();
    let x = Axis::new("% of requests that were faster", share, Scale::Log, places.chain([1.0, 100.0]));
    Chart { x, ..lines(&picture, f64::INFINITY) }
}

/// The latency that one in x requests exceeds, as far as there are samples. The last point is the maximum.
fn tail(latencies: &Latencies) -> Vec<Point> {
    const STEPS: u32 = 160;
    let last = (latencies.count() as f64).min(1e6);
    let point = |step| {
        let one_in = last.powf(f64::from(step) / f64::from(STEPS));
        (one_in, latencies.micros(if step == STEPS { 1.0 } else { 1.0 - 1.0 / one_in }))
    };
    (0..=STEPS).filter(|_| last > 0.0).map(point).collect()
}

/// A single series shows p50, p99 and p99.9, and names its knee and its loads. Several series show only p99.
fn knee(picture: &Knee) -> Chart {
    let line = |name: &str, loads: &[Load], micros: fn(&Load) -> f64| {
        Line::new(name, loads.iter().map(|load| (load.per_second, micros(load))))
    };
    let p99: fn(&Load) -> f64 = |load| load.latency.p99_us;
    let curves = match &picture.series[..] {
        [only] => vec![
            line("p50", &only.loads, |load| load.latency.p50_us),
            line("p99", &only.loads, p99),
            line("p99.9", &only.loads, |load| load.latency.p999_us),
        ],
        all => all.iter().map(|series| line(&series.name, &series.loads, p99)).collect(),
    };
    let mut chart = lines(&Lines::of_latencies(&picture.unit, curves), 20.0);
    let knees = picture.series.iter().filter_map(|series| series.loads.get(series.knee?));
    chart.rings = knees.map(|load| (load.per_second, p99(load))).collect();
    if let [only] = &picture.series[..] {
        for &(rate, p99) in &chart.rings {
            let label = format!("knee: {}, p99 {}", value_text(rate, &picture.unit), units::micros(p99));
            chart.spans.push(Span { from: rate, to: rate, label });
        }
        for Load { label, per_second, latency } in &only.loads {
            let below = (-width_of(label) / 2, 13);
            chart.notes.push(("load", label.clone(), (*per_second, latency.p50_us), below));
        }
    }
    chart
}

fn heat_map(picture: &HeatMap) -> Chart {
    const ROWS: usize = 40;
    let (columns, total) = (picture.merged(130), picture.timeline.total());
    let end = columns.last().map(|(_, to, _)| *to);
    let x = Axis::new("seconds since the start", units::rounded, Scale::Linear, end);
    let mut chart = Chart::new(x, value_axis("us", Scale::Log, [total.micros(0.0), total.micros(1.0)]));
    let (low, ratio) = (chart.y.low, chart.y.high / chart.y.low);
    let mut counts = vec![[0.0_f64; ROWS]; columns.len()];
    for (counts, (.., latencies)) in counts.iter_mut().zip(&columns) {
        for bucket in latencies.histogram().iter_recorded() {
            let row = (bucket.value_iterated_to() as f64 / 1e3 / low).log(ratio) * ROWS as f64;
            counts[(row as usize).min(ROWS - 1)] += bucket.count_at_value() as f64;
        }
    }
    let max = counts.iter().flatten().copied().fold(1.0, f64::max);
    let edge = |row: usize| low * ratio.powf(row as f64 / ROWS as f64);
    for (counts, (from, to, _)) in counts.iter().zip(&columns) {
        // The scale is logarithmic, so that one slow request is visible next to thousands of fast ones.
        let levels = counts.map(|count| (count.ln_1p() / max.ln_1p() * 6.0).ceil());
        let mut row = 0;
        for run in levels.chunk_by(|a, b| a == b) {
            let corners = [(*from, edge(row)), (*to, edge(row + run.len()))];
            chart.boxes.extend((run[0] > 0.0).then(|| (format!("h{}", run[0]), corners)));
            row += run.len();
        }
    }
    for (name, share) in [("p50", 0.5), ("p99", 0.99)] {
        let points = Vec::from_iter(columns.iter().map(|(from, to, latencies)| {
            (from.midpoint(*to), if latencies.count() == 0 { f64::NAN } else { latencies.micros(share) })
        }));
        chart.lines.extend([("under".to_owned(), points.clone()), (name.to_owned(), points)]);
    }
    let legend = [("p50", "p50"), ("p99", "p99"), ("h1 cell", "few requests"), ("h6 cell", "many")];
    chart.legend = legend.map(|(class, name)| (class.to_owned(), name.to_owned())).into();
    Chart { spans: picture.spans.clone(), ..chart }
}

/// Each bar has its name above it, and its value at its end.
fn bars(picture: &Bars) -> Chart {
    let ends = picture.bars.iter().flat_map(|bar| {
        let (low, high) = bar.range.unwrap_or((bar.value, bar.value));
        // A logarithmic axis must begin below the shortest bar.
        [bar.value * 0.8, bar.value, low, high]
    });
    let values = ends.chain(picture.thresholds.iter().map(|threshold| threshold.at));
    let rows = picture.bars.len();
    let y = Axis::new("", |_| String::new(), Scale::Linear, [rows as f64]);
    let mut chart = Chart::new(value_axis(&picture.unit, picture.scale, values), y);
    chart.height = 38 * rows.max(1) as i32;
    for (number, bar) in picture.bars.iter().enumerate() {
        let (middle, text) = ((rows - number) as f64 - 0.66, value_text(bar.value, &picture.unit));
        if bar.value.is_finite() {
            let corners = [(0.0, middle - 0.2), (bar.value, middle + 0.2)];
            chart.boxes.push((format!("bar {}", tone_class(bar.tone)), corners));
        }
        let whisker = bar.range.map(|(low, high)| vec![(low, middle), (high, middle)]);
        chart.lines.extend(whisker.map(|ends| ("whisker".to_owned(), ends)));
        let end = bar.range.map_or(bar.value, |(_, high)| high.max(bar.value)).max(0.0);
        chart.right = chart.right.max(width_of(&text) + 10).min(160);
        chart.notes.push(("name", bar.name.clone(), (chart.x.low, middle), (0, -16)));
        chart.notes.push(("value", text, (end, middle), (7, 0)));
    }
    let marks = picture.thresholds.iter();
    chart.spans = marks.map(|mark| Span { from: mark.at, to: mark.at, label: mark.label.clone() }).collect();
    chart
}
