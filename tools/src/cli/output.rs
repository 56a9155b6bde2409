//! Writes text and tables to stdout and stderr, and names the formats of `--write-out`.

use std::io::{IsTerminal as _, Write};
use std::time::{Duration, Instant};

use comfy_table::{CellAlignment, ContentLineStyle, LineStyle, Table, TableStyle, presets};

use super::{Code, Exit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Format, Exit> {
        Ok(match name {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return Err(Exit::new(Code::BadFeature, "unsupported output format")),
        })
    }

    pub(crate) fn unsupported(self) -> Exit {
        let name = format!("{self:?}").to_lowercase();
        Exit::new(Code::BadFeature, format!("{name} not supported as output format"))
    }

    /// For a command that has only JSON and one text, which is a table.
    pub(crate) fn is_json(self) -> Result<bool, Exit> {
        match self {
            Format::Simple | Format::Table => Ok(false),
            Format::Json => Ok(true),
            Format::Fields | Format::Protobuf => Err(self.unsupported()),
        }
    }

    /// For a command that has only the simple format and JSON.
    pub(crate) fn check_simple_or_json(self) -> Result<(), Exit> {
        if matches!(self, Format::Simple | Format::Json) { Ok(()) } else { Err(self.unsupported()) }
    }
}

/// Writes and flushes. Exits the process if stdout is closed.
pub(crate) fn write_out(bytes: impl AsRef<[u8]>) {
    let mut out = std::io::stdout().lock();
    if out.write_all(bytes.as_ref()).and_then(|()| out.flush()).is_err() {
        std::process::exit(i32::from(Code::Error.number()));
    }
}

pub(crate) fn write_line(text: impl std::fmt::Display) {
    write_out(format!("{text}\n"));
}

/// Ignores write errors, which cannot be reported anywhere.
pub(crate) fn write_err(text: &str) {
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

/// Writes a remark to stderr.
pub(crate) fn note(text: &str) {
    write_err(&format!("note: {text}\n"));
}

/// Makes text from the network safe for a terminal. Control characters, the marks that change the direction of text,
/// and bytes that are not UTF-8 become escapes such as `\x1b`.
pub(crate) fn printable(text: impl AsRef<[u8]>) -> String {
    let mut out = String::new();
    for chunk in text.as_ref().utf8_chunks() {
        for letter in chunk.valid().chars() {
            match u32::from(letter) {
                code @ (0..0x20 | 0x7f) => out += &format!("\\x{code:02x}"),
                code @ (0x80..0xa0 | 0x61c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069) => {
                    out += &format!("\\u{code:04x}");
                }
                _ => out.push(letter),
            }
        }
        out.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    out
}

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const BAR_COLUMNS: u64 = 30;
const ERASE_LINE: &str = "\r\x1b[K";

/// One line of progress on stderr, if that is a terminal. The line is erased on drop.
pub(crate) struct Progress {
    is_terminal: bool,
    /// `None` while no line is shown.
    drawn_at: Option<Instant>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress { is_terminal: std::io::stderr().is_terminal(), drawn_at: None }
    }

    pub(crate) fn bar(&mut self, done: u64, total: u64, unit: &str) {
        self.line(|| {
            let share = |whole: u64| done.min(total).saturating_mul(whole) / total.max(1);
            let bar = "#".repeat(share(BAR_COLUMNS) as usize);
            format!("[{bar:0$}] {1:3}%  {done} of {total} {unit}", BAR_COLUMNS as usize, share(100))
        });
    }

    /// Calls `text` only if the line is due to be drawn.
    pub(crate) fn line(&mut self, text: impl FnOnce() -> String) {
        if self.is_terminal && self.drawn_at.is_none_or(|at| at.elapsed() >= REDRAW_INTERVAL) {
            write_err(&format!("{ERASE_LINE}{}", text()));
            self.drawn_at = Some(Instant::now());
        }
    }

    /// Call this before printing anything else.
    pub(crate) fn erase(&mut self) {
        if self.drawn_at.take().is_some() {
            write_err(ERASE_LINE);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}

const BARS: ContentLineStyle = ContentLineStyle::new('\u{2502}', '\u{2502}', '\u{2502}');
/// Single lines around the table and between the columns.
const BORDERS: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('\u{250c}', '\u{2500}', '\u{252c}', '\u{2510}'))
    .header_lines(BARS)
    .content_lines(BARS)
    .bottom_border(LineStyle::new('\u{2514}', '\u{2500}', '\u{2534}', '\u{2518}'));
const BELOW_HEADINGS: LineStyle = LineStyle::new('\u{251c}', '\u{2500}', '\u{253c}', '\u{2524}');

/// As etcdctl's tables: headings are centered and in upper case, and cells are aligned to the right.
pub(crate) fn draw(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<_> = head.iter().map(|name| name.to_uppercase().replace('_', " ")).collect();
    let mut table = Table::new();
    let style = if rows.is_empty() { BORDERS } else { BORDERS.header_separator(BELOW_HEADINGS) };
    table.load_style(style).set_header(&head).add_rows(rows);
    table.column_iter_mut().for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    // comfy-table would put an odd space on the left of a heading, and etcdctl puts it on the right.
    let widths = table.column_max_content_widths().into_iter().map(usize::from);
    table.set_header(head.iter().zip(widths).map(|(name, width)| format!("{name:^width$}")));
    format!("{table}\n")
}

/// Aligns the first `figures` columns to the right, and the others to the left. The cells must be escaped.
pub(crate) fn align(head: &[&str], figures: usize, rows: Vec<Vec<String>>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(head).add_rows(rows);
    for (number, column) in table.column_iter_mut().enumerate() {
        let alignment = if number < figures { CellAlignment::Right } else { CellAlignment::Left };
        column.set_padding((0, 2)).set_cell_alignment(alignment);
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Each of these characters takes two columns of a terminal.
    const WIDE: &str = "\u{6771}\u{4eac}";

    fn rows() -> Vec<Vec<String>> {
        [[WIDE, "1"], ["abcde", ""]].map(|row| row.map(str::to_owned).into()).into()
    }

    #[test]
    fn draws_as_etcdctl_does() {
        let ascii = |table: String| {
            let is_border = |letter| ('\u{2500}'..='\u{253c}').contains(&letter);
            table.replace('\u{2500}', "-").replace('\u{2502}', "|").replace(is_border, "+")
        };
        let rule = "+-------+-----+\n";
        assert_eq!(
            ascii(draw(&["id", "a_b"], &rows())),
            format!("{rule}|  ID   | A B |\n{rule}|  {WIDE} |   1 |\n| abcde |     |\n{rule}")
        );
        assert_eq!(ascii(draw(&["id"], &[])), "+----+\n| ID |\n+----+\n");
    }

    #[test]
    fn aligns_by_the_width_in_a_terminal() {
        assert_eq!(align(&["A", "BC"], 1, rows()), ["    A  BC", &format!(" {WIDE}  1"), "abcde"]);
    }
}
