//! The writes of a load, within a budget of bytes.
//!
//! Each write in flight has a thread. The calling thread collects their latencies, and decides when the load ends.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::files::DirectAccess;
use base::threads::lock;
use bench::measure::{Arrivals, DeviceCounter, DirectIo, Error, Latencies, Result, Stop};
use bench::runner::{Runner, Schedule};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags};

use crate::endurance::{EndedBy, Load, MIN_SAMPLE_SHARE, Sample, last};
use crate::writes::Data;

/// The random bytes of all writers of a load. Those of small writes should fit into the CPU's cache.
const DATA_BYTES: u64 = 1 << 20;
const FILL_DATA_BYTES: u64 = 64 << 20;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(super) struct Writers<'a> {
    dir: &'a Path,
    pub(super) files: &'a Files,
    pub(super) load: Load,
    pub(super) write_bytes: u64,
    writers: Vec<Writer<'a>>,
    /// What they may still write.
    pub(super) budget_bytes: u64,
    /// `None` is full speed.
    pub(super) writes_per_second: Option<f64>,
}

struct Writer<'a> {
    /// Other writers use them only in the fill, or if there are too few.
    files: Vec<&'a TestFile>,
    data: Data,
    random: ChaCha8Rng,
    writes: u64,
}

impl<'a> Writers<'a> {
    pub(super) fn new(
        dir: &'a Path,
        files: &'a Files,
        load: Load,
        write_bytes: u64,
        count: usize,
        budget_bytes: u64,
    ) -> Result<Writers<'a>> {
        let data_bytes = if load == Load::Fill { FILL_DATA_BYTES.min(files.bytes()) } else { DATA_BYTES };
        let writer = |number: usize| {
            Ok(Writer {
                files: files.all.iter().skip(number % files.all.len()).step_by(count).collect(),
                data: Data::new(data_bytes as usize / count, write_bytes as usize)?,
                random: ChaCha8Rng::seed_from_u64(number as u64),
                writes: 0,
            })
        };
        let writers = (0..count).map(writer).collect::<Result<_>>()?;
        Ok(Writers { dir, files, load, write_bytes, writers, budget_bytes, writes_per_second: None })
    }

    pub(super) fn count(&self) -> usize {
        self.writers.len()
    }

    /// Writes until the budget is spent, the fill is complete, or `poll` ends the load. `poll` gets the time since the
    /// start, and is also called while no write completes.
    pub(super) fn run(
        &mut self,
        stop: &Stop,
        recording: &mut Recording,
        mut poll: impl FnMut(&mut Recording, Duration) -> Result<Option<EndedBy>>,
    ) -> Result<EndedBy> {
        let Writers { dir, files, load, write_bytes, budget_bytes, writes_per_second, .. } = *self;
        let all_writes = if load == Load::Fill { files.bytes() / write_bytes } else { u64::MAX };
        // What the device gets counts against the budget: on btrfs, the metadata is many times a small write.
        let counter = DeviceCounter::start(dir);
        let calls = all_writes.min(budget_bytes / write_bytes);
        let arrivals = writes_per_second.map(Arrivals::fixed);
        let runner = Runner::new(stop, Schedule { calls, arrivals, ..Schedule::UNBOUNDED });
        let completions: Vec<Mutex<Completions>> = self.writers.iter().map(|_| Mutex::default()).collect();
        let collect = || completions.iter().map(|one| std::mem::take(&mut *lock(one))).collect();
        let write = |(writer, completions): (&mut Writer<'_>, &Mutex<Completions>)| {
            runner.repeat(|number| {
                let latency = writer.write(files, load, write_bytes, number)?;
                let mut completions = lock(completions);
                completions.latencies.push(latency);
                completions.last = runner.elapsed();
                Ok(())
            })
        };
        let supervise = || {
            while runner.sleep((runner.elapsed() / 50).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)) {
                recording.add(collect());
                let other_bytes = counter.max_written_bytes().saturating_sub(runner.begun() * write_bytes);
                runner.limit_calls(budget_bytes.saturating_sub(other_bytes) / write_bytes);
                if let ended_by @ Some(_) = poll(recording, runner.elapsed())? {
                    return Ok(ended_by);
                }
            }
            stop.check().map(|()| None)
        };
        let writers = self.writers.iter_mut().zip(&completions);
        let (ended_by, writes) = runner.supervise(writers, write, supervise)?;
        // Another sample could change the level that has ended the load.
        if !matches!(ended_by, Ok(Some(EndedBy::Done))) {
            recording.add(collect());
            recording.sample();
        }
        let writes: u64 = writes.map_err(Error::io("write in", dir))?.into_iter().sum();
        self.budget_bytes =
            budget_bytes.saturating_sub(counter.max_written_bytes().max(writes * write_bytes));
        Ok(ended_by?.unwrap_or(if writes == all_writes { EndedBy::Done } else { EndedBy::Budget }))
    }
}

impl Writer<'_> {
    /// Makes the write with this `number` among all writers, and returns its latency.
    fn write(&mut self, files: &Files, load: Load, write_bytes: u64, number: u64) -> io::Result<Duration> {
        let (own, count) = (self.files[self.writes as usize % self.files.len()], files.all.len() as u64);
        let (TestFile { file, .. }, offset) = match load {
            Load::Bytes | Load::Syncs => (own, self.writes * write_bytes % own.bytes),
            Load::Fill => (&files.all[(number % count) as usize], number / count * write_bytes),
            Load::Random => (own, own.random_offset(write_bytes, &mut self.random)),
        };
        let (bytes, started) = (self.data.next_write(), Instant::now());
        file.write_all_at(bytes, offset)?;
        // Without direct I/O, only a sync makes a write reach the device.
        if load.is_durable() || !files.direct {
            file.sync_data()?;
        }
        self.writes += 1;
        Ok(started.elapsed())
    }
}

