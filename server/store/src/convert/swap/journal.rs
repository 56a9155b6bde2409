//! The journal of a conversion's renames, and the recovery after an interrupted conversion.
//!
//! `member/converting/renames` has the renames as JSON. While this file exists, the old files are the state. Its paths
//! are relative, because the process that recovers may see the directories under other names.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base::files::Disk;
use serde::{Deserialize, Serialize};

use super::directories::{Directories, FENCE, STAGING, exists};
use crate::convert::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Root {
    Member,
    Wal,
}

/// A path below `member/` or below the log's directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RootedPath {
    root: Root,
    names: Vec<String>,
}

impl RootedPath {
    pub(super) fn root(root: Root) -> RootedPath {
        RootedPath { root, names: Vec::new() }
    }

    pub(super) fn join(&self, name: &str) -> RootedPath {
        RootedPath { root: self.root, names: [&self.names[..], &[name.to_owned()]].concat() }
    }

    fn is_below_root(&self) -> bool {
        let is_name = |name: &String| Path::new(name).file_name().is_some_and(|last| last == name.as_str());
        !self.names.is_empty() && self.names.iter().all(is_name)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) from: RootedPath,
    pub(super) to: RootedPath,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) log_root: Root,
    pub(super) moves: Vec<Move>,
}

impl Journal {
    pub(super) fn path(dirs: &Directories) -> PathBuf {
        dirs.member().join(STAGING).join("renames")
    }

    fn read(dirs: &Directories) -> Result<Option<Journal>, Error> {
        let path = Journal::path(dirs);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(Error::io("read", &path))?,
        };
        let journal: Journal = serde_json::from_slice(&bytes)
            .map_err(|error| Error::unusable(&path, format_args!("it is corrupt: {error}")))?;
        if !journal.moves.iter().all(|Move { from, to }| from.is_below_root() && to.is_below_root()) {
            return Err(Error::unusable(&path, "it is corrupt: a path leaves the member's directories"));
        }
        let is_same_log = match journal.log_root {
            Root::Member => dirs.wal_dir().is_none(),
            Root::Wal => exists(&dirs.wal().join(STAGING)),
        };
        if !is_same_log {
            return Err(Error::unusable(
                &path,
                "the interrupted conversion had another --wal-dir: use that one",
            ));
        }
        Ok(Some(journal))
    }

    /// Readable for the directory's owner, also if root has written it.
    pub(super) fn write(&self, disk: &dyn Disk, dirs: &Directories) -> Result<(), Error> {
        let (path, json) = (Journal::path(dirs), serde_json::to_vec(self).expect("text has a JSON form"));
        base::files::write_atomic_on(disk, &path, &json).map_err(Error::io("write", &path))
    }

    pub(super) fn remove(disk: &dyn Disk, dirs: &Directories) -> Result<(), Error> {
        let path = Journal::path(dirs);
        disk.remove(&path).and_then(|()| disk.sync_parent(&path)).map_err(Error::io("remove", &path))
    }

    pub(super) fn run(&self, disk: &dyn Disk, dirs: &Directories) -> Result<(), Error> {
        for Move { from, to } in &self.moves {
            let (from, to) = (dirs.path(from), dirs.path(to));
            if exists(&to) {
                return Err(Error::unusable(&to, "the conversion needs this name: move the file away"));
            }
            disk.rename(&from, &to).map_err(Error::io("rename", &from))?;
            sync_parents(disk, &from, &to)?;
        }
        Ok(())
    }

    /// Works from any point of [`Journal::run`] or of an earlier undo. A new file may take the name of an old one, so
    /// the renames are undone in reverse order: a rename has then happened if its source is missing.
    fn undo(&self, disk: &dyn Disk, dirs: &Directories) -> Result<(), Error> {
        for Move { from, to } in self.moves.iter().rev() {
            let (from, to) = (dirs.path(from), dirs.path(to));
            // A killed process may not have synced its last rename, in either direction.
            sync_parents(disk, &from, &to)?;
            if !exists(&from) {
                disk.rename(&to, &from).map_err(Error::io("put back", &to))?;
                sync_parents(disk, &to, &from)?;
            }
        }
        Ok(())
    }
}

impl Directories {
    /// Whether a conversion has stopped between two renames. The files are then a mixture of both programs'.
    pub fn is_half_converted(&self) -> bool {
        exists(&Journal::path(self))
    }

    /// Undoes an interrupted conversion, or cleans up after a complete one. Returns false if there was none, and then
    /// takes no lock.
    pub fn recover(&self, disk: &dyn Disk) -> Result<bool, Error> {
        if !exists(&self.member().join(STAGING)) {
            return Ok(false);
        }
        let _lock = self.lock()?;
        self.recover_locked(disk).map(|()| true)
    }

    pub(super) fn recover_locked(&self, disk: &dyn Disk) -> Result<(), Error> {
        let staging = self.member().join(STAGING);
        if !exists(&staging) {
            return Ok(());
        }
        // A killed process may have written or removed the journal without a sync.
        disk.sync_dir(&staging).map_err(Error::io("sync", &staging))?;
        if let Some(journal) = Journal::read(self)? {
            journal.undo(disk, self)?;
            Journal::remove(disk, self)?;
        }
        let fence = self.data_dir().join(FENCE);
        if fence.is_file() {
            disk.remove(&fence).map_err(Error::io("remove", &fence))?;
        }
        disk.sync_dir(self.data_dir()).map_err(Error::io("sync", self.data_dir()))?;
        self.replaced().iter().for_each(|dir| remove_empty_dirs(dir, 2));
        // The one in `member/` is the last, because it says that there is something to clean up.
        for dir in [self.wal().join(STAGING), staging].iter().filter(|dir| exists(dir)) {
            fs::remove_dir_all(dir).map_err(Error::io("remove", dir))?;
        }
        Ok(())
    }

    pub(super) fn path(&self, place: &RootedPath) -> PathBuf {
        let root = match place.root {
            Root::Member => self.member(),
            Root::Wal => self.wal(),
        };
        place.names.iter().fold(root, |path, name| path.join(name))
    }
}

fn sync_parents(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Error> {
    [to, from].into_iter().try_for_each(|path| disk.sync_parent(path).map_err(Error::io("sync", path)))
}

/// Removes what an undone conversion has created for the old files.
fn remove_empty_dirs(dir: &Path, depth: u32) {
    if depth > 0 {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
            remove_empty_dirs(&entry.path(), depth - 1);
        }
    }
    let _ = fs::remove_dir(dir);
}
