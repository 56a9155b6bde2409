//! What all loads of a run use: the work directory, the budget and the other limits that end a load, and the display of
//! progress.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bench::measure::disks::{DeviceStack, WriteCache};
use bench::measure::units::{bytes, seconds};
use bench::measure::{
    DirectIo, DriveSensors, Error, Progress, Result, Space, SpaceGuard, SpaceNeed, Stop, WorkDir, free_bytes,
    note,
};

use super::Arguments;
use super::budget::{Budget, RESERVE};
use super::writers::{Files, Recording, Writers};
use crate::OWNER;
use crate::check::Plan;
use crate::document::Measurement;
use crate::endurance::{EndedBy, Level, Load, LoadResult, Sample, cache_end, last, rate};
use crate::stall_monitor::StallMonitor;
use crate::writes::sync_file_system;

pub(super) const AFTER_VERDICT: &str = "using up what came back during the verdict";
const SPACE_INTERVAL: Duration = Duration::from_millis(200);
const MAX_SPACE_POLLS: usize = 300;
/// Reading the temperature is a command to the drive.
const TEMPERATURE_INTERVAL: Duration = Duration::from_secs(5);
/// The least seconds between the test syncs of a rest.
pub(super) const REST_SYNC_SECONDS: f64 = 1.0;
/// Keeps the bytes of a long rest small.
const MAX_REST_SYNCS: f64 = 300.0;
/// A good disk removes files of this size at once.
const MAX_TIMED_REMOVAL_BYTES: u64 = 256 << 20;

pub(super) struct Session<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) stalls: StallMonitor,
    pub(super) work: WorkDir,
    /// Before the first load.
    pub(super) space: Space,
    pub(super) budget: Budget,
    pub(super) sensors: DriveSensors,
    pub(super) direct_io: DirectIo,
    guard: SpaceGuard,
    check: Plan,
    pub(super) stop: Stop,
}

