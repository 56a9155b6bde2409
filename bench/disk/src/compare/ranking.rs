//! The table of a comparison: a column for each report, rows of figures with their errors, and which is the best.

use bench::measure::report::{Fact, Page};
use bench::measure::units::{micros, rounded};
use bench::measure::{Cell, Latencies, Setup, Table, Tone, printable};

/// Repeated runs on one disk differ by less than this factor, beyond the error of their samples.
const NOISE: f64 = 1.1;

/// A kind of report that can be compared.
pub(super) trait Compared: Sized {
    fn setup(&self) -> Option<&Setup>;
    fn drive_name(&self) -> String;
    /// What was measured, when and how.
    fn facts(&self) -> Vec<Fact>;
    /// Why the report is not ranked.
    fn unreliability(&self) -> Option<&'static str>;
    /// The share of the time without a CPU, if it is too large.
    fn starved_share(&self) -> Option<f64> {
        None
    }
    fn tables(columns: &[Column<Self>]) -> Vec<Table>;
    /// The sentences below the tables.
    fn remarks(columns: &[Column<Self>]) -> Vec<String>;
    /// Without the parts that all comparisons have.
    fn page(columns: &[Column<Self>]) -> Page;
}

/// A report and its heading.
pub(super) struct Column<R> {
    pub(super) name: String,
    pub(super) report: R,
}

impl<R: Compared> Column<R> {
    /// The heading, with the drive if the report names it.
    pub(super) fn title(&self) -> String {
        let Column { name, report } = self;
        if report.setup().is_some() { format!("{name}: {}", report.drive_name()) } else { name.clone() }
    }

    pub(super) fn unranked(&self) -> Option<String> {
        Some(format!("{} {}, so it is not ranked.", self.name, self.report.unreliability()?))
    }
}

