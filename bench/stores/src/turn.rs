//! One store's turn at one row. It runs in a new process, so that the memory and the CPU time are its own.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, bail, ensure};

use crate::arguments::{Args, name};
use crate::cgroup::Cgroup;
use crate::data::{self, Checksum, Dataset};
use crate::directory::Stage;
use crate::files::{device_bytes, disk_bytes};
use crate::report::{Closing, Figure, Figures, MIB, Measurement, Report};
use crate::rows::Row;
use crate::stores::{Kind, Settings, Store};
use crate::usage::{Usage, repeat_during, timed, with_steal_percent};
use crate::workload::{Outcome, Workload};

/// How many keys are checked where reading all of them would take too long.
const SAMPLE_KEYS: usize = 10_000;
/// Random gets fill the caches of a store that is larger than its memory.
const WARM_UP_THREADS: u64 = 16;
const MAX_WARM_UP: Duration = Duration::from_secs(15);
const WARM_UP_STEP: Duration = Duration::from_millis(250);
const SIZE_SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const MAX_WAIT_FOR_KILL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Purpose {
    /// Reads the store, and then measures the row.
    Measure,
    /// Only runs the row, for a later one.
    Prepare,
    /// Only reads the store.
    Check,
    /// Reads the store, commits for the row's duration, prints its report, and goes on committing.
    WriteUntilKilled,
}

/// The arguments that the process gets after those of the whole run.
#[derive(Clone, clap::Args)]
pub struct Turn {
    pub purpose: Purpose,
    pub kind: Kind,
    pub dataset: Dataset,
    pub loaded_keys: u64,
    pub row: Row,
    pub range_length: usize,
    pub round: u64,
    pub path: PathBuf,
}

impl Turn {
    pub fn run_in_new_process(&self) -> Result<Report> {
        let output = self.command()?.output()?;
        ensure!(output.status.success(), "the process ended with {}", output.status);
        String::from_utf8(output.stdout)?.parse()
    }

    /// Runs the turn in a new process, and sends it SIGKILL when it has printed a report of one line.
    pub fn run_and_kill(&self) -> Result<Report> {
        let mut child = self.command()?.spawn()?;
        let mut line = String::new();
        let read = BufReader::new(child.stdout.take().expect("it is piped")).read_line(&mut line);
        child.kill()?;
        let status = child.wait()?;
        ensure!(read? > 0 && status.code().is_none(), "the process ended early with {status}");
        line.parse()
    }

    pub fn run(&self, args: &Args) -> Result<Report> {
        let is_limited = match self.purpose {
            Purpose::Measure | Purpose::WriteUntilKilled => true,
            // Graven's files depend on its memory. The other stores are prepared faster without the limit.
            Purpose::Prepare => self.kind.is_graven(),
            Purpose::Check => false,
        };
        if is_limited && args.memory_bytes().is_some() {
            Cgroup::join()?;
        }
        match self.purpose {
            Purpose::Measure if self.row == Row::OpenAfterKill => self.measure_opening(args),
            Purpose::Measure => self.measure(args),
            Purpose::Prepare => self.prepare(args),
            Purpose::WriteUntilKilled => self.write_until_killed(args),
            Purpose::Check => {
                let contents = self.read_contents(args, &*self.open(args.settings(self.dataset))?)?;
                Ok(Report { contents: Some(contents), ..Report::default() })
            }
        }
    }

    fn command(&self) -> Result<Command> {
        let mut command = Command::new(env::current_exe()?);
        command.args(env::args_os().skip(1)).args(["turn", "--"]);
        command.args([
            name(&self.purpose),
            name(&self.kind),
            name(&self.dataset),
            self.loaded_keys.to_string(),
        ]);
        command
            .args([name(&self.row), self.range_length.to_string(), self.round.to_string()])
            .arg(&self.path);
        command.stdout(Stdio::piped()).stderr(Stdio::inherit());
        Ok(command)
    }

