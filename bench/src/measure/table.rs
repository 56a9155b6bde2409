//! A table that renders in the terminal, as Markdown and as HTML.

use std::fmt;

use comfy_table::{CellAlignment, ContentArrangement, presets};

/// Rows under a header.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table {
    columns: Vec<(String, Align)>,
    rows: Vec<Vec<Cell>>,
}

/// The alignment of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Align {
    /// For text.
    Left,
    /// For numbers.
    Right,
}

/// How to highlight a value. HTML shows a symbol and a color. The terminal shows only the text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    /// No highlight.
    #[default]
    Plain,
    /// A good result.
    Good,
    /// A warning.
    Warn,
    /// A bad result.
    Bad,
    /// Emphasized, such as the selected option.
    Strong,
    /// Less important.
    Faint,
}

/// One cell of a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cell {
    /// The contents.
    pub text: String,
    /// The highlight.
    pub tone: Tone,
}

impl Cell {
    /// A cell with a highlight.
    pub fn new(text: impl Into<String>, tone: Tone) -> Cell {
        Cell { text: text.into(), tone }
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Cell {
        Cell::new(text, Tone::Plain)
    }
}

impl Table {
    /// An empty table with these columns, from left to right.
    pub fn new<N: Into<String>>(columns: impl IntoIterator<Item = (N, Align)>) -> Table {
        let columns = columns.into_iter().map(|(name, align)| (name.into(), align)).collect();
        Table { columns, rows: Vec::new() }
    }

    /// An empty table whose first `labels` columns are aligned left. The others hold figures, and are aligned right.
    pub fn labeled<N: Into<String>>(labels: usize, names: impl IntoIterator<Item = N>) -> Table {
        let aligns = std::iter::repeat_n(Align::Left, labels).chain(std::iter::repeat(Align::Right));
        Table::new(names.into_iter().zip(aligns))
    }

    /// Appends a column that is aligned left, such as a verdict. The table must have no rows yet.
    #[must_use]
    pub fn with_label(mut self, name: &str) -> Table {
        self.columns.push((name.to_owned(), Align::Left));
        self
    }

    /// Appends a row. Missing cells are empty.
    ///
    /// # Panics
    ///
    /// If the row has more cells than the table has columns.
    pub fn row<C: Into<Cell>>(&mut self, cells: impl IntoIterator<Item = C>) -> &mut Table {
        let mut row: Vec<Cell> = cells.into_iter().map(Into::into).collect();
        assert!(row.len() <= self.columns.len(), "a row of {} for {} columns", row.len(), self.columns.len());
        row.resize_with(self.columns.len(), Cell::default);
        self.rows.push(row);
        self
    }

    /// The name and alignment of each column.
    pub fn columns(&self) -> impl Iterator<Item = (&str, Align)> {
        self.columns.iter().map(|(name, align)| (name.as_str(), *align))
    }

    /// The rows, from top to bottom.
    pub fn rows(&self) -> impl Iterator<Item = &[Cell]> {
        self.rows.iter().map(Vec::as_slice)
    }

    /// Whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

/// Renders one line per row, without wrapping. The output is valid Markdown.
impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::ASCII_MARKDOWN).set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(self.columns().map(|(name, _)| name));
        for row in &self.rows {
            table.add_row(row.iter().map(|cell| &*cell.text));
        }
        for (number, (_, align)) in self.columns().enumerate() {
            if let (Align::Right, Some(drawn)) = (align, table.column_mut(number)) {
                drawn.set_cell_alignment(CellAlignment::Right);
            }
        }
        write!(f, "{table}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_to_the_left_and_numbers_to_the_right() {
        let mut table = Table::new([("method", Align::Left), ("p99", Align::Right)]);
        table.row(["fdatasync", "1.2 ms"]).row([Cell::new("a longer name", Tone::Strong), "9 us".into()]);
        table.row(["missing"]);
        let expected = "\
| method        |    p99 |
|---------------|--------|
| fdatasync     | 1.2 ms |
| a longer name |   9 us |
| missing       |        |";
        let drawn = table.to_string();
        let drawn: Vec<&str> = drawn.lines().collect();
        assert_eq!(drawn, expected.lines().collect::<Vec<_>>());
    }
}
