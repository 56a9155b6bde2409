//! The figures of all turns, as Markdown tables. A store with two settings has one column, in which each line has the
//! figures of the setting with the higher rate.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::Args;
use crate::rows::Row;
use crate::stores::Kind;

/// A turn with more steal time is repeated.
pub const MAX_STEAL_PERCENT: f64 = 5.0;

/// Each figure has a table, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Figure {
    Rate,
    /// Only for `Row::Updates`.
    WorstShare,
    /// Only for large values.
    Throughput,
    Time,
    FlushTime,
    DeferredTime,
    /// Of the deletions before a compaction.
    EarlierDeferredTime,
    Cpu,
    Written,
    WrittenPerByte,
    Read,
    ReadPerByte,
    ReadPerLookup,
    Anonymous,
    Resident,
    LongestCommit,
    SizeBefore,
    SizePeak,
    SizeAfter,
    Steal,
}

impl Figure {
    pub fn unit(self) -> &'static str {
        match self {
            Figure::Rate => "thousand keys a second",
            Figure::WorstShare => "of the steady rate in the worst 10 s",
            Figure::Throughput => "MiB of values a second",
            Figure::Time => "seconds",
            Figure::FlushTime => "seconds to flush or close",
            Figure::DeferredTime => "seconds of deferred work",
            Figure::EarlierDeferredTime => "seconds deferred by the deletions",
            Figure::Cpu => "us of CPU a key",
            Figure::Written => "bytes written a key",
            Figure::WrittenPerByte => "bytes written a byte of a value",
            Figure::Read => "bytes read a key",
            Figure::ReadPerByte => "bytes read a byte of a value",
            Figure::ReadPerLookup => "KB read a get or range",
            Figure::Anonymous => "MiB anonymous at the peak",
            Figure::Resident => "MiB with mapped files",
            Figure::LongestCommit => "ms for the longest commit",
            Figure::SizeBefore => "MiB on disk before",
            Figure::SizePeak => "MiB on disk at the peak",
            Figure::SizeAfter => "MiB on disk after",
            Figure::Steal => "% steal time",
        }
    }
}

pub type Figures = BTreeMap<Figure, f64>;

#[derive(Default)]
pub struct Table {
    /// The figures of each round.
    pub results: BTreeMap<(Row, Kind), Vec<Figures>>,
    /// The cells that lack a result in at least one round, by their row and column.
    pub failures: BTreeSet<(Row, Kind)>,
}

impl Table {
    /// Prints the medians: the rates, and then a table for each cost.
    pub fn print(&self, args: &Args) {
        let cells = self.results.keys().chain(&self.failures);
        let columns = BTreeSet::from_iter(cells.map(|(_, kind)| kind.column()));
        Figure::value_variants().iter().for_each(|figure| self.print_figure(args, &columns, *figure));
    }

    fn print_figure(&self, args: &Args, columns: &BTreeSet<Kind>, figure: Figure) {
        let has_figure = |(row, kind): &&(Row, Kind)| self.best(*row, kind.column(), figure).is_some();
        let failed = self.failures.iter().filter(|_| figure == Figure::Rate);
        let rows =
            BTreeSet::from_iter(self.results.keys().filter(has_figure).chain(failed).map(|(row, _)| *row));
        if rows.is_empty() {
            return;
        }
        let (gravens, others): (Vec<Kind>, Vec<Kind>) = columns.iter().partition(|kind| kind.is_graven());
        let compared = if figure == Figure::Rate && !others.is_empty() { &gravens[..] } else { &[] };
        let mut titles = Vec::from_iter(columns.iter().map(|kind| kind.name().to_owned()));
        titles.extend(compared.iter().map(|kind| format!("{} / best other", kind.name())));
        println!("| {} | keys | {} |", figure.unit(), titles.join(" | "));
        println!("|---|---|{}", "---:|".repeat(titles.len()));
        let mut has_mark = false;
        for row in rows {
            let mut cells = Vec::from_iter(columns.iter().map(|column| self.cell(row, *column, figure)));
            has_mark |= cells.iter().any(|cell| cell.ends_with("(!)"));
            let ratios = compared.iter().map(|graven| self.ratio(row, *graven, &others));
            cells.extend(ratios.map(|ratio| ratio.map(|ratio| format!("{ratio:.2}")).unwrap_or_default()));
            println!("| {} | {} | {} |", row.title(args.range_keys), size(args, row), cells.join(" | "));
        }
        if has_mark {
            println!(
                "\n(!) All attempts had over {MAX_STEAL_PERCENT} % steal time. The one with the least counts."
            );
        }
        println!();
    }

    fn cell(&self, row: Row, column: Kind, figure: Figure) -> String {
        if self.failures.contains(&(row, column)) {
            return "failed".to_owned();
        }
        let Some((kind, value)) = self.best(row, column, figure) else { return String::new() };
        let tuning = match kind {
            Kind::Fjall | Kind::Rocksdb => " (tuned)",
            Kind::FjallDefault | Kind::RocksdbDefault => " (default)",
            _ => "",
        };
        let is_disturbed =
            self.results[&(row, kind)].iter().any(|round| round[&Figure::Steal] > MAX_STEAL_PERCENT);
        let mark = if figure == Figure::Rate && is_disturbed { " (!)" } else { "" };
        format!("{}{tuning}{mark}", rounded(value))
    }

    /// A line with a failure has no ratio, because the store that failed may be the best.
    fn ratio(&self, row: Row, graven: Kind, others: &[Kind]) -> Option<f64> {
        if self.failures.iter().any(|(failed, _)| *failed == row) {
            return None;
        }
        let rate = |column: &Kind| Some(self.best(row, *column, Figure::Rate)?.1);
        Some(rate(&graven)? / others.iter().filter_map(rate).reduce(f64::max)?)
    }

    /// The setting of a column's store that has the highest rate, and the median of its `figure`.
    fn best(&self, row: Row, column: Kind, figure: Figure) -> Option<(Kind, f64)> {
        let median = |kind, figure| {
            median(self.results.get(&(row, kind))?.iter().filter_map(|round| round.get(&figure).copied()))
        };
        let kinds = Kind::value_variants().iter().filter(|kind| kind.column() == column);
        let rates = kinds.filter_map(|&kind| Some((kind, median(kind, Figure::Rate)?)));
        let (fastest, _) = rates.max_by(|a, b| a.1.total_cmp(&b.1))?;
        Some((fastest, median(fastest, figure)?))
    }
}

/// The number and the size of a row's pairs: `5M of 24 + 150 B`.
pub fn size(args: &Args, row: Row) -> String {
    let data = args.data(row.dataset());
    let keys = match args.keys(row.dataset()) {
        keys if keys.is_multiple_of(1_000_000) => format!("{}M", keys / 1_000_000),
        keys if keys.is_multiple_of(1000) => format!("{}k", keys / 1000),
        keys => keys.to_string(),
    };
    let values = if data.is_compressible { " of JSON" } else { "" };
    format!("{keys} of {} + {} B{values}", data.key_bytes, data.value_bytes)
}

pub fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(f64::total_cmp);
    Some(sorted.get(sorted.len() / 2)?.midpoint(sorted[(sorted.len() - 1) / 2]))
}

/// With about three significant digits.
pub fn rounded(value: f64) -> String {
    let decimals = [1.0, 10.0, 100.0].iter().filter(|&&limit| value < limit).count();
    format!("{value:.decimals$}")
}
