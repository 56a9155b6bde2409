//! Draws a chart with plotters, as inline SVG.
//!
//! plotters knows only fixed colors. So each color here is the number of a CSS class, whose name replaces it in the
//! output, and the style sheet serves light mode, dark mode and print with the same SVG.

use std::collections::BTreeMap;
use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::figure::{Scale, Span, Threshold};
use super::html::typeset;

/// The height of a line of text, and the average width of a character in the widest common font, in pixels.
const LINE: i32 = 14;
const CHAR: i32 = 7;
/// The labels of further spans are left out.
const MAX_SPAN_LABELS: usize = 6;
/// A line with more points shows no dots.
const MAX_DOTS: usize = 16;
/// A longer line is cut into this many parts, and only the extremes of each are drawn.
const MAX_LINE_PARTS: usize = 320;
/// Larger values are drawn at the end of their axis.
const MAX_VALUE: f64 = 1e15;

pub(super) type Point = (f64, f64);

/// The contents of a chart, in the units of its axes. The first string of a shape is its CSS class.
pub(super) struct Chart {
    pub(super) x: Axis,
    pub(super) y: Axis,
    /// The height of the area between the axes, and the margin for notes on its right, in pixels.
    pub(super) height: i32,
    pub(super) right: i32,
    pub(super) spans: Vec<Span>,
    pub(super) boxes: Vec<(String, [Point; 2])>,
    pub(super) lines: Vec<(String, Vec<Point>)>,
    pub(super) rings: Vec<Point>,
    pub(super) thresholds: Vec<Threshold>,
    /// Each text begins at an offset in pixels from its point.
    pub(super) notes: Vec<(&'static str, String, Point, (i32, i32))>,
    /// The page shows it as HTML, which wraps long names.
    pub(super) legend: Vec<(String, String)>,
}

impl Chart {
    pub(super) fn new(x: Axis, y: Axis) -> Chart {
        let (spans, boxes, lines, rings, thresholds, notes, legend) = Default::default();
        Chart { x, y, height: 260, right: 0, spans, boxes, lines, rings, thresholds, notes, legend }
    }

    /// The elements of an `<svg>` of this width, and its height.
    pub(super) fn svg(&self, width: i32) -> (String, i32) {
        let labels = span_labels(&self.spans);
        let top = LINE * labels.len() as i32 + if self.y.title.is_empty() { 4 } else { 26 };
        let height = top + self.height + 38;
        let mut text = String::new();
        let root = SVGBackend::with_string(&mut text, (width as u32, height as u32)).into_drawing_area();
        let mut classes = Vec::new();
        self.draw(Canvas { root, classes: &mut classes, texts: Vec::new() }, top, &labels)
            .expect("drawing into a string cannot fail");

        let (_, elements) = text.split_once('\n').expect("the first line opens the element");
        // All text was escaped before plotters escaped it again.
        let mut text = elements.replace("&amp;", "&").replace(">\n", ">").replace("\n<", "<");
        for unused in ["</svg>", " opacity=\"1\"", " stroke=\"none\"", " stroke-width=\"1\""] {
            text = text.replace(unused, "");
        }
        for (number, class) in classes.iter().enumerate() {
            for paint in ["fill", "stroke"] {
                text = text.replace(&format!("{paint}=\"#{number:06X}\""), &format!("class=\"{class}\""));
            }
        }
        (text, height)
    }

