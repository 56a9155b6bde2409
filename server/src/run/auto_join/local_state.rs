//! The files of `--auto-join` in the data directory.
//!
//! ```text
//!   member/founding   the id of the cluster that this member is about to found
//!   member/removed    the id of the cluster that has removed this member
//!   removed/          the former `member/`, while it is being deleted
//! ```

use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result};

pub(super) struct LocalState {
    member: PathBuf,
    founding: PathBuf,
    removed: PathBuf,
    trash: PathBuf,
}

impl LocalState {
    pub(super) fn new(data_dir: &Path) -> LocalState {
        let (member, trash) = (files::member(data_dir), data_dir.join("removed"));
        LocalState { founding: member.join("founding"), removed: member.join("removed"), member, trash }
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

    /// Deletes the data if it is marked. The rename comes first, so that no start finds a part of it without the mark.
    pub(super) fn delete_removed_data(&self) -> Result<()> {
        let delete = || {
            self.empty_trash()?;
            if self.removed.exists() {
                files::rename_synced(&self.member, &self.trash)?;
            }
            self.empty_trash()
        };
        delete()
            .with_context(|| format!("cannot delete the removed member's data in {}", self.member.display()))
    }

    /// The mark is deleted last, so a directory of that name without it is not ours.
    fn empty_trash(&self) -> io::Result<()> {
        let mark = self.trash.join("removed");
        if !mark.exists() {
            return Ok(());
        }
        for entry in fs::read_dir(&self.trash)? {
            match entry? {
                entry if entry.path() == mark => {}
                entry if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
                entry => fs::remove_file(entry.path())?,
            }
        }
        fs::remove_dir_all(&self.trash)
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
