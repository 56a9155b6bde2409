//! The figures of all turns, as Markdown tables.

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
    /// The stores that lack a result in at least one round.
    failures: BTreeMap<Line, BTreeSet<Kind>>,
}

impl Table {
    pub fn add(&mut self, line: Line, kind: Kind, figures: Figures) {
        self.results.entry(line).or_default().entry(kind).or_default().push(figures);
    }

    pub fn add_failure(&mut self, line: Line, kind: Kind) {
        self.failures.entry(line).or_default().insert(kind);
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

    pub fn kinds(&self) -> BTreeSet<Kind> {
        let failed = self.failures.values().flatten();
        self.results.values().flat_map(BTreeMap::keys).chain(failed).copied().collect()
    }

    pub fn median(&self, line: &Line, kind: Kind, figure: Figure) -> Option<f64> {
        let values: Vec<_> = self.values(line, kind, figure).collect();
        (!values.is_empty()).then(|| median(&values))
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
        let has_ratio = figure == Figure::Rate && kinds.len() > 1;
        let mut columns: Vec<_> = kinds.iter().map(|kind| kind.name()).collect();
        columns.extend(has_ratio.then_some("Graven / best other"));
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
                let mut cell = self.median(line, kind, figure).map(rounded).unwrap_or_default();
                let is_disturbed =
                    self.values(line, kind, Figure::Steal).any(|steal| steal > MAX_STEAL_PERCENT);
                if figure == Figure::Rate && is_disturbed {
                    cell += " (!)";
                    has_mark = true;
                }
                cells.push(cell);
            }
            cells.extend(
                has_ratio.then(|| self.ratio(line).map(|ratio| format!("{ratio:.2}")).unwrap_or_default()),
            );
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
    fn ratio(&self, line: &Line) -> Option<f64> {
        if self.failures.contains_key(line) {
            return None;
        }
        let others = self.kinds().into_iter().filter(|&kind| kind != Kind::Graven);
        let best = others.filter_map(|kind| self.median(line, kind, Figure::Rate)).reduce(f64::max)?;
        Some(self.median(line, Kind::Graven, Figure::Rate)? / best)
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
