//! The figures of all turns, as Markdown tables. A store with two settings has one column, in which each line has the
//! figures of the setting with the higher rate.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;

use crate::data::Data;
use crate::report::{Figure, Figures};
use crate::rows::Row;
use crate::stores::Kind;

/// A turn with more steal time is repeated.
pub const MAX_STEAL_PERCENT: f64 = 5.0;

/// One line of each table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line {
    pub row: Row,
    pub range_keys: usize,
    pub data: Data,
    pub keys: u64,
}

impl Line {
    pub fn title(&self) -> String {
        self.row.title(self.range_keys)
    }

    pub fn size(&self) -> String {
        let values = if self.data.is_compressible { " of JSON" } else { "" };
        format!("{} of {} + {} B{values}", count(self.keys), self.data.key_bytes, self.data.value_bytes)
    }
}

#[derive(Default)]
pub struct Table {
    /// The figures of each round.
    results: BTreeMap<Line, BTreeMap<Kind, Vec<Figures>>>,
    /// The columns that lack a result in at least one round.
    failures: BTreeMap<Line, BTreeSet<Kind>>,
}

impl Table {
    pub fn add(&mut self, line: Line, kind: Kind, figures: Figures) {
        self.results.entry(line).or_default().entry(kind).or_default().push(figures);
    }

    pub fn add_failure(&mut self, line: Line, kind: Kind) {
        self.failures.entry(line).or_default().insert(kind.column());
    }

    /// Prints the medians: the rates, and then a table for each cost.
    pub fn print(&self) {
        for &figure in Figure::value_variants() {
            self.print_figure(figure);
        }
    }

    /// The lines that have at least one result.
    pub fn lines(&self) -> impl Iterator<Item = &Line> {
        self.results.keys()
    }

    /// One for each column.
    pub fn kinds(&self) -> BTreeSet<Kind> {
        let failed = self.failures.values().flatten();
        self.results.values().flat_map(BTreeMap::keys).chain(failed).map(|kind| kind.column()).collect()
    }

    pub fn median(&self, line: &Line, column: Kind, figure: Figure) -> Option<f64> {
        self.median_of(line, self.fastest(line, column)?, figure)
    }

    fn print_figure(&self, figure: Figure) {
        let kinds = self.kinds();
        let has_figure = |line: &&Line| kinds.iter().any(|&kind| self.median(line, kind, figure).is_some());
        let mut lines: BTreeSet<&Line> = self.lines().filter(has_figure).collect();
        if figure == Figure::Rate {
            lines.extend(self.failures.keys());
        }
        if lines.is_empty() {
            return;
        }
        let has_ratios = figure == Figure::Rate && kinds.iter().any(|kind| !kind.is_graven());
        let compared: Vec<_> = kinds.iter().copied().filter(|kind| has_ratios && kind.is_graven()).collect();
        let mut columns: Vec<_> = kinds.iter().map(|kind| kind.name().to_owned()).collect();
        columns.extend(compared.iter().map(|kind| format!("{} / best other", kind.name())));
        println!("| {} | keys | {} |", figure.unit(), columns.join(" | "));
        println!("|---|---|{}", "---:|".repeat(columns.len()));
        let mut has_mark = false;
        for line in lines {
            let mut cells = Vec::new();
            for &kind in &kinds {
                if self.failures.get(line).is_some_and(|failed| failed.contains(&kind)) {
                    cells.push("failed".to_owned());
                    continue;
                }
                let fastest = self.fastest(line, kind).unwrap_or(kind);
                let mut cell = self.median_of(line, fastest, figure).map(rounded).unwrap_or_default();
                if let Some(tuning) = fastest.tuning().filter(|_| !cell.is_empty()) {
                    cell += &format!(" ({})", tuning.name());
                }
                let is_disturbed =
                    self.values(line, fastest, Figure::Steal).any(|steal| steal > MAX_STEAL_PERCENT);
                if figure == Figure::Rate && is_disturbed {
                    cell += " (!)";
                    has_mark = true;
                }
                cells.push(cell);
            }
            for &kind in &compared {
                cells.push(self.ratio(line, kind).map(|ratio| format!("{ratio:.2}")).unwrap_or_default());
            }
            println!("| {} | {} | {} |", line.title(), line.size(), cells.join(" | "));
        }
        if has_mark {
            println!(
                "\n(!) All attempts had over {MAX_STEAL_PERCENT} % steal time. The one with the least counts."
            );
        }
        println!();
    }

    /// A line with a failure has no ratio, because the store that failed may be the best.
    fn ratio(&self, line: &Line, graven: Kind) -> Option<f64> {
        if self.failures.contains_key(line) {
            return None;
        }
        let others = self.kinds().into_iter().filter(|kind| !kind.is_graven());
        let best = others.filter_map(|kind| self.median(line, kind, Figure::Rate)).reduce(f64::max)?;
        Some(self.median(line, graven, Figure::Rate)? / best)
    }

    /// The setting of a column's store that has the highest rate.
    fn fastest(&self, line: &Line, column: Kind) -> Option<Kind> {
        let kinds = self.results.get(line)?.keys().filter(|kind| kind.column() == column);
        let rates = kinds.filter_map(|&kind| Some((kind, self.median_of(line, kind, Figure::Rate)?)));
        rates.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(kind, _)| kind)
    }

    fn median_of(&self, line: &Line, kind: Kind, figure: Figure) -> Option<f64> {
        let values: Vec<_> = self.values(line, kind, figure).collect();
        (!values.is_empty()).then(|| median(&values))
    }

    fn values(&self, line: &Line, kind: Kind, figure: Figure) -> impl Iterator<Item = f64> {
        let rounds = self.results.get(line).and_then(|stores| stores.get(&kind)).into_iter().flatten();
        rounds.filter_map(move |figures| figures.get(&figure).copied())
    }
}

pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}

/// With about three significant digits.
pub fn rounded(value: f64) -> String {
    let decimals = [1.0, 10.0, 100.0].iter().filter(|&&limit| value < limit).count();
    format!("{value:.decimals$}")
}

/// `5M`, `100k` or `1234`.
pub fn count(number: u64) -> String {
    match number {
        _ if number.is_multiple_of(1_000_000) => format!("{}M", number / 1_000_000),
        _ if number.is_multiple_of(1000) => format!("{}k", number / 1000),
        _ => number.to_string(),
    }
}
