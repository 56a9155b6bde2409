//! Renders the matrix as tables and as an HTML section.

use bench::measure::report::{self, Figure, MatrixCell, MatrixRow, Section};
use bench::measure::units::{micros, number};

use super::results::{CONFIDENCE, Cell, Extents, Matrix, Measured, Outcome};
use super::{SIZES, WriteMethod};
use crate::terminal::{capitalize, wrapped};

fn head(bytes: usize) -> String {
    bench::measure::units::bytes(bytes as u64)
}

/// One table per extent state, at most 80 columns wide.
pub(crate) fn table(matrix: &Matrix) -> String {
    let mut out = "Durable write methods: the median latency in microseconds, and the margin of\nits confidence interval in \
         percent.\n"
        .to_owned();
    wrapped(&intervals(matrix), 80).iter().for_each(|line| out += &format!("{line}\n"));
    let mut reasons: Vec<&str> = Vec::new();
    for extents in Extents::ALL {
        out += &format!("\n{}\n{:<14}", extents.title(), "");
        SIZES.iter().for_each(|&bytes| out += &format!("{:>11}", head(bytes)));
        out += "\n";
        for way in WriteMethod::ALL {
            out += &format!(
                "{:<14}",
                format!("{}{}", if way.is_log_method() { "+ " } else { "  " }, way.name())
            );
            for bytes in SIZES {
                let text = match matrix.find(extents, way, bytes).map(|cell| &cell.outcome) {
                    Some(Outcome::Measured(found)) => cell_text(found),
                    Some(Outcome::NotPossible(why)) => {
                        let known = reasons.iter().position(|reason| reason == why).unwrap_or_else(|| {
                            reasons.push(why);
                            reasons.len() - 1
                        });
                        format!("[{}]", known + 1)
                    }
                    None => String::new(),
                };
                out += &format!("{text:>11}");
            }
            out += "\n";
        }
    }
    out += "+ methods that the log can use (--method; the server's --wal-sync-method)\n";
    for (index, why) in reasons.iter().enumerate() {
        let text = format!("[{}] not possible: {why}", index + 1);
        wrapped(&text, 80).iter().for_each(|line| out += &format!("{line}\n"));
    }
    let rates: Vec<String> =
        [WriteMethod::DirectDsync, WriteMethod::Ring, WriteMethod::Ring2, WriteMethod::Ring4]
            .into_iter()
            .filter_map(|way| {
                let found = matrix.find(Extents::Written, way, 4096)?.measured()?;
                Some(format!("{} {}", way.name(), number(found.per_second.round())))
            })
            .collect();
    if !rates.is_empty() {
        out += &format!("\nDurable writes of 4 KiB per second, written space:\n  {}\n", rates.join(", "));
    }
    if let Some(picked) = &matrix.picked {
        wrapped(&capitalize(&picked.text), 80).iter().for_each(|line| out += &format!("{line}\n"));
    }
    out
}

/// Formats `87  4%`, or `87    ~` without an interval. Values above 100 ms are in thousands, to fit the column.
fn cell_text(found: &Measured) -> String {
    let median = match found.median_us {
        0.0..100_000.0 => format!("{:.0}", found.median_us),
        _ => format!("{:.0}k", found.median_us / 1e3),
    };
    match has_interval(found) {
        true => format!("{median} {:>3.0}%", (found.spread() * 100.0).min(999.0)),
        false => format!("{median}    ~"),
    }
}

/// With too few visits, even the widest interval is below the confidence level.
fn has_interval(found: &Measured) -> bool {
    found.coverage >= CONFIDENCE
}

/// Describes the confidence levels. They vary because large writes and slow disks get fewer rounds.
fn intervals(matrix: &Matrix) -> String {
    let measured = || matrix.cells.iter().filter_map(Cell::measured);
    let confident = measured().filter(|found| has_interval(found)).map(|found| found.coverage);
    let (min, max) = (confident.clone().fold(1.0, f64::min), confident.clone().fold(0.0, f64::max));
    let of = format!("{} rounds", matrix.rounds);
    // Round down, so that 95.9 % shows as 95.
    let percent = |share: f64| (share * 100.0).floor();
    let range = match percent(min) == percent(max) {
        true => format!("{:.0} %", percent(min)),
        false => format!("{:.0} to {:.0} %", percent(min), percent(max)),
    };
    match (confident.count(), measured().all(has_interval)) {
        (0, _) => format!("There are no confidence intervals (~): {of} gave too few samples."),
        (_, true) => {
            format!("The intervals come from the medians of {of}, and have a confidence level of {range}.")
        }
        (_, false) => {
            format!(
                "The intervals come from the medians of {of}, and have a confidence level of {range}. Cells with too \
                 few samples have none (~)."
            )
        }
    }
}

