//! The log under test. It is created once and shared by all phases that need it.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bench::measure::{Error, Result, ScratchDir, WalMethod};
use bytes::{BufMut, BytesMut};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::{Entry, HardState, Metadata, Method, OsIo, Start, Wal};

use super::RECORD_BYTES;
use super::cpu_wait::CpuWait;
use super::series::Series;
use crate::phase::Cost;

/// Limits the bytes that one measurement writes. On a faster disk the measurement ends early.
pub(super) const MAX_BYTES_PER_SECOND: u64 = 300_000_000;
/// After this many bytes, old segments are released, as after a checkpoint.
const RELEASE_BYTES: u64 = 32 << 20;
/// The maximum number of segment files: the current one, the next one, those released last, and two spares.
const SEGMENTS: u64 = 6;
/// The most records that the server puts into one entry.
pub(super) const MAX_BATCH_RECORDS: usize = (1 << 20) / (RECORD_BYTES + 4);
/// The size of the incompressible source data.
const NOISE_BYTES: usize = (1 << 20) + 61;

/// A log with its measurements since the start of the run.
pub(crate) struct TestLog {
    log: Wal,
    index: u64,
    unreleased: u64,
    noise: Vec<u8>,
    cursor: usize,
    pub(crate) series: Series,
    /// Declared last, so that it is removed after the log is closed.
    dir: ScratchDir,
}

pub(crate) fn load_cost(time: Duration) -> Cost {
    Cost {
        written: (time.as_secs_f64() * MAX_BYTES_PER_SECOND as f64) as u64,
        peak_bytes: SEGMENTS * wal::Options::default().segment_bytes,
        time,
    }
}

impl TestLog {
    /// `dir` must be empty.
    pub(crate) fn create(dir: ScratchDir, method: Method, started: Instant) -> Result<TestLog> {
        let io = Arc::new(OsIo::new());
        let options = wal::Options { method, ..wal::Options::default() };
        let metadata = Metadata("graven-disk".into());
        let all_zeros = wal::Fill::Zeros { pace: 0 };
        let mut log =
            Wal::create_with_first_fill(dir.path(), io, metadata, Start::default(), options, all_zeros)?;
        // Wait for preallocation, which is not part of the measurement.
        log.await_segment()?;
        let mut noise = vec![0; NOISE_BYTES];
        ChaCha8Rng::seed_from_u64(1).fill(&mut noise[..]);
        let series = Series::new(started);
        Ok(TestLog { log, index: 0, unreleased: 0, noise, cursor: 0, series, dir })
    }

    /// The sync method in use, with the reason if it is a fallback.
    pub(crate) fn method(&self) -> String {
        let chosen = self.log.stats().chosen;
        let name = WalMethod::from(chosen.method).name();
        match chosen.refused {
            Some(why) => format!("{name} ({why})"),
            None => name,
        }
    }

    /// The total bytes written and the number of durable writes.
    pub(super) fn written(&self) -> (u64, u64) {
        let stats = self.log.stats();
        (stats.bytes, stats.syncs)
    }

    /// Commits `records` records with one durable write and returns its latency, unless a pause distorted it.
    pub(super) fn commit(&mut self, records: usize, cpu_wait: &mut CpuWait) -> Result<Option<Duration>> {
        let entry = Entry { index: self.index + 1, term: 1, kind: 0, data: self.records(records) };
        let hard_state = HardState { term: 1, vote: 1, commit: self.index };
        let bytes = entry.data.len() as u64;
        let began = Instant::now();
        let entries = std::slice::from_ref(&entry);
        self.log.append(&wal::Batch { entries, hard_state: Some(hard_state) }).map_err(failed)?;
        let took = began.elapsed();
        self.index += 1;
        let is_valid = self.series.record(began, took, bytes, cpu_wait);
        self.unreleased += bytes;
        if self.unreleased >= RELEASE_BYTES {
            self.unreleased = 0;
            self.log.release_before(self.index)?;
        }
        Ok(is_valid.then_some(took))
    }

    /// Waits for work left by earlier loads: log maintenance, and deferred file system work such as freeing space.
    pub(crate) fn wait_until_idle(&mut self) -> Result<()> {
        self.log.await_idle().map_err(failed)?;
        sync_file_system(self.dir.path())
    }

    fn records(&mut self, count: usize) -> bytes::Bytes {
        let mut data = BytesMut::with_capacity(count * (RECORD_BYTES + 4));
        for _ in 0..count {
            if self.cursor + RECORD_BYTES > self.noise.len() {
                self.cursor = self.cursor % 61 + 1;
            }
            data.put_u32_le(RECORD_BYTES as u32);
            data.put_slice(&self.noise[self.cursor..self.cursor + RECORD_BYTES]);
            self.cursor += RECORD_BYTES;
        }
        data.freeze()
    }
}

pub(crate) fn sync_file_system(dir: &Path) -> Result<()> {
    let opened = File::open(dir).map_err(Error::io("open", dir))?;
    rustix::fs::syncfs(opened).map_err(|error| Error::io("sync the file system of", dir)(error.into()))
}

fn failed(error: wal::Error) -> Error {
    match error {
        wal::Error::NoSegment { .. } => Error::Usage(format!("the disk is full: {error}")),
        other => Error::Wal(other),
    }
}
