//! Renders a page as HTML.

use std::fmt::Write as _;

use super::figure::{Figure, Matrix, MatrixCell, Picture, value_text};
use super::{Block, Fact, Page, Section, Verdict};
use crate::measure::table::{Align, Table, Tone};

/// Without the icon, the browser would request one from the server.
const HEAD: &str = r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark"><link rel="icon" href="data:,">
"#;
const STYLE: &str = include_str!("page.css");

/// Each chart is drawn for a desktop and for a phone. The style sheet shows the one that fits.
const WIDTHS: [(&str, i32); 2] = [("wide", 760), ("narrow", 350)];

impl Page {
    /// The page as a valid, self-contained HTML file.
    pub fn html(&self) -> String {
        let mut out = Html { text: HEAD.to_owned(), figures: 0 };
        out.element("title", "", &self.title);
        out.raw("<style>\n").raw(STYLE).raw("</style>\n</head>\n<body>\n<main>\n<header>\n");
        out.element("h1", "", &self.title);
        out.paragraph("subtitle", &self.subtitle);
        out.raw("</header>\n");
        if let Some(verdict) = &self.verdict {
            out.verdict(verdict);
        }
        out.contents(&self.sections);
        out.facts(&self.facts);
        for section in &self.sections {
            out.section(section);
        }
        out.raw("</main>\n<footer>\n");
        out.paragraph("", &self.footer);
        out.raw("</footer>\n</body>\n</html>\n");
        out.text
    }
}

struct Html {
    text: String,
    figures: usize,
}

/// Escapes text for use between tags or in a quoted attribute.
fn escaped(text: &str) -> String {
    // HTML forbids the other control characters.
    let text = text.replace(|c: char| c.is_control() && c != '\n' && c != '\t', " ").replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

/// Escapes text, and replaces ASCII forms such as `us` and `+-` with their symbols.
pub(super) fn typeset(text: &str) -> String {
    const UNITS: [&str; 12] = ["ns", "us", "ms", "s", "min", "h", "%", "B", "KiB", "MiB", "GiB", "TiB"];
    let mut out = String::with_capacity(text.len());
    for (number, word) in escaped(text).split(' ').enumerate() {
        let bare = word.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '%');
        if number > 0 {
            // Do not break the line between a number and its unit.
            let is_unit = UNITS.contains(&bare) && out.ends_with(|c: char| c.is_ascii_digit());
            out.push_str(if is_unit { "&nbsp;" } else { " " });
        }
        match word {
            "&lt;=" => out.push_str("&le;"),
            "&gt;=" => out.push_str("&ge;"),
            _ if bare == "us" => out.push_str(&word.replace("us", "&micro;s")),
            _ => out.push_str(&word.replace("+-", "&plusmn;")),
        }
    }
    out
}

pub(super) fn tone_class(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => "plain",
        Tone::Good => "good",
        Tone::Warn => "warn",
        Tone::Bad => "bad",
        Tone::Strong => "strong",
        Tone::Faint => "faint",
    }
}

/// A symbol for each tone, for readers who cannot distinguish the colors.
fn mark(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "<span class=\"mark\" role=\"img\" aria-label=\"good\">&#10003;</span> ",
        Tone::Warn => "<span class=\"mark\" role=\"img\" aria-label=\"attention\">!</span> ",
        Tone::Bad => "<span class=\"mark\" role=\"img\" aria-label=\"bad\">&#10007;</span> ",
        Tone::Plain | Tone::Strong | Tone::Faint => "",
    }
}

impl Html {
    fn raw(&mut self, text: &str) -> &mut Html {
        self.text.push_str(text);
        self
    }

    fn element(&mut self, name: &str, class: &str, text: &str) {
        let class = if class.is_empty() { String::new() } else { format!(" class=\"{class}\"") };
        let _ = writeln!(self.text, "<{name}{class}>{}</{name}>", typeset(text));
    }

    /// Adds a paragraph, unless `text` is empty.
    fn paragraph(&mut self, class: &str, text: &str) {
        if !text.is_empty() {
            self.element("p", class, text);
        }
    }

    fn verdict(&mut self, verdict: &Verdict) {
        let tone = verdict.tone;
        let _ = writeln!(self.text, "<section class=\"verdict {}\" id=\"answer\">", tone_class(tone));
        let _ = writeln!(self.text, "<p class=\"headline\">{}{}</p>", mark(tone), typeset(&verdict.headline));
        if !verdict.figures.is_empty() {
            self.raw("<dl class=\"large\">\n");
            for fact in &verdict.figures {
                let (class, name, value) = (tone_class(fact.tone), typeset(&fact.name), typeset(&fact.value));
                let _ = writeln!(self.text, "<div class=\"{class}\"><dt>{name}</dt><dd>{value}</dd></div>");
            }
            self.raw("</dl>\n");
        }
        if !verdict.reasons.is_empty() {
            self.raw("<ul>\n");
            for reason in &verdict.reasons {
                self.element("li", "", reason);
            }
            self.raw("</ul>\n");
        }
        self.raw("</section>\n");
    }

