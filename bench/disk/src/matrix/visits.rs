//! Visits all cells in rounds, each in a new random order.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::files::DirectAccess;
use bench::measure::{Latencies, Result, Stop};
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use super::SIZES;
use super::methods::{Bounds, Visit, WriteMethod, Writer};
use super::results::{Cell, Extents, Measured, Outcome, estimate};
use crate::writes::noise;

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
    pub(super) cell_samples: Vec<CellSamples>,
    files: Vec<Result<TestFile, String>>,
    writers: Writers,
    generator: ChaCha8Rng,
}

pub(super) struct CellSamples {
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
                    cell_samples.extend(SIZES.map(|bytes| {
                        let (medians, rates, latencies, unsupported) = Default::default();
                        CellSamples { extents, way, bytes, test_file, medians, rates, latencies, unsupported }
                    }));
                }
            }
        }
        let bytes = noise(SIZES[SIZES.len() - 1]);
        Rounds { cell_samples, files, writers: Writers { open: HashMap::new(), bytes }, generator }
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
    open: HashMap<(usize, WriteMethod), Result<Writer, String>>,
    bytes: Vec<u8>,
}

fn visit(
    samples: &CellSamples,
    test_file: &mut TestFile,
    writers: &mut Writers,
    time: Duration,
) -> Result<Visit, String> {
    let bounds = Bounds { writes: writes(samples.bytes), time };
    let open = || Writer::open(samples.way, &test_file.path, &writers.bytes);
    let writer = writers.open.entry((samples.test_file, samples.way)).or_insert_with(open);
    let writer = writer.as_mut().map_err(|why| why.clone())?;
    let offsets = test_file.offsets(bounds.writes + unmeasured_writes(samples.way), samples.bytes);
    let offsets = offsets.map_err(|error| error.to_string())?;
    writer.visit(&offsets, samples.bytes, bounds).map_err(|error| reason(&error, samples))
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

/// The size of a file with written extents. Writes wrap around in it.
pub(super) const WRITTEN_BYTES: u64 = 32 << 20;
/// The size of the other files, which are reset when used up.
pub(super) const UNWRITTEN_BYTES: u64 = 128 << 20;

/// The minimum step in unwritten space, because file systems allocate blocks of this size.
const STRIDE: u64 = 4096;
const CHUNK_BYTES: usize = 1 << 20;

/// The test files: one per extent state, for both buffered and direct I/O. They are separate because a direct write
/// must first invalidate cached pages of the same file.
struct TestFile {
    path: PathBuf,
    file: File,
    extents: Extents,
    bytes: u64,
    next: u64,
}

impl TestFile {
    /// Creates the file. Fails if the file system does not support this extent state.
    fn create(dir: &Path, extents: Extents, direct: bool) -> Result<TestFile, String> {
        let path = dir.join(format!("{extents:?}-{}", if direct { "direct" } else { "cached" }));
        let bytes = if extents == Extents::Written { WRITTEN_BYTES } else { UNWRITTEN_BYTES };
        let file = File::create_new(&path).map_err(|error| error.to_string())?;
        if direct && extents == Extents::Unwritten && !DirectAccess::of(&file).allows_writes() {
            return Err("direct writes into preallocated space are not safe on this file system".to_owned());
        }
        let mut test_file = TestFile { path, file, extents, bytes, next: 0 };
        match extents {
            Extents::Written => test_file.fill().map_err(|error| error.to_string())?,
            Extents::Unwritten => test_file.reset().map_err(|error| format!("fallocate: {error}"))?,
            Extents::Sparse => test_file.reset().map_err(|error| error.to_string())?,
        }
        Ok(test_file)
    }

    /// Returns the offsets for the next `writes` writes. Resets the file if too little space is left.
    fn offsets(&mut self, writes: usize, length: usize) -> io::Result<Vec<u64>> {
        let stride = match self.extents {
            Extents::Written => length as u64,
            Extents::Unwritten | Extents::Sparse => (length as u64).max(STRIDE),
        };
        self.next = self.next.next_multiple_of(stride);
        if self.next + stride * writes as u64 > self.bytes {
            if self.extents != Extents::Written {
                self.reset()?;
            }
            self.next = 0;
        }
        let first = self.next;
        self.next += stride * writes as u64;
        Ok((0..writes as u64).map(|number| first + number * stride).collect())
    }

    /// Writes nonzero data, which no file system can store as a hole.
    fn fill(&self) -> io::Result<()> {
        let chunk = noise(CHUNK_BYTES);
        for offset in (0..self.bytes).step_by(CHUNK_BYTES) {
            self.file.write_all_at(&chunk, offset)?;
        }
        self.file.sync_all()
    }

    /// Restores the initial extent state and syncs, so that no file system work is left pending.
    fn reset(&mut self) -> io::Result<()> {
        if self.extents == Extents::Sparse {
            self.file.set_len(0)?;
            self.file.set_len(self.bytes)?;
        } else if fallocate(&self.file, FallocateFlags::ZERO_RANGE, 0, self.bytes).is_err() {
            // Not every file system can mark written extents as unwritten without freeing them.
            self.file.set_len(0)?;
            fallocate(&self.file, FallocateFlags::empty(), 0, self.bytes)?;
        }
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::MetadataExt;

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

    #[test]
    fn never_reuses_an_unwritten_block() {
        let dir = harness::test_support::memory_dir();
        for extents in [Extents::Unwritten, Extents::Sparse] {
            let mut test_file = TestFile::create(dir.path(), extents, true).unwrap();
            let mut blocks = BTreeSet::new();
            for (writes, length) in [(13, 512), (5, 4096), (3, 1 << 20), (4, 16 << 10)] {
                for offset in test_file.offsets(writes, length).unwrap() {
                    assert!(offset.is_multiple_of(length as u64));
                    for block in offset / STRIDE..(offset + length as u64).div_ceil(STRIDE) {
                        assert!(blocks.insert(block), "{extents:?}: block {block} twice");
                    }
                }
            }
        }
    }

    #[test]
    fn a_reset_sparse_file_has_no_blocks() {
        let dir = harness::test_support::memory_dir();
        let mut test_file = TestFile::create(dir.path(), Extents::Sparse, false).unwrap();
        let check_full_write = (UNWRITTEN_BYTES >> 20) as usize;
        let first = test_file.offsets(check_full_write, 1 << 20).unwrap();
        test_file.file.write_all_at(b"content", first[0]).unwrap();
        assert!(test_file.file.metadata().unwrap().blocks() > 0);
        assert_eq!(test_file.offsets(1, 4096).unwrap(), [0], "wraps around");
        assert_eq!(test_file.file.metadata().unwrap().blocks(), 0);
    }
}