    fn prepare(&self, args: &Args) -> Result<Report> {
        let workload = self.workload(args);
        // The stores that read this setting are prepared without the limit.
        let settings = Settings { memory_bytes: None, ..args.settings(self.dataset) };
        if self.dataset == Dataset::Pods && self.row == Row::Load {
            self.kind.create(&self.path, settings, &workload.data.pairs(0..self.loaded_keys))?;
            return Ok(Report::default());
        }
        let mut store = self.open(settings)?;
        workload.run(self.row, &mut *store)?;
        let ((), time) = timed(|| store.close())?;
        Ok(Report {
            figures: Figures::from([(Figure::DeferredTime, time.as_secs_f64())]),
            ..Report::default()
        })
    }

    fn measure(&self, args: &Args) -> Result<Report> {
        let size_before = disk_bytes(&self.path)?;
        let mut store = self.open(args.settings(self.dataset))?;
        thread::sleep(Duration::from_secs(args.idle_seconds));
        let mut contents = None;
        if self.row.stage_before() != Stage::Empty {
            contents = Some(self.read_contents(args, &*store)?);
            self.warm_up(args, &*store)?;
        }

        let mut peak_bytes = None;
        let ((outcome, steal_percent, closing, _open_store), usage) = Usage::with_device(&self.path, || {
            let mut run = || profiled(args, || self.workload(args).run(self.row, &mut *store));
            let sample_size = || {
                peak_bytes = peak_bytes.max(Some(disk_bytes(&self.path)?));
                Ok(())
            };
            let (outcome, steal_percent) = match self.row {
                Row::Updates => repeat_during(SIZE_SAMPLE_INTERVAL, sample_size, run)?,
                _ => run()?,
            };
            if !self.row.writes() {
                // The store stays open, because freeing its cache is not a cost of the reads.
                return Ok((outcome, steal_percent, None, Some(store)));
            }
            Ok((outcome, steal_percent, Some(self.close(args, store)?), None))
        })?;
        if self.row.stage_after() == Stage::Grown {
            self.check_new_keys(args, &*self.open(args.settings(self.dataset))?, outcome.keys)?;
        }

        let measurement = Measurement { outcome, steal_percent, closing, usage };
        let mut figures = measurement.figures(self.row, args.data(self.dataset));
        if self.row.writes() {
            figures.insert(Figure::SizeAfter, disk_bytes(&self.path)? as f64 / MIB);
        }
        figures.extend(peak_bytes.map(|bytes| (Figure::SizePeak, bytes as f64 / MIB)));
        if self.row == Row::Compact {
            figures.insert(Figure::SizeBefore, size_before as f64 / MIB);
        }
        Ok(Report { figures, contents, reads: measurement.outcome.checksums })
    }

    fn close(&self, args: &Args, store: Box<dyn Store>) -> Result<Closing> {
        if !self.row.has_many_commits() {
            let ((), deferred_time) = timed(|| store.close())?;
            return Ok(Closing { flush_time: None, deferred_time });
        }
        let (open_store, flush_time) = timed(|| store.flush())?;
        let ((), deferred_time) = timed(|| match open_store {
            Some(store) => store.close(),
            None if self.kind.defers_work() => {
                self.kind.open(&self.path, args.settings(self.dataset))?.close()
            }
            None => Ok(()),
        })?;
        Ok(Closing { flush_time: Some(flush_time), deferred_time })
    }

    fn write_until_killed(&self, args: &Args) -> Result<Report> {
        let workload = self.workload(args);
        let mut store = self.open(args.settings(self.dataset))?;
        let contents = self.read_contents(args, &*store)?;
        workload.run(self.row, &mut *store)?;
        // Updates keep the values, so only a new key shows that the last commits have survived.
        store.commit(&data::slices(&[workload.data.pair(self.loaded_keys)]))?;
        print!("{}", Report { contents: Some(contents), ..Report::default() });
        Workload { duration: MAX_WAIT_FOR_KILL, ..workload }.run(self.row, &mut *store)?;
        bail!("the process was not killed")
    }

    /// Follows `write_until_killed`. The page cache is as that process has left it.
    fn measure_opening(&self, args: &Args) -> Result<Report> {
        let data = args.data(self.dataset);
        let open = || timed(|| self.kind.open(&self.path, args.settings(self.dataset)));
        let (((store, time), steal_percent), usage) =
            Usage::with_device(&self.path, || profiled(args, open))?;

        self.check_new_keys(args, &*store, 1).context("the last commit before the kill is lost")?;
        store.delete_all(&data.pairs(self.loaded_keys..self.loaded_keys + 1))?;
        let contents = Some(self.read_contents(args, &*store)?);
        store.close()?;

        let outcome = Outcome { keys: self.loaded_keys, time, ..Outcome::default() };
        let figures = Measurement { outcome, steal_percent, closing: None, usage }.figures(self.row, data);
        Ok(Report { figures, contents, reads: Vec::new() })
    }

