//! Creates etcd's data directory atomically.

use std::fs;
use std::path::{Path, PathBuf};

use base::files;
use base::files::Contents;

use crate::convert::Error;

/// Builds `member.part` and finally renames it to `member`. Cleans up if dropped before [`Target::complete`].
pub(super) struct Target {
    dir: PathBuf,
    part: PathBuf,
    /// Whether `dir` itself was created here.
    is_new: bool,
    is_complete: bool,
}

impl Target {
    /// Fails if the directory holds a member's files. Other entries do not matter.
    pub(super) fn begin(dir: &Path) -> Result<Target, Error> {
        let (is_new, part) = (dir.symlink_metadata().is_err(), dir.join("member.part"));
        // A rename replaces only an empty directory.
        let has_entries = |dir: &Path| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
        let contents = Contents::of(dir, None).map_err(Error::io("list", &files::member(dir)))?;
        if contents != Contents::Vacant || has_entries(&files::member(dir)) || part.exists() {
            return Err(Error::NotEmpty(dir.to_owned()));
        }
        let target = Target { dir: dir.to_owned(), part, is_new, is_complete: false };
        for dir in [target.snap(), target.wal()] {
            files::create_dirs_on(&files::OsDisk, &dir).map_err(Error::io("create", &dir))?;
        }
        Ok(target)
    }

    pub(super) fn snap(&self) -> PathBuf {
        self.part.join("snap")
    }

    pub(super) fn wal(&self) -> PathBuf {
        self.part.join("wal")
    }

    /// Makes a temporary, writable copy of `file`.
    pub(super) fn scratch(&self, file: &Path) -> Result<PathBuf, Error> {
        let copy = self.part.join("scratch");
        fs::copy(file, &copy).map_err(Error::io("write", &copy))?;
        Ok(copy)
    }

    /// Publishes the directory. After this, etcd can start on it.
    pub(super) fn complete(mut self) -> Result<(), Error> {
        let scratch = self.part.join("scratch");
        let finished = || {
            if scratch.exists() {
                fs::remove_file(&scratch)?;
            }
            [self.snap(), self.wal(), self.part.clone()].iter().try_for_each(|dir| files::sync_dir(dir))?;
            files::rename_synced(&self.part, &self.dir.join("member"))
        };
        finished().map_err(Error::io("write", &self.dir))?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = fs::remove_dir_all(&self.part);
            if self.is_new {
                let _ = fs::remove_dir(&self.dir);
            }
        }
    }
}
