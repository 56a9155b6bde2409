//! One store's turn at one row. It runs in a new process, so that the memory and the CPU time are its own.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result, ensure};

use crate::arguments::{Args, name};
use crate::cgroup::Cgroup;
use crate::data::{self, Checksum, Dataset};
use crate::directory::Stage;
use crate::files::{device_written_bytes, disk_bytes};
use crate::report::{Figure, Figures, Report};
use crate::rows::Row;
use crate::stores::{Kind, Settings, Store};
use crate::usage::{Usage, timed, with_steal_percent};
use crate::workload::Workload;

const MIB: f64 = (1 << 20) as f64;
/// How many keys are checked where reading all of them would take too long.
const SAMPLE_KEYS: usize = 10_000;
/// Random gets fill the caches of a store that is larger than its memory.
const WARM_UP_THREADS: u64 = 16;
const WARM_UP: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Purpose {
    /// Reads the store, and then measures the row.
    Measure,
    /// Only runs the row, for a later one.
    Prepare,
    /// Only reads the store.
    Check,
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
        let output = command.stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "the process ended with {}", output.status);
        String::from_utf8(output.stdout)?.parse()
    }

    pub fn run(&self, args: &Args) -> Result<Report> {
        match self.purpose {
            Purpose::Measure => self.measure(args),
            Purpose::Prepare => self.prepare(args),
            Purpose::Check => {
                let contents = self.read_contents(args, &*self.open(args.settings())?)?;
                Ok(Report { contents: Some(contents), ..Report::default() })
            }
        }
    }

    fn prepare(&self, args: &Args) -> Result<Report> {
        let workload = self.workload(args);
        // Only a measurement has the memory limit.
        let settings = Settings { memory_bytes: None, ..args.settings() };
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
        if args.memory_bytes().is_some() {
            Cgroup::join()?;
        }
        let size_before = disk_bytes(&self.path)?;
        let mut store = self.open(args.settings())?;
        let mut contents = None;
        if self.row.stage_before() != Stage::Empty {
            contents = Some(self.read_contents(args, &*store)?);
            self.warm_up(args, &*store)?;
        }

        let written_before = device_written_bytes(&self.path);
        let ((outcome, steal_percent, deferred_time, _open_store), usage) = Usage::of(|| {
            control_perf(args, "enable")?;
            let (outcome, steal_percent) =
                with_steal_percent(|| self.workload(args).run(self.row, &mut *store))?;
            control_perf(args, "disable")?;
            if !self.row.writes() {
                // The store stays open, because freeing its cache is not a cost of the reads.
                return Ok((outcome, steal_percent, None, Some(store)));
            }
            let ((), deferred_time) = timed(|| store.close())?;
            Ok((outcome, steal_percent, Some(deferred_time), None))
        })?;
        let written_bytes = match (written_before, device_written_bytes(&self.path)) {
            (Some(before), Some(after)) => after - before,
            _ => usage.written_bytes,
        };
        if self.row.stage_after() == Stage::Grown {
            self.check_new_keys(args, outcome.keys)?;
        }

        let keys = outcome.keys as f64;
        let mut figures = Figures::from([
            (Figure::Rate, keys / outcome.time.as_secs_f64() / 1000.0),
            (Figure::Time, outcome.time.as_secs_f64()),
            (Figure::Cpu, usage.cpu_time.as_secs_f64() * 1e6 / keys),
            (Figure::Anonymous, usage.anonymous_bytes as f64 / MIB),
            (Figure::Resident, usage.resident_bytes as f64 / MIB),
            (Figure::Steal, steal_percent),
        ]);
        if let Some(time) = deferred_time {
            figures.insert(Figure::DeferredTime, time.as_secs_f64());
            figures.insert(Figure::Written, written_bytes as f64 / keys);
            figures.insert(Figure::SizeAfter, disk_bytes(&self.path)? as f64 / MIB);
        }
        if let Some(time) = outcome.longest_commit {
            figures.insert(Figure::LongestCommit, time.as_secs_f64() * 1000.0);
        }
        if self.row == Row::Compact {
            figures.insert(Figure::SizeBefore, size_before as f64 / MIB);
        }
        Ok(Report { figures, contents, reads: outcome.checksums })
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
            seed: self.round << 8 | self.row as u64,
            duration: args.milliseconds.map_or(self.row.default_duration(), Duration::from_millis),
            steady_keys: if self.kind.defers_work() { args.steady_keys } else { 0 },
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

    fn warm_up(&self, args: &Args, store: &dyn Store) -> Result<()> {
        let has_all_keys = self.row.stage_before().keys(self.loaded_keys) == self.loaded_keys;
        if args.fits_in_memory(self.dataset, self.loaded_keys) || !has_all_keys {
            return Ok(());
        }
        let duration = args.milliseconds.map_or(WARM_UP, Duration::from_millis);
        let gets = |thread: u64| Workload { seed: !thread, duration, ..self.workload(args) }.gets(store);
        thread::scope(|scope| {
            let readers: Vec<_> =
                (0..WARM_UP_THREADS).map(|thread| scope.spawn(move || gets(thread))).collect();
            readers.into_iter().try_for_each(|reader| reader.join().expect("a panic aborts").map(drop))
        })
    }

    /// Each store has got another number of new keys, so a sample of them is compared with what was put.
    fn check_new_keys(&self, args: &Args, count: u64) -> Result<()> {
        let (mut keys, mut expected) = (Vec::new(), Checksum::default());
        for step in (0..count).rev().step_by((count as usize).div_ceil(SAMPLE_KEYS)) {
            let (key, value) = args.data(self.dataset).pair(self.loaded_keys + step);
            expected.add(&key, &value);
            keys.push(key);
        }
        ensure!(
            self.open(args.settings())?.get(&keys)? == expected,
            "the new keys have other values than were put"
        );
        Ok(())
    }
}

fn control_perf(args: &Args, command: &str) -> Result<()> {
    let Some(path) = &args.perf_control else { return Ok(()) };
    // Opening it for writing alone would block if perf has ended.
    let opened = OpenOptions::new().read(true).write(true).open(path);
    let mut fifo = opened.with_context(|| format!("cannot open {}", path.display()))?;
    Ok(fifo.write_all(format!("{command}\n").as_bytes())?)
}