    fn draw(&self, mut canvas: Canvas<'_>, top: i32, labels: &[(String, f64)]) -> Drawn {
        let (x, y, root) = (&self.x, &self.y, canvas.root.clone());
        let widest = |axis: &Axis| axis.key_points(7).iter().map(|at| width_of(&(axis.text)(*at))).max();
        let (x_text, y_text) = (widest(x).unwrap_or(0), widest(y).unwrap_or(0));
        let mut chart = ChartBuilder::on(&root)
            .margin_top(top)
            .margin_right(self.right.max(x_text / 2 + 4))
            .margin_left(if y_text == 0 { width_of(&(x.text)(x.low)) / 2 + 4 } else { 0 })
            .y_label_area_size(if y_text == 0 { 0 } else { y_text + 14 })
            .x_label_area_size(38)
            .build_cartesian_2d(x.clone(), y.clone())?;
        let area = chart.plotting_area().clone();
        let pixel = |point: Point| area.map_coordinate(&point);
        let ((left, bottom), (right, _)) = (pixel((x.low, y.low)), pixel((x.high, y.low)));

        // One span for each pixel. Of spans that follow each other without a gap, every second one is shaded.
        let mut spans = BTreeMap::new();
        for span in self.spans.iter().filter(|span| span.from.is_finite()) {
            let end = spans.entry(pixel((span.from, 0.0)).0).or_insert(0);
            *end = pixel((span.to, 0.0)).0.max(*end);
        }
        let is_gapless = spans.values().zip(spans.keys().skip(1)).all(|(end, next)| (next - end).abs() < 6);
        for (from, to) in spans.iter().filter(|(from, to)| from < to).step_by(1 + usize::from(is_gapless)) {
            root.draw(&Rectangle::new([(*from, top), (*to, bottom)], canvas.color("span").filled()))?;
        }
        chart
            .configure_mesh()
            .disable_x_mesh()
            .light_line_style(TRANSPARENT)
            .bold_line_style(canvas.color("grid"))
            .axis_style(canvas.color("tick"))
            .label_style(canvas.font("tick"))
            .set_all_tick_mark_size(4)
            .x_labels(((right - left) / (x_text + 10)).clamp(2, 10) as usize)
            .y_labels(if y_text == 0 { 0 } else { 7 })
            .x_label_formatter(&|at| typeset(&(x.text)(*at)))
            .y_label_formatter(&|at| typeset(&(y.text)(*at)))
            .draw()?;
        for (class, corners) in &self.boxes {
            area.draw(&Rectangle::new(*corners, canvas.color(class).filled()))?;
        }
        for from in spans.into_keys() {
            let row = labels.iter().rev().position(|(_, at)| pixel((*at, 0.0)).0 == from);
            let start = top - row.unwrap_or(0) as i32 * LINE - 2;
            root.draw(&PathElement::new([(from, start), (from, bottom)], canvas.color("edge")))?;
        }
        for (class, points) in &self.lines {
            let color = canvas.color(class);
            for run in thinned(points).split(|point| !is_finite(point)).filter(|run| !run.is_empty()) {
                area.draw(&PathElement::new(run, color.stroke_width(2)))?;
                for point in run.iter().filter(|_| run.len() == 1 || points.len() <= MAX_DOTS) {
                    area.draw(&Circle::new(*point, 3, color.filled()))?;
                }
            }
        }
        for point in self.rings.iter().filter(|point| is_finite(point)) {
            area.draw(&Circle::new(*point, 7, canvas.color("ring")))?;
        }

        canvas.text("axis", &y.title, (0, 8))?;
        canvas.text("axis", &x.title, ((left + right - width_of(&x.title)) / 2, bottom + 30))?;
        for (row, (label, at)) in labels.iter().rev().enumerate() {
            canvas.text("edge-name", label, (pixel((*at, 0.0)).0 - 2, top - row as i32 * LINE - 9))?;
        }
        for threshold in self.thresholds.iter().filter(|threshold| threshold.at.is_finite()) {
            let (_, level) = pixel((0.0, threshold.at));
            root.draw(&PathElement::new([(left, level), (right, level)], canvas.color("bound")))?;
            if !canvas.text("bound-name", &threshold.label, (left + 6, level - 8))? {
                canvas.text("bound-name", &threshold.label, (left + 6, level + 9))?;
            }
        }
        for (class, text, point, offset) in &self.notes {
            let at = (pixel(*point).0 + offset.0, pixel(*point).1 + offset.1);
            if at.0 >= left && at.1 < bottom - 4 {
                canvas.text(class, text, at)?;
            }
        }
        Ok(())
    }
}

type Drawn<T = ()> = Result<T, DrawingAreaErrorKind<std::io::Error>>;

struct Canvas<'a> {
    root: DrawingArea<SVGBackend<'a>, Shift>,
    /// The CSS class of each color.
    classes: &'a mut Vec<String>,
    /// The place of each text so far.
    texts: Vec<(Range<i32>, i32)>,
}

