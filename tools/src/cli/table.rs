//! Tables with box-drawing borders, and plain columns of figures and names.

pub(crate) use base::text::count;
use comfy_table::{CellAlignment, ContentLineStyle, LineStyle, Table, TableStyle, presets};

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
