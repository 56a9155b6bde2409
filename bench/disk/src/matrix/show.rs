//! Renders the matrix as tables and as an HTML section.

use bench::measure::report::{self, Figure, MatrixCell, MatrixRow, Section};
use bench::measure::units::{micros, number};

use super::results::{CONFIDENCE, Cell, Extents, Matrix, Measured, Outcome};
use super::{SIZES, WriteMethod};
use crate::terminal::{capitalize, paragraph};

fn head(bytes: usize) -> String {
    bench::measure::units::bytes(bytes as u64)
}

/// One table per extent state, at most 80 columns wide.
pub(crate) fn table(matrix: &Matrix) -> String {
    let mut out = "Durable write methods: the median latency in microseconds, and the margin of\nits confidence interval in \
         percent.\n"
        .to_owned();
    out += &paragraph(&intervals(matrix));
    let mut reasons: Vec<&str> = Vec::new();
    for extents in Extents::ALL {
        out += &format!("\n{}\n{:<14}", extents.title(), "");
        SIZES.iter().for_each(|&bytes| out += &format!("{:>11}", head(bytes)));
        out += "\n";
        for way in WriteMethod::ALL {
            out += &format!("{} {:<12}", if way.log_method().is_some() { '+' } else { ' ' }, way.name());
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
        out += &paragraph(&format!("[{}] not possible: {why}", index + 1));
    }
    let rate = |way: WriteMethod| {
        let found = matrix.measured(Extents::Written, way, 4096)?;
        Some(format!("{} {}", way.name(), number(found.per_second.round())))
    };
    let ways = [WriteMethod::DirectDsync, WriteMethod::Ring, WriteMethod::Ring2, WriteMethod::Ring4];
    let rates = Vec::from_iter(ways.into_iter().filter_map(rate));
    if !rates.is_empty() {
        out += &format!("\nDurable writes of 4 KiB per second, written space:\n  {}\n", rates.join(", "));
    }
    out.extend(matrix.picked.iter().map(|picked| paragraph(&capitalize(&picked.text))));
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
    if confident.count() == 0 {
        return format!("There are no confidence intervals (~): {of} gave too few samples.");
    }
    let lacking =
        if measured().all(has_interval) { "" } else { " Cells with too few samples have none (~)." };
    format!("The intervals come from the medians of {of}, and have a confidence level of {range}.{lacking}")
}

pub(crate) fn section(matrix: &Matrix) -> Section {
    let title = match &matrix.picked {
        Some(picked) => capitalize(&picked.text),
        None => "Durable write methods".to_owned(),
    };
    let section = Section::new("matrix", title).with(
        "Each cell is one method and one write size. Each round measures all cells in a new order, so other work on \
         the machine affects them equally. A result is the median of the rounds' medians.",
    );
    let best = |extents, bytes| {
        let found = WriteMethod::ALL.iter().filter(|way| way.depth() == 1);
        let found = found.filter_map(|&way| Some((way, matrix.measured(extents, way, bytes)?.median_us)));
        found.min_by(|one, other| one.1.total_cmp(&other.1))
    };
    let mut rows = Vec::new();
    for extents in Extents::ALL {
        for way in WriteMethod::ALL {
            let cell = |bytes| {
                let measured = matrix.measured(extents, way, bytes)?;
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
    let picture =
        report::Matrix { corner: "method".into(), columns: SIZES.map(head).into(), rows, unit: "us".into() };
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
    let unsupported = WriteMethod::ALL.into_iter().filter_map(|way| unsupported(matrix, way));
    section.with(figure).with_all(unsupported).with(Vec::from(WriteMethod::ALL.map(about)))
}

fn about(way: WriteMethod) -> report::Fact {
    let (name, calls) = way.name_and_calls();
    let log = if way.log_method().is_some() { "the log can use it" } else { "the log cannot use it" };
    report::Fact::new(name, format!("{calls}; {log}"))
}

/// A sentence on the cells of a method that were not possible.
fn unsupported(matrix: &Matrix, way: WriteMethod) -> Option<String> {
    let cells =
        Vec::from_iter(matrix.cells.iter().filter(|cell| cell.way == way && cell.measured().is_none()));
    let Cell { bytes, outcome: Outcome::NotPossible(why), .. } = cells.first()? else { return None };
    let of = if cells.len() == 1 { head(*bytes) } else { format!("{} cells", cells.len()) };
    Some(format!("{}: {of} not possible: {why}.", way.name()))
}

#[cfg(test)]
mod tests {
    use wal::{Method, Probe};

    use super::*;
    use crate::matrix::results::{PROBED_BYTES, ProbePick, estimate};

    fn matrix(medians: [(WriteMethod, f64); 4]) -> Matrix {
        let cell = |(way, median_us): (WriteMethod, f64)| Cell {
            extents: Extents::Written,
            way,
            bytes: PROBED_BYTES,
            outcome: Outcome::Measured(Measured {
                median_us,
                low_us: median_us * 0.98,
                high_us: median_us * 1.02,
                coverage: 0.95,
                p99_us: median_us * 3.0,
                per_second: 1e6 / median_us,
                writes: 100,
                visits: 10,
            }),
        };
        Matrix { cells: medians.map(cell).to_vec(), ..Matrix::default() }
    }

    #[test]
    fn the_probe_and_the_matrix_are_compared() {
        let probe = |picked| Probe { rows: Vec::new(), picked };
        let table = |direct, dsync, fdatasync, ring| {
            matrix([
                (WriteMethod::DirectDsync, direct),
                (WriteMethod::Dsync, dsync),
                (WriteMethod::Fdatasync, fdatasync),
                (WriteMethod::Ring, ring),
            ])
        };
        let picked = ProbePick::of(&probe(Method::DirectDsync), &table(80.0, 90.0, 100.0, 85.0));
        assert!(picked.agrees && picked.fastest == Some(WriteMethod::DirectDsync), "{picked:?}");
        let picked = ProbePick::of(&probe(Method::DirectDsync), &table(88.0, 90.0, 100.0, 81.0));
        assert!(picked.agrees && picked.fastest == Some(WriteMethod::Ring), "{picked:?}");
        let distinct = ProbePick::of(&probe(Method::DirectDsync), &table(80.0, 90.0, 100.0, 85.0));
        assert!(distinct.text.ends_with("the fastest of its methods in the matrix"), "{distinct:?}");
        let similar = ProbePick::of(&probe(Method::DirectDsync), &table(80.0, 90.0, 100.0, 82.0));
        assert!(similar.text.ends_with("but not significantly faster than ring"), "{similar:?}");
        // The matrix contradicts the probe.
        let picked = ProbePick::of(&probe(Method::DirectDsync), &table(160.0, 90.0, 100.0, 150.0));
        assert!(!picked.agrees && picked.text.contains("dsync is 77.8 % faster"), "{picked:?}");
        assert!(picked.text.contains("--wal-sync-method dsync;"), "{picked:?}");
        assert_eq!(
            picked.method(),
            Some(Method::Dsync),
            "the rest of the run is measured with the faster one"
        );
        let undecided = ProbePick::of(&probe(Method::Auto), &table(80.0, 90.0, 100.0, 85.0));
        assert_eq!(undecided.method(), Some(Method::DirectDsync));
        assert_eq!(ProbePick::of(&probe(Method::Auto), &Matrix::default()).method(), None);
        assert_eq!(ProbePick::of(&probe(Method::Dsync), &Matrix::default()).method(), Some(Method::Dsync));
        assert!(!ProbePick::of(&probe(Method::Auto), &table(1.0, 1.0, 1.0, 1.0)).agrees);
        assert!(!ProbePick::of(&probe(Method::Dsync), &Matrix::default()).agrees);
    }

    /// A matrix with one method and the given number of visits per size.
    fn with_visits(visits: [usize; 6]) -> Matrix {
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
        let text = table(&with_visits([10, 10, 10, 10, 3, 3]));
        let flat = |text: &str| text.replace('\n', " ");
        assert!(flat(&text).contains("a confidence level of 97 %. Cells with too few samples"), "{text}");
        let row = text.lines().find(|line| line.starts_with("+ fdatasync")).unwrap();
        assert_eq!((row.matches('%').count(), row.matches('~').count()), (4, 2), "{row}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        // The table marks the methods that the log can use.
        let logs: Vec<&str> =
            text.lines().filter_map(|line| line.strip_prefix("+ ")?.split(' ').next()).collect();
        assert_eq!(logs[..4], ["fdatasync", "dsync", "direct-dsync", "ring"], "{text}");
        let text = table(&with_visits([20, 20, 20, 20, 7, 7]));
        assert!(flat(&text).contains("level of 95 to 98 %.") && !text.contains('~'), "{text}");
        // Five rounds on a slow disk are too few for a 95 % interval.
        let slow = with_visits([5, 5, 5, 5, 1, 1]);
        let text = table(&slow);
        assert!(
            flat(&text).contains("no confidence intervals (~)") && !flat(&text).contains("confidence level"),
            "{text}"
        );
        assert!(!format!("{:?}", section(&slow)).contains("95 %"));
    }
}
