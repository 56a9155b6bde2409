//! The data of each kind of chart, and its equivalent table for readers who cannot see the chart.

use crate::measure::latencies::{Latencies, Summary};
use crate::measure::table::{Cell, Table, Tone};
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

/// A reference line, in the unit of the value axis (microseconds for latencies).
#[derive(Clone, Debug, PartialEq)]
pub struct Threshold {
    /// The value.
    pub at: f64,
    /// For example `10 ms: etcd's guidance`.
    pub label: String,
}

/// A labeled time span.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    /// The start, in seconds since the start of the run.
    pub from: f64,
    /// The end, in seconds since the start of the run.
    pub to: f64,
    /// For example `stall` or `rate limit`.
    pub label: String,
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
    /// The label at the end of the curve.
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
    /// The label at the end of the curve.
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
    /// Consecutive rows with the same group appear under its name. Empty for no group.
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
    /// The label on the left.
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
    /// The label at the end of the line.
    pub name: String,
    /// The points, in drawing order. A value that is not finite breaks the line.
    pub points: Vec<(f64, f64)>,
}

macro_rules! pictures {
    ($($kind:ident),*) => {$(
        impl From<$kind> for Picture {
            fn from(picture: $kind) -> Picture {
                Picture::$kind(picture)
            }
        }
    )*};
}

pictures!(Percentiles, HeatMap, Knee, Matrix, Bars, Lines);

pub(crate) fn value_text(value: f64, unit: &str) -> String {
    match unit {
        "us" => units::micros(value),
        "" => units::rounded(value),
        unit => format!("{} {unit}", units::rounded(value)),
    }
}

impl Picture {
    /// The data of the chart as a table.
    pub fn table(&self) -> Table {
        match self {
            Picture::Percentiles(picture) => picture.table(),
            Picture::HeatMap(picture) => picture.table(),
            Picture::Knee(picture) => picture.table(),
            Picture::Matrix(picture) => picture.table(),
            Picture::Bars(picture) => picture.table(),
            Picture::Lines(picture) => picture.table(),
        }
    }
}

fn latency_columns(first: &str, more: &[&str]) -> Table {
    let names = [first].into_iter().chain(more.iter().copied());
    let names = names.chain(["count", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"]);
    Table::labeled(1, names)
}

fn latency_cells(summary: &Summary) -> Vec<String> {
    let mut cells = vec![units::number(summary.count as f64)];
    cells.extend(summary.times_us().map(units::micros));
    cells
}

impl Percentiles {
    fn table(&self) -> Table {
        let mut table = latency_columns("", &[]);
        for curve in &self.curves {
            let mut cells = vec![curve.name.clone()];
            cells.extend(latency_cells(&curve.latencies.summary()));
            table.row(cells);
        }
        table
    }
}

/// Longer series are merged or sampled to keep the table readable.
const MAX_TABLE_ROWS: usize = 60;

impl HeatMap {
    fn table(&self) -> Table {
        let mut table = latency_columns("seconds", &[]);
        let interval = self.timeline.interval().as_secs_f64();
        let group_size = self.timeline.len().div_ceil(MAX_TABLE_ROWS).max(1);
        let intervals: Vec<Latencies> = self.timeline.intervals().collect();
        for (number, some) in intervals.chunks(group_size).enumerate() {
            let mut sum = Latencies::new();
            some.iter().for_each(|one| sum.merge(one));
            let from = number as f64 * group_size as f64 * interval;
            let to = from + some.len() as f64 * interval;
            let mut cells = vec![format!("{} to {}", units::number(from), units::number(to))];
            cells.extend(latency_cells(&sum.summary()));
            table.row(cells);
        }
        table
    }
}

impl Knee {
    fn table(&self) -> Table {
        let mut table = latency_columns("load", &[&self.unit]);
        for series in &self.series {
            for (number, load) in series.loads.iter().enumerate() {
                let knee = if series.knee == Some(number) { " (knee)" } else { "" };
                let name = match &*series.name {
                    "" => format!("{}{knee}", load.label),
                    name => format!("{name}, {}{knee}", load.label),
                };
                let mut cells = vec![name, units::rounded(load.per_second)];
                cells.extend(latency_cells(&load.latency));
                table.row(cells);
            }
        }
        table
    }
}

impl Matrix {
    pub(crate) fn table(&self) -> Table {
        let mut table = Table::labeled(1, [&self.corner].into_iter().chain(&self.columns));
        for row in &self.rows {
            let name = match &*row.group {
                "" => row.name.clone(),
                group => format!("{group}: {}", row.name),
            };
            let cells = row.cells.iter().map(|cell| match cell {
                None => Cell::new("-", Tone::Faint),
                Some(cell) => {
                    let mark = if cell.winner { " *" } else { "" };
                    let text = format!("{}{mark}", value_text(cell.value, self.cell_unit()));
                    Cell::new(text, if cell.winner { Tone::Strong } else { Tone::Plain })
                }
            });
            table.row([name.into()].into_iter().chain(cells));
        }
        table
    }

    /// Latency cells include their unit. The unit of a rate appears only in the caption.
    pub(crate) fn cell_unit(&self) -> &str {
        if self.unit == "us" { "us" } else { "" }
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
    fn table(&self) -> Table {
        let columns = self.lines.iter().map(|line| &line.name);
        let mut table = Table::labeled(1, [&self.x].into_iter().chain(columns));
        let mut x_values: Vec<f64> =
            self.lines.iter().flat_map(|line| line.points.iter().map(|(x, _)| *x)).collect();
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
