//! The common parts of charts with two axes: frame, grid, thresholds, time spans and end labels.

use super::Viewport;
use super::svg::{Anchor, LINE, Svg, width_of, wrapped};
use crate::measure::report::figure::{Scale, Span, Threshold, value_text};
use crate::measure::units;

/// The gap between the end of a line and its label.
const GAP: f64 = 8.0;
/// The margins for the axis title above and the ticks below.
const ABOVE: f64 = 26.0;
const BELOW: f64 = 38.0;

/// The plot area, in pixels.
#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    pub(super) left: f64,
    pub(super) right: f64,
    pub(super) top: f64,
    pub(super) bottom: f64,
}

impl Area {
    /// Leaves margins for the ticks on the left, the labels on the right, and `span_rows` of span labels above.
    pub(super) fn new(viewport: Viewport, height: f64, names: &[&str], span_rows: usize) -> Area {
        let share = if viewport == Viewport::Wide { 0.24 } else { 0.27 };
        let longest = names.iter().map(|name| width_of(name)).fold(0.0, f64::max);
        let names = if longest > 0.0 { (longest + GAP + 4.0).min(viewport.width() * share) } else { 12.0 };
        Area {
            left: if viewport == Viewport::Wide { 66.0 } else { 56.0 },
            right: viewport.width() - names,
            top: ABOVE + span_rows as f64 * LINE,
            bottom: height - BELOW,
        }
    }
}

/// A chart with two axes.
pub(super) struct Plot {
    pub(super) svg: Svg,
    pub(super) area: Area,
    pub(super) x: Axis,
    pub(super) y: Axis,
    viewport: Viewport,
}

pub(super) struct EndLabel<'a> {
    pub(super) name: &'a str,
    pub(super) class: String,
    pub(super) y: f64,
}

impl Plot {
    pub(super) fn new(viewport: Viewport, height: f64, area: Area, x: Axis, y: Axis) -> Plot {
        Plot { svg: Svg::new(viewport.width(), height), area, x, y, viewport }
    }

    /// Draws the vertical axis with its title, grid lines and ticks.
    pub(super) fn vertical(&mut self, title: &str, unit: &str) {
        self.svg.text("axis", (0.0, 12.0), Anchor::Start, title);
        for tick in self.y.ticks(6) {
            let y = self.y.position(tick);
            self.svg.line("grid", (self.area.left, y), (self.area.right, y));
            self.svg.text("tick", (self.area.left - 6.0, y + 4.0), Anchor::End, &value_text(tick, unit));
        }
    }

    pub(super) fn horizontal(&mut self, title: &str, ticks: &[(f64, String)]) {
        let Area { left, right, bottom, .. } = self.area;
        self.svg.line("base", (left, bottom), (right, bottom));
        let mut free = f64::NEG_INFINITY;
        for (value, text) in ticks {
            let x = self.x.position(*value);
            let half = width_of(text) / 2.0;
            if x - half < free {
                continue;
            }
            free = x + half + 4.0;
            self.svg.line("base", (x, bottom), (x, bottom + 4.0));
            self.svg.text("tick", (x, bottom + 17.0), Anchor::Middle, text);
        }
        self.svg.text("axis", (right, bottom + 33.0), Anchor::End, title);
    }

    /// Draws the horizontal axis with round ticks.
    pub(super) fn horizontal_numbers(&mut self, title: &str) {
        let about = if self.viewport == Viewport::Wide { 8 } else { 4 };
        let ticks: Vec<(f64, String)> =
            self.x.ticks(about).into_iter().map(|tick| (tick, units::rounded(tick))).collect();
        self.horizontal(title, &ticks);
    }

    /// Draws the thresholds that are within range. Call it after the lines, so that its labels are on top.
    pub(super) fn thresholds(&mut self, thresholds: &[Threshold]) {
        let Area { left, right, .. } = self.area;
        for threshold in thresholds {
            if threshold.at < self.y.low || threshold.at > self.y.high {
                continue;
            }
            let y = self.y.position(threshold.at);
            self.svg.line("bound", (left, y), (right, y));
            // The label goes above its line if there is space.
            let lines = wrapped(&threshold.label, right - left - 8.0);
            let above = y - 5.0 - (lines.len() as f64 - 1.0) * LINE;
            let first = if above > self.area.top + 6.0 { above } else { y + 13.0 };
            for (number, line) in lines.iter().enumerate() {
                let at = (left + 5.0, first + number as f64 * LINE);
                self.svg.text("bound-name halo", at, Anchor::Start, line);
            }
        }
    }