impl Session<'_> {
    /// Rejects a budget that is too small, or does not fit.
    pub(super) fn begin(arguments: &Arguments, stalls: StallMonitor) -> Result<Session<'_>> {
        let Arguments { dir, round, .. } = arguments;
        let time = round.saturating_mul(6).clamp(Duration::from_secs(1), Duration::from_secs(60));
        let check = Plan { nodes: arguments.target.nodes(), time, method: wal::Method::Auto };
        let was_killed = stalls.time(|| dir.join(OWNER.directory()).exists());
        // This comes first, because it frees the space that a killed run has left.
        let (stop, work) = (Stop::listen()?, stalls.create_work_dir(dir)?);
        if was_killed || arguments.fill.is_some() {
            stalls.while_idle(|| wait_for_freed_space(&work, &stalls, &stop))?;
        }
        let space = Space::of(dir)?;
        let budget = Budget::new(arguments, space, &check.cost())?;
        let guard = stalls.time(|| SpaceGuard::new(dir, RESERVE));
        let Budget { peak_bytes, write_bytes, .. } = budget;
        let remedy = match arguments.fill {
            Some(_) => "give a smaller --fill",
            None => "give a smaller --space to overwrite, or a smaller --write",
        };
        stalls.time(|| guard.check(SpaceNeed::overwrites(peak_bytes, peak_bytes), remedy))?;
        stalls
            .time(|| guard.check(SpaceNeed::overwrites(peak_bytes, write_bytes), "give a smaller --write"))?;
        note(format_args!("{}", budget.announcement));
        let direct_io = stalls.time(|| DirectIo::probe(work.path()))?;
        let sensors = DriveSensors::of(dir);
        Ok(Session { arguments, stalls, work, space, budget, sensors, direct_io, guard, check, stop })
    }

    /// Fails after Ctrl-C, or if `more_bytes` would leave too little free space.
    pub(super) fn ensure_may_take(&self, more_bytes: u64) -> Result<()> {
        self.stop.check()?;
        self.guard.ensure_free(more_bytes)
    }

    pub(super) fn measure_for_verdict(&self) -> Result<Measurement> {
        self.ensure_may_take(self.check.cost().peak_bytes)?;
        self.check.measure(&self.work, &self.stop)
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.stop.check().is_err()
    }

    /// Lets the disk recover. A test sync every `sync_seconds` finds the stalls.
    pub(super) fn rest(&self, sync_seconds: f64) -> Result<()> {
        let time = self.arguments.rest;
        let sync_seconds = sync_seconds.max(time.as_secs_f64() / MAX_REST_SYNCS);
        let mut synced = Instant::now();
        self.wait("resting", time, || {
            if synced.elapsed().as_secs_f64() >= sync_seconds {
                self.stalls.time_test_sync(&self.work)?;
                synced = Instant::now();
            }
            Ok(())
        })
    }

    /// Syncs the files of a load. A volatile cache may hold gigabytes of them, whose flush is no stall.
    pub(super) fn sync(&self, name: &str, files: &Files) -> Result<()> {
        let dir = self.work.path();
        let may_be_cached = files.direct && DeviceStack::below(dir).write_cache() != WriteCache::Safe;
        let synced = if may_be_cached { self.stalls.time_bulk(name, || files.sync()) } else { files.sync() };
        synced.map_err(Error::io("write in", dir))
    }

    pub(super) fn remove_files(self) {
        let bytes: u64 = self.stalls.time(|| {
            let entries = fs::read_dir(self.work.path()).into_iter().flatten().flatten();
            entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
        });
        // An interrupted load leaves unsynced writes.
        let is_small = bytes <= MAX_TIMED_REMOVAL_BYTES && !self.is_interrupted();
        let Session { stalls, work, .. } = self;
        if is_small {
            stalls.time(|| drop(work));
        } else {
            stalls.time_bulk("removing the test files", || drop(work));
        }
    }

    /// Writes nothing for `time`, and calls `poll` several times a second.
    pub(super) fn wait(
        &self,
        name: &str,
        time: Duration,
        mut poll: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        self.stop.check()?;
        note(format_args!("{name} for {}", seconds(time.as_secs_f64())));
        let started = Instant::now();
        self.stalls.while_idle(|| {
            while let Some(left) = time.checked_sub(started.elapsed()) {
                self.stop.sleep(left.min(SPACE_INTERVAL))?;
                self.stalls.time(|| self.ensure_may_take(0))?;
                poll()?;
            }
            Ok(())
        })
    }

    /// Runs a load, and adds its result to `results`, also after an error. `is_done` gets each steady level, and the
    /// bytes written. No level is steady before `min_steady_bytes` are written.
    pub(super) fn run_load<'r>(
        &self,
        writers: &mut Writers<'_>,
        results: &'r mut Vec<LoadResult>,
        min_steady_bytes: u64,
        is_done: impl Fn(Level, u64) -> bool,
    ) -> Result<&'r mut LoadResult> {
        let Writers { load, write_bytes, .. } = *writers;
        let (name, max_time) = match load {
            Load::Fill => ("fill".to_owned(), Duration::MAX),
            Load::Random => (format!("random overwrites of {}", bytes(write_bytes)), self.arguments.max_time),
            Load::Bytes | Load::Syncs => {
                (format!("writes of {}", bytes(write_bytes)), self.arguments.max_time)
            }
        };
        let round_seconds = self.arguments.round.as_secs_f64();
        let written = |at: Sample| at.writes as u64 * write_bytes;
        let level = |samples: &[Sample]| {
            let level = Level::of(samples, round_seconds);
            Level { steady: level.steady && written(last(samples)) >= min_steady_bytes, ..level }
        };
        let mut recording = Recording::new(self.arguments.round);
        let ended_by = self.write(&name, writers, max_time, &mut recording, |samples| {
            let level = level(samples);
            level.steady && is_done(level, written(last(samples)))
        });
        let level = level(&recording.samples);
        let shows_cache = load == Load::Fill || (load == Load::Bytes && level.fall.is_some());
        results.push(LoadResult {
            load,
            writers: writers.count(),
            block_bytes: Some(write_bytes),
            direct: Some(writers.files.direct),
            ended_by: Some(*ended_by.as_ref().unwrap_or(&EndedBy::Stopped)),
            min_steady_bytes,
            level,
            cache_bytes: cache_end(&recording.samples, round_seconds).filter(|_| shows_cache).map(written),
            recovery: None,
            latencies: Some(recording.latencies()),
            last_latencies: Some(recording.last_latencies()),
            samples: recording.samples,
        });
        ended_by?;
        Ok(results.last_mut().expect("it was just added"))
    }

    /// Writes until `is_done`, or the end of the budget or the time. Fails if the free space gets short.
    pub(super) fn write(
        &self,
        name: &str,
        writers: &mut Writers<'_>,
        max_time: Duration,
        recording: &mut Recording,
        is_done: impl Fn(&[Sample]) -> bool,
    ) -> Result<EndedBy> {
        let max_bytes = if writers.load == Load::Fill { writers.files.bytes() } else { writers.budget_bytes };
        let (write_bytes, max_writes) =
            (writers.write_bytes as f64, (max_bytes / writers.write_bytes) as f64);
        let (mut progress, mut judged_samples, mut temperature_due) = (Progress::new(1), 0, Duration::ZERO);
        progress.stage(name);
        let began = Instant::now();
        let ended_by = writers.run(&self.stop, recording, |recording, now| {
            self.ensure_may_take(0)?;
            if now >= temperature_due {
                temperature_due = now + TEMPERATURE_INTERVAL;
                recording.current.celsius = self.sensors.celsius();
            }
            let samples = &recording.samples;
            // The rate of the first few writes says little.
            if let Some(end) = samples.last().filter(|end| end.seconds >= 0.5) {
                progress.update_text(now.div_duration_f64(max_time).max(end.writes / max_writes), || {
                    let rate = rate(samples, (end.seconds - 2.0).max(0.0), end.seconds);
                    let left =
                        ((max_writes - end.writes) / rate).min(max_time.saturating_sub(now).as_secs_f64());
                    let [written, rate] =
                        [end.writes, rate].map(|writes| bytes((writes * write_bytes) as u64));
                    format!("{written}, now {rate}/s, {} left", seconds(left.ceil().max(1.0)))
                });
            }
            let has_new_sample = std::mem::replace(&mut judged_samples, samples.len()) < samples.len();
            if has_new_sample && is_done(samples) {
                return Ok(Some(EndedBy::Done));
            }
            Ok((recording.current.seconds >= max_time.as_secs_f64()).then_some(EndedBy::Time))
        })?;
        // A stall lowers the mean rate, but does not change the median latency.
        let median = recording.last_latencies().quantile(0.5).as_secs_f64();
        if median > 0.0 && writers.writes_per_second.is_none() {
            let bytes_in_flight = write_bytes * writers.count() as f64;
            self.stalls.describe_load(began, bytes_in_flight, median, writers.load.is_durable());
        }
        Ok(ended_by)
    }
}

/// `None` after Ctrl-C. It is for the steps after a verdict, which stays valid without them.
pub(super) fn unless_interrupted<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Interrupted) => Ok(None),
        other => other.map(Some),
    }
}

/// btrfs reports a change of its free space only after a sync of the file system.
pub(super) fn update_free_space(dir: &Path, stalls: &StallMonitor) -> Result<()> {
    stalls.time_bulk("syncing the whole file system", || sync_file_system(dir))
}

/// XFS, btrfs and ZFS free the space of a removed file in the background.
fn wait_for_freed_space(work: &WorkDir, stalls: &StallMonitor, stop: &Stop) -> Result<()> {
    let dir = work.path();
    for _ in 0..MAX_SPACE_POLLS {
        let before = free_bytes(dir)?;
        update_free_space(dir, stalls)?;
        stop.sleep(SPACE_INTERVAL)?;
        if free_bytes(dir)? <= before {
            break;
        }
    }
    Ok(())
}
