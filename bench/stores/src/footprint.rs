//! What a store costs apart from its rates: disk space, threads, wake-ups, and the time to open it.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::arguments::name;
use crate::data;
use crate::files::disk_bytes;
use crate::stores::{Kind, LOAD_BATCH, Settings, Store, print_versions};
use crate::table::median;

const KEYS: u64 = 1_000_000;
const OPENINGS: usize = 21;
const ROUNDS_OF_PROCESSES: usize = 3;
/// The time that a store gets for its background work before it counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(15);
const IDLE_DURATION: Duration = Duration::from_secs(5);

const PROCESSES: u64 = 8;
const RUNS: u64 = 50;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Case {
    /// The files, threads and wake-ups of a store with one key
    Idle,
    /// The time to open and close that store
    Open,
    /// The time of eight processes that each open a store, put a key and close it 50 times
    Processes,
    /// The files of a million small keys
    Size,
}

/// The title of a row, and one store's figure.
type Figure = (&'static str, f64);

/// Prints a Markdown table. Wake-ups are counted for `duration`.
pub fn print(parent: &Path, kinds: &[Kind], cases: &[Case], duration: Option<Duration>) -> Result<()> {
    let duration = duration.unwrap_or(IDLE_DURATION);
    fs::create_dir_all(parent)?;
    print_versions(kinds)?;
    let names: Vec<_> = kinds.iter().map(|kind| kind.name()).collect();
    println!("| | {} |\n|---|{}", names.join(" | "), "---:|".repeat(names.len()));
    for case in cases {
        let measure = |&kind: &Kind| {
            let dir = tempfile::tempdir_in(parent)?;
            let figures = match case {
                Case::Idle => idle(kind, dir.path(), duration),
                Case::Open => open(kind, dir.path()),
                Case::Processes => processes(kind, dir.path()),
                Case::Size => size(kind, dir.path()),
            };
            figures.context(kind.name())
        };
        let columns = kinds.iter().map(measure).collect::<Result<Vec<_>>>()?;
        for (row, (title, _)) in columns[0].iter().enumerate() {
            let cells: Vec<_> = columns.iter().map(|column| format!("{:.2}", column[row].1)).collect();
            println!("| {title} | {} |", cells.join(" | "));
        }
    }
    Ok(())
}

fn idle(kind: Kind, dir: &Path, duration: Duration) -> Result<Vec<Figure>> {
    let others = waits_by_thread()?;
    let own =
        || anyhow::Ok(waits_by_thread()?.into_iter().filter(|(thread, _)| !others.contains_key(thread)));
    let store = open_and_put(kind, dir)?;
    std::thread::sleep(IDLE_AFTER);
    let before: BTreeMap<_, _> = own()?.collect();
    std::thread::sleep(duration);
    let wake_ups: u64 = own()?.map(|(thread, waits)| waits - before.get(&thread).unwrap_or(&0)).sum();
    drop(store);
    Ok(vec![
        ("one key, closed: KiB on disk", disk_bytes(dir)? as f64 / 1024.0),
        ("one key, idle: threads", before.len() as f64),
        ("one key, idle: wake-ups a second", wake_ups as f64 / duration.as_secs_f64()),
    ])
}

fn open(kind: Kind, dir: &Path) -> Result<Vec<Figure>> {
    drop(open_and_put(kind, dir)?);
    let milliseconds = |open: fn(Kind, &Path) -> Result<Box<dyn Store>>| {
        let times = (0..OPENINGS).map(|_| {
            let start = Instant::now();
            drop(open(kind, dir)?);
            Ok(start.elapsed().as_secs_f64() * 1000.0)
        });
        anyhow::Ok(median(&times.collect::<Result<Vec<_>>>()?))
    };
    Ok(vec![
        ("one key: ms to open and close", milliseconds(|kind, dir| kind.open(dir, Settings::default()))?),
        ("one key: ms to open, put and close", milliseconds(open_and_put)?),
    ])
}

fn processes(kind: Kind, parent: &Path) -> Result<Vec<Figure>> {
    let mut seconds = Vec::new();
    let mut longest_run = Duration::ZERO;
    let mut bytes = 0;
    for _ in 0..ROUNDS_OF_PROCESSES {
        let dir = tempfile::tempdir_in(parent)?;
        let times = run_processes(kind, dir.path())?;
        seconds.push(times.total.as_secs_f64());
        longest_run = longest_run.max(times.longest_run);
        bytes = disk_bytes(&dir.path().join("store"))?;
    }
    Ok(vec![
        ("eight processes open, put and close 50 times each: seconds", median(&seconds)),
        ("the same: ms of the longest run, with its wait", longest_run.as_secs_f64() * 1000.0),
        ("the same: KiB on disk afterward", bytes as f64 / 1024.0),
    ])
}

fn size(kind: Kind, parent: &Path) -> Result<Vec<Figure>> {
    let mebibytes = |numbers: Vec<u64>| {
        let dir = tempfile::tempdir_in(parent)?;
        let store = kind.open(dir.path(), Settings::default())?;
        for batch in numbers.chunks(LOAD_BATCH) {
            let pairs: Vec<_> = batch.iter().copied().map(data::small_pair).collect();
            store.commit(&data::slices(&pairs))?;
        }
        store.wait_until_idle()?;
        drop(store);
        anyhow::Ok(disk_bytes(dir.path())? as f64 / f64::from(1 << 20))
    };
    Ok(vec![
        ("a million small keys, loaded in order: MiB", mebibytes((0..KEYS).collect())?),
        ("the same, loaded in random order: MiB", mebibytes(data::shuffled_numbers(KEYS).collect())?),
    ])
}

fn open_and_put(kind: Kind, dir: &Path) -> Result<Box<dyn Store>> {
    let store = kind.open(dir, Settings::default())?;
    store.commit(&data::slices(&[data::small_pair(0)]))?;
    Ok(store)
}

/// How often each thread of this process has gone to sleep.
fn waits_by_thread() -> Result<BTreeMap<PathBuf, u64>> {
    let mut threads = BTreeMap::new();
    for thread in fs::read_dir("/proc/self/task")? {
        let thread = thread?.path();
        // The thread may have ended.
        let Ok(status) = fs::read_to_string(thread.join("status")) else { continue };
        let waits = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        threads.insert(thread, waits.context("a thread's status has no context switches")?.trim().parse()?);
    }
    Ok(threads)
}

/// The work of one process.
#[derive(clap::Args)]
pub struct ShortRuns {
    kind: Kind,
    process: u64,
}

struct Times {
    total: Duration,
    /// Of one opening, put and closing, with its wait.
    longest_run: Duration,
}

impl ShortRuns {
    /// Prints the microseconds of the longest run.
    pub fn run(&self, dir: &Path) -> Result<()> {
        let mut longest = Duration::ZERO;
        for run in 0..RUNS {
            let start = Instant::now();
            let lock = if self.kind.is_graven() { None } else { Some(lock_file(dir)?) };
            let store = self.kind.open(&dir.join("store"), Settings::default())?;
            store.commit(&data::slices(&[data::small_pair(self.process * RUNS + run)]))?;
            drop(store);
            drop(lock);
            longest = longest.max(start.elapsed());
        }
        println!("{}", longest.as_micros());
        Ok(())
    }
}

fn lock_file(dir: &Path) -> Result<File> {
    let file = File::create(dir.join("lock"))?;
    file.lock()?;
    Ok(file)
}

/// Runs processes that start together, and each open a store, put a key and close it again and again.
///
/// Graven waits for its own lock. The other stores get a lock file, for which the kernel makes the processes wait.
///
/// The first process creates the store, in the directory `store` below `dir`. Fails unless it gets all keys.
fn run_processes(kind: Kind, dir: &Path) -> Result<Times> {
    fs::create_dir(dir.join("store"))?;
    let start = Instant::now();
    let mut children = Vec::new();
    for process in 0..PROCESSES {
        let mut command = Command::new(env::current_exe()?);
        command.arg("--dir").arg(dir).args(["short-runs", &name(&kind), &process.to_string()]);
        children.push(command.stdout(Stdio::piped()).spawn()?);
    }
    let outputs: Vec<_> = children.into_iter().map(|child| child.wait_with_output()).collect();
    let total = start.elapsed();

    let mut longest_run = Duration::ZERO;
    for output in outputs {
        let output = output?;
        ensure!(output.status.success(), "a process ended with {}", output.status);
        let micros = String::from_utf8(output.stdout)?.trim().parse()?;
        longest_run = longest_run.max(Duration::from_micros(micros));
    }
    let keys = kind.open(&dir.join("store"), Settings::default())?.contents()?.values;
    ensure!(keys == PROCESSES * RUNS, "the store has {keys} keys");
    Ok(Times { total, longest_run })
}