impl Canvas<'_> {
    fn color(&mut self, class: &str) -> RGBColor {
        let number = self.classes.iter().position(|known| known == class).unwrap_or_else(|| {
            self.classes.push(class.to_owned());
            self.classes.len() - 1
        });
        RGBColor(0, 0, u8::try_from(number).expect("the style sheet has few classes"))
    }

    fn font(&mut self, class: &str) -> TextStyle<'static> {
        ("inherit", 12.4).into_font().color(&self.color(class)).pos(Pos::new(HPos::Left, VPos::Center))
    }

    /// Draws a text, moved and shortened to fit into the chart. Returns false if another text is in its place.
    fn text(&mut self, class: &str, text: &str, (x, y): (i32, i32)) -> Drawn<bool> {
        let width = self.root.dim_in_pixel().0 as i32;
        let end = text.char_indices().nth((width / CHAR) as usize - 1);
        let text = end.map_or_else(|| text.to_owned(), |(end, _)| format!("{}\u{2026}", &text[..end]));
        let x = x.min(width - width_of(&text) - 2).max(0);
        let place = x..x + width_of(&text) + 4;
        let is_taken = |(other, level): &(Range<i32>, i32)| {
            (level - y).abs() < LINE - 2 && other.start < place.end && place.start < other.end
        };
        if text.is_empty() || y < LINE / 2 || self.texts.iter().any(is_taken) {
            return Ok(false);
        }
        self.texts.push((place, y));
        let font = self.font(class);
        self.root.draw_text(&typeset(&text), &font, (x, y)).map(|()| true)
    }
}

/// An axis whose scale is chosen at run time. Its bounds are finite and differ, which plotters needs to end its search
/// for ticks.
#[derive(Clone)]
pub(super) struct Axis {
    title: String,
    text: fn(f64) -> String,
    scale: Scale,
    pub(super) low: f64,
    pub(super) high: f64,
}

impl Axis {
    /// An axis that covers `values`, and also zero if it is linear. `text` names its ticks.
    pub(super) fn new(
        title: &str,
        text: fn(f64) -> String,
        scale: Scale,
        values: impl IntoIterator<Item = f64>,
    ) -> Axis {
        let usable = |value: &f64| value.is_finite() && (scale == Scale::Linear || *value > 0.0);
        let values = values.into_iter().filter(usable).map(|value| value.clamp(-MAX_VALUE, MAX_VALUE));
        let bounds = values.map(|value| (value, value)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let (low, high) = match (scale, bounds.unwrap_or((1.0, 1.0))) {
            (Scale::Linear, (low, high)) => (low.min(0.0), if high > 1e-3 { high * 1.02 } else { 1.0 }),
            (Scale::Log, (low, high)) => {
                let low = log_steps().rfind(|step| *step <= low).unwrap_or(1e-6);
                (low, log_steps().find(|step| *step >= high).unwrap_or(high).max(low * 10.0))
            }
        };
        Axis { title: title.to_owned(), text, scale, low, high }
    }
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, pixels: (i32, i32)) -> i32 {
        let value = if value.is_nan() { self.low } else { value.clamp(self.low, self.high) };
        match self.scale {
            Scale::Linear => RangedCoordf64::from(self.range()).map(&value, pixels),
            Scale::Log => LogCoord::from(self.range().log_scale()).map(&value, pixels),
        }
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        let max = hint.bold_points();
        if self.scale == Scale::Linear {
            return RangedCoordf64::from(self.range()).key_points(max);
        }
        // plotters would mark only powers of ten, of which a short axis has one.
        let steps = |every| log_steps().step_by(every).filter(|step| (self.low..=self.high).contains(step));
        let every = [1, 3, 6, 9, 18].into_iter().find(|every| steps(*every).count() <= max);
        steps(every.unwrap_or(36)).collect()
    }

    fn range(&self) -> Range<f64> {
        self.low..self.high
    }
}

/// 1, 2 and 5 times each power of ten.
fn log_steps() -> impl DoubleEndedIterator<Item = f64> {
    (-6..=15).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10f64.powi(power)))
}

