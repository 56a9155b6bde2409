//! The results of the `matrix` phase, as the report stores and shows them.

use bench::measure::report::{self, Figure, MatrixCell, MatrixRow, Section};
use bench::measure::units::{micros, number, percent};
use serde::{Deserialize, Serialize};
use wal::{Method, Probe};

use super::{SIZES, WriteMethod};
use crate::terminal::{capitalize, paragraph};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Matrix {
    pub(crate) seed: u64,
    pub(crate) rounds: usize,
    pub(crate) cells: Vec<Cell>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) picked: Option<ProbePick>,
}

/// The allocation state of the space that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Extents {
    /// Written before, so a write changes no metadata. Graven's log segments are like this.
    Written,
    /// Allocated with `fallocate` but not written, like etcd's log segments. Each first write changes metadata.
    Unwritten,
    /// A hole, so each write allocates.
    Sparse,
}

impl Extents {
    pub(crate) const ALL: [Extents; 3] = [Extents::Written, Extents::Unwritten, Extents::Sparse];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Extents::Written => "space written before (Graven's log)",
            Extents::Unwritten => "space allocated, not written (etcd's log)",
            Extents::Sparse => "holes (a growing file)",
        }
    }
}

/// One combination of extent state, method and write size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cell {
    pub(crate) extents: Extents,
    pub(crate) way: WriteMethod,
    pub(crate) bytes: usize,
    #[serde(flatten)]
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Measured(Measured),
    /// Why the combination is unsupported here.
    NotPossible(String),
}

/// The figures of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measured {
    /// The median of the per-visit medians.
    pub(crate) median_us: f64,
    /// The confidence interval of that median.
    pub(crate) low_us: f64,
    pub(crate) high_us: f64,
    /// The confidence level of the interval.
    pub(crate) coverage: f64,
    pub(crate) p99_us: f64,
    /// Durable writes per second, as the median over the visits.
    pub(crate) per_second: f64,
    pub(crate) writes: u64,
    pub(crate) visits: usize,
}

impl Measured {
    /// The larger distance from the median to an end of the interval, relative to the median.
    pub(crate) fn spread(&self) -> f64 {
        (self.high_us - self.median_us).max(self.median_us - self.low_us) / self.median_us
    }
}

impl Cell {
    pub(crate) fn measured(&self) -> Option<&Measured> {
        match &self.outcome {
            Outcome::Measured(measured) => Some(measured),
            Outcome::NotPossible(_) => None,
        }
    }
}

impl Matrix {
    pub(crate) fn find(&self, extents: Extents, way: WriteMethod, bytes: usize) -> Option<&Cell> {
        self.cells.iter().find(|cell| cell.extents == extents && cell.way == way && cell.bytes == bytes)
    }

    pub(super) fn measured(&self, extents: Extents, way: WriteMethod, bytes: usize) -> Option<&Measured> {
        self.find(extents, way, bytes)?.measured()
    }
}

/// Compares the sync method that the log's startup probe picks with the matrix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProbePick {
    /// The pick of the probe, or `None` if it was undecided.
    pub(crate) way: Option<WriteMethod>,
    /// The fastest of the log's methods in the matrix, for 4 KiB in written space.
    pub(crate) fastest: Option<WriteMethod>,
    /// Whether the pick is the fastest method or not clearly slower.
    pub(crate) agrees: bool,
    pub(crate) text: String,
}

const PROBED_BYTES: usize = 4096;
/// The probe's own margin, within which its order of preference decides.
const MARGIN: f64 = 0.10;

impl ProbePick {
    /// The method for the rest of the run: the probe's pick, unless the matrix found a clearly faster one.
    pub(crate) fn method(&self) -> Option<Method> {
        let way = if self.agrees { self.way } else { self.fastest.or(self.way) };
        way?.log_method()
    }

