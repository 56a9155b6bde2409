//! The directories of a member, and their recovery after an interrupted conversion.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use base::files::Disk;

use super::{Journal, Root, RootedPath};
use crate::convert::Error;

pub(super) const STAGING: &str = "converting";
pub(super) const REPLACED: &str = "replaced";
/// etcd exits if its data directory has this entry beside `member`.
pub(super) const FENCE: &str = "proxy";

/// The `--data-dir` and `--wal-dir` of a member.
#[derive(Clone, Debug)]
pub struct Directories {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl Directories {
    /// Neither has to exist.
    pub fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Directories {
        Directories { data_dir: data_dir.to_owned(), wal_dir: wal_dir.map(Path::to_owned) }
    }

    /// Whether a conversion has stopped between two renames. The files are then a mixture of both programs'.
    pub fn is_half_converted(&self) -> bool {
        exists(&Journal::path(self))
    }

    /// The directories with files that conversions have replaced. Nothing reads them.
    pub fn replaced(&self) -> Vec<PathBuf> {
        [self.member(), self.wal()].iter().map(|dir| dir.join(REPLACED)).filter(|dir| dir.is_dir()).collect()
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
        let fence = self.data_dir.join(FENCE);
        if fence.is_file() {
            disk.remove(&fence).map_err(Error::io("remove", &fence))?;
        }
        disk.sync_dir(&self.data_dir).map_err(Error::io("sync", &self.data_dir))?;
        self.replaced().iter().for_each(|dir| remove_empty_dirs(dir, 2));
        // The one in `member/` is the last, because it says that there is something to clean up.
        for dir in [self.wal().join(STAGING), staging].iter().filter(|dir| exists(dir)) {
            fs::remove_dir_all(dir).map_err(Error::io("remove", dir))?;
        }
        Ok(())
    }

    /// The lock that a running member holds too. `None` if the file system can't lock a directory.
    pub(super) fn lock(&self) -> Result<Option<File>, Error> {
        let member = self.member();
        let dir = File::open(&member).map_err(Error::io("open", &member))?;
        match dir.try_lock() {
            Ok(()) => Ok(Some(dir)),
            Err(TryLockError::WouldBlock) => Err(Error::InUse(self.data_dir.clone())),
            Err(TryLockError::Error(_)) => Ok(None),
        }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(crate) fn wal_dir(&self) -> Option<&Path> {
        self.wal_dir.as_deref()
    }

    pub(crate) fn member(&self) -> PathBuf {
        base::files::member(&self.data_dir)
    }

    pub(crate) fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| base::files::wal(&self.data_dir))
    }

    pub(super) fn path(&self, place: &RootedPath) -> PathBuf {
        let root = match place.root {
            Root::Member => self.member(),
            Root::Wal => self.wal(),
        };
        place.names.iter().fold(root, |path, name| path.join(name))
    }

    /// Whether a file of the log may not be renamed into `member/`. `member/wal` may be a link or a mount point.
    pub(super) fn has_separate_log(&self) -> bool {
        self.wal_dir.is_some() || mount(self.wal()).is_none_or(|found| Some(found) != mount(self.member()))
    }

    /// The files of either program's log, oldest first. Other programs may have files in that directory too.
    pub(super) fn log_names(&self) -> Result<Vec<String>, Error> {
        let (wal, mut names) = (self.wal(), names(&self.wal())?);
        let segments = base::files::log_files(&wal);
        names.retain(|name| {
            segments.contains(&wal.join(name))
                || [base::files::WAL_LOCK, wal::CommitFile::NAME, "0.tmp", "1.tmp"].contains(&name.as_str())
                || name.ends_with(".wal.broken")
        });
        Ok(names)
    }

    /// The entries of `member/` that are state, except for the log's directory.
    pub(super) fn member_names(&self) -> Result<Vec<String>, Error> {
        let (member, mut names) = (self.member(), names(&self.member())?);
        let wal = self.wal().canonicalize().map_err(Error::io("open", &self.wal()))?;
        names.retain(|name| {
            !name.starts_with('.')
                && ![STAGING, REPLACED, "lost+found"].contains(&name.as_str())
                && !member.join(name).canonicalize().is_ok_and(|path| wal.starts_with(path))
        });
        Ok(names)
    }
}

/// The entries of a directory, sorted. Neither program writes names that are not UTF-8.
pub(super) fn names(dir: &Path) -> Result<Vec<String>, Error> {
    let list = || fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>();
    let found = list().map_err(Error::io("list", dir))?;
    let mut names: Vec<_> = found.into_iter().filter_map(|name| name.into_string().ok()).collect();
    names.sort_unstable();
    Ok(names)
}

/// True also for a broken symbolic link.
pub(super) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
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

/// Identifies the mount that contains `dir`.
#[cfg(target_os = "linux")]
fn mount(dir: PathBuf) -> Option<(u64, u32, u32)> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    Some((found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor))
}

#[cfg(not(target_os = "linux"))]
fn mount(dir: PathBuf) -> Option<u64> {
    dir.metadata().ok().map(|found| std::os::unix::fs::MetadataExt::dev(&found))
}
