//! `--engine`: runs a plan on an embedded store in a private directory.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::document::{Document, Ending};
use super::job::Job;
use super::job::store::{Store, StoreCaller, failed};
use super::limit::Limit;
use super::plan::Plan;
use super::schedule::{self, RngPurpose};
use super::stats::Stats;
use crate::error::{Error, Result};
use crate::measure::units::{bytes, number, rounded};
use crate::measure::{Setup, SpaceNeed, Storage, parse_bytes, printable};
use crate::runner::counters::{Counters, memory_bytes, ratio};
use crate::runner::limit::{Ceilings, Evidence, Work, fullest_stage};
use crate::runner::{self, Callers, GuardedRunner, MAX_THREADS, Schedule};

/// The default of `--clients` with `--rate`.
pub(super) const OPEN_CLIENTS: usize = 64;
const MIN_RELIABLE_TIME: Duration = Duration::from_millis(500);
const PRELOAD_THREADS: usize = 4;
const PRELOAD_BATCH_BYTES: u64 = 512 << 10;
/// A write in progress has this many copies of its values.
pub(crate) const VALUE_COPIES: u64 = 5;
const HEADING: &str = "Engine";

#[derive(Args, Clone, Debug)]
pub(crate) struct EngineArguments {
    /// Use the embedded engine instead of a server: a new store in a subdirectory of DIR, which is removed at the end.
    /// Each client is a thread.
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    #[arg(conflicts_with_all = ["endpoints", "cacert", "cert", "key_file", "insecure_skip_tls_verify", "user", "pid"])]
    #[arg(conflicts_with_all = ["target_leader", "connections", "part", "start_at"])]
    pub(super) engine: Option<PathBuf>,
    /// End the load when the device has written this much, such as 100GiB.
    #[arg(long, value_name = "SIZE", requires = "engine", conflicts_with = "endpoints", value_parser = budget, help_heading = HEADING)]
    write: Option<u64>,
    /// Allow DIR to be on a tmpfs.
    #[arg(long, requires = "engine", conflicts_with = "endpoints", help_heading = HEADING)]
    allow_tmpfs: bool,
}

fn budget(text: &str) -> Result<u64, &'static str> {
    parse_bytes(text).map(|bytes| bytes as u64).filter(|bytes| *bytes >= 1 << 20).ok_or("give at least 1MiB")
}

/// What only a load on the engine has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EngineResults {
    /// The drives, the file system and the kernel, in one line.
    pub(super) disk: String,
    /// The size of the store's files at the end.
    pub(super) file_bytes: u64,
    /// The machine's memory, or the cgroup's limit.
    pub(super) memory_bytes: u64,
    /// One sample for each second.
    pub(super) series: Vec<Counters>,
    pub(super) remarks: Vec<String>,
}

impl EngineResults {
    /// Each line has a name, a colon and a text.
    pub(super) fn lines(&self) -> Vec<String> {
        let total = Counters::sum(&self.series);
        let [written, read] =
            [total.written_bytes, total.read_bytes].map(|it| bytes(total.per_second(it) as u64));
        let mut lines = Vec::from_iter(fullest_stage(&total).map(|stage| format!("fullest stage: {stage}")));
        lines.extend(
            (total.keys > total.calls)
                .then(|| format!("keys: {} a second", rounded(total.per_second(total.keys)))),
        );
        lines.extend([
            format!("disk: {}", printable(self.disk.trim_start_matches("Disk: "))),
            format!("device: {written}/s written, {read}/s read"),
            format!("store: {}", beside_memory(self.file_bytes, self.memory_bytes)),
        ]);
        lines.extend(self.remarks.iter().map(|remark| format!("note: {}", printable(remark))));
        lines
    }
}

/// For example `2 GiB, 0.25 times the memory of 8 GiB`.
pub(crate) fn beside_memory(file_bytes: u64, memory_bytes: u64) -> String {
    let times = number((ratio(file_bytes as f64, memory_bytes as f64) * 1e3).round() / 1e3);
    format!("{}, {times} times the memory of {}", bytes(file_bytes), bytes(memory_bytes))
}