    /// Adds a table of contents if there are at least three sections.
    fn contents(&mut self, sections: &[Section]) {
        if sections.len() < 3 {
            return;
        }
        self.raw("<nav aria-label=\"Contents\"><ul>\n");
        for section in sections {
            let (id, title) = (escaped(&section.id), typeset(&section.title));
            let _ = writeln!(self.text, "<li><a href=\"#{id}\">{title}</a></li>");
        }
        self.raw("</ul></nav>\n");
    }

    fn facts(&mut self, facts: &[Fact]) {
        if facts.is_empty() {
            return;
        }
        self.raw("<table class=\"facts\">\n<tbody>\n");
        for fact in facts {
            let (class, name) = (tone_class(fact.tone), typeset(&fact.name));
            let _ = write!(self.text, "<tr class=\"{class}\"><th scope=\"row\">{name}</th><td>");
            self.raw(mark(fact.tone)).raw(&typeset(&fact.value));
            if !fact.why.is_empty() {
                self.element("span", "why", &fact.why);
            }
            self.raw("</td></tr>\n");
        }
        self.raw("</tbody>\n</table>\n");
    }

    fn section(&mut self, section: &Section) {
        let _ = writeln!(self.text, "<section id=\"{}\">", escaped(&section.id));
        self.element("h2", "", &section.title);
        for block in &section.blocks {
            match block {
                Block::Text(text) => self.paragraph("", text),
                Block::Note(tone, text) => {
                    let (class, mark, text) = (tone_class(*tone), mark(*tone), typeset(text));
                    let _ = writeln!(self.text, "<p class=\"note {class}\">{mark}{text}</p>");
                }
                Block::Facts(facts) => self.facts(facts),
                Block::Table(table) => self.table(table),
                Block::Figure(figure) => self.figure(figure),
            }
        }
        self.raw("</section>\n");
    }

    fn table(&mut self, table: &Table) {
        self.raw("<div class=\"scroll\" tabindex=\"0\"><table>\n<thead><tr>");
        let class = |(_, align)| if matches!(align, Align::Left) { "left" } else { "right" };
        let aligns: Vec<&str> = table.columns().map(class).collect();
        for ((name, _), align) in table.columns().zip(&aligns) {
            let _ = write!(self.text, "<th scope=\"col\" class=\"{align}\">{}</th>", typeset(name));
        }
        self.raw("</tr></thead>\n<tbody>\n");
        for row in table.rows() {
            self.raw("<tr>");
            for (cell, align) in row.iter().zip(&aligns) {
                let (tone, text) = (tone_class(cell.tone), typeset(&cell.text));
                let _ = write!(self.text, "<td class=\"{align} {tone}\">{}{text}</td>", mark(cell.tone));
            }
            self.raw("</tr>\n");
        }
        self.raw("</tbody>\n</table></div>\n");
    }

    fn figure(&mut self, figure: &Figure) {
        self.figures += 1;
        let _ = writeln!(self.text, "<figure id=\"figure-{}\">", self.figures);
        self.element("figcaption", "", &figure.title);
        if let Picture::Matrix(picture) = &figure.picture {
            self.matrix(picture, &figure.title);
        }
        if let Some(chart) = figure.picture.chart() {
            self.raw("<ul class=\"legend\">\n");
            for (class, name) in chart.legend.iter().filter(|(_, name)| !name.is_empty()) {
                let _ = writeln!(self.text, "<li><i class=\"{class}\"></i>{}</li>", typeset(name));
            }
            self.raw("</ul>\n");
            for (class, width) in WIDTHS {
                let (elements, height) = chart.svg(width);
                let size = format!("viewBox=\"0 0 {width} {height}\"");
                let _ = writeln!(self.text, "<svg class=\"{class}\" {size} role=\"img\">");
                self.element("title", "", &figure.title);
                self.raw("<desc>The table below has the same data.</desc>\n").raw(&elements).raw("</svg>\n");
            }
        }
        self.paragraph("caption", &figure.caption);
        if let Some(table) = figure.picture.table() {
            self.raw("<details><summary>The data as a table</summary>\n");
            self.table(&table);
            self.raw("</details>\n");
        }
        self.raw("</figure>\n");
    }

