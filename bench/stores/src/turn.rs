//! One store's turn at one row, and the figures that follow from it.
//!
//! The rate of a row of many commits is its keys divided by the time of the commits and of the final flush, which
//! empties the store's write buffers: see `Store::flush`. So no store gains by holding its writes in memory. In no
//! store does that rate include the compaction or compression that remains after the flush. That is the deferred work.
//! `Row::Updates` has its steady rate instead, without the flush.
//!
//! The CPU time, the memory and the device's bytes include both the flush and the deferred work.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::Args;
use crate::child::{Cgroup, Child, print_result};
use crate::data::{self, Checksum, Data, Dataset};
use crate::directory::disk_bytes;
use crate::rows::{Row, Stage};
use crate::stores::{Kind, Settings, Store};
use crate::table::{Figure, Figures};
use crate::usage::{Usage, device_bytes, on_threads, repeat_during, timed, with_steal_percent};
use crate::workload::{Outcome, Workload};

const MIB: f64 = (1 << 20) as f64;
/// How many keys are checked where reading all of them would take too long.
const SAMPLE_KEYS: usize = 10_000;
/// Random gets fill the caches of a store that is larger than its memory.
const WARM_UP_THREADS: u64 = 16;
const MAX_WARM_UP: Duration = Duration::from_secs(15);
const WARM_UP_STEP: Duration = Duration::from_millis(250);
const SIZE_SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const MAX_WAIT_FOR_KILL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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

#[derive(Clone, Serialize, Deserialize)]
pub struct Turn {
    pub purpose: Purpose,
    pub kind: Kind,
    pub dataset: Dataset,
    pub row: Row,
    pub round: u64,
    pub path: PathBuf,
}

/// What a turn has measured and read.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    pub figures: Figures,
    /// Of the store before the row.
    pub contents: Option<Checksum>,
    /// Of the row's own reads.
    pub reads: Vec<Checksum>,
}

impl Turn {
    /// Runs the turn in a new process, and sends it SIGKILL when it has printed a report.
    pub fn run_and_kill(self) -> Result<Report> {
        let mut child = Child::Turn(self).spawn()?;
        let mut line = String::new();
        let read = BufReader::new(child.stdout.take().expect("it is piped")).read_line(&mut line);
        child.kill()?;
        let status = child.wait()?;
        ensure!(read? > 0 && status.code().is_none(), "the process ended early with {status}");
        Ok(serde_json::from_str(&line)?)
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
        let settings = args.settings(self.dataset);
        let workload = Workload {
            args,
            row: self.row,
            data: args.data(self.dataset),
            keys: args.keys(self.dataset),
            seed: self.round << 8 | self.row as u64,
            duration: args.milliseconds.map_or(self.row.default_duration(), Duration::from_millis),
            min_keys: if self.kind.defers_work() { args.steady_keys(self.dataset) } else { 0 },
        };
        match self.purpose {
            Purpose::Measure if self.row == Row::OpenAfterKill => self.measure_opening(workload, settings),
            Purpose::Measure => self.measure(workload, settings),
            // The stores that read this setting are prepared without the limit.
            Purpose::Prepare => self.prepare(workload, Settings { memory_bytes: None, ..settings }),
            Purpose::WriteUntilKilled => write_until_killed(workload, &mut *self.open(settings)?),
            Purpose::Check => {
                let contents = read_contents(workload, &*self.open(settings)?)?;
                Ok(Report { contents: Some(contents), ..Report::default() })
            }
        }
    }

    fn prepare(&self, workload: Workload, settings: Settings) -> Result<Report> {
        if self.dataset == Dataset::Pods && self.row == Row::Load {
            self.kind.create(&self.path, settings, &workload.data.pairs(0..workload.keys))?;
            return Ok(Report::default());
        }
        let mut store = self.open(settings)?;
        workload.run(&mut *store)?;
        let figures = Figures::from([(Figure::DeferredTime, seconds_of(|| store.close())?)]);
        Ok(Report { figures, ..Report::default() })
    }