/// The length of the files below a directory.
pub(crate) fn file_bytes(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| file_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

/// Rejects a job that the engine cannot run.
pub(super) fn check(plan: &Plan, job: &Job) -> Result<()> {
    let batch_bytes = job.batch as u64 * job.record_bytes();
    let problem = if plan.clients > MAX_THREADS {
        format!(
            "--clients {} is more than the {MAX_THREADS} threads that --engine starts: give fewer",
            plan.clients
        )
    } else if batch_bytes > graven::MAX_WRITE_BYTES as u64 {
        format!(
            "--batch {} would write over {} at once: give fewer",
            job.batch,
            bytes(graven::MAX_WRITE_BYTES as u64)
        )
    } else {
        return Ok(());
    };
    Err(Error::Usage(problem))
}

pub(super) fn open_graven(dir: &Path) -> Result<Box<dyn Store>> {
    Ok(Box::new(graven::Store::open(dir).map_err(failed)?))
}

/// A store, and the runner that removes it.
pub(super) struct Session {
    store: Box<dyn Store>,
    runner: GuardedRunner,
    max_written_bytes: u64,
    disk: String,
    remarks: Vec<String>,
}

impl Session {
    /// A store that the plan fills is then closed and opened again, so that the load does not pay for that.
    pub(super) fn open(
        plan: &Plan,
        open: &mut dyn FnMut(&Path) -> Result<Box<dyn Store>>,
    ) -> Result<Session> {
        let (Some(job), Some(EngineArguments { engine: Some(dir), write, allow_tmpfs })) =
            (&plan.job, &plan.engine)
        else {
            return Err(Error::Usage("give --engine DIR".to_owned()));
        };
        let mut runner = GuardedRunner::new(dir, *allow_tmpfs)?;
        let (path, max_written_bytes) = (runner.path().join("store"), write.unwrap_or(u64::MAX));
        if plan.fills {
            // The log and the database each get the values.
            let needed = plan.key_space.saturating_mul(2 * job.record_bytes());
            runner.guard.check(
                SpaceNeed::new_files(needed, needed),
                "free some space, or give a smaller --key-space",
            )?;
            let over_budget =
                || Error::Usage("the preload alone writes more than --write: give more".to_owned());
            if needed > max_written_bytes {
                return Err(over_budget());
            }
            runner.progress.stage("preload");
            let (store, preload) = (open(&path)?, job.preload(plan.key_space, PRELOAD_BATCH_BYTES));
            let calls = plan.key_space.div_ceil(preload.batch as u64);
            runner.run(
                &mut callers(&*store, &preload, PRELOAD_THREADS, !plan.seed),
                Schedule { calls, written_bytes: max_written_bytes, ..Schedule::UNBOUNDED },
            )?;
            if job.records.inserted() < plan.key_space {
                return Err(over_budget());
            }
            store.close()?;
        }
        let (disk, remarks) = (Setup::of(dir).line(), runner::remarks_on(&Storage::of(dir)));
        Ok(Session { store: open(&path)?, runner, max_written_bytes, disk, remarks })
    }

    /// After Ctrl-C, the document has the results so far.
    pub(super) fn measure(&mut self, stage: &str, plan: &Plan) -> Result<Document> {
        let (job, mut schedule) = (&plan.job(), plan.schedule(0, 1));
        schedule.written_bytes = self.max_written_bytes.saturating_sub(self.runner.machine.written_bytes());
        self.runner.progress.stage(stage);
        let started = SystemTime::now() + plan.warm_up;
        let (measured, result) =
            self.runner.run_partly(&mut callers(&*self.store, job, plan.clients, plan.seed), schedule);
        let ending = match result {
            Ok(()) => Ending::Complete,
            Err(Error::Interrupted) => Ending::Interrupted,
            Err(error) => return Err(error),
        };

        let (total, runnable_share) = (measured.total(), measured.runnable_share());
        let mut stats = Stats::of(job.names, measured.timelines, measured.duration);
        stats.add_unsent(measured.unsent);
        let (version, cpu) = (env!("CARGO_PKG_VERSION"), Duration::from_secs_f64(total.cpu_seconds));
        let mut document = Document::new(plan, version.to_owned(), started, ending, &stats, cpu);
        document.server.endpoints.clear();
        document.server.name = Some(format!("the engine of Graven {version}"));
        (document.load.threads, document.load.connections, document.results.generator) =
            (plan.clients, 0, None);
        let mut remarks = self.remarks.clone();
        if self.runner.machine.written_bytes() > self.max_written_bytes {
            if document.results.requests == 0 || plan.max_p99.is_some() {
                return Err(Error::Usage(
                    "the budget of --write was spent before a result: give more".to_owned(),
                ));
            }
            remarks.push("The load ended early, because the budget of --write was spent.".to_owned());
        }
        if measured.duration < MIN_RELIABLE_TIME {
            remarks.push("The load took less than half a second, so its rate is not reliable.".to_owned());
        }
        if total.calls > 0.0 && total.keys == 0.0 {
            remarks.push("The reads found no key: KEY must select keys of the key space.".to_owned());
        }
        document.results.engine = Some(EngineResults {
            disk: self.disk.clone(),
            file_bytes: file_bytes(self.runner.path()),
            memory_bytes: memory_bytes(),
            series: measured.series,
            remarks,
        });
        let (ceilings, resources) = (&Ceilings::default(), &self.runner.machine.resources);
        let evidence = Evidence { work: Work::Mixed, total: &total, runnable_share, ceilings, resources };
        document.results.limit =
            (document.results.requests > 0).then(|| Limit::of_engine(&document, &evidence));
        document.explain(None);
        Ok(document)
    }
}

fn callers<'s>(store: &'s dyn Store, job: &Job, threads: usize, seed: u64) -> Callers<'s> {
    let caller = |thread| StoreCaller::new(store, job, schedule::random(seed, thread, RngPurpose::Requests));
    Callers {
        stages: Some(Box::new(|| Vec::from_iter(store.stages()))),
        ..(0..threads).map(caller).collect()
    }
}