    /// A table with colored cells, so that it can be copied and read by screen readers.
    fn matrix(&mut self, matrix: &Matrix, title: &str) {
        self.raw("<div class=\"scroll\" tabindex=\"0\"><table class=\"matrix\" aria-label=\"");
        self.raw(&escaped(title)).raw("\">\n<thead><tr>");
        for column in [&matrix.corner].into_iter().chain(&matrix.columns) {
            let _ = write!(self.text, "<th scope=\"col\">{}</th>", escaped(column));
        }
        self.raw("</tr></thead>\n<tbody>\n");
        let bounds = Vec::from_iter((0..matrix.columns.len()).map(|column| bounds(matrix, column)));
        for rows in matrix.rows.chunk_by(|a, b| a.group == b.group) {
            let (span, group) = (bounds.len() + 1, escaped(&rows[0].group));
            let _ = write!(self.text, "<tr class=\"group\"><th scope=\"rowgroup\" colspan=\"{span}\">");
            self.raw("<span>").raw(&group).raw("</span></th></tr>\n");
            for row in rows {
                let _ = write!(self.text, "<tr><th scope=\"row\">{}</th>", escaped(&row.name));
                for (column, bounds) in bounds.iter().enumerate() {
                    let cell = row.cells.get(column).and_then(Option::as_ref);
                    self.raw(&matrix_cell(cell, *bounds, &matrix.unit));
                }
                self.raw("</tr>\n");
            }
        }
        self.raw("</tbody>\n</table></div>\n");
        self.paragraph("key", "Stronger color is better within its column, and a star marks the best.");
    }
}

const LEVELS: f64 = 6.0;

fn matrix_cell(cell: Option<&MatrixCell>, bounds: (f64, f64), unit: &str) -> String {
    let Some(cell) = cell else { return "<td class=\"none\">&ndash;</td>".to_owned() };
    let win = if cell.winner { " win" } else { "" };
    let star = if cell.winner { "<span role=\"img\" aria-label=\"best\">&#9733;</span> " } else { "" };
    let (text, note) = (typeset(&value_text(cell.value, unit)), typeset(&cell.note));
    format!("<td class=\"c{}{win}\">{star}{text}<small>{note}</small></td>", level(cell.value, bounds))
}

fn bounds(matrix: &Matrix, column: usize) -> (f64, f64) {
    let cells = matrix.rows.iter().filter_map(|row| row.cells.get(column)?.as_ref());
    let values = cells.map(|cell| cell.value).filter(|value| *value > 0.0 && value.is_finite());
    values.fold((f64::INFINITY, 0.0), |(low, high), value| (low.min(value), high.max(value)))
}

/// The color level on a logarithmic scale, from 1 (worst) to 6 (best). Equal values all get the best level.
fn level(value: f64, (low, high): (f64, f64)) -> usize {
    if !(value > 0.0 && high > low) {
        return if value > 0.0 { LEVELS as usize } else { 1 };
    }
    let share = (value / low).ln() / (high / low).ln();
    // A column whose values differ by less than 30 % uses only part of the color range.
    let spread = ((high / low).ln() / 1.3_f64.ln()).min(1.0);
    (LEVELS - share * spread * (LEVELS - 1.0)).round() as usize
}

#[cfg(test)]
mod tests {
    use super::super::figure::MatrixRow;
    use super::*;

    #[test]
    fn escapes_markup_in_text() {
        let page = Page { title: "<script>alert('1')</script>".to_owned(), ..Page::default() };
        let html = page.html();
        assert!(!html.contains("<script"), "{html}");
        assert!(html.contains("&lt;script&gt;alert(&#39;1&#39;)"), "{html}");
        assert_eq!(escaped("a\u{1}b\"&"), "a b&quot;&amp;");
    }

    #[test]
    fn numbers_stay_with_their_units() {
        assert_eq!(
            typeset("p99 310 us, max 1.2 ms at 64 writers"),
            "p99 310&nbsp;&micro;s, max 1.2&nbsp;ms at 64 writers"
        );
        assert_eq!(typeset("ask us, +-3 %"), "ask &micro;s, &plusmn;3&nbsp;%");
        assert_eq!(typeset("<= 10 ms, >= 5"), "&le; 10&nbsp;ms, &ge; 5");
    }

    fn matrix() -> Matrix {
        let cell = |value, winner| Some(MatrixCell { value, winner, note: "+-3 %".to_owned() });
        let row = |name: &str, cells| MatrixRow { name: name.to_owned(), group: "written".to_owned(), cells };
        Matrix {
            corner: "method".to_owned(),
            columns: vec!["512 B".to_owned(), "4 KiB".to_owned()],
            rows: vec![
                row("a<b", vec![cell(100.0, false), None]),
                row("c", vec![cell(10.0, true), cell(5.0, true)]),
            ],
            unit: "us".to_owned(),
        }
    }

    #[test]
    fn the_best_is_strong_and_marked() {
        let mut html = Html { text: String::new(), figures: 0 };
        html.matrix(&matrix(), "t");
        let html = html.text;
        assert!(html.contains("<td class=\"c1\">100&nbsp;&micro;s<small>&plusmn;3&nbsp;%</small>"), "{html}");
        assert!(html.contains("<td class=\"c6 win\">"), "{html}");
        assert!(html.contains("a&lt;b") && html.contains("<td class=\"none\">"), "{html}");
        assert_eq!(html.matches("class=\"group\"").count(), 1);
    }

    #[test]
    fn small_differences_get_similar_colors() {
        assert_eq!(level(100.0, (95.0, 100.0)), 5);
        assert_eq!(level(100.0, (50.0, 100.0)), 1);
        assert_eq!(level(100.0, (100.0, 100.0)), 6);
    }
}
