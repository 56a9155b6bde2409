//! What all loads of a run use: the work directory, the budget and the other limits that end a load, and the display of
//! progress.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bench::measure::disks::{DeviceStack, WriteCache};
use bench::measure::units::{bytes, seconds};
use bench::measure::{
    DirectIo, DriveSensors, Error, Progress, Reserve, Result, Space, SpaceGuard, SpaceNeed, Stop, WorkDir,
    free_bytes, note, public_path,
};

use super::Arguments;
use super::writers::{Files, Recording, Writers};
use crate::OWNER;
use crate::check::Plan;
use crate::document::Measurement;
use crate::endurance::{EndedBy, Level, Load, LoadResult, Sample, cache_end, last, rate};
use crate::phase::Cost;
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

// Decides beforehand how much a run writes and how much space it takes.

const MIB: u64 = 1 << 20;
const MIN_LOAD_BYTES: u64 = 16 * MIB;
/// The files of [`Load::Syncs`] are small, so that nearly all writes overwrite and need no metadata.
pub(super) const SYNCS_SPACE_BYTES: u64 = MIB;
/// Without `--write`, the loads after the fill may write the size of the file system so many times.
const DEFAULT_PASSES: u64 = 4;
/// The most rounds that the reads beside writes take.
const READ_ROUNDS: f64 = 11.0;
/// What stays free for other programs.
pub(super) const RESERVE: Reserve = Reserve::Tenth;

/// A drive need not collect garbage until it has used the free space and its spare area, of about a tenth.
pub(super) fn min_steady_bytes(space: Space, fill_bytes: u64) -> u64 {
    space.size.saturating_sub(space.used + fill_bytes) + space.size / 10
}

#[derive(Debug)]
pub(super) struct Budget {
    /// All that the run may write.
    pub(super) write_bytes: u64,
    /// The part of it for one verdict.
    pub(super) check_bytes: u64,
    /// The size of the files of [`Load::Fill`]. 0 without that load.
    pub(super) fill_bytes: u64,
    /// The most space that all files of the run take.
    pub(super) peak_bytes: u64,
    pub(super) announcement: String,
}

impl Budget {
    pub(super) fn new(arguments: &Arguments, space: Space, check: &Cost) -> Result<Budget> {
        let loads = arguments.loads();
        let bytes_space =
            if loads.contains(&Load::Bytes) { arguments.space.or(arguments.write) } else { None };
        let bytes_space =
            bytes_space.unwrap_or(0).min(arguments.write.unwrap_or(u64::MAX).saturating_sub(check.written));
        let other_bytes = bytes_space + SYNCS_SPACE_BYTES + check.peak_bytes;
        let fill_bytes = match arguments.fill {
            Some(percent) => fill_bytes(arguments, percent, space, other_bytes)?,
            None if loads.contains(&Load::Random) => {
                let quarter = arguments.write.unwrap_or(0) / 4;
                arguments.space.unwrap_or(quarter).max(arguments.min_files_bytes()) / MIB * MIB
            }
            None => 0,
        };
        let least = fill_bytes + check.written + MIN_LOAD_BYTES;
        let write_bytes =
            arguments.write.unwrap_or(space.size.saturating_mul(DEFAULT_PASSES).saturating_add(least));
        let (dir, write) = (public_path(&arguments.dir), bytes(write_bytes));
        if write_bytes < least {
            let files =
                if fill_bytes > 0 { format!(" and files of {}", bytes(fill_bytes)) } else { String::new() };
            return Err(Error::Usage(format!(
                "--write {write} is too little for a verdict{files}: give {}MiB or more",
                least.div_ceil(MIB)
            )));
        }
        let needed = fill_bytes + other_bytes;
        let takes = format!("{} of the {} that are free", bytes(needed), bytes(space.free));
        let announcement = format!(
            "measuring {dir}: writes up to {write} and takes {takes}; {} and slows other users of the disk; \
             everything is removed at the end{}{}",
            duration_text(arguments, check),
            fill_text(arguments, space, fill_bytes),
            steady_text(arguments, min_steady_bytes(space, fill_bytes))
        );
        // The margin is for metadata, which is known only afterwards.
        let check_bytes = check.written + (write_bytes - fill_bytes - check.written) / 20;
        Ok(Budget { write_bytes, check_bytes, fill_bytes, peak_bytes: needed, announcement })
    }
}