pub(super) fn width_of(text: &str) -> i32 {
    text.chars().take(200).map(|letter| if "mwMW%".contains(letter) { 11 } else { CHAR }).sum()
}

fn is_finite((x, y): &Point) -> bool {
    x.is_finite() && y.is_finite()
}

/// Keeps the peaks, the dips and the long gaps of a line.
fn thinned(points: &[Point]) -> Vec<Point> {
    let extremes = |part: &[Point]| {
        let finite = || (0..part.len()).filter(|at| is_finite(&part[*at]));
        let order = |a: &usize, b: &usize| part[*a].1.total_cmp(&part[*b].1);
        let (low, high) = (finite().min_by(order).unwrap_or(0), finite().max_by(order).unwrap_or(0));
        [part[low.min(high)], part[low.max(high)]]
    };
    let mut points =
        Vec::from_iter(points.chunks(points.len().div_ceil(MAX_LINE_PARTS).max(1)).flat_map(extremes));
    points.dedup();
    points
}

/// One label for each name, and the start of its first span.
fn span_labels(spans: &[Span]) -> Vec<(String, f64)> {
    let mut names: BTreeMap<&str, (f64, usize)> = BTreeMap::new();
    for span in spans.iter().filter(|span| span.from.is_finite() && !span.label.is_empty()) {
        let (from, count) = names.entry(&span.label).or_insert((span.from, 0));
        (*from, *count) = (from.min(span.from), *count + 1);
    }
    let mut names = Vec::from_iter(names);
    names.sort_by(|(_, a), (_, b)| a.0.total_cmp(&b.0));
    let text =
        |name: &str, count| if count > 1 { format!("{name} ({count} times)") } else { name.to_owned() };
    names.into_iter().take(MAX_SPAN_LABELS).map(|(name, (from, count))| (text(name, count), from)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn axis(scale: Scale, values: [f64; 2]) -> Axis {
        Axis::new("", |at| at.to_string(), scale, values)
    }

    #[test]
    fn ticks_are_round_and_thin_out() {
        assert_eq!(axis(Scale::Linear, [3.0, 11_700.0]).key_points(5), [0.0, 5e3, 1e4]);
        assert_eq!(axis(Scale::Log, [120.0, 800.0]).key_points(6), [100.0, 200.0, 500.0, 1000.0]);
        assert_eq!(axis(Scale::Log, [3.0, 2e6]).key_points(6), [10.0, 100.0, 1e3, 1e4, 1e5, 1e6]);
        assert_eq!(axis(Scale::Log, [3.0, 2e6]).key_points(3), [100.0, 1e4, 1e6]);
    }

    #[test]
    fn spans_of_a_name_share_a_label() {
        let span = |from, label: &str| Span { from, to: from + 1.0, label: label.to_owned() };
        let labels = span_labels(&[span(10.0, "stall"), span(31.0, "limit"), span(20.0, "stall")]);
        assert_eq!(labels, [("stall (2 times)".to_owned(), 10.0), ("limit".to_owned(), 31.0)]);
    }

    #[test]
    fn a_day_keeps_its_peak_and_its_dip() {
        let mut day = Vec::from_iter((0..86_400).map(|second| (f64::from(second), 5.0)));
        (day[1_001].1, day[1_002].1) = (9.0, 0.0);
        let points = thinned(&day);
        assert!(points.len() <= 2 * MAX_LINE_PARTS && points.is_sorted());
        assert!(points.contains(&day[1_001]) && points.contains(&day[1_002]));
    }

    #[test]
    fn nan_breaks_the_line() {
        let mut chart = Chart::new(axis(Scale::Linear, [0.0, 3.0]), axis(Scale::Log, [1.0, 4.0]));
        chart.lines.push(("s1".to_owned(), vec![(0.0, 1.0), (1.0, 2.0), (2.0, f64::NAN), (3.0, 4.0)]));
        let (svg, _) = chart.svg(300);
        assert_eq!(svg.matches("<polyline fill=\"none\" class=\"s1\"").count(), 2, "{svg}");
    }
}
