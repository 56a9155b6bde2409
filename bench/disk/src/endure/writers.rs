//! Durable writes at full speed, within a budget of bytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use measure::disks::{Counts, DeviceStack, WriteCache};
use measure::{AlignedBuffer, BLOCK, Error, Result};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{OFlags, fcntl_setfl};

use crate::endurance::{Load, Sample, last};

/// The files of [`Load::Syncs`] are small, so that nearly all writes overwrite and need no metadata.
pub(super) const SYNCS_SPACE_BYTES: u64 = 1 << 20;

pub(super) struct Writers<'a> {
    dir: &'a Path,
    pub(super) write_bytes: u64,
    writers: Vec<Writer>,
    /// What they may still write.
    pub(super) budget_bytes: u64,
}

/// Has its own file, because appends to one file wait for each other.
struct Writer {
    file: File,
    buffer: AlignedBuffer,
    writes: u64,
    writes_per_pass: u64,
}

/// What the threads of a run share.
struct RunState<'a, F> {
    samples: &'a mut Vec<Sample>,
    current: Sample,
    spent_bytes: u64,
    is_done: F,
    /// Whether `is_done` has ended the run, or the first error.
    done: Result<bool>,
}

impl<'a> Writers<'a> {
    pub(super) fn create(
        dir: &'a Path,
        load: Load,
        space_bytes: u64,
        budget_bytes: u64,
    ) -> Result<Writers<'a>> {
        let (count, file_bytes) = match (load, DeviceStack::below(dir).write_cache()) {
            (Load::Bytes, _) => (4, space_bytes / 4),
            // The kernel merges concurrent flushes, so more writers would count each several times.
            (Load::Syncs, WriteCache::Volatile | WriteCache::Forced) => (1, SYNCS_SPACE_BYTES / 16),
            (Load::Syncs, _) => (16, SYNCS_SPACE_BYTES / 16),
        };
        let write_bytes = load.write_bytes();
        let create = |number| {
            let file = File::create_new(dir.join(format!("{load:?}-{number}")))
                .map_err(Error::io("write in", dir))?;
            // This spares the page cache of other programs. Without it, the syncs still reach the device.
            let _ = fcntl_setfl(&file, OFlags::DIRECT);
            let mut buffer = AlignedBuffer::new(write_bytes as usize);
            ChaCha8Rng::seed_from_u64(write_bytes + number).fill(buffer.as_mut_slice());
            Ok(Writer { file, buffer, writes: 0, writes_per_pass: file_bytes / write_bytes })
        };
        Ok(Writers {
            dir,
            write_bytes,
            writers: (0..count).map(create).collect::<Result<_>>()?,
            budget_bytes,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.writers.len()
    }

    /// Writes until the budget is spent, or `is_done` returns true. It is called after each new sample.
    pub(super) fn run(
        &mut self,
        interval: Duration,
        samples: &mut Vec<Sample>,
        is_done: impl FnMut(&[Sample]) -> Result<bool> + Send,
    ) -> Result<()> {
        let Writers { dir, write_bytes, budget_bytes, .. } = *self;
        let (started, counter) = (Instant::now(), DeviceCounter::start(dir));
        let shared = Mutex::new(RunState {
            samples,
            current: Sample::default(),
            spent_bytes: 0,
            is_done,
            done: Ok(false),
        });
        let lock = || shared.lock().expect("a writer does not panic");
        let write = |writer: &mut Writer| {
            while lock().spend(write_bytes, budget_bytes) {
                let written = writer.write().map_err(Error::io("write in", dir));
                let mut shared = lock();
                if let Ok(false) = shared.done {
                    shared.done =
                        written.and_then(|took| shared.record(started.elapsed(), took, interval, &counter));
                }
            }
        };
        std::thread::scope(|scope| {
            for writer in &mut self.writers {
                if let Err(error) = std::thread::Builder::new().spawn_scoped(scope, || write(writer)) {
                    lock().done = Err(Error::io("start a thread to write in", dir)(error));
                }
            }
        });
        let shared = shared.into_inner().expect("a writer does not panic");
        self.budget_bytes = budget_bytes.saturating_sub(shared.spent_bytes);
        shared.done.map(drop)
    }
}

impl<F: FnMut(&[Sample]) -> Result<bool>> RunState<'_, F> {
    fn spend(&mut self, bytes: u64, budget_bytes: u64) -> bool {
        let may_write = matches!(self.done, Ok(false)) && self.spent_bytes + bytes <= budget_bytes;
        self.spent_bytes += if may_write { bytes } else { 0 };
        may_write
    }

    fn record(
        &mut self,
        now: Duration,
        took: Duration,
        interval: Duration,
        counter: &DeviceCounter,
    ) -> Result<bool> {
        let took_us = took.as_micros() as f64;
        self.current.seconds = now.as_secs_f64();
        self.current.writes += 1.0;
        self.current.latency_sum_us += took_us;
        self.current.longest_us = self.current.longest_us.max(took_us);
        // Early samples are closer, so that the time of any fall is known within 2 %.
        if self.current.seconds - last(self.samples).seconds < interval.min(now / 50).as_secs_f64() {
            return Ok(false);
        }
        self.samples.push(self.current);
        self.current.longest_us = 0.0;
        self.spent_bytes = self.spent_bytes.max(counter.bytes());
        (self.is_done)(self.samples)
    }
}

impl Writer {
    fn write(&mut self) -> io::Result<Duration> {
        // No two blocks are equal, in case the device deduplicates.
        for block in self.buffer.as_mut_slice().chunks_mut(BLOCK) {
            block[..8].copy_from_slice(&self.writes.to_le_bytes());
        }
        let (bytes, started) = (self.buffer.as_slice(), Instant::now());
        self.file.write_all_at(bytes, self.writes % self.writes_per_pass * bytes.len() as u64)?;
        self.file.sync_data()?;
        self.writes += 1;
        Ok(started.elapsed())
    }
}

/// What the device gets counts against the budget: on btrfs, the metadata is many times a small write.
pub(super) struct DeviceCounter {
    devices: DeviceStack,
    before: Vec<Counts>,
}

impl DeviceCounter {
    pub(super) fn start(dir: &Path) -> DeviceCounter {
        let devices = DeviceStack::below(dir);
        DeviceCounter { before: devices.counts().unwrap_or_default(), devices }
    }

    /// The most that one disk has got since the start. 0 without a block device.
    pub(super) fn bytes(&self) -> u64 {
        let counts = self.devices.counts().into_iter().flatten().zip(&self.before);
        counts.map(|(now, before)| now.since(*before).written_bytes).max().unwrap_or(0)
    }
}