/// The bytes that fill the file system to `percent`, or as far as the reserve and the run's `other_bytes` allow.
fn fill_bytes(arguments: &Arguments, percent: f64, space: Space, other_bytes: u64) -> Result<u64> {
    let wanted = ((space.used as f64 + space.free as f64) * percent / 100.0 - space.used as f64) as u64;
    // A hundredth is for metadata, and for small writes of other programs.
    let kept = RESERVE.bytes(space) + space.size / 100 + other_bytes;
    let possible = space.free.saturating_sub(kept);
    let problem = if space.size == 0 {
        "does not report its size".to_owned()
    } else if wanted == 0 {
        format!("is already {:.0} % full", space.percent_with(0))
    } else if wanted < arguments.min_files_bytes() {
        format!(
            "reaches that level after {}, and they need {}",
            bytes(wanted),
            bytes(arguments.min_files_bytes())
        )
    } else if possible < arguments.min_files_bytes() {
        format!("has only {} free, and the fill must leave {}", bytes(space.free), bytes(kept))
    } else {
        return Ok(wanted.min(possible) / MIB * MIB);
    };
    Err(Error::Usage(format!(
        "--fill {percent} leaves no room for test files: the file system of {} {problem}; \
         free some space, or give --only random with --write and --space instead",
        arguments.dir.display()
    )))
}

fn duration_text(arguments: &Arguments, check: &Cost) -> String {
    let max_time = arguments.max_time.as_secs_f64();
    if !arguments.loads().contains(&Load::Random) {
        return format!("each load lasts up to {}", seconds(max_time));
    }
    let all = max_time + check.time.as_secs_f64() + READ_ROUNDS * arguments.round.as_secs_f64();
    format!("after the fill, it lasts up to {}", seconds(all))
}

fn fill_text(arguments: &Arguments, space: Space, fill_bytes: u64) -> String {
    if fill_bytes == 0 {
        return String::new();
    }
    let reached = space.percent_with(fill_bytes);
    let level = arguments.fill.map(|percent| {
        let why = if reached < percent - 1.0 { " (less than --fill, to leave free space)" } else { "" };
        format!(", from {:.0} % to {reached:.0} % full{why}", space.percent_with(0))
    });
    let [fast, slow] = [1024, 100].map(|rate| seconds(fill_bytes as f64 / (rate * MIB) as f64));
    let (size, level) = (bytes(fill_bytes), level.unwrap_or_default());
    format!("\nthe fill writes {size}{level}: that takes {fast} at 1 GiB/s, or {slow} at 100 MiB/s")
}

/// On a large drive, the default time can be too short. The user should know that before the fill wears the drive.
fn steady_text(arguments: &Arguments, min_bytes: u64) -> String {
    if arguments.fill.is_none() || !arguments.loads().contains(&Load::Random) {
        return String::new();
    }
    let (least, rate) =
        (bytes(min_bytes), bytes((min_bytes as f64 / arguments.max_time.as_secs_f64()) as u64));
    format!(
        "\na steady rate needs over {least} of overwrites: if they are slower than {rate}/s, give a longer --max-time"
    )
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use std::time::Duration;

    use super::*;

    /// On a file system of 1,050 GiB, of which 50 are reserved for root.
    fn budget(flags: &str, used_gib: u64) -> Result<Budget> {
        let words = ["endure", "dir"].into_iter().chain(flags.split(' '));
        let matches = Arguments::augment_args(Command::new("endure")).try_get_matches_from(words).unwrap();
        let space = Space { size: 1050 << 30, used: used_gib << 30, free: (1000 - used_gib) << 30 };
        let check = Cost { written: 400 * MIB, peak_bytes: 100 * MIB, time: Duration::from_secs(60) };
        Budget::new(&Arguments::from_arg_matches(&matches).unwrap(), space, &check)
    }

    #[test]
    fn the_fill_counts_other_files_and_leaves_the_reserve() {
        let found = budget("--fill 80", 200).unwrap();
        assert_eq!((found.fill_bytes, found.write_bytes >> 30), (600 << 30, 4800));
        for expected in
            ["up to 4.69 TiB", "up to 62 min 50 s", "from 20 % to 80 % full: that takes 10 min at"]
        {
            assert!(found.announcement.contains(expected), "{found:?}");
        }
        assert!(
            found.announcement.contains("355 GiB of overwrites: if they are slower than 101 MiB/s"),
            "{found:?}"
        );
        let found = budget("--fill 90%", 200).unwrap();
        assert!(found.announcement.contains("to 88 % full (less than --fill"), "{found:?}");
        assert_eq!(budget("--depth 8 --write 200G", 0).unwrap().fill_bytes, 50 << 30);
        assert_eq!(budget("--write 200G", 0).unwrap().fill_bytes, 0);
    }

    #[test]
    fn rejects_a_fill_without_room_or_budget() {
        for (flags, used_gib, expected) in [
            ("--fill 50", 600, "already 60 % full"),
            ("--fill 90", 890, "has only 110 GiB free"),
            ("--fill 80 --write 700G", 0, "too little for a verdict and files of 800 GiB"),
        ] {
            let error = budget(flags, used_gib).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
