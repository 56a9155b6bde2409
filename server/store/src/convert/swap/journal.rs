//! `member/converting/renames`: the renames of a conversion, as JSON. While this file exists, the old files are the state.
//!
//! Its paths are relative, because the process that recovers may see the directories under other names.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base::files::Disk;
use serde::{Deserialize, Serialize};

use super::directories::{Directories, STAGING, exists};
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
    pub(super) root: Root,
    pub(super) names: Vec<String>,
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
    log_root: Root,
    moves: Vec<Move>,
}

impl Journal {
    pub(super) fn new(log_root: Root, moves: Vec<Move>) -> Journal {
        Journal { log_root, moves }
    }

    pub(super) fn path(dirs: &Directories) -> PathBuf {
        dirs.member().join(STAGING).join("renames")
    }

    pub(super) fn read(dirs: &Directories) -> Result<Option<Journal>, Error> {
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
        base::files::write_atomic_on(disk, &path, 0o644, &json).map_err(Error::io("write", &path))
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
    pub(super) fn undo(&self, disk: &dyn Disk, dirs: &Directories) -> Result<(), Error> {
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

fn sync_parents(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Error> {
    [to, from].into_iter().try_for_each(|path| disk.sync_parent(path).map_err(Error::io("sync", path)))
}