    fn measure(&self, workload: Workload, settings: Settings) -> Result<Report> {
        let size = || anyhow::Ok(disk_bytes(&self.path)? as f64 / MIB);
        let (mut figures, mut contents) = (Figures::new(), None);
        if self.row == Row::Compact {
            figures.insert(Figure::SizeBefore, size()?);
        }
        let mut store = self.open(settings)?;
        thread::sleep(Duration::from_secs(workload.args.idle_seconds));
        if self.row.stage_before() != Stage::Empty {
            contents = Some(read_contents(workload, &*store)?);
            self.warm_up(workload, &*store)?;
        }

        let ((outcome, _open_store), usage) = Usage::of(&self.path, || {
            let mut run = || with_steal_percent(|| workload.run(&mut *store));
            let sample_size = || {
                let peak = figures.entry(Figure::SizePeak).or_default();
                *peak = peak.max(size()?);
                Ok(())
            };
            let (outcome, steal_percent) = match self.row {
                Row::Updates => repeat_during(SIZE_SAMPLE_INTERVAL, sample_size, run)?,
                _ => run()?,
            };
            figures.insert(Figure::Steal, steal_percent);
            if !self.row.writes() {
                // The store stays open, because freeing its cache is not a cost of the reads.
                return Ok((outcome, Some(store)));
            }
            figures.extend(self.close(store, settings)?);
            Ok((outcome, None))
        })?;
        if self.row.stage_after() == Stage::Grown {
            check_new_keys(workload, &*self.open(settings)?, outcome.keys)?;
        }
        if self.row.writes() {
            figures.insert(Figure::SizeAfter, size()?);
        }
        add_rates_and_costs(&mut figures, self.row, workload.data, &outcome, &usage);
        Ok(Report { figures, contents, reads: outcome.checksums })
    }

    /// Returns the times after a row's last write. After one transaction, the flush is part of the deferred work.
    fn close(&self, store: Box<dyn Store>, settings: Settings) -> Result<Figures> {
        if !self.row.has_many_commits() {
            return Ok([(Figure::DeferredTime, seconds_of(|| store.close())?)].into());
        }
        let (open_store, flush_time) = timed(|| store.flush())?;
        let deferred_seconds = seconds_of(|| match open_store {
            Some(store) => store.close(),
            None if self.kind.defers_work() => self.kind.open(&self.path, settings)?.close(),
            None => Ok(()),
        })?;
        Ok([(Figure::FlushTime, flush_time.as_secs_f64()), (Figure::DeferredTime, deferred_seconds)].into())
    }

    /// Follows `write_until_killed`. The page cache is as that process has left it.
    fn measure_opening(&self, workload: Workload, settings: Settings) -> Result<Report> {
        let Workload { data, keys, .. } = workload;
        let open = || with_steal_percent(|| timed(|| self.kind.open(&self.path, settings)));
        let (((store, time), steal_percent), usage) = Usage::of(&self.path, open)?;

        check_new_keys(workload, &*store, 1).context("the last commit before the kill is lost")?;
        store.delete_all(&data.pairs(keys..keys + 1))?;
        let contents = Some(read_contents(workload, &*store)?);
        store.close()?;

        let mut figures = Figures::from([(Figure::Steal, steal_percent)]);
        add_rates_and_costs(
            &mut figures,
            self.row,
            data,
            &Outcome { keys, time, ..Outcome::default() },
            &usage,
        );
        Ok(Report { figures, contents, reads: Vec::new() })
    }

    fn open(&self, settings: Settings) -> Result<Box<dyn Store>> {
        let opened = self.kind.open(&self.path, settings);
        let store = opened.with_context(|| format!("cannot open {}", self.path.display()))?;
        store.wait_until_idle()?;
        Ok(store)
    }

    /// The caches count as full once the device has delivered twice the memory limit.
    fn warm_up(&self, workload: Workload, store: &dyn Store) -> Result<()> {
        let Workload { args, keys, .. } = workload;
        if args.fits_in_memory(self.dataset) || self.row.stage_before().keys(keys) != keys {
            return Ok(());
        }
        let duration = args.milliseconds.map_or(MAX_WARM_UP, Duration::from_millis).min(MAX_WARM_UP);
        let read_bytes = || device_bytes(&self.path).map_or(0, |(read, _)| read);
        let end_bytes = read_bytes() + 2 * args.memory_bytes().expect("the store exceeds a limit");
        let start = Instant::now();
        let gets = |thread: u64| {
            let mut workload = Workload { seed: !thread, duration: WARM_UP_STEP, ..workload };
            while start.elapsed() < duration && read_bytes() < end_bytes {
                workload.gets(store)?;
                workload.seed -= WARM_UP_THREADS;
            }
            Ok(())
        };
        on_threads(WARM_UP_THREADS, gets).map(drop)
    }
}

