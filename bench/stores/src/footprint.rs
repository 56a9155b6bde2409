//! `--footprint processes`: processes that start together, and each open a store, put a key and close it again and
//! again.
//!
//! Graven waits for its own lock. The other stores get a lock file, for which the kernel makes the processes wait.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::Args;
use crate::child::{Child, result_of};
use crate::data::{self, Dataset};
use crate::directory::disk_bytes;
use crate::stores::{Kind, print_versions};
use crate::table::median;

const ROUNDS: usize = 3;
const PROCESSES: u64 = 8;
const RUNS: u64 = 50;
const TITLES: [&str; 3] = [
    "eight processes open, put and close 50 times each: seconds",
    "the same: ms of the longest run, with its wait",
    "the same: KiB on disk afterward",
];

/// Prints a Markdown table.
pub fn print(args: &Args) -> Result<()> {
    let kinds = args.stores();
    fs::create_dir_all(&args.dir)?;
    print_versions(&kinds)?;
    let names: Vec<_> = kinds.iter().map(|kind| kind.name()).collect();
    println!("| | {} |\n|---|{}", names.join(" | "), "---:|".repeat(names.len()));
    let columns = kinds.iter().map(|&kind| measure(args, kind).context(kind.name()));
    let columns = columns.collect::<Result<Vec<_>>>()?;
    for (row, title) in TITLES.iter().enumerate() {
        let cells: Vec<_> = columns.iter().map(|column| format!("{:.2}", column[row])).collect();
        println!("| {title} | {} |", cells.join(" | "));
    }
    Ok(())
}

/// The figures of `TITLES`. In each round the first process creates the store. Fails unless it gets all keys.
fn measure(args: &Args, kind: Kind) -> Result<[f64; 3]> {
    let (mut seconds, mut longest_run, mut bytes) = (Vec::new(), Duration::ZERO, 0);
    for _ in 0..ROUNDS {
        let dir = tempfile::tempdir_in(&args.dir)?;
        let store = dir.path().join("store");
        fs::create_dir(&store)?;
        let start = Instant::now();
        let spawn = |process| Child::ShortRuns { kind, dir: dir.path().to_owned(), process }.spawn();
        let processes = (0..PROCESSES).map(spawn).collect::<Result<Vec<_>>>()?;
        // All must have ended before an error removes their directory.
        let results = Vec::from_iter(processes.into_iter().map(result_of));
        seconds.push(start.elapsed().as_secs_f64());
        for result in results {
            longest_run = longest_run.max(result?);
        }
        let keys = kind.open(&store, args.settings(Dataset::Random))?.contents()?.values;
        ensure!(keys == PROCESSES * RUNS, "the store has {keys} keys");
        bytes = disk_bytes(&store)?;
    }
    Ok([
        median(seconds).expect("there are rounds"),
        longest_run.as_secs_f64() * 1000.0,
        bytes as f64 / 1024.0,
    ])
}

/// The work of one process. Returns the longest time of one opening, put and closing, with its wait.
pub fn short_runs(args: &Args, kind: Kind, dir: &Path, process: u64) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for run in 0..RUNS {
        let start = Instant::now();
        let lock = (!kind.is_graven()).then(|| File::create(dir.join("lock"))).transpose()?;
        lock.iter().try_for_each(File::lock)?;
        let store = kind.open(&dir.join("store"), args.settings(Dataset::Random))?;
        store.commit(&data::slices(&[data::small_pair(process * RUNS + run)]))?;
        drop((store, lock));
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}
