//! The results of the `matrix` phase, as the report stores and shows them.

use bench::measure::units::percent;
use serde::{Deserialize, Serialize};
use wal::{Method, Probe};

use super::WriteMethod;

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

pub(super) const PROBED_BYTES: usize = 4096;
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

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::SeedableRng;

    use super::super::results::estimate;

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
}
