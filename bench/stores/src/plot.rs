//! An SVG picture of the rates against the size of the store, with one chart for each row. Both axes are logarithmic.
//! The colors follow the viewer's light or dark scheme.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use crate::report::Figure;
use crate::stores::Kind;
use crate::table::{Line, Table, count};

const COLUMNS: usize = 2;
const CHART_WIDTH: usize = 420;
const CHART_HEIGHT: usize = 250;
const HEADER_HEIGHT: usize = 60;
/// The edges of the area with the curves, within a chart.
const LEFT: f64 = 60.0;
const RIGHT: f64 = 395.0;
const TOP: f64 = 34.0;
const BOTTOM: f64 = 212.0;

/// Each store also has its own dashes, so that the colors are not needed.
const STYLE: &str = "
svg { --back: #fff; --text: #1f2328; --grid: #d8dee4; font: 12px sans-serif }
@media (prefers-color-scheme: dark) { svg { --back: #0d1117; --text: #e6edf3; --grid: #30363d } }
rect { fill: #fff; fill: var(--back) }
text { fill: var(--text) }
.title { font-weight: bold }
.grid { stroke: #d8dee4; stroke: var(--grid) }
polyline { fill: none; stroke: currentColor; stroke-width: 1.5 }
circle { fill: currentColor }
.Graven { color: #2f81f7; } .Graven polyline { stroke-width: 3 }
.Graven-no-read-back { color: #2f81f7; stroke-dasharray: 4 4 }
.LMDB { color: #d9730d }
.redb { color: #1a9e77; stroke-dasharray: 7 3 }
.fjall { color: #c965a8; stroke-dasharray: 2 3 }
.RocksDB { color: #848d97; stroke-dasharray: 9 3 2 3 }
";

pub fn draw(table: &Table) -> Result<String, fmt::Error> {
    let mut charts = BTreeMap::<_, Vec<Line>>::new();
    for line in table.lines() {
        charts.entry((line.row, line.range_keys)).or_default().push(*line);
    }
    let width = COLUMNS * CHART_WIDTH;
    let height = HEADER_HEIGHT + charts.len().div_ceil(COLUMNS) * CHART_HEIGHT;

    let mut svg = String::new();
    writeln!(
        svg,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">"#
    )?;
    writeln!(svg, r#"<style>{STYLE}</style><rect width="{width}" height="{height}"/>"#)?;
    draw_header(&mut svg, table)?;
    for (at, lines) in charts.values().enumerate() {
        let (x, y) = (at % COLUMNS * CHART_WIDTH, HEADER_HEIGHT + at / COLUMNS * CHART_HEIGHT);
        writeln!(svg, r#"<g transform="translate({x} {y})">"#)?;
        draw_chart(&mut svg, table, lines)?;
        writeln!(svg, "</g>")?;
    }
    writeln!(svg, "</svg>")?;
    Ok(svg)
}

fn draw_header(svg: &mut String, table: &Table) -> fmt::Result {
    writeln!(svg, r#"<text class="title" x="16" y="22">Keys a second, by the keys in the store</text>"#)?;
    for (at, kind) in table.kinds().into_iter().enumerate() {
        let (name, x) = (kind.name(), 16 + at * 120);
        writeln!(svg, r#"<g class="{name}" transform="translate({x} 44)"><polyline points="0,0 36,0"/>"#)?;
        writeln!(svg, r#"<text x="42" y="4">{name}</text></g>"#)?;
    }
    Ok(())
}

/// The lines are those of one row, in the order of their sizes.
fn draw_chart(svg: &mut String, table: &Table, lines: &[Line]) -> fmt::Result {
    let points = |kind: Kind| {
        let point =
            move |line: &Line| Some((line.keys as f64, table.median(line, kind, Figure::Rate)? * 1000.0));
        lines.iter().filter_map(point)
    };
    let rates = || table.kinds().into_iter().flat_map(points).map(|(_, rate)| rate);
    let ticks = ticks_around(rates().fold(f64::MAX, f64::min), rates().fold(0.0, f64::max));
    let x = scale((lines[0].keys, lines[lines.len() - 1].keys), (LEFT, RIGHT));
    let y = scale((ticks[0], ticks[ticks.len() - 1]), (BOTTOM, TOP));

    writeln!(svg, r#"<text class="title" x="16" y="18">{}</text>"#, lines[0].title())?;
    for &tick in &ticks {
        let (y, label) = (y(tick as f64), count(tick));
        writeln!(svg, r#"<path class="grid" d="M{LEFT} {y}H{RIGHT}"/>"#)?;
        writeln!(svg, r#"<text x="{LEFT}" y="{y}" dx="-8" dy="4" text-anchor="end">{label}</text>"#)?;
    }
    for line in lines {
        let (x, label) = (x(line.keys as f64), count(line.keys));
        writeln!(svg, r#"<text x="{x}" y="{BOTTOM}" dy="18" text-anchor="middle">{label}</text>"#)?;
    }
    // Graven comes last, so that nothing covers it.
    for kind in table.kinds().into_iter().rev() {
        writeln!(svg, r#"<g class="{}">"#, kind.name())?;
        let mut curve = String::new();
        for (x, y) in points(kind).map(|(keys, rate)| (x(keys), y(rate))) {
            writeln!(svg, r#"<circle cx="{x}" cy="{y}" r="3"/>"#)?;
            write!(curve, "{x},{y} ")?;
        }
        writeln!(svg, r#"<polyline points="{curve}"/></g>"#)?;
    }
    Ok(())
}

/// The numbers 1, 3, 10, 30 and so on, from the last one below `min` to the first one above `max`.
fn ticks_around(min: f64, max: f64) -> Vec<u64> {
    let all: Vec<_> = (0..13).flat_map(|power| [1, 3].map(|digit| digit * 10_u64.pow(power))).collect();
    let first = all.iter().rposition(|&tick| tick as f64 <= min).unwrap_or(0);
    let last = all.iter().position(|&tick| tick as f64 > max).unwrap_or(all.len() - 1);
    all[first..=last].to_vec()
}

/// Maps values to whole pixels. If `min` equals `max`, it is in the middle.
fn scale((min, max): (u64, u64), (start, end): (f64, f64)) -> impl Fn(f64) -> f64 {
    move |value| {
        let share = if min == max { 0.5 } else { (value / min as f64).log(max as f64 / min as f64) };
        (start + share * (end - start)).round()
    }
}