/// One metric for all disks.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) values: Vec<Value>,
    /// `None` if the figures were measured in different ways.
    pub(super) better: Option<Better>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    None,
    /// Not ranked.
    Text(String, Tone),
    /// With the lowest and the highest value that the samples allow.
    Figure(String, [f64; 2]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Better {
    Higher,
    Lower,
}

impl Row {
    pub(super) fn ranked_if(self, is_comparable: bool) -> Row {
        Row { better: self.better.filter(|_| is_comparable), ..self }
    }

    pub(super) fn is_measured(&self) -> bool {
        self.values.iter().any(|value| *value != Value::None)
    }

    /// Whether the disk `one` beats the disk `other` by more than the noise.
    pub(super) fn is_ahead(&self, one: usize, other: usize) -> bool {
        match (self.better, &self.values[one], &self.values[other]) {
            (Some(Better::Higher), Value::Figure(_, high), Value::Figure(_, low))
            | (Some(Better::Lower), Value::Figure(_, low), Value::Figure(_, high)) => {
                low[1] * NOISE < high[0]
            }
            _ => false,
        }
    }

    pub(super) fn best(&self) -> Option<usize> {
        let ranked = || (0..self.values.len()).filter(|at| matches!(self.values[*at], Value::Figure(..)));
        let wins = |one: &usize| ranked().all(|other| other == *one || self.is_ahead(*one, other));
        ranked().find(wins).filter(|_| ranked().count() > 1)
    }
}

impl Value {
    pub(super) fn plain(text: impl Into<String>) -> Value {
        Value::Text(text.into(), Tone::Plain)
    }

    /// `error` is a share of `figure`.
    pub(super) fn around(figure: f64, error: f64) -> Value {
        Value::Figure(rounded(figure), [figure / (1.0 + error), figure * (1.0 + error)])
    }

    /// The range is two standard deviations of the percentile's rank. Records that share a sync are not independent, so
    /// `samples` can be below the count.
    pub(super) fn percentile(latencies: &Latencies, share: f64, samples: u64) -> Value {
        if latencies.count() == 0 {
            return Value::None;
        }
        let error = 2.0 * (share * (1.0 - share) / samples.max(1) as f64).sqrt();
        let high = if share + error < 1.0 { latencies.micros(share + error) } else { f64::INFINITY };
        Value::Figure(micros(latencies.micros(share)), [latencies.micros((share - error).max(0.0)), high])
    }
}

pub(super) fn row<R: Compared>(
    columns: &[Column<R>],
    name: &str,
    better: Better,
    value: impl Fn(&R) -> Option<Value>,
) -> Row {
    let values = columns.iter().map(|Column { report, .. }| match value(report) {
        Some(Value::Figure(text, _)) if report.unreliability().is_some() => Value::plain(text),
        Some(Value::Figure(text, [low, high])) if report.starved_share().is_some() => {
            Value::Figure(text, if better == Better::Higher { [low, f64::INFINITY] } else { [0.0, high] })
        }
        value => value.unwrap_or(Value::None),
    });
    Row { name: name.to_owned(), values: values.collect(), better: Some(better) }
}

/// A row that is not ranked.
pub(super) fn text_row<R: Compared>(
    columns: &[Column<R>],
    name: &str,
    text: impl Fn(&R) -> Option<String>,
) -> Row {
    row(columns, name, Better::Higher, |report| text(report).map(Value::plain))
}

/// Lists the setting of each report that has one, unless all are the same.
pub(super) fn difference<R>(columns: &[Column<R>], setting: impl Fn(&R) -> Option<String>) -> Option<String> {
    let settings = Vec::from_iter(columns.iter().filter_map(|one| Some((&one.name, setting(&one.report)?))));
    let listed = Vec::from_iter(settings.iter().map(|(name, value)| format!("{name}: {value}")));
    settings.windows(2).any(|pair| pair[0].1 != pair[1].1).then(|| listed.join("; "))
}

pub(super) fn file_system(report: &impl Compared) -> Option<String> {
    report.facts().into_iter().find(|fact| fact.name == "file system").map(|fact| fact.value)
}

pub(super) fn file_system_difference<R: Compared>(columns: &[Column<R>]) -> Option<String> {
    let names = difference(columns, file_system)?;
    Some(format!("The file systems differ, and the figures include their work ({names})."))
}

/// With a star at the best figure of each row.
pub(super) fn table<R>(columns: &[Column<R>], rows: impl IntoIterator<Item = Row>) -> Table {
    let mut table =
        Table::labeled(1, [""].into_iter().chain(columns.iter().map(|column| column.name.as_str())));
    for row in rows {
        let best = row.best();
        let cells = row.values.iter().enumerate().map(|(number, value)| cell(value, best == Some(number)));
        table.row([Cell::from(row.name.clone())].into_iter().chain(cells));
    }
    table
}

fn cell(value: &Value, best: bool) -> Cell {
    match value {
        Value::None => Cell::new("not measured", Tone::Faint),
        Value::Text(text, tone) => Cell::new(printable(text), *tone),
        Value::Figure(text, _) if best => Cell::new(format!("{text} *"), Tone::Strong),
        Value::Figure(text, _) => text.clone().into(),
    }
}

/// Two standard errors of the mean, as a share of it. Infinite for fewer than two values.
pub(super) fn error_of_mean(values: &[f64]) -> f64 {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
    Some(2.0 * (variance / count).sqrt() / mean).filter(|error| error.is_finite()).unwrap_or(f64::INFINITY)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn best(better: Better, values: impl IntoIterator<Item = Value>) -> Option<usize> {
        Row { name: String::new(), values: Vec::from_iter(values), better: Some(better) }.best()
    }

    #[test]
    fn the_best_must_lead_by_more_than_noise() {
        let exact = |figure| Value::around(figure, 0.0);
        assert_eq!(best(Better::Higher, [100.0, 130.0, 90.0].map(exact)), Some(1));
        assert_eq!(best(Better::Lower, [100.0, 130.0, 80.0].map(exact)), Some(2));
        assert_eq!(best(Better::Higher, [100.0, 105.0].map(exact)), None);
        assert_eq!(best(Better::Lower, [exact(100.0), Value::None]), None);
        let uneven = Value::around(130.0, error_of_mean(&[90.0, 130.0, 170.0]));
        assert_eq!(best(Better::Higher, [exact(100.0), uneven]), None);
    }

    #[test]
    fn a_few_slow_samples_do_not_decide_a_percentile() {
        let p99 = |fast, slow| {
            let mut latencies = Latencies::new();
            latencies.record_many(Duration::from_millis(1), fast);
            latencies.record_many(Duration::from_millis(9), slow);
            Value::percentile(&latencies, 0.99, fast + slow)
        };
        assert_eq!(best(Better::Lower, [p99(500, 3), p99(500, 7)]), None);
        assert_eq!(best(Better::Lower, [p99(50_000, 300), p99(50_000, 700)]), Some(0));
    }
}
