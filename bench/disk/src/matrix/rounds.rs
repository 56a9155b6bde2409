//! Visits all cells in rounds, each in a new random order.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bench::measure::{Latencies, Result, Stop};
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use rustix::io::Errno;

use super::SIZES;
use super::files::{TestFile, pattern};
use super::methods::{Bounds, Visit, WriteMethod, Writer};
use super::results::{Cell, Extents, Measured, Outcome, estimate};

/// The number of measured writes per visit. Small writes are limited by time and large ones by volume.
fn writes(bytes: usize) -> usize {
    match bytes {
        0..=16_384 => 12,
        16_385..=65_536 => 8,
        65_537..=262_144 => 4,
        _ => 3,
    }
}

/// Large writes take part only in every third round.
fn round_interval(bytes: usize) -> usize {
    if bytes > 64 << 10 { 3 } else { 1 }
}

/// The unmeasured writes of a visit, which fill and drain the ring.
fn unmeasured_writes(way: WriteMethod) -> usize {
    2 * usize::from(way.depth())
}

pub(super) struct Rounds {
    cell_samples: Vec<CellSamples>,
    files: Vec<std::result::Result<TestFile, String>>,
    writers: Writers,
    generator: ChaCha8Rng,
}

struct CellSamples {
    extents: Extents,
    way: WriteMethod,
    bytes: usize,
    /// An index into `Rounds::files`.
    test_file: usize,
    medians: Vec<f64>,
    rates: Vec<f64>,
    latencies: Latencies,
    unsupported: Option<String>,
}

impl Rounds {
    pub(super) fn bytes(rounds: usize) -> u64 {
        let cell = |way: WriteMethod, bytes: usize| {
            let visits = rounds.div_ceil(round_interval(bytes));
            (visits * (writes(bytes) + unmeasured_writes(way)) * bytes) as u64
        };
        let each: u64 = WriteMethod::ALL.iter().flat_map(|&way| SIZES.map(|bytes| cell(way, bytes))).sum();
        each * Extents::ALL.len() as u64
    }

    /// Creates the files. If one cannot be created, its cells record the reason.
    pub(super) fn prepare(dir: &Path, generator: ChaCha8Rng) -> Rounds {
        let mut files = Vec::new();
        let mut cell_samples = Vec::new();
        for extents in Extents::ALL {
            for direct in [false, true] {
                files.push(TestFile::create(dir, extents, direct));
                let test_file = files.len() - 1;
                for way in WriteMethod::ALL.into_iter().filter(|way| way.is_direct() == direct) {
                    for bytes in SIZES {
                        cell_samples.push(CellSamples {
                            extents,
                            way,
                            bytes,
                            test_file,
                            medians: Vec::new(),
                            rates: Vec::new(),
                            latencies: Latencies::new(),
                            unsupported: None,
                        });
                    }
                }
            }
        }
        let bytes = pattern(SIZES[SIZES.len() - 1]);
        Rounds { cell_samples, files, writers: Writers { open: HashMap::new(), bytes }, generator }
    }

    pub(super) fn cells(&self) -> usize {
        self.cell_samples.len()
    }

    /// Visits every cell once.
    pub(super) fn round(&mut self, number: usize, time: Duration, stop: &Stop) -> Result<()> {
        let mut order: Vec<usize> = (0..self.cell_samples.len()).collect();
        order.shuffle(&mut self.generator);
        for index in order {
            stop.check()?;
            let samples = &mut self.cell_samples[index];
            if samples.unsupported.is_some() || !number.is_multiple_of(round_interval(samples.bytes)) {
                continue;
            }
            let visit = match &mut self.files[samples.test_file] {
                Ok(test_file) => visit(samples, test_file, &mut self.writers, time),
                Err(why) => Err(why.clone()),
            };
            match visit {
                Ok(visit) => samples.take(&visit),
                Err(why) => samples.unsupported = Some(why),
            }
        }
        Ok(())
    }

    /// The results, in table order.
    pub(super) fn results(self) -> Vec<Cell> {
        self.cell_samples.into_iter().map(CellSamples::cell).collect()
    }
}

/// One writer per file and method, kept open between visits.
struct Writers {
    open: HashMap<(usize, WriteMethod), std::result::Result<Writer, String>>,
    bytes: Vec<u8>,
}

