//! The work that runs in a new process, so that its memory and its CPU time are its own, and the limit of that memory.
//!
//! The process gets the arguments of the whole run and its work, and prints its result as one line of JSON.

use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::process::{self, Command, Stdio};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::stores::Kind;
use crate::turn::Turn;
use crate::{Args, footprint, goals};

#[derive(Serialize, Deserialize)]
pub enum Child {
    Turn(Turn),
    ShortRuns {
        kind: Kind,
        dir: PathBuf,
        process: u64,
    },
    Goal {
        case: goals::Case,
        dir: PathBuf,
        keys: u64,
    },
    #[cfg(feature = "others")]
    Ycsb(Kind),
}

impl Child {
    /// Runs a new process to its end, and returns its result.
    pub fn run<T: DeserializeOwned>(&self) -> Result<T> {
        result_of(self.spawn()?)
    }

    pub fn spawn(&self) -> Result<process::Child> {
        let mut command = Command::new(env::current_exe()?);
        command.args(env::args_os().skip(1)).arg("--child").arg(serde_json::to_string(self)?);
        Ok(command.stdout(Stdio::piped()).spawn()?)
    }

    /// Does the work in this process.
    pub fn work(self, args: &Args) -> Result<()> {
        match self {
            Child::Turn(turn) => print_result(turn.run(args)?),
            Child::ShortRuns { kind, dir, process } => {
                print_result(footprint::short_runs(args, kind, &dir, process)?)
            }
            Child::Goal { case, dir, keys } => print_result(case.run(&dir, keys)?),
            #[cfg(feature = "others")]
            Child::Ycsb(kind) => print_result(crate::ycsb::measure(args, kind)?),
        }
    }
}

pub fn print_result(result: impl Serialize) -> Result<()> {
    println!("{}", serde_json::to_string(&result)?);
    Ok(())
}

pub fn result_of<T: DeserializeOwned>(process: process::Child) -> Result<T> {
    let output = process.wait_with_output()?;
    ensure!(output.status.success(), "the process ended with {}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// A memory cgroup below that of this process. It is removed on drop, so its processes must have ended by then.
///
/// It needs root and cgroup v1: in v2, a cgroup with processes cannot have children with limits.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// `None` without a limit.
    pub fn create(limit: Option<u64>) -> Result<Option<Cgroup>> {
        let Some(bytes) = limit else { return Ok(None) };
        let dir = path(process::id())?;
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let cgroup = Cgroup(dir);
        fs::write(cgroup.0.join("memory.limit_in_bytes"), bytes.to_string())?;
        fs::write(cgroup.0.join("memory.swappiness"), "0")?;
        Ok(Some(cgroup))
    }

    /// Moves this process into the cgroup that its parent has created.
    pub fn join() -> Result<()> {
        let file = path(parent_id())?.join("cgroup.procs");
        fs::write(&file, process::id().to_string())
            .with_context(|| format!("cannot write {}", file.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

fn path(creator: u32) -> Result<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let own = groups.lines().find_map(|line| line.split_once(":memory:"));
    let (_, own) = own.context("--memory-mib needs cgroup v1")?;
    Ok(format!("/sys/fs/cgroup/memory{own}/graven-stores-{creator}").into())
}