    fn open(&self, settings: Settings) -> Result<Box<dyn Store>> {
        let opened = self.kind.open(&self.path, settings);
        let store = opened.with_context(|| format!("cannot open {}", self.path.display()))?;
        store.wait_until_idle()?;
        Ok(store)
    }

    fn workload(&self, args: &Args) -> Workload {
        Workload {
            data: args.data(self.dataset),
            keys: self.loaded_keys,
            range_keys: self.range_length,
            commit_keys: args.commit_keys,
            threads: args.threads,
            prints_progress: args.progress,
            seed: self.round << 8 | self.row as u64,
            duration: args.milliseconds.map_or(self.row.default_duration(), Duration::from_millis),
            defers_work: self.kind.defers_work(),
            steady_keys: args.steady_keys(self.dataset),
        }
    }

    /// Reading everything also fills the caches. Only a sample is read from a store that is larger than its memory.
    fn read_contents(&self, args: &Args, store: &dyn Store) -> Result<Checksum> {
        if args.fits_in_memory(self.dataset, self.loaded_keys) {
            return store.contents();
        }
        let numbers = data::random_numbers(0, self.loaded_keys).take(SAMPLE_KEYS / 10);
        store.scan(&numbers.map(|number| args.data(self.dataset).key(number)).collect::<Vec<_>>(), 10)
    }

    /// The caches count as full once the device has delivered twice the memory limit.
    fn warm_up(&self, args: &Args, store: &dyn Store) -> Result<()> {
        let has_all_keys = self.row.stage_before().keys(self.loaded_keys) == self.loaded_keys;
        if args.fits_in_memory(self.dataset, self.loaded_keys) || !has_all_keys {
            return Ok(());
        }
        let duration = args.milliseconds.map_or(MAX_WARM_UP, Duration::from_millis).min(MAX_WARM_UP);
        let read_bytes = || device_bytes(&self.path).map_or(0, |(read, _)| read);
        let end_bytes = read_bytes() + 2 * args.memory_bytes().expect("the store exceeds a limit");
        let start = Instant::now();
        let gets = |thread: u64| {
            let mut workload = Workload { seed: !thread, duration: WARM_UP_STEP, ..self.workload(args) };
            while start.elapsed() < duration && read_bytes() < end_bytes {
                workload.gets(store)?;
                workload.seed -= WARM_UP_THREADS;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let readers: Vec<_> =
                (0..WARM_UP_THREADS).map(|thread| scope.spawn(move || gets(thread))).collect();
            readers.into_iter().try_for_each(|reader| reader.join().expect("a panic aborts"))
        })
    }

    /// Each store has got another number of new keys, so a sample of them is compared with what was put.
    fn check_new_keys(&self, args: &Args, store: &dyn Store, count: u64) -> Result<()> {
        let (mut keys, mut expected) = (Vec::new(), Checksum::default());
        for step in (0..count).rev().step_by((count as usize).div_ceil(SAMPLE_KEYS)) {
            let (key, value) = args.data(self.dataset).pair(self.loaded_keys + step);
            expected.add(&key, &value);
            keys.push(key);
        }
        ensure!(store.get(&keys)? == expected, "the new keys have other values than were put");
        Ok(())
    }
}

/// Runs the timed part of a row. Also returns its percentage of steal time.
fn profiled<T>(args: &Args, operation: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    control_perf(args, "enable")?;
    let result = with_steal_percent(operation)?;
    control_perf(args, "disable")?;
    Ok(result)
}

fn control_perf(args: &Args, command: &str) -> Result<()> {
    let Some(path) = &args.perf_control else { return Ok(()) };
    // Opening it for writing alone would block if perf has ended.
    let opened = OpenOptions::new().read(true).write(true).open(path);
    let mut fifo = opened.with_context(|| format!("cannot open {}", path.display()))?;
    Ok(fifo.write_all(format!("{command}\n").as_bytes())?)
}
