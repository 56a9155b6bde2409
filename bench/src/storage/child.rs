//! Runs a member in a child process: one task writes until it is killed, and another recovers its files.
//!
//! The child reports on stdout. The writer prints `loaded` and then, periodically, its latest acknowledged revision.
//! The recovery task prints one line of JSON.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use engine::{CheckpointPolicy, KeyRange};
use serde::{Deserialize, Serialize};

use super::drive::{Pace, drive};
use super::load::{fill, random_puts};
use super::{Bench, Sizes, load};
use crate::error::{Error, Result};
use crate::measure::{Stop, WalMethod, cpu, print_line};

/// Options of the hidden `storage-child`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChildArguments {
    #[arg(value_enum)]
    task: Task,
    #[arg(long)]
    dir: PathBuf,
    #[arg(long)]
    keys: u64,
    #[arg(long)]
    quick: bool,
    #[arg(long, value_enum)]
    wal_method: WalMethod,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Task {
    /// Fills a new store, then puts until it is killed.
    Work,
    /// Recovers the store and prints the statistics.
    Look,
}

/// The size of the values that the writer puts.
const VALUE: usize = 256;
/// The number of requests between two progress lines.
const REPORT_EVERY: u64 = 6_400;

const NO_CHECKPOINTS: CheckpointPolicy = CheckpointPolicy {
    dirty_bytes: usize::MAX / 16,
    entries: u64::MAX,
    spacing: Duration::from_secs(3600),
    interval: Duration::from_secs(3600),
};

/// The results and timings of a recovery.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RecoveryStats {
    /// Opening the engine's file and counting all keys once.
    pub(crate) engine_seconds: f64,
    /// Reading the WAL and applying the entries after the last checkpoint.
    pub(crate) tail_seconds: f64,
    /// The CPU time of the thread that applies them.
    pub(crate) applying_seconds: f64,
    /// The number of changes applied.
    pub(crate) changes: u64,
    pub(crate) keys: u64,
    pub(crate) revision: i64,
}

pub(crate) fn run_child(arguments: &ChildArguments) -> Result<()> {
    // Exit with the parent, because no other process would kill this one.
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    let sizes = Sizes::plain(arguments.quick);
    let options = sizes.options(arguments.wal_method.method());
    match arguments.task {
        Task::Work => {
            let stop = Stop::default();
            let store = options.open(&arguments.dir)?;
            fill(&stop, &store, 0, arguments.keys, VALUE)?;
            print_line("loaded");
            let next = random_puts(arguments.keys, VALUE, 31);
            let mut reported = 0;
            drive(&store, Pace::Callers(64), &stop, next, |progress| {
                if progress.requests >= reported + REPORT_EVERY {
                    reported = progress.requests;
                    print_line(store.member().reader().view().revision());
                }
                false
            })?;
            Ok(())
        }
        Task::Look => {
            // Without a checkpoint, the next round has the same tail.
            let options = options.member_options(|member| member.checkpoints = NO_CHECKPOINTS);
            let (begun, cpu) = (Instant::now(), cpu::of_thread());
            let store = options.open(&arguments.dir)?;
            let (opened, applying) = (begun.elapsed(), cpu::of_thread() - cpu);
            let (engine, changes) = (store.member().recovery().database, store.member().recovery().entries);
            let tail = opened - engine;
            let view = store.member().reader().view();
            let keys = view.count(&KeyRange::prefix(load::PREFIX), 0)?;
            let count = begun.elapsed() - opened;
            let recovery = RecoveryStats {
                engine_seconds: (engine + count).as_secs_f64(),
                tail_seconds: tail.as_secs_f64(),
                applying_seconds: applying.min(tail).as_secs_f64(),
                changes,
                keys,
                revision: view.revision(),
            };
            print_line(serde_json::to_string(&recovery).expect("numbers always serialize"));
            // Closing would write a last checkpoint.
            std::mem::forget(store);
            Ok(())
        }
    }
}

/// A child process that writes. It is killed when dropped.
pub(crate) struct Worker {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl Worker {
    /// Starts the child and waits until it has filled its store.
    pub(crate) fn start(bench: &Bench, dir: &Path, keys: u64) -> Result<Worker> {
        let mut child = spawn(bench, "work", dir, keys)?;
        let lines = BufReader::new(child.stdout.take().expect("the output is piped"));
        let mut worker = Worker { child, lines };
        match worker.line()?.as_str() {
            "loaded" => Ok(worker),
            // The child has printed the reason to stderr.
            _ => {
                bench.stop.check()?;
                Err(Error::Wrong("the member's child process failed to start".to_owned()))
            }
        }
    }

    /// Kills the child after `time`, and returns the latest revision that it reported as acknowledged.
    pub(crate) fn kill_after(mut self, bench: &Bench, time: Duration) -> Result<i64> {
        let begun = Instant::now();
        let mut newest = 0;
        while begun.elapsed() < time {
            bench.stop.check()?;
            let line = self.line()?;
            newest = line
                .parse()
                .map_err(|_| Error::Wrong("the member exited before it could be killed".to_owned()))?;
        }
        self.child.kill().map_err(|error| Error::Wrong(format!("cannot kill the member: {error}")))?;
        Ok(newest)
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.lines
            .read_line(&mut line)
            .map_err(|error| Error::Wrong(format!("the member's pipe: {error}")))?;
        Ok(line.trim_end().to_owned())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Recovers a killed member's files in a new process.
pub(crate) fn recover(bench: &Bench, dir: &Path, keys: u64) -> Result<RecoveryStats> {
    let output = spawn(bench, "look", dir, keys)?
        .wait_with_output()
        .map_err(|error| Error::Wrong(format!("the child process: {error}")))?;
    bench.stop.check()?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| Error::Wrong("cannot open the files of the killed member".to_owned()))
}

fn spawn(bench: &Bench, task: &str, dir: &Path, keys: u64) -> Result<Child> {
    let program = std::env::current_exe()
        .map_err(|error| Error::Wrong(format!("cannot find this program's file: {error}")))?;
    let mut command = Command::new(&program);
    command.arg("storage-child").arg(task).arg("--dir").arg(dir).args(["--keys", &keys.to_string()]);
    command.args(["--wal-method", &bench.arguments.wal_method.name()]);
    if bench.arguments.quick {
        command.arg("--quick");
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(Error::io("run", &program))
}