    /// Shades time spans. Spans with the same name share one label. If all spans are adjacent, every second one is
    /// shaded.
    pub(super) fn spans(&mut self, spans: &[Span]) {
        let Area { left, right, top, bottom } = self.area;
        let touch = (self.x.high - self.x.low) * 0.01;
        let parts = spans.len() > 1 && spans.windows(2).all(|pair| (pair[1].from - pair[0].to).abs() < touch);
        for span in spans.iter().step_by(if parts { 2 } else { 1 }) {
            let from = self.x.position(span.from).max(left);
            let to = self.x.position(span.to).min(right).max(from + 2.0);
            self.svg.rect("span", (from, top), to - from, bottom - top);
        }
        for (row, (label, from)) in span_labels(spans).into_iter().enumerate() {
            let x = self.x.position(from);
            let y = ABOVE + row as f64 * LINE + 8.0;
            self.svg.line("span-edge", (x, y - 8.0), (x, bottom));
            let text = wrapped(&label, self.viewport.width() - 10.0).into_iter().next().unwrap_or_default();
            self.svg.text("span-name halo", (x + 4.0, y), Anchor::Start, &text);
        }
    }

    /// Draws the labels to the right of the line ends, and moves overlapping ones apart.
    pub(super) fn end_labels(&mut self, mut labels: Vec<EndLabel<'_>>) {
        labels.retain(|label| label.y.is_finite() && !label.name.is_empty());
        labels.sort_by(|one, other| one.y.total_cmp(&other.y));
        let x = self.area.right + GAP;
        let wide = self.viewport.width() - x - 2.0;
        let blocks: Vec<Vec<String>> = labels.iter().map(|label| wrapped(label.name, wide)).collect();
        let heights: Vec<f64> = blocks.iter().map(|lines| lines.len() as f64 * LINE).collect();
        let wanted: Vec<f64> =
            labels.iter().zip(&heights).map(|(label, height)| label.y - height / 2.0).collect();
        let tops =
            resolve_overlaps(&wanted, &heights, self.area.top - ABOVE / 2.0, self.area.bottom + BELOW / 2.0);
        for ((label, lines), top) in labels.iter().zip(&blocks).zip(tops) {
            for (number, line) in lines.iter().enumerate() {
                let y = top + (number as f64 + 0.78) * LINE;
                self.svg.text(&format!("name {}", label.class), (x, y), Anchor::Start, line);
            }
        }
    }
}

/// The number of rows that the span labels need.
pub(super) fn span_rows(spans: &[Span]) -> usize {
    span_labels(spans).len()
}

/// One label for each name, at the start of its first span.
fn span_labels(spans: &[Span]) -> Vec<(String, f64)> {
    let mut found: Vec<(&str, f64, usize)> = Vec::new();
    for span in spans {
        match found.iter_mut().find(|(label, ..)| *label == span.label) {
            Some((_, from, count)) => (*from, *count) = (from.min(span.from), *count + 1),
            None => found.push((&span.label, span.from, 1)),
        }
    }
    let text =
        |label: &str, count| if count > 1 { format!("{label} ({count} times)") } else { label.to_owned() };
    found.into_iter().map(|(label, from, count)| (text(label, count), from)).collect()
}

/// Moves blocks from their `wanted` tops until they do not overlap. Keeps their order and, if possible, the bounds.
fn resolve_overlaps(wanted: &[f64], heights: &[f64], low: f64, high: f64) -> Vec<f64> {
    let mut tops = wanted.to_vec();
    let mut free = low;
    for (top, height) in tops.iter_mut().zip(heights) {
        *top = top.max(free);
        free = *top + height;
    }
    let mut end = high;
    for (top, height) in tops.iter_mut().zip(heights).rev() {
        *top = top.min(end - height);
        end = *top;
    }
    tops
}

/// Maps a range of values to a range of pixels, and chooses the ticks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Axis {
    scale: Scale,
    pub(super) low: f64,
    pub(super) high: f64,
    /// The position of `low`.
    from: f64,
    /// The position of `high`. It is less than `from` on an axis that grows upwards.
    to: f64,
}

impl Axis {
    /// An axis that covers `values`, with round bounds. Without values it has an arbitrary range.
    pub(super) fn around(scale: Scale, values: impl IntoIterator<Item = f64>, from: f64, to: f64) -> Axis {
        let usable = |value: &f64| value.is_finite() && (scale == Scale::Linear || *value > 0.0);
        let (mut low, mut high) = (f64::INFINITY, f64::NEG_INFINITY);
        for value in values.into_iter().filter(usable) {
            (low, high) = (low.min(value), high.max(value));
        }
        if low > high {
            (low, high) = (1.0, 10.0);
        }
        let (low, high) = match scale {
            Scale::Linear => (low.min(0.0), if high > low.min(0.0) { high } else { low + 1.0 }),
            // At least one decade, with bounds of the form 1, 2 or 5 times a power of ten.
            Scale::Log => {
                let low = step_below(low);
                (low, step_above(high).max(low * 10.0))
            }
        };
        Axis { scale, low, high, from, to }
    }

    pub(super) fn exact(scale: Scale, low: f64, high: f64, from: f64, to: f64) -> Axis {
        assert!(low < high, "an axis must not be empty: {low} to {high}");
        Axis { scale, low, high, from, to }
    }

