//! The directory of one store with one dataset, which later rows and later runs can reuse.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use clap::ValueEnum;

use crate::arguments::{Args, name};
use crate::cgroup::Cgroup;
use crate::data::{Data, Dataset};
use crate::files;
use crate::report::{Figure, Report};
use crate::rows::Row;
use crate::stores::{Kind, Settings};
use crate::turn::{Purpose, Turn};
use crate::usage::timed;

/// What has happened to a directory. Only loading it again leads back to an earlier stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Stage {
    Empty,
    /// With two keys in each range of `Row::ReplaceRanges`.
    Replaced,
    Loaded,
    /// With as many new keys as the store could put in its turn.
    Grown,
    Halved,
    Quartered,
    Popped,
    Compacted,
    /// Compacted without a deletion before.
    Maintained,
    /// Each key was updated once, in random order.
    Aged,
    /// Updated, with or without maintenance before.
    Overwritten,
    /// `Row::Updates` has run to its end. It counts as `Overwritten` too.
    Updated,
}

impl Stage {
    /// How many of the loaded keys the store has.
    pub fn keys(self, loaded: u64) -> u64 {
        match self {
            Stage::Empty => 0,
            Stage::Replaced => loaded / 2 * 2,
            Stage::Loaded | Stage::Grown | Stage::Maintained => loaded,
            Stage::Aged | Stage::Overwritten | Stage::Updated => loaded,
            Stage::Halved => loaded.div_ceil(2),
            Stage::Quartered => loaded.div_ceil(4),
            Stage::Popped | Stage::Compacted => loaded.div_ceil(4) - loaded / 10,
        }
    }
}

pub struct Directory {
    pub kind: Kind,
    pub data: Data,
    pub keys: u64,
    /// The memory limit of the turns that only prepare a row.
    preparation_bytes: Option<u64>,
    path: PathBuf,
}

impl Directory {
    pub fn new(args: &Args, kind: Kind, dataset: Dataset, keys: u64) -> Directory {
        let data = args.data(dataset);
        let Data { key_bytes, value_bytes, is_compressible, .. } = data;
        let values = if is_compressible { "-json" } else { "" };
        let layout =
            kind.layout_suffix(Settings { memory_bytes: args.load_memory_bytes(), ..args.settings(dataset) });
        let name =
            format!("{}-{}-{keys}-{key_bytes}-{value_bytes}{values}{layout}", name(&kind), name(&dataset));
        let preparation_bytes = args.load_memory_bytes().filter(|_| kind.is_graven());
        Directory { kind, data, keys, preparation_bytes, path: args.dir.join(name) }
    }

    pub fn turn(&self, purpose: Purpose, row: Row) -> Turn {
        let (kind, dataset, path) = (self.kind, self.data.dataset, self.store_path());
        Turn { purpose, kind, dataset, loaded_keys: self.keys, row, range_length: 1, round: 0, path }
    }

    /// Runs the rows that lead to `wanted`, without measuring them.
    pub fn prepare(&self, wanted: Stage) -> Result<()> {
        let found = self.stage();
        if found == Some(wanted) {
            return Ok(());
        }
        let (before, row) = match wanted {
            Stage::Empty => {
                self.remove()?;
                return Ok(fs::create_dir_all(self.store_path())?);
            }
            Stage::Overwritten => {
                if !matches!(found, Some(Stage::Maintained | Stage::Updated)) {
                    self.prepare(Stage::Loaded)?;
                }
                return self.set_stage(Some(wanted));
            }
            Stage::Replaced => (Stage::Empty, Row::ReplaceRanges),
            Stage::Loaded if self.data.dataset == Dataset::Ascending => (Stage::Empty, Row::AscendingLoad),
            Stage::Loaded => (Stage::Empty, Row::Load),
            Stage::Grown => (Stage::Loaded, Row::Insert1000),
            Stage::Halved => (Stage::Loaded, Row::DeleteRandom),
            Stage::Quartered => (Stage::Halved, Row::DeleteAlternate),
            Stage::Popped => (Stage::Quartered, Row::Pop),
            Stage::Compacted => (Stage::Popped, Row::Compact),
            Stage::Maintained => (Stage::Loaded, Row::Compact),
            Stage::Aged => (Stage::Loaded, Row::Age),
            Stage::Updated => (Stage::Overwritten, Row::Updates),
        };
        self.prepare(before)?;
        let _cgroup = self.preparation_bytes.map(Cgroup::create).transpose()?;
        let (_, time) = timed(|| self.run(&self.turn(Purpose::Prepare, row), wanted))?;
        eprintln!("prepared {} as {} in {time:.0?}", self.path.display(), name(&wanted));
        Ok(())
    }

    /// Runs a turn that leads to the stage `after`. A change that is interrupted leaves the directory without a stage.
    pub fn run(&self, turn: &Turn, after: Stage) -> Result<Report> {
        // Updates keep the values, so an interrupted turn of them leaves a store that the next one can use.
        if self.stage() != Some(after) && after != Stage::Updated {
            self.set_stage(None)?;
        }
        let report = turn.run_in_new_process()?;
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
        if files::free_bytes(&self.path)? < 3 * files::disk_bytes(&self.path)? {
            return Ok(None);
        }
        fs::create_dir(&copy.path)?;
        files::copy(&self.store_path(), &copy.store_path())?;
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
