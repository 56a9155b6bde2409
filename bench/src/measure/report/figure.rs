//! The data of each kind of chart, and its equivalent table for readers who cannot see the chart.

use serde::{Deserialize, Serialize};

use crate::measure::latencies::{Latencies, Summary};
use crate::measure::table::{Table, Tone};
use crate::measure::timeline::Timeline;
use crate::measure::units;

/// A chart with a title and a caption.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    /// The finding: `p99 stays below 2 ms up to 64 writers`.
    pub title: String,
    /// How to read the chart. May be empty.
    pub caption: String,
    /// The chart.
    pub picture: Picture,
}

impl Figure {
    /// A figure without a caption.
    pub fn new(title: impl Into<String>, picture: impl Into<Picture>) -> Figure {
        Figure { title: title.into(), caption: String::new(), picture: picture.into() }
    }

    /// Sets the caption.
    #[must_use]
    pub fn caption(mut self, caption: impl Into<String>) -> Figure {
        self.caption = caption.into();
        self
    }
}

/// A chart of any kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Picture {
    /// Latency by percentile.
    Percentiles(Percentiles),
    /// Latency over time.
    HeatMap(HeatMap),
    /// Latency against throughput.
    Knee(Knee),
    /// A grid of values, colored by value.
    Matrix(Matrix),
    /// One bar per value.
    Bars(Bars),
    /// Values over time or another variable.
    Lines(Lines),
}

/// A reference line, in the unit of the value axis (microseconds for latencies). The axis always reaches it.
#[derive(Clone, Debug, PartialEq)]
pub struct Threshold {
    /// The value.
    pub at: f64,
    /// For example `10 ms: etcd's guidance`.
    pub label: String,
}

/// A labeled time span. One that ends where it starts is a vertical mark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Span {
    /// For example `stall` or `rate limit`.
    #[serde(rename = "name")]
    pub label: String,
    /// The start, in seconds since the start of the run.
    pub from: f64,
    /// The end, in seconds since the start of the run.
    pub to: f64,
}

/// Latency against 1 - percentile, both logarithmic, so each additional nine takes the same width.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Percentiles {
    /// The curves, in color order.
    pub curves: Vec<Curve>,
    /// In microseconds.
    pub thresholds: Vec<Threshold>,
}

/// A named latency distribution.
#[derive(Clone, Debug, PartialEq)]
pub struct Curve {
    /// The name in the legend.
    pub name: String,
    /// The samples.
    pub latencies: Latencies,
}

/// Logarithmic latency against time, colored by count, with lines for p50 and p99.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HeatMap {
    /// The samples.
    pub timeline: Timeline,
    /// The time spans to highlight.
    pub spans: Vec<Span>,
}

/// Logarithmic latency against throughput, with the knee marked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Knee {
    /// The unit of throughput: `syncs/s`, `puts/s`.
    pub unit: String,
    /// A single series is drawn with p50, p99 and p99.9, several series with p99 only.
    pub series: Vec<KneeSeries>,
}

/// A series of loads, from light to heavy.
#[derive(Clone, Debug, PartialEq)]
pub struct KneeSeries {
    /// The name in the legend.
    pub name: String,
    /// The points, in drawing order.
    pub loads: Vec<Load>,
    /// The index of the knee in `loads`.
    pub knee: Option<usize>,
}

/// The result of one load level.
#[derive(Clone, Debug, PartialEq)]
pub struct Load {
    /// For example `64 writers` or `2,000/s offered`.
    pub label: String,
    /// The achieved throughput.
    pub per_second: f64,
    /// The latency at that throughput.
    pub latency: Summary,
}

/// A grid in which each cell is colored by its value relative to its column. Lower values get the strong color.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Matrix {
    /// The heading of the row names: `method`.
    pub corner: String,
    /// The column headings.
    pub columns: Vec<String>,
    /// The rows, from top to bottom.
    pub rows: Vec<MatrixRow>,
    /// The unit of the values: `us`.
    pub unit: String,
}

/// One row of a matrix.
#[derive(Clone, Debug, PartialEq)]
pub struct MatrixRow {
    /// The row heading.
    pub name: String,
    /// Consecutive rows with the same group appear under its name.
    pub group: String,
    /// One cell per column, `None` where nothing was measured.
    pub cells: Vec<Option<MatrixCell>>,
}

/// One value of a matrix.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MatrixCell {
    /// The value, which also determines the color.
    pub value: f64,
    /// Small text below the value: `+-3 %`. May be empty.
    pub note: String,
    /// Marks the best value of the column, or one that is indistinguishable from it.
    pub winner: bool,
}

/// A bar chart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bars {
    /// The unit of the values. Values in `us` are scaled to a suitable unit.
    pub unit: String,
    /// The bars, from top to bottom.
    pub bars: Vec<Bar>,
    /// In the unit of the values.
    pub thresholds: Vec<Threshold>,
    /// Linear bars start at zero, logarithmic bars below the smallest value.
    pub scale: Scale,
}

/// One bar.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bar {
    /// The label.
    pub name: String,
    /// The length of the bar.
    pub value: f64,
    /// The minimum and maximum, drawn as a whisker.
    pub range: Option<(f64, f64)>,
    /// The color.
    pub tone: Tone,
}

/// The scale of an axis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scale {
    /// Equal differences take equal space.
    #[default]
    Linear,
    /// Equal ratios take equal space.
    Log,
}