fn write_until_killed(workload: Workload, store: &mut dyn Store) -> Result<Report> {
    let contents = read_contents(workload, store)?;
    workload.run(store)?;
    // Updates keep the values, so only a new key shows that the last commits have survived.
    store.commit(&data::slices(&[workload.data.pair(workload.keys)]))?;
    print_result(Report { contents: Some(contents), ..Report::default() })?;
    Workload { duration: MAX_WAIT_FOR_KILL, ..workload }.run(store)?;
    bail!("the process was not killed")
}

/// Reading everything also fills the caches. Only a sample is read from a store that is larger than its memory.
fn read_contents(Workload { args, data, keys, .. }: Workload, store: &dyn Store) -> Result<Checksum> {
    if args.fits_in_memory(data.dataset) {
        return store.contents();
    }
    let numbers = data::random_numbers(0, keys).take(SAMPLE_KEYS / 10);
    store.scan(&Vec::from_iter(numbers.map(|number| data.key(number))), 10)
}

/// Each store has got another number of new keys, so a sample of them is compared with what was put.
fn check_new_keys(workload: Workload, store: &dyn Store, count: u64) -> Result<()> {
    let (mut keys, mut expected) = (Vec::new(), Checksum::default());
    for step in (0..count).rev().step_by((count as usize).div_ceil(SAMPLE_KEYS)) {
        let (key, value) = workload.data.pair(workload.keys + step);
        expected.add(&key, &value);
        keys.push(key);
    }
    ensure!(store.get(&keys)? == expected, "the new keys have other values than were put");
    Ok(())
}

fn seconds_of(operation: impl FnOnce() -> Result<()>) -> Result<f64> {
    Ok(timed(operation)?.1.as_secs_f64())
}

/// `figures` has the times of `Turn::close` if the row has written.
fn add_rates_and_costs(figures: &mut Figures, row: Row, data: Data, outcome: &Outcome, usage: &Usage) {
    let seconds = outcome.time.as_secs_f64() + figures.get(&Figure::FlushTime).unwrap_or(&0.0);
    let keys = outcome.keys as f64;
    let rate = outcome.steady_rate.unwrap_or(keys / seconds);
    let value_bytes =
        (row.transfers_values() && data.value_bytes > 0).then_some(keys * data.value_bytes as f64);
    let large_bytes = value_bytes.filter(|_| data.has_large_values());
    let read = usage.read_bytes as f64;
    let written = figures.contains_key(&Figure::DeferredTime).then_some(usage.written_bytes as f64);
    let derived = [
        (Figure::Rate, Some(rate / 1000.0)),
        (Figure::WorstShare, outcome.worst_rate.map(|worst| worst / rate)),
        (Figure::Throughput, large_bytes.map(|bytes| bytes / keys * rate / MIB)),
        (Figure::Time, Some(outcome.time.as_secs_f64())),
        (Figure::Cpu, Some(usage.cpu_time.as_secs_f64() * 1e6 / keys)),
        (Figure::Written, written.map(|written| written / keys)),
        (Figure::WrittenPerByte, written.zip(value_bytes).map(|(written, bytes)| written / bytes)),
        (Figure::Read, Some(read / keys)),
        (Figure::ReadPerByte, value_bytes.map(|bytes| read / bytes)),
        (Figure::ReadPerLookup, (outcome.lookups > 0).then(|| read / 1000.0 / outcome.lookups as f64)),
        (Figure::Anonymous, Some(usage.anonymous_bytes as f64 / MIB)),
        (Figure::Resident, Some(usage.resident_bytes as f64 / MIB)),
        (Figure::LongestCommit, outcome.longest_commit.map(|time| time.as_secs_f64() * 1000.0)),
    ];
    figures.extend(derived.into_iter().filter_map(|(figure, value)| Some((figure, value?))));
}
