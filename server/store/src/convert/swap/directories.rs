//! The directories of a member, and the entries in them that a conversion replaces.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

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

    /// The directories with files that conversions have replaced. Nothing reads them.
    pub fn replaced(&self) -> Vec<PathBuf> {
        [self.member(), self.wal()].iter().map(|dir| dir.join(REPLACED)).filter(|dir| dir.is_dir()).collect()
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