/// A line chart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lines {
    /// The title of the horizontal axis: `seconds`, `batch bytes`.
    pub x: String,
    /// The unit of the vertical axis. Values in `us` are scaled to a suitable unit.
    pub unit: String,
    /// The scale of the vertical axis.
    pub scale: Scale,
    /// The lines, in color order.
    pub lines: Vec<Line>,
    /// The time spans to highlight.
    pub spans: Vec<Span>,
    /// In the unit of the values.
    pub thresholds: Vec<Threshold>,
}

/// One line.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// The name in the legend.
    pub name: String,
    /// The points, in drawing order. A value that is not finite breaks the line.
    pub points: Vec<(f64, f64)>,
}

impl Line {
    /// A line through `points`.
    pub fn new(name: impl Into<String>, points: impl IntoIterator<Item = (f64, f64)>) -> Line {
        Line { name: name.into(), points: points.into_iter().collect() }
    }
}

pub(super) fn value_text(value: f64, unit: &str) -> String {
    match unit {
        _ if !value.is_finite() => "none".to_owned(),
        "us" => units::micros(value),
        "" => units::rounded(value),
        unit => format!("{} {unit}", units::rounded(value)),
    }
}

/// Longer series are merged or sampled to keep the table readable.
const MAX_TABLE_ROWS: usize = 60;

impl Picture {
    /// The data of the chart as a table. `None` for a matrix, which is one already.
    pub(crate) fn table(&self) -> Option<Table> {
        Some(match self {
            Picture::Percentiles(picture) => {
                let row = |curve: &Curve| ([curve.name.clone()], curve.latencies.summary());
                latency_table([""], picture.curves.iter().map(row))
            }
            Picture::HeatMap(picture) => {
                let rows = picture.merged(MAX_TABLE_ROWS).into_iter().map(|(from, to, latencies)| {
                    ([format!("{} to {}", units::number(from), units::number(to))], latencies.summary())
                });
                latency_table(["seconds"], rows)
            }
            Picture::Knee(picture) => {
                latency_table(["load", &picture.unit], picture.series.iter().flat_map(KneeSeries::rows))
            }
            Picture::Bars(picture) => picture.table(),
            Picture::Lines(picture) => picture.table(),
            Picture::Matrix(_) => return None,
        })
    }
}

fn latency_table<const N: usize>(
    first: [&str; N],
    rows: impl Iterator<Item = ([String; N], Summary)>,
) -> Table {
    let columns = ["count", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"];
    let mut table = Table::labeled(1, first.into_iter().chain(columns));
    for (first, summary) in rows {
        let count = units::number(summary.count as f64);
        table.row(first.into_iter().chain([count]).chain(summary.times_us().map(units::micros)));
    }
    table
}

impl HeatMap {
    /// At most `max` equal parts of the run: their start and end in seconds, and their latencies.
    pub(super) fn merged(&self, max: usize) -> Vec<(f64, f64, Latencies)> {
        let (count, interval) = (self.timeline.len(), self.timeline.interval().as_secs_f64());
        let size = count.div_ceil(max).max(1);
        let part = |from: usize| {
            let (to, mut sum) = (count.min(from + size), Latencies::new());
            sum.record_counts((from..to).flat_map(|index| self.timeline.counts(index)));
            (from as f64 * interval, to as f64 * interval, sum)
        };
        (0..count).step_by(size).map(part).collect()
    }
}

impl KneeSeries {
    fn rows(&self) -> impl Iterator<Item = ([String; 2], Summary)> {
        self.loads.iter().enumerate().map(|(number, load)| {
            let knee = if self.knee == Some(number) { " (knee)" } else { "" };
            let comma = if self.name.is_empty() { "" } else { ", " };
            let name = format!("{}{comma}{}{knee}", self.name, load.label);
            ([name, units::rounded(load.per_second)], load.latency)
        })
    }
}

impl Bars {
    fn table(&self) -> Table {
        let mut table = Table::labeled(1, ["", "value", "lowest", "highest"]);
        for bar in &self.bars {
            let text = |value| value_text(value, &self.unit);
            let (low, high) = bar.range.map(|(low, high)| (text(low), text(high))).unwrap_or_default();
            table.row([bar.name.clone(), text(bar.value), low, high]);
        }
        table
    }
}

impl Lines {
    /// A chart with a linear scale.
    pub fn new(x: &str, unit: &str, lines: impl IntoIterator<Item = Line>) -> Lines {
        Lines { x: x.to_owned(), unit: unit.to_owned(), lines: Vec::from_iter(lines), ..Lines::default() }
    }

    /// A chart of microseconds, with a logarithmic scale.
    pub fn of_latencies(x: &str, lines: impl IntoIterator<Item = Line>) -> Lines {
        Lines { scale: Scale::Log, ..Lines::new(x, "us", lines) }
    }

    fn table(&self) -> Table {
        let columns = self.lines.iter().map(|line| &line.name);
        let mut table = Table::labeled(1, [&self.x].into_iter().chain(columns));
        let mut x_values = Vec::from_iter(self.lines.iter().flat_map(|line| &line.points).map(|(x, _)| *x));
        x_values.sort_by(f64::total_cmp);
        x_values.dedup();
        let step = x_values.len().div_ceil(MAX_TABLE_ROWS).max(1);
        for x in x_values.into_iter().step_by(step) {
            let values = self.lines.iter().map(|line| {
                let found = line.points.iter().find(|(at, y)| *at == x && y.is_finite());
                found.map_or_else(String::new, |(_, y)| value_text(*y, &self.unit))
            });
            table.row([units::number(x)].into_iter().chain(values));
        }
        table
    }
}
