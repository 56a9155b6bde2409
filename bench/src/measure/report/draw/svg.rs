//! SVG shapes and text.

use std::fmt::Write as _;

use super::super::html::{escaped, typeset};

/// The average character width of the widest common font, at the font size of charts.
const CHAR: f64 = 6.9;

/// The width of the widest letters, which matters in a short label such as "max".
const WIDE_CHAR: f64 = 12.5;

pub(super) const LINE: f64 = 14.0;

/// The alignment of text relative to its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    Start,
    Middle,
    End,
}

/// An SVG builder. Coordinates are pixels from the top left corner.
pub(super) struct Svg {
    width: f64,
    height: f64,
    body: String,
}

impl Svg {
    pub(super) fn new(width: f64, height: f64) -> Svg {
        Svg { width, height, body: String::new() }
    }

    pub(super) fn line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        let [x1, y1, x2, y2] = [x1, y1, x2, y2].map(coordinate);
        let _ =
            writeln!(self.body, "<line class=\"{class}\" x1=\"{x1}\" y1=\"{y1}\" x2=\"{x2}\" y2=\"{y2}\"/>");
    }

    pub(super) fn rect(&mut self, class: &str, (x, y): (f64, f64), width: f64, height: f64) {
        let [x, y, width, height] = [x, y, width.max(0.0), height.max(0.0)].map(coordinate);
        let _ = writeln!(
            self.body,
            "<rect class=\"{class}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\"/>"
        );
    }

    pub(super) fn dot(&mut self, class: &str, (x, y): (f64, f64), radius: f64) {
        let [x, y, radius] = [x, y, radius].map(coordinate);
        let _ = writeln!(self.body, "<circle class=\"{class}\" cx=\"{x}\" cy=\"{y}\" r=\"{radius}\"/>");
    }

    pub(super) fn path(&mut self, class: &str, shape: &str) {
        if !shape.is_empty() {
            let _ = writeln!(self.body, "<path class=\"{class}\" d=\"{shape}\"/>");
        }
    }

    /// Adds a line through `points`. A point that is not finite breaks the line.
    pub(super) fn polyline(&mut self, class: &str, points: impl IntoIterator<Item = (f64, f64)>) {
        let mut shape = String::new();
        let mut joined = false;
        for (x, y) in points {
            if x.is_finite() && y.is_finite() {
                let _ =
                    write!(shape, "{}{} {}", if joined { "L" } else { "M" }, coordinate(x), coordinate(y));
                joined = true;
            } else {
                joined = false;
            }
        }
        self.path(class, &shape);
    }

    /// Adds text with its baseline at the given position. The text is shifted to stay inside the chart.
    pub(super) fn text(&mut self, class: &str, (x, y): (f64, f64), anchor: Anchor, text: &str) {
        let width = width_of(text);
        let last = (self.width - 2.0 - width).max(2.0);
        let (anchor, x) = match anchor {
            Anchor::Start => ("start", x.min(last).max(2.0)),
            Anchor::Middle => {
                ("middle", x.clamp(width / 2.0 + 2.0, (last + width / 2.0).max(width / 2.0 + 2.0)))
            }
            Anchor::End => ("end", x.max(width + 2.0)),
        };
        let _ = writeln!(
            self.body,
            "<text class=\"{class}\" x=\"{}\" y=\"{}\" text-anchor=\"{anchor}\">{}</text>",
            coordinate(x),
            coordinate(y),
            typeset(text)
        );
    }

    /// The complete `<svg>` element, with a title and a description for screen readers.
    pub(super) fn finish(&self, id: &str, class: &str, title: &str, description: &str) -> String {
        format!(
            "<svg class=\"{class}\" viewBox=\"0 0 {} {}\" role=\"img\" aria-labelledby=\"{id}-t {id}-d\">\n\
             <title id=\"{id}-t\">{}</title>\n<desc id=\"{id}-d\">{}</desc>\n{}</svg>\n",
            coordinate(self.width),
            coordinate(self.height),
            escaped(title),
            escaped(if description.is_empty() { "The table below has the same data." } else { description }),
            self.body
        )
    }
}

pub(super) fn width_of(text: &str) -> f64 {
    text.chars()
        .map(|letter| if matches!(letter, 'm' | 'w' | 'M' | 'W' | '%') { WIDE_CHAR } else { CHAR })
        .sum()
}

/// Wraps `text` at spaces into lines of at most `width` pixels. A word that is too long is truncated.
pub(super) fn wrapped(text: &str, width: f64) -> Vec<String> {
    let max_chars = ((width / CHAR) as usize).max(4);
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let word = match word.chars().count() {
            length if length > max_chars => word.chars().take(max_chars - 2).chain("..".chars()).collect(),
            _ => word.to_owned(),
        };
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= max_chars => {
                line.push(' ');
                line.push_str(&word);
            }
            _ => lines.push(word),
        }
    }
    lines
}

/// Formats a coordinate to a tenth of a pixel.
pub(super) fn coordinate(value: f64) -> String {
    let text = format!("{value:.1}");
    text.strip_suffix(".0").map_or_else(|| text.clone(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_inside_the_chart() {
        let mut svg = Svg::new(100.0, 20.0);
        svg.text("t", (98.0, 10.0), Anchor::Start, "0123456789");
        svg.text("t", (3.0, 10.0), Anchor::End, "0123456789");
        assert!(svg.body.contains("x=\"29\"") && svg.body.contains("x=\"71\""), "{}", svg.body);
    }

    #[test]
    fn wraps_text_at_spaces() {
        assert_eq!(wrapped("io_uring linked, depth 4", 100.0), ["io_uring", "linked, depth", "4"]);
        assert_eq!(wrapped("averyveryverylongword", 70.0), ["averyver.."]);
    }

    #[test]
    fn nan_breaks_the_line() {
        let mut svg = Svg::new(100.0, 20.0);
        svg.polyline("s", [(0.0, 1.0), (1.0, 2.25), (2.0, f64::NAN), (3.0, 4.0)]);
        assert!(svg.body.contains("d=\"M0 1L1 2.2M3 4\""), "{}", svg.body);
    }
}