    pub(crate) fn of(probe: &Probe, matrix: &Matrix) -> ProbePick {
        let way = WriteMethod::ALL.into_iter().find(|way| way.log_method() == Some(probe.picked));
        let cell = |way| matrix.measured(Extents::Written, way, PROBED_BYTES);
        let mut measured =
            Vec::from_iter(WriteMethod::OF_LOG.iter().filter_map(|&(way, _)| Some((way, *cell(way)?))));
        measured.sort_by(|a, b| a.1.median_us.total_cmp(&b.1.median_us));
        let fastest = measured.first().copied();
        // The runner-up, if its interval overlaps that of the winner.
        let equal = measured
            .get(1)
            .filter(|(_, second)| fastest.is_some_and(|(_, first)| second.low_us <= first.high_us));
        let (agrees, text) = match (way.map(|way| (way, way.name(), cell(way))), fastest) {
            (None, _) => (false, "the log's probe could not decide".to_owned()),
            (Some((_, name, _)), None) => {
                (false, format!("the log would use {name}; the matrix has no results"))
            }
            (Some((_, name, None)), _) => {
                (false, format!("the log would use {name}, which the matrix could not measure"))
            }
            (Some((way, name, Some(own))), Some((best, figures))) => {
                let slower = own.median_us / figures.median_us - 1.0;
                // Overlapping intervals mean that the difference is not significant.
                let agrees = slower <= MARGIN || own.low_us <= figures.high_us;
                let lead = format!("in the matrix {} is {} faster", best.name(), percent(slower));
                let rest = if way == best {
                    let equal = equal
                        .map(|(other, _)| format!(", but not significantly faster than {}", other.name()));
                    format!(", the fastest of its methods in the matrix{}", equal.unwrap_or_default())
                } else if agrees && slower > MARGIN {
                    format!("; {lead}, but the difference is not significant")
                } else if agrees {
                    format!("; {lead}, which is within the margin")
                } else {
                    format!(
                        ", but {lead}: start the server with --wal-sync-method {}; the rest of this run uses that \
                         method unless --method is set",
                        best.name()
                    )
                };
                (agrees, format!("the log would use {name}{rest}"))
            }
        };
        ProbePick { way, fastest: fastest.map(|(way, _)| way), agrees, text }
    }
}

pub(super) const CONFIDENCE: f64 = 0.95;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Estimate {
    pub(super) median: f64,
    pub(super) low: f64,
    pub(super) high: f64,
    /// The actual confidence level: at least 0.95 with six or more values.
    pub(super) coverage: f64,
}

/// The median of independent values, with a confidence interval from order statistics. For any distribution, the number
/// of values below the true median is binomial with p = 0.5. Returns `None` if there are no values.
pub(super) fn estimate(values: &[f64]) -> Option<Estimate> {
    let (median, count, mut sorted) = (bench::measure::median(values)?, values.len(), values.to_vec());
    sorted.sort_by(f64::total_cmp);
    // Narrow the interval from both ends while it keeps the confidence level.
    let rank = (2..=count / 2).take_while(|rank| coverage(count, *rank) >= CONFIDENCE).last().unwrap_or(1);
    Some(Estimate {
        median,
        low: sorted[rank - 1],
        high: sorted[count - rank],
        coverage: coverage(count, rank),
    })
}

/// The confidence level of the interval from the `rank`-th smallest to the `rank`-th largest of `count` values.
fn coverage(count: usize, rank: usize) -> f64 {
    // The binomial probability of fewer than `rank` heads, in logarithms because 2^count overflows.
    let mut log_ways = 0.0;
    let mut tail = 0.0;
    for heads in 0..rank {
        if heads > 0 {
            log_ways += ((count - heads + 1) as f64 / heads as f64).ln();
        }
        tail += (log_ways - count as f64 * std::f64::consts::LN_2).exp();
    }
    (1.0 - 2.0 * tail).max(0.0)
}

// Renders the matrix as tables and as an HTML section.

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
    use rand::RngExt;
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::SeedableRng;

    use super::super::results::estimate;
    use super::*;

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

    #[test]
    fn intervals_match_the_sign_test_tables() {
        let upto = |count: u32| (1..=count).map(f64::from).collect::<Vec<_>>();
        // From tables of the sign test: ranks 1 to 6 of 6 values, 2 to 9 of 10, and 6 to 15 of 20.
        for (count, low, high, coverage) in
            [(5, 1.0, 5.0, 0.9375), (6, 1.0, 6.0, 0.96875), (10, 2.0, 9.0, 0.9785), (20, 6.0, 15.0, 0.9586)]
        {
            let found = estimate(&upto(count)).unwrap();
            assert_eq!((found.low, found.high), (low, high), "{count}");
            assert!((found.coverage - coverage).abs() < 1e-4, "{count}: {}", found.coverage);
            assert_eq!(found.median, f64::from(count + 1) / 2.0);
        }
        assert_eq!(estimate(&[]), None);
        assert_eq!(estimate(&[3.0]).unwrap().coverage, 0.0);
    }

    #[test]
    fn about_95_percent_of_intervals_contain_the_median() {
        let mut generator = ChaCha8Rng::seed_from_u64(1);
        let mut held = 0;
        for _ in 0..2000 {
            // A skewed distribution with median 1, like real latencies.
            let draw =
                |generator: &mut ChaCha8Rng| (1.0 - generator.random::<f64>()).ln() / -std::f64::consts::LN_2;
            let values: Vec<_> = (0..17).map(|_| draw(&mut generator)).collect();
            let found = estimate(&values).unwrap();
            held += usize::from((found.low..=found.high).contains(&1.0));
        }
        assert!((1870..=1960).contains(&held), "{held} of 2000");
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
