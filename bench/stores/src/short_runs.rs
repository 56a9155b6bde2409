//! Processes that start together, and each open a store, put a key and close it again and again.
//!
//! Graven waits for its own lock. The other stores get a lock file, for which the kernel makes the processes wait.

use std::env;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::arguments::name;
use crate::data;
use crate::stores::{Kind, Settings};

const PROCESSES: u64 = 8;
const RUNS: u64 = 50;

/// The work of one process.
#[derive(clap::Args)]
pub struct ShortRuns {
    kind: Kind,
    process: u64,
}

pub struct Times {
    pub total: Duration,
    /// Of one opening, put and closing, with its wait.
    pub longest_run: Duration,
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

/// The first process creates the store, in the directory `store` below `dir`. Fails unless it gets all keys.
pub fn measure(kind: Kind, dir: &Path) -> Result<Times> {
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
