//! Renders a page as HTML.

use std::fmt::Write as _;

use super::figure::{Figure, Matrix, MatrixCell, Picture, value_text};
use super::{Block, Fact, Page, Section, Verdict, draw};
use crate::measure::table::{Align, Table, Tone};

const STYLE: &str = include_str!("page.css");

impl Page {
    /// The page as a valid, self-contained HTML file.
    pub fn html(&self) -> String {
        let mut out = Html::default();
        out.raw("<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n");
        out.raw("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n");
        out.raw("<meta name=\"color-scheme\" content=\"light dark\">\n");
        // Without this, the browser would request a favicon from the server.
        out.raw("<link rel=\"icon\" href=\"data:,\">\n");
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

#[derive(Default)]
struct Html {
    text: String,
    figures: usize,
}

/// Escapes text for use between tags or in a quoted attribute.
pub(super) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            // HTML forbids these control characters.
            c if c.is_control() && c != '\n' && c != '\t' => out.push(' '),
            c => out.push(c),
        }
    }
    out
}

/// Escapes text, and replaces ASCII forms such as `us` and `+-` with their symbols.
pub(super) fn typeset(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let escaped = escaped(text);
    let mut paragraph = escaped.split(' ').peekable();
    while let Some(word) = paragraph.next() {
        let bare = match word {
            "&lt;=" | "&gt;=" => "",
            word => word.trim_end_matches(|c: char| !c.is_alphanumeric()),
        };
        match (bare, &word[bare.len()..]) {
            ("us", end) => out.push_str(&format!("&micro;s{end}")),
            ("", "&lt;=") => out.push_str("&le;"),
            ("", "&gt;=") => out.push_str("&ge;"),
            _ => out.push_str(&word.replace("+-", "&plusmn;")),
        }
        // Do not break the line between a number and its unit.
        let number = word.ends_with(|c: char| c.is_ascii_digit());
        let unit =
            paragraph.peek().map(|next| next.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '%'));
        match unit {
            Some("ns" | "us" | "ms" | "s" | "min" | "h" | "%" | "B" | "KiB" | "MiB" | "GiB" | "TiB")
                if number =>
            {
                out.push_str("&nbsp;");
            }
            Some(_) => out.push(' '),
            None => {}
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
                let _ = writeln!(
                    self.text,
                    "<div class=\"{}\"><dt>{}</dt><dd>{}</dd></div>",
                    tone_class(fact.tone),
                    typeset(&fact.name),
                    typeset(&fact.value)
                );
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
            let _ = writeln!(
                self.text,
                "<tr class=\"{}\"><th scope=\"row\">{}</th><td>{}{}{}</td></tr>",
                tone_class(fact.tone),
                typeset(&fact.name),
                mark(fact.tone),
                typeset(&fact.value),
                match &*fact.why {
                    "" => String::new(),
                    why => format!("<span class=\"why\">{}</span>", typeset(why)),
                }
            );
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
                    let _ = writeln!(
                        self.text,
                        "<p class=\"note {}\">{}{}</p>",
                        tone_class(*tone),
                        mark(*tone),
                        typeset(text)
                    );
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
        let aligns: Vec<&str> = table
            .columns()
            .map(|(_, align)| match align {
                Align::Left => "left",
                Align::Right => "right",
            })
            .collect();
        for ((name, _), align) in table.columns().zip(&aligns) {
            let _ = write!(self.text, "<th scope=\"col\" class=\"{align}\">{}</th>", typeset(name));
        }
        self.raw("</tr></thead>\n<tbody>\n");
        for row in table.rows() {
            self.raw("<tr>");
            for (cell, align) in row.iter().zip(&aligns) {
                let tone = tone_class(cell.tone);
                let text = typeset(&cell.text);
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
            self.raw(&matrix_table(picture, &figure.title));
        } else {
            self.raw(&draw::pictures(figure, self.figures));
        }
        self.paragraph("caption", &figure.caption);
        // A matrix is already a table.
        if !matches!(figure.picture, Picture::Matrix(_)) {
            self.raw("<details><summary>The data as a table</summary>\n");
            self.table(&figure.picture.table());
            self.raw("</details>\n");
        }
        self.raw("</figure>\n");
    }
}

const LEVELS: f64 = 6.0;

/// Renders a matrix as an HTML table with colored cells, so that it can be copied and read by screen readers.
fn matrix_table(matrix: &Matrix, title: &str) -> String {
    let mut out = String::new();
    let _ = writeln!(
        out,
        "<div class=\"scroll\" tabindex=\"0\"><table class=\"matrix\" aria-label=\"{}\">\n<thead><tr><th scope=\"col\">{}</th>",
        escaped(title),
        escaped(&matrix.corner)
    );
    for column in &matrix.columns {
        let _ = write!(out, "<th scope=\"col\">{}</th>", escaped(column));
    }
    out.push_str("</tr></thead>\n<tbody>\n");
    let bounds: Vec<(f64, f64)> = (0..matrix.columns.len()).map(|column| bounds(matrix, column)).collect();
    let mut group = "";
    for row in &matrix.rows {
        if row.group != group {
            group = &row.group;
            let span = matrix.columns.len() + 1;
            let _ = writeln!(
                out,
                "<tr class=\"group\"><th scope=\"rowgroup\" colspan=\"{span}\"><span>{}</span></th></tr>",
                escaped(group)
            );
        }
        let _ = write!(out, "<tr><th scope=\"row\">{}</th>", escaped(&row.name));
        for (column, bounds) in bounds.iter().enumerate() {
            match row.cells.get(column).and_then(Option::as_ref) {
                Some(cell) => out.push_str(&filled(cell, level(cell.value, *bounds), matrix)),
                None => out.push_str("<td class=\"none\">&ndash;</td>"),
            }
        }
        out.push_str("</tr>\n");
    }
    out.push_str("</tbody>\n</table></div>\n");
    let _ = writeln!(
        out,
        "<p class=\"key\">{}; stronger color is better within its column, &#9733; marks the best.</p>",
        if matrix.unit == "us" { "latency".to_owned() } else { escaped(&matrix.unit) }
    );
    out
}

fn filled(cell: &MatrixCell, level: usize, matrix: &Matrix) -> String {
    let win = if cell.winner { " win" } else { "" };
    let star = if cell.winner { "<span role=\"img\" aria-label=\"best\">&#9733;</span> " } else { "" };
    let text = typeset(&value_text(cell.value, matrix.cell_unit()));
    let note = match &*cell.note {
        "" => String::new(),
        note => format!("<small>{}</small>", typeset(note)),
    };
    format!("<td class=\"c{level}{win}\">{star}{text}{note}</td>")
}

fn bounds(matrix: &Matrix, column: usize) -> (f64, f64) {
    let values = matrix.rows.iter().filter_map(|row| row.cells.get(column)?.as_ref()).map(|cell| cell.value);
    values
        .filter(|value| *value > 0.0)
        .fold((f64::INFINITY, 0.0), |(low, high), value| (low.min(value), high.max(value)))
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
}

#[cfg(test)]
mod matrix_tests {
    use super::super::figure::MatrixRow;
    use super::*;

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
        let html = matrix_table(&matrix(), "t");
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
