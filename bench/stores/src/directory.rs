//! The directory of one store at one size, which later runs can reuse.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};

use crate::stores::{Kind, Store};

/// What has happened to a directory. Only loading it again leads back to an earlier stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Loaded,
    Maintained,
    /// Written to, with or without maintenance before.
    Overwritten,
}

impl Stage {
    pub const ALL: [Stage; 3] = [Stage::Loaded, Stage::Maintained, Stage::Overwritten];
}

pub struct Directory {
    pub kind: Kind,
    keys: u64,
    path: PathBuf,
}

impl Directory {
    pub fn new(parent: &Path, kind: Kind, keys: u64) -> Directory {
        Directory { kind, keys, path: parent.join(format!("{}-{keys}", kind.name().to_lowercase())) }
    }

    pub fn open(&self) -> Result<Box<dyn Store>> {
        self.kind.open(&self.data()).with_context(|| format!("cannot open {}", self.path.display()))
    }

    /// Loads or maintains the store as far as `wanted` needs.
    pub fn prepare(&self, wanted: Stage) -> Result<()> {
        let marker = self.path.join("stage");
        let text = fs::read_to_string(&marker).unwrap_or_default();
        let found = Stage::ALL.into_iter().find(|stage| format!("{stage:?}") == text);
        let start = Instant::now();
        if found == Some(wanted) {
            return Ok(());
        }
        if found.is_none_or(|found| found > wanted) {
            self.remove()?;
            fs::create_dir_all(self.data())?;
            self.kind.create(&self.data(), self.keys)?;
        }
        if wanted == Stage::Maintained {
            fs::write(&marker, "")?;
            self.open()?.maintain()?;
        }
        fs::write(&marker, format!("{wanted:?}"))?;
        eprintln!("prepared {} in {:.0?}", self.path.display(), start.elapsed());
        Ok(())
    }

    pub fn remove(&self) -> Result<()> {
        if self.path.exists() {
            fs::remove_dir_all(&self.path)?;
        }
        Ok(())
    }

    fn data(&self) -> PathBuf {
        self.path.join("data")
    }
}
