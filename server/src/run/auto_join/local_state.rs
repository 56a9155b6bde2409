//! The files of `--auto-join` in the data directory.
//!
//! ```text
//!   member/founding       the id of the cluster that this member is about to found
//!   member/removed        the id of the cluster that has removed this member
//!   set-aside/N/member/   the former `member/`, which only an operator deletes
//! ```

use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use anyhow::{Context as _, Result};
use base::files;
use base::mutants::fault;
use base::threads::lock;
use state::data_dir::DataDir;
use tracing::warn;
use wal::Directory;

const SET_ASIDE: &str = "set-aside";

pub(crate) struct LocalState {
    /// The locked `member/`, once there is one. The marks are reached through it.
    locked: Mutex<Option<Arc<Directory>>>,
    member: PathBuf,
    founding: PathBuf,
    removed: PathBuf,
    set_aside: PathBuf,
}

impl LocalState {
    pub(crate) fn new(data_dir: &Path) -> LocalState {
        let (member, set_aside) = (files::member(data_dir), data_dir.join(SET_ASIDE));
        let (founding, removed) = (member.join("founding"), member.join("removed"));
        LocalState { locked: Mutex::default(), founding, removed, member, set_aside }
    }

    /// From now on, no other directory that takes the path of `data_dir` is marked or moved.
    pub(super) fn bind(&self, data_dir: &DataDir) {
        *lock(&self.locked) = Some(Arc::clone(data_dir.member()));
    }

    /// Runs `change` with the path that leads to `path` in the locked directory.
    fn change(&self, path: &Path, change: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        match &*lock(&self.locked) {
            Some(locked) => change(&locked.resolve(path)?),
            None => change(path),
        }
    }

    fn write_id(&self, path: &Path, id: u64) -> Result<()> {
        self.change(path, |path| files::write_atomic(path, format!("{id:x}\n").as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn founding(&self) -> Result<Option<u64>> {
        read_id(&self.founding)
    }

    pub(super) fn begin_founding(&self, cluster_id: u64) -> Result<()> {
        self.write_id(&self.founding, cluster_id)
    }

    pub(super) fn end_founding(&self) -> Result<()> {
        let synced = self.change(&self.founding, |path| {
            ignore_missing(fs::remove_file(path))?;
            files::sync_parent(path)
        });
        synced.with_context(|| format!("cannot remove {}", self.founding.display()))
    }

    /// The cluster that has removed the member whose data is here.
    pub(crate) fn removed_from(&self) -> Result<Option<u64>> {
        read_id(&self.removed)
    }

    pub(crate) fn mark_removed(&self, cluster_id: u64) -> Result<()> {
        self.write_id(&self.removed, cluster_id)
    }

    /// Creates a data directory below `set-aside`, unless an empty one is there.
    pub(crate) fn prepare_to_set_aside(&self) -> Result<PathBuf> {
        let mut numbered = (1..=u32::MAX).map(|number| self.set_aside.join(number.to_string()));
        let dir = numbered.find(|dir| files::member(dir).symlink_metadata().is_err());
        let dir = dir.with_context(|| format!("{} has no unused number", self.set_aside.display()))?;
        files::create_dirs_on(&files::OsDisk, &dir)
            .with_context(|| format!("cannot create {} for the removed member's data", dir.display()))?;
        Ok(dir)
    }

    /// Moves the data, with its mark, into `dir`.
    pub(crate) fn set_removed_data_aside(&self, dir: &Path) -> Result<()> {
        fault!(OperatorFault::DeletesRemovedData, return Ok(fs::remove_dir_all(&self.member)?));
        let moved = || {
            // A directory is renamed by its path, so the path must still lead to it.
            let locked = lock(&self.locked).take();
            locked.map_or(Ok(()), |locked| locked.check())?;
            files::rename_synced(&self.member, &files::member(dir))?;
            files::sync_parent(&self.member)
        };
        moved().with_context(|| {
            format!(
                "cannot move the removed member's data from {} to {}",
                self.member.display(),
                dir.display()
            )
        })?;
        warn!(
            path = %dir.display(),
            "set the removed member's data aside; delete it unless the cluster was forced or restored since, and lacks \
             writes that you need"
        );
        Ok(())
    }
}

/// Nothing limits or deletes that data, so each start names it.
pub(in crate::run) fn warn_of_data_set_aside(data_dir: &Path) {
    let path = data_dir.join(SET_ASIDE);
    let bytes = crate::run::repair::size_of_files(&path);
    if bytes > 0 {
        warn!(
            path = %path.display(),
            bytes,
            "the data of removed members is kept; delete it unless the cluster lacks writes that you need"
        );
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == NotFound { Ok(()) } else { Err(error) })
}

fn read_id(path: &Path) -> Result<Option<u64>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    u64::from_str_radix(text.trim(), 16).map(Some).with_context(|| format!("{} is corrupt", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_takes_the_path_is_neither_marked_nor_moved() -> Result<()> {
        let parent = harness::test_support::memory_dir();
        let [path, moved] = ["data", "moved"].map(|name| parent.path().join(name));
        let (data_dir, local) = (DataDir::open(&path, None)?, LocalState::new(&path));
        local.bind(&data_dir);
        fs::rename(&path, &moved)?;
        fs::create_dir_all(files::member(&path))?;
        local.mark_removed(7)?;
        assert_eq!((local.removed_from()?, LocalState::new(&moved).removed_from()?), (None, Some(7)));
        local.set_removed_data_aside(&local.prepare_to_set_aside()?).unwrap_err();
        assert!(files::member(&path).exists());
        Ok(())
    }
}
