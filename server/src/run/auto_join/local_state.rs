//! The files of `--auto-join` in the data directory.
//!
//! ```text
//!   member/founding       the id of the cluster that this member is about to found
//!   member/removed        the id of the cluster that has removed this member
//!   set-aside/N/member/   the former `member/`, which only an operator deletes
//! ```

use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result};
use tracing::warn;

pub(super) struct LocalState {
    member: PathBuf,
    founding: PathBuf,
    removed: PathBuf,
    set_aside: PathBuf,
}

impl LocalState {
    pub(super) fn new(data_dir: &Path) -> LocalState {
        let (member, set_aside) = (files::member(data_dir), data_dir.join("set-aside"));
        LocalState { founding: member.join("founding"), removed: member.join("removed"), member, set_aside }
    }

    pub(super) fn founding(&self) -> Result<Option<u64>> {
        read_id(&self.founding)
    }

    pub(super) fn begin_founding(&self, cluster_id: u64) -> Result<()> {
        write_id(&self.founding, cluster_id)
    }

    pub(super) fn end_founding(&self) -> Result<()> {
        let removed = ignore_missing(fs::remove_file(&self.founding));
        let synced = removed.and_then(|()| files::sync_dir(&self.member));
        synced.with_context(|| format!("cannot remove {}", self.founding.display()))
    }

    /// The cluster that has removed the member whose data is here.
    pub(super) fn removed_from(&self) -> Result<Option<u64>> {
        read_id(&self.removed)
    }

    pub(super) fn mark_removed(&self, cluster_id: u64) -> Result<()> {
        write_id(&self.removed, cluster_id)
    }

    /// Creates a data directory below `set-aside`, unless an empty one is there.
    pub(super) fn prepare_to_set_aside(&self) -> Result<PathBuf> {
        let mut numbered = (1..=u32::MAX).map(|number| self.set_aside.join(number.to_string()));
        let dir = numbered.find(|dir| files::member(dir).symlink_metadata().is_err());
        let dir = dir.with_context(|| format!("{} has no unused number", self.set_aside.display()))?;
        files::create_dirs_on(&files::OsDisk, &dir)
            .with_context(|| format!("cannot create {} for the removed member's data", dir.display()))?;
        Ok(dir)
    }

    /// Moves the data, with its mark, into `dir`.
    pub(super) fn set_removed_data_aside(&self, dir: &Path) -> Result<()> {
        let moved = || {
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

fn write_id(path: &Path, id: u64) -> Result<()> {
    files::write_atomic(path, 0o600, format!("{id:x}\n").as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))
}