/// A load has several files, because writes to one file can wait for each other.
pub(super) struct Files {
    pub(super) all: Vec<TestFile>,
    /// Whether they use direct I/O.
    pub(super) direct: bool,
}

pub(super) struct TestFile {
    pub(super) file: File,
    /// The size that it has once it is written.
    pub(super) bytes: u64,
}

impl Files {
    /// Divides `bytes` among empty files, in whole writes of `load`. The first files may get one write more.
    pub(super) fn create(
        dir: &Path,
        load: Load,
        count: u64,
        bytes: u64,
        direct_io: &DirectIo,
    ) -> Result<Files> {
        let writes = bytes / load.default_write_bytes();
        let mut files = Files { all: Vec::new(), direct: direct_io.is_available() };
        for number in 0..count {
            let path = dir.join(format!("{load:?}-{number}"));
            let file = File::create_new(path).map_err(Error::io("write in", dir))?;
            files.direct = files.direct && DirectIo::enable(&file).is_ok();
            let bytes = (writes - number).div_ceil(count) * load.default_write_bytes();
            files.all.push(TestFile { file, bytes });
        }
        Ok(files)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.all.iter().map(|file| file.bytes).sum()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.all.iter().try_for_each(|one| one.file.sync_data())
    }
}

impl TestFile {
    /// Asks for large extents that are overwritten in place. A file system may support neither, and on btrfs a direct
    /// write into preallocated space is not safe.
    pub(super) fn preallocate(&self) {
        // With copy-on-write, btrfs frees an extent only when all of it has been overwritten.
        let _ =
            ioctl_getflags(&self.file).and_then(|flags| ioctl_setflags(&self.file, flags | IFlags::NOCOW));
        if DirectAccess::of(&self.file).allows_writes() {
            let _ = fallocate(&self.file, FallocateFlags::empty(), 0, self.bytes);
        }
    }

    pub(super) fn random_offset(&self, block_bytes: u64, random: &mut ChaCha8Rng) -> u64 {
        random.random_range(0..self.bytes / block_bytes) * block_bytes
    }
}

/// A period ends when the time since the start has grown by this factor. The last two are about a fifth of the load.
const PERIOD_GROWTH: f64 = 1.16;

/// The writes of one writer since they were last collected.
#[derive(Default)]
pub(super) struct Completions {
    pub(super) latencies: Vec<Duration>,
    /// When the last one completed, since the start of the load.
    pub(super) last: Duration,
}

/// Turns the completed writes of a load into samples and histograms, which stay small in a run of days.
#[derive(Default)]
pub(super) struct Recording {
    pub(super) samples: Vec<Sample>,
    /// Becomes the next sample.
    pub(super) current: Sample,
    round_seconds: f64,
    period_end_seconds: f64,
    this_period: Latencies,
    previous_period: Latencies,
    earlier_periods: Latencies,
}

impl Recording {
    pub(super) fn new(round: Duration) -> Recording {
        let round_seconds = round.as_secs_f64();
        Recording { round_seconds, period_end_seconds: round_seconds, ..Recording::default() }
    }

    pub(super) fn add(&mut self, completions: Vec<Completions>) {
        for one in completions {
            self.current.seconds = self.current.seconds.max(one.last.as_secs_f64());
            for latency in one.latencies {
                let latency_us = latency.as_nanos() as f64 / 1e3;
                self.current.writes += 1.0;
                self.current.latency_sum_us += latency_us;
                self.current.longest_us = self.current.longest_us.max(latency_us);
                self.this_period.record(latency);
            }
        }
        let now = self.current.seconds;
        // Early samples are closer, so that the time of any fall is known within 2 %.
        let interval = (self.round_seconds / 20.0).min(1.0).clamp(now * MIN_SAMPLE_SHARE, now / 50.0);
        if now - last(&self.samples).seconds >= interval {
            self.sample();
        }
        if now >= self.period_end_seconds {
            self.period_end_seconds = now * PERIOD_GROWTH;
            self.earlier_periods.merge(&self.previous_period);
            self.previous_period = std::mem::take(&mut self.this_period);
        }
    }

    /// Takes a sample, if a write has completed since the last one.
    fn sample(&mut self) {
        if self.current.seconds > last(&self.samples).seconds {
            self.samples.push(self.current);
            self.current.longest_us = 0.0;
            self.current.celsius = None;
        }
    }

    pub(super) fn last_latencies(&self) -> Latencies {
        let mut latencies = self.previous_period.clone();
        latencies.merge(&self.this_period);
        latencies
    }

    pub(super) fn latencies(&self) -> Latencies {
        let mut latencies = self.last_latencies();
        latencies.merge(&self.earlier_periods);
        latencies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_has_few_samples_and_all_latencies() {
        let mut recording = Recording::new(Duration::from_secs(10));
        for second in 1..=86_400 {
            let latencies = vec![Duration::from_micros(if second < 60_000 { 1 } else { 2 })];
            recording.add(vec![Completions { latencies, last: Duration::from_secs(second) }]);
        }
        assert!(recording.samples.len() < 4_000, "{}", recording.samples.len());
        assert_eq!(recording.latencies().count(), 86_400);
        assert_eq!([recording.latencies().micros(0.5), recording.last_latencies().micros(0.01)], [1.0, 2.0]);
    }
}
