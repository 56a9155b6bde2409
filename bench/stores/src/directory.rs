//! The directory of one store with one dataset, which later rows and later runs can reuse.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use rustix::fs::Advice;

use crate::child::{Cgroup, Child};
use crate::data::{Data, Dataset};
use crate::rows::{Row, Stage};
use crate::stores::{Kind, Settings};
use crate::table::Figure;
use crate::turn::{Purpose, Report, Turn};
use crate::usage::timed;
use crate::{Args, name};

pub struct Directory {
    pub kind: Kind,
    pub dataset: Dataset,
    /// The memory limit of the turns that only prepare a row.
    preparation_bytes: Option<u64>,
    path: PathBuf,
}

impl Directory {
    pub fn new(args: &Args, kind: Kind, dataset: Dataset) -> Directory {
        let (keys, Data { key_bytes, value_bytes, is_compressible, .. }) =
            (args.keys(dataset), args.data(dataset));
        let values = if is_compressible { "-json" } else { "" };
        let layout =
            kind.layout_suffix(Settings { memory_bytes: args.load_memory_bytes(), ..args.settings(dataset) });
        let name =
            format!("{}-{}-{keys}-{key_bytes}-{value_bytes}{values}{layout}", name(&kind), name(&dataset));
        let preparation_bytes = args.load_memory_bytes().filter(|_| kind.is_graven());
        Directory { kind, dataset, preparation_bytes, path: args.dir.join(name) }
    }

    pub fn turn(&self, purpose: Purpose, row: Row) -> Turn {
        Turn { purpose, kind: self.kind, dataset: self.dataset, row, round: 0, path: self.store_path() }
    }

    /// Runs the rows that lead to `wanted`, without measuring them.
    pub fn prepare(&self, wanted: Stage) -> Result<()> {
        let found = self.stage();
        if found == Some(wanted) {
            return Ok(());
        }
        let row = match wanted {
            Stage::Empty => {
                self.remove()?;
                return Ok(fs::create_dir_all(self.store_path())?);
            }
            Stage::Overwritten => {
                if found != Some(Stage::Updated) {
                    self.prepare(Stage::Loaded)?;
                }
                return self.set_stage(Some(wanted));
            }
            Stage::Loaded if self.dataset == Dataset::Ascending => Row::AscendingLoad,
            _ => *Row::value_variants()
                .iter()
                .find(|row| row.stage_after() == wanted)
                .expect("a row leads there"),
        };
        self.prepare(row.stage_before())?;
        let _cgroup = Cgroup::create(self.preparation_bytes)?;
        let (_, time) = timed(|| self.run(self.turn(Purpose::Prepare, row)))?;
        eprintln!("prepared {} as {} in {time:.0?}", self.path.display(), name(&wanted));
        Ok(())
    }

    /// Runs a turn that leads to its row's stage. A change that is interrupted leaves the directory without a stage.
    pub fn run(&self, turn: Turn) -> Result<Report> {
        let after = turn.row.stage_after();
        // Updates keep the values, so an interrupted turn of them leaves a store that the next one can use.
        if self.stage() != Some(after) && after != Stage::Updated {
            self.set_stage(None)?;
        }
        let report: Report = Child::Turn(turn).run()?;
        if matches!(after, Stage::Halved | Stage::Quartered | Stage::Popped) {
            let seconds = self.deferred_seconds() + report.figures[&Figure::DeferredTime];
            fs::write(self.path.join("deferred"), seconds.to_string())?;
        }
        self.set_stage(Some(after))?;
        Ok(report)
    }

    /// Kills a process while it commits, and returns what it has read before. The directory has no stage until the
    /// next turn has removed that process's extra key.
    pub fn kill_writer(&self, turn: &Turn) -> Result<Report> {
        self.set_stage(None)?;
        Turn { purpose: Purpose::WriteUntilKilled, ..turn.clone() }.run_and_kill()
    }

    /// The time of the work that all deletions since the load have deferred.
    pub fn deferred_seconds(&self) -> f64 {
        let text = fs::read_to_string(self.path.join("deferred")).unwrap_or_default();
        text.parse().unwrap_or(0.0)
    }

    /// A copy within this directory, unless the disk lacks the space for it and for its growth.
    pub fn copy(&self) -> Result<Option<Directory>> {
        let copy = Directory { path: self.path.join("copy"), ..*self };
        copy.remove()?;
        if free_bytes(&self.path)? < 3 * disk_bytes(&self.path)? {
            return Ok(None);
        }
        fs::create_dir(&copy.path)?;
        // A hole or a shared block would make the next write to it slower than in the original.
        let options = ["-a", "--sparse=never", "--reflink=never", "--"];
        let status =
            Command::new("cp").args(options).args([self.store_path(), copy.store_path()]).status()?;
        ensure!(status.success(), "cp ended with {status}");
        // `cp` leaves large folios in the page cache, in which small writes are slow.
        evict(&copy.store_path())?;
        Ok(Some(copy))
    }

    pub fn remove(&self) -> Result<()> {
        if self.path.exists() {
            fs::remove_dir_all(&self.path)?;
        }
        Ok(())
    }

    fn stage(&self) -> Option<Stage> {
        Stage::from_str(&fs::read_to_string(self.path.join("stage")).ok()?, false).ok()
    }

    fn set_stage(&self, stage: Option<Stage>) -> Result<()> {
        Ok(fs::write(self.path.join("stage"), stage.as_ref().map(name).unwrap_or_default())?)
    }

    fn store_path(&self) -> PathBuf {
        self.path.join("data")
    }
}

/// The allocated space of a file, or of a directory with its contents. An open store may delete files meanwhile.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    let mut bytes = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            match entry.and_then(|entry| disk_bytes(&entry.path())) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => bytes += result?,
            }
        }
    }
    Ok(bytes)
}

pub fn free_bytes(path: &Path) -> Result<u64> {
    let file_system = rustix::fs::statvfs(path)?;
    Ok(file_system.f_bavail * file_system.f_frsize)
}

/// Syncs all files below `path`, and drops them from the page cache.
pub fn evict(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| evict(&entry?.path()));
    }
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}