pub(crate) fn section(matrix: &Matrix) -> Section {
    let title = match &matrix.picked {
        Some(picked) => capitalize(&picked.text),
        None => "Durable write methods".to_owned(),
    };
    let mut section = Section::new("matrix", title).with(
        "Each cell is one method and one write size. Each round measures all cells in a new order, so other work on \
         the machine affects them equally. A result is the median of the rounds' medians.",
    );
    let best = |extents, bytes| {
        let found = WriteMethod::ALL.iter().filter(|way| way.depth() == 1);
        let found =
            found.filter_map(|&way| Some((way, matrix.find(extents, way, bytes)?.measured()?.median_us)));
        found.min_by(|one, other| one.1.total_cmp(&other.1))
    };
    let mut rows = Vec::new();
    for extents in Extents::ALL {
        for way in WriteMethod::ALL {
            let cell = |bytes| {
                let found: &Cell = matrix.find(extents, way, bytes)?;
                let measured = found.measured()?;
                let note = match has_interval(measured) {
                    true => format!("{} to {}", micros(measured.low_us), micros(measured.high_us)),
                    false => "~".to_owned(),
                };
                let winner = way.depth() == 1
                    && best(extents, bytes).is_some_and(|(_, median_us)| median_us == measured.median_us);
                Some(MatrixCell { value: measured.median_us, note, winner })
            };
            let cells = SIZES.map(cell).into();
            rows.push(MatrixRow { name: way.name().to_owned(), group: extents.title().to_owned(), cells });
        }
    }
    let picture = report::Matrix {
        corner: "method".to_owned(),
        columns: SIZES.map(head).into(),
        rows,
        unit: "us".to_owned(),
    };
    let title = match best(Extents::Written, 4096) {
        Some((way, median_us)) => {
            format!("The fastest method for 4 KiB is {}, with {}", way.name(), micros(median_us))
        }
        None => "Median of one durable write".to_owned(),
    };
    let figure = Figure::new(title, picture).caption(format!(
        "Median of one durable write. {} With two or four writes at a time, both latency and throughput are higher.",
        intervals(matrix)
    ));
    section = section.with(figure);
    for way in WriteMethod::ALL {
        let why: Vec<_> = matrix.cells.iter().filter(|cell| cell.way == way).filter_map(reason).collect();
        if let Some((first, cell)) = why.first() {
            let of = if why.len() == 1 { head(cell.bytes) } else { format!("{} cells", why.len()) };
            section = section.with(format!("{}: {of} not possible: {first}.", way.name()).as_str());
        }
    }
    let methods: Vec<_> =
        WriteMethod::ALL.iter().map(|way| report::Fact::new(way.name(), about(*way))).collect();
    section.with(methods)
}

fn about(way: WriteMethod) -> String {
    let log = if way.is_log_method() { "the log can use it" } else { "the log cannot use it" };
    format!("{}; {log}", way.about())
}

fn reason(cell: &Cell) -> Option<(&str, &Cell)> {
    match &cell.outcome {
        Outcome::NotPossible(why) => Some((why, cell)),
        Outcome::Measured(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::results::estimate;
    use super::*;

    /// A matrix with one method and the given number of visits per size.
    fn matrix(visits: [usize; 6]) -> Matrix {
        let cell = |(bytes, visits): (usize, usize)| {
            let values: Vec<f64> = (0..visits).map(|visit| 100.0 + visit as f64).collect();
            let found = estimate(&values).unwrap();
            Cell {
                extents: Extents::Written,
                way: WriteMethod::Fdatasync,
                bytes,
                outcome: Outcome::Measured(Measured {
                    median_us: found.median,
                    low_us: found.low,
                    high_us: found.high,
                    coverage: found.coverage,
                    p99_us: 200.0,
                    per_second: 1e4,
                    writes: 12,
                    visits,
                }),
            }
        };
        let cells = SIZES.into_iter().zip(visits).map(cell).collect();
        Matrix { rounds: visits[0], cells, ..Matrix::default() }
    }

    #[test]
    fn shows_only_confident_intervals_and_their_level() {
        let text = table(&matrix([10, 10, 10, 10, 3, 3]));
        let flat = |text: &str| text.replace('\n', " ");
        assert!(flat(&text).contains("a confidence level of 97 %. Cells with too few samples"), "{text}");
        let row = text.lines().find(|line| line.starts_with("+ fdatasync")).unwrap();
        assert_eq!((row.matches('%').count(), row.matches('~').count()), (4, 2), "{row}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        // The table marks the methods that the log can use.
        let logs: Vec<&str> =
            text.lines().filter_map(|line| line.strip_prefix("+ ")?.split(' ').next()).collect();
        assert_eq!(logs[..4], ["fdatasync", "dsync", "direct-dsync", "ring"], "{text}");
        let text = table(&matrix([20, 20, 20, 20, 7, 7]));
        assert!(flat(&text).contains("level of 95 to 98 %.") && !text.contains('~'), "{text}");
        // Five rounds on a slow disk are too few for a 95 % interval.
        let slow = matrix([5, 5, 5, 5, 1, 1]);
        let text = table(&slow);
        assert!(
            flat(&text).contains("no confidence intervals (~)") && !flat(&text).contains("confidence level"),
            "{text}"
        );
        assert!(!format!("{:?}", section(&slow)).contains("95 %"));
    }
}