    /// Extends a linear axis to the next tick.
    pub(super) fn rounded(mut self, ticks: usize) -> Axis {
        if self.scale == Scale::Linear {
            let step = self.step(ticks);
            self.high = (self.high / step - 1e-9).ceil() * step;
        }
        self
    }

    /// The pixel position of `value`, clamped to the axis. NaN stays NaN.
    pub(super) fn position(&self, value: f64) -> f64 {
        let share = match self.scale {
            Scale::Linear => (value - self.low) / (self.high - self.low),
            Scale::Log => (value.max(self.low) / self.low).ln() / (self.high / self.low).ln(),
        };
        if value.is_nan() {
            return f64::NAN;
        }
        self.from + share.clamp(0.0, 1.0) * (self.to - self.from)
    }

    /// Round tick values, approximately `about` of them.
    pub(super) fn ticks(&self, about: usize) -> Vec<f64> {
        match self.scale {
            Scale::Linear => {
                let step = self.step(about);
                let first = (self.low / step - 1e-9).ceil() as i64;
                let last = (self.high / step + 1e-9).floor() as i64;
                (first..=last).map(|number| number as f64 * step).collect()
            }
            Scale::Log => {
                let all: Vec<f64> = (self.low.log10().floor() as i32..=self.high.log10().ceil() as i32)
                    .flat_map(|decade| [1.0, 2.0, 5.0].map(|digit| digit * 10f64.powi(decade)))
                    .filter(|value| *value >= self.low * 0.999 && *value <= self.high * 1.001)
                    .collect();
                if all.len() <= about + 1 {
                    return all;
                }
                let decades: Vec<f64> = all
                    .into_iter()
                    .filter(|value| (value.log10() - value.log10().round()).abs() < 1e-9)
                    .collect();
                let step = decades.len().div_ceil(about.max(1)).max(1);
                decades.into_iter().step_by(step).collect()
            }
        }
    }

    fn step(&self, about: usize) -> f64 {
        let rough = (self.high - self.low) / about.max(1) as f64;
        let decade = 10f64.powf(rough.log10().floor());
        [1.0, 2.0, 5.0, 10.0]
            .into_iter()
            .map(|digit| digit * decade)
            .find(|step| *step >= rough * 0.999)
            .unwrap_or(rough)
    }
}

fn step_below(value: f64) -> f64 {
    let decade = 10f64.powf(value.log10().floor());
    [5.0, 2.0, 1.0]
        .into_iter()
        .map(|digit| digit * decade)
        .find(|step| *step <= value * 1.001)
        .unwrap_or(decade)
}

fn step_above(value: f64) -> f64 {
    let decade = 10f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0, 10.0]
        .into_iter()
        .map(|digit| digit * decade)
        .find(|step| *step >= value * 0.999)
        .unwrap_or(decade)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_do_not_overlap() {
        let tops = resolve_overlaps(&[50.0, 52.0, 53.0, 95.0], &[14.0; 4], 0.0, 100.0);
        assert!(tops.windows(2).all(|pair| pair[1] - pair[0] >= 14.0), "{tops:?}");
        assert!(tops[3] <= 86.0, "{tops:?}");
    }

    #[test]
    fn spans_of_a_name_share_a_label() {
        let span = |from, label: &str| Span { from, to: from + 1.0, label: label.to_owned() };
        let labels = span_labels(&[span(10.0, "stall"), span(31.0, "limit"), span(20.0, "stall")]);
        assert_eq!(labels, [("stall (2 times)".to_owned(), 10.0), ("limit".to_owned(), 31.0)]);
    }

    #[test]
    fn linear_ticks_are_round() {
        let axis = Axis::around(Scale::Linear, [3.0, 11_700.0], 0.0, 100.0).rounded(5);
        assert_eq!(axis.ticks(5), [0.0, 5_000.0, 10_000.0, 15_000.0]);
        assert_eq!(axis.position(0.0), 0.0);
        assert_eq!(axis.position(15_000.0), 100.0);
    }

    #[test]
    fn logarithmic_ticks_thin_out() {
        let narrow = Axis::around(Scale::Log, [120.0, 800.0], 100.0, 0.0);
        assert_eq!(narrow.ticks(6), [100.0, 200.0, 500.0, 1000.0]);
        let wide = Axis::around(Scale::Log, [3.0, 2e6], 100.0, 0.0);
        assert_eq!(wide.ticks(6), [10.0, 100.0, 1e3, 1e4, 1e5, 1e6]);
        assert_eq!(wide.position(wide.high), 0.0, "the axis grows upwards");
    }

    #[test]
    fn an_empty_axis_does_not_panic() {
        for scale in [Scale::Linear, Scale::Log] {
            let axis = Axis::around(scale, [f64::NAN], 0.0, 10.0).rounded(4);
            assert!(axis.ticks(4).len() >= 2);
            assert!(axis.position(f64::NAN).is_nan());
        }
        assert!(Axis::around(Scale::Linear, [0.0], 0.0, 10.0).position(0.0).is_finite());
    }
}
