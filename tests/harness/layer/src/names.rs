//! The undo log for directories. Changes become safe in order, at a sync of any directory, as on a journaling file
//! system. Syncs of files do not affect them.
//!
//! A removed file moves to a trash directory, from where a power cut can restore it.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, RenameFlags};
use rustix::io::Errno;

use crate::nodes::{Node, open_directory};

/// In the root of the backing directory; the mount does not show it.
pub(crate) const TRASH: &str = ".graven-layer";

/// Directory changes since the last sync of a directory, oldest first.
#[derive(Debug)]
pub(crate) struct Names {
    trash: OwnedFd,
    path: PathBuf,
    changes: VecDeque<Change>,
    trashed_count: u64,
}

#[derive(Debug)]
struct Change {
    sequence: u64,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Created { dir: Arc<Node>, name: OsString, is_dir: bool },
    Removed { dir: Arc<Node>, name: OsString, trashed: Trashed },
    Renamed { from: (Arc<Node>, OsString), to: (Arc<Node>, OsString), trashed: Option<Trashed> },
}

/// A file or directory in the trash.
#[derive(Debug)]
struct Trashed {
    name: String,
    is_dir: bool,
}

impl Names {
    pub(crate) fn new(backing: &Path) -> io::Result<Names> {
        let path = backing.join(TRASH);
        match std::fs::create_dir(&path) {
            // A killed layer left it behind; its contents were already removed.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                std::fs::remove_dir_all(&path)?;
                std::fs::create_dir(&path)?;
            }
            created => created?,
        }
        Ok(Names { trash: open_directory(&path)?, path, changes: VecDeque::new(), trashed_count: 0 })
    }

    /// Records the creation of a file or directory.
    pub(crate) fn created(&mut self, sequence: u64, dir: &Arc<Node>, name: &OsStr, is_dir: bool) {
        let kind = Kind::Created { dir: dir.clone(), name: name.to_owned(), is_dir };
        self.changes.push_back(Change { sequence, kind });
    }

    pub(crate) fn remove(
        &mut self,
        sequence: u64,
        dir: &Arc<Node>,
        name: &OsStr,
        is_dir: bool,
    ) -> io::Result<()> {
        if self.is_directory(dir, name)? != is_dir {
            return Err(if is_dir { Errno::NOTDIR } else { Errno::ISDIR }.into());
        }
        let trashed = self.move_to_trash(dir, name, is_dir)?;
        let kind = Kind::Removed { dir: dir.clone(), name: name.to_owned(), trashed };
        self.changes.push_back(Change { sequence, kind });
        Ok(())
    }

    /// Renames, replacing an existing target.
    pub(crate) fn rename(
        &mut self,
        sequence: u64,
        from: (&Arc<Node>, &OsStr),
        to: (&Arc<Node>, &OsStr),
        flags: RenameFlags,
    ) -> io::Result<()> {
        let trashed = match self.is_directory(to.0, to.1) {
            Ok(_) if flags.contains(RenameFlags::NOREPLACE) => return Err(Errno::EXIST.into()),
            Ok(is_dir) if is_dir != self.is_directory(from.0, from.1)? => {
                return Err(if is_dir { Errno::ISDIR } else { Errno::NOTDIR }.into());
            }
            Ok(is_dir) => Some(self.move_to_trash(to.0, to.1, is_dir)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        rustix::fs::renameat(&from.0.fd, from.1, &to.0.fd, to.1)?;
        let (from, to) = ((from.0.clone(), from.1.to_owned()), (to.0.clone(), to.1.to_owned()));
        self.changes.push_back(Change { sequence, kind: Kind::Renamed { from, to, trashed } });
        Ok(())
    }

    /// Marks the changes up to `moment` as safe.
    pub(crate) fn sync(&mut self, moment: u64) -> io::Result<()> {
        while let Some(change) = self.changes.pop_front_if(|change| change.sequence <= moment) {
            let trashed = match change.kind {
                Kind::Removed { trashed, .. } => Some(trashed),
                Kind::Renamed { trashed, .. } => trashed,
                Kind::Created { .. } => None,
            };
            if let Some(Trashed { name, is_dir }) = trashed {
                let flags = if is_dir { AtFlags::REMOVEDIR } else { AtFlags::empty() };
                rustix::fs::unlinkat(&self.trash, name, flags)?;
            }
        }
        Ok(())
    }

    /// How many changes could be lost.
    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Cuts the power: undoes all but the first `kept` changes, newest first.
    pub(crate) fn cut(&mut self, kept: usize) -> io::Result<u64> {
        let mut lost = 0;
        while self.changes.len() > kept {
            let Some(change) = self.changes.pop_back() else { break };
            self.undo(change.kind)?;
            lost += 1;
        }
        self.sync(u64::MAX)?;
        Ok(lost)
    }

    fn undo(&self, kind: Kind) -> io::Result<()> {
        let restore = |trashed: Trashed, dir: &Node, name: &OsStr| {
            rustix::fs::renameat(&self.trash, trashed.name, &dir.fd, name)
        };
        match kind {
            Kind::Created { dir, name, is_dir } => {
                let flags = if is_dir { AtFlags::REMOVEDIR } else { AtFlags::empty() };
                rustix::fs::unlinkat(&dir.fd, name, flags)?;
            }
            Kind::Removed { dir, name, trashed } => restore(trashed, &dir, &name)?,
            Kind::Renamed { from, to, trashed } => {
                rustix::fs::renameat(&to.0.fd, &to.1, &from.0.fd, &from.1)?;
                if let Some(trashed) = trashed {
                    restore(trashed, &to.0, &to.1)?;
                }
            }
        }
        Ok(())
    }

    fn move_to_trash(&mut self, dir: &Node, name: &OsStr, is_dir: bool) -> io::Result<Trashed> {
        if is_dir {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let opened = rustix::fs::openat(&dir.fd, name, flags, Mode::empty())?;
            for entry in rustix::fs::Dir::read_from(&opened)? {
                let entry = entry?;
                if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                    return Err(Errno::NOTEMPTY.into());
                }
            }
        }
        self.trashed_count += 1;
        let trashed = Trashed { name: self.trashed_count.to_string(), is_dir };
        rustix::fs::renameat(&dir.fd, name, &self.trash, &trashed.name)?;
        Ok(trashed)
    }

    fn is_directory(&self, dir: &Node, name: &OsStr) -> io::Result<bool> {
        let stat = rustix::fs::statat(&dir.fd, name, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
    }
}

impl Drop for Names {
    fn drop(&mut self) {
        // A clean unmount loses nothing, so removals are final.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}