fn visit(
    samples: &CellSamples,
    test_file: &mut TestFile,
    writers: &mut Writers,
    time: Duration,
) -> std::result::Result<Visit, String> {
    let bounds = Bounds { writes: writes(samples.bytes), time };
    let open = || Writer::open(samples.way, test_file.path(), &writers.bytes);
    let writer = writers.open.entry((samples.test_file, samples.way)).or_insert_with(open);
    let writer = writer.as_mut().map_err(|why| why.clone())?;
    let offsets = test_file.offsets(bounds.writes + unmeasured_writes(samples.way), samples.bytes);
    let offsets = offsets.map_err(|error| error.to_string())?;
    writer.visit(offsets.into_iter(), samples.bytes, bounds).map_err(|error| reason(&error, samples))
}

/// Explains why a write failed.
fn reason(error: &io::Error, samples: &CellSamples) -> String {
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::INVAL) if samples.way.is_direct() && samples.bytes < 4096 => {
            format!("O_DIRECT rejects writes of {} bytes here: the block size is larger", samples.bytes)
        }
        Some(Errno::OPNOTSUPP) => "RWF_DSYNC is not supported here".to_owned(),
        _ => error.to_string(),
    }
}

impl CellSamples {
    fn take(&mut self, visit: &Visit) {
        let mut sorted = visit.latencies.clone();
        sorted.sort_unstable();
        let Some(median) = sorted.get(sorted.len() / 2) else { return };
        self.medians.push(median.as_secs_f64() * 1e6);
        self.rates.push(visit.ended as f64 / visit.took.as_secs_f64().max(1e-9));
        for latency in sorted {
            self.latencies.record(latency);
        }
    }

    fn cell(self) -> Cell {
        let outcome = match (self.unsupported, estimate(&self.medians), estimate(&self.rates)) {
            (Some(why), _, _) => Outcome::NotPossible(why),
            (None, Some(median), Some(rate)) => Outcome::Measured(Measured {
                median_us: median.median,
                low_us: median.low,
                high_us: median.high,
                coverage: median.coverage,
                p99_us: self.latencies.micros(0.99),
                per_second: rate.median,
                writes: self.latencies.count(),
                visits: self.medians.len(),
            }),
            (None, _, _) => Outcome::NotPossible("the time ran out before it was measured".to_owned()),
        };
        Cell { extents: self.extents, way: self.way, bytes: self.bytes, outcome }
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::SeedableRng;

    use super::*;

    #[test]
    fn every_cell_has_a_figure_or_a_reason() {
        let dir = harness::test_support::memory_dir();
        let mut rounds = Rounds::prepare(dir.path(), ChaCha8Rng::seed_from_u64(3));
        rounds.round(0, Duration::from_millis(1), &Stop::default()).unwrap();
        let cells = rounds.results();
        assert_eq!(cells.len(), 8 * 3 * 6);
        for cell in &cells {
            match &cell.outcome {
                Outcome::Measured(found) => {
                    assert!(
                        found.median_us > 0.0 && found.p99_us > 0.0 && found.per_second > 0.0,
                        "{cell:?}"
                    );
                    assert!(found.writes >= 1 && found.visits == 1, "{cell:?}");
                }
                Outcome::NotPossible(why) => assert!(!why.is_empty(), "{cell:?}"),
            }
        }
        let plain = cells.iter().find(|cell| cell.way == WriteMethod::Fdatasync).unwrap();
        assert!(plain.measured().is_some(), "every file system supports fdatasync: {plain:?}");
        let text = serde_json::to_string(&cells).unwrap();
        let read: Vec<Cell> = serde_json::from_str(&text).unwrap();
        let kinds = |cells: &[Cell]| cells.iter().map(|cell| cell.measured().is_some()).collect::<Vec<_>>();
        assert_eq!(kinds(&read), kinds(&cells));
    }

    #[test]
    fn an_unsupported_cell_records_the_reason() {
        let dir = harness::test_support::memory_dir();
        let mut rounds = Rounds::prepare(dir.path(), ChaCha8Rng::seed_from_u64(3));
        // Simulate an extent state that the file system does not support.
        for samples in rounds.cell_samples.iter().filter(|samples| samples.extents == Extents::Unwritten) {
            rounds.files[samples.test_file] = Err("fallocate: Operation not supported".to_owned());
        }
        rounds.round(0, Duration::from_millis(1), &Stop::default()).unwrap();
        for cell in rounds.results().iter().filter(|cell| cell.extents == Extents::Unwritten) {
            assert_eq!(cell.outcome, Outcome::NotPossible("fallocate: Operation not supported".to_owned()));
        }
    }
}
