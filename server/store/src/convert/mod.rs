//! Converts data directories from etcd's layout to Graven's, and back.
//!
//! | | into a new directory, as a cluster of one | in place, as the same member of its cluster |
//! |---|---|---|
//! | from etcd | [`import()`] | [`Takeover`] |
//! | to etcd | [`Export::create_directory`] | [`Export::in_place`] |
//!
//! Both programs store a database at some applied index, and a log that continues it. The entries have the same format
//! in both logs. So a conversion rewrites the database and copies the later entries, and applies none of them. In place
//! it also keeps the term, the vote and the commit index, so the other members see an ordinary restart.
//!
//! `swap` explains why a conversion in place survives a crash at any point.

mod export;
mod source;
mod swap;
mod takeover;

use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use base::text::byte_size;
pub use export::{Export, Exported, record_quota};
pub use source::{CountedFile, import};
pub use swap::{Directories, Swap};
pub use takeover::{Takeover, reported_version_file};

/// A directory can't be converted. Its state is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// etcd's files can't be read or written, or the membership forbids the conversion.
    #[error(transparent)]
    Etcd(#[from] crate::etcd::Error),
    /// The new member's directory can't be created.
    #[error(transparent)]
    Target(state::snapshot::Error),
    /// A file operation failed.
    #[error("cannot {action} {path}: {cause}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// A file is corrupt or unsuitable.
    #[error("{path}: {reason}")]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The directory to create holds a member's files.
    #[error("{0} is not empty, it holds a member's files: choose another directory")]
    NotEmpty(PathBuf),
    /// A member or another conversion has locked the directory.
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    /// The new files would not fit beside the old ones.
    #[error(
        "not enough space in {path}: the conversion needs {}, and {} are free",
        byte_size(*.needed),
        byte_size(*.free)
    )]
    NoSpace {
        /// A directory on the file system.
        path: PathBuf,
        /// The estimated bytes of the new files.
        needed: u64,
        /// The available bytes.
        free: u64,
    },
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |cause| Error::Io { action, path: path.to_owned(), cause }
    }

    pub(crate) fn unusable(path: &Path, reason: impl Display) -> Error {
        Error::Unusable { path: path.to_owned(), reason: reason.to_string() }
    }

    /// Adds the path to the error of another crate.
    pub(crate) fn at<E: Display>(path: &Path) -> impl FnOnce(E) -> Error {
        move |error| Error::unusable(path, error)
    }
}

/// The major and minor version of etcd. Shown as `3.6`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(u32, u32);

impl Release {
    /// The oldest release beside which Graven can be a member.
    pub const OLDEST: Release = Release(3, 5);
    /// The newest release whose files are known.
    pub(crate) const NEWEST: Release = Release(3, 7);

    /// Reads `3.6` or `3.6.0`. `None` also for 3.0, which a cluster has until all members have reported their versions.
    pub fn parse(text: &str) -> Option<Release> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Release(numbers.next()?.ok()?, numbers.next()?.ok()?)).filter(|found| *found != Release(3, 0))
    }

    /// etcd starts on the data of its own release, and of the one before.
    pub fn can_open(self, cluster: Release) -> bool {
        self.0 == cluster.0 && matches!(self.1.checked_sub(cluster.1), Some(0 | 1))
    }

    /// The stored form: `3.6.0`.
    pub(crate) fn with_patch(self) -> String {
        format!("{self}.0")
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// The bytes that a conversion writes, and that the converted member needs to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequiredSpace {
    pub(crate) database_bytes: u64,
    pub(crate) log_bytes: u64,
}

impl RequiredSpace {
    /// Checks that the new files fit beside the old ones.
    pub(crate) fn check(self, dirs: &Directories) -> Result<(), Error> {
        let (member, wal) = (dirs.member(), dirs.wal());
        if device(&member)? == device(&wal)? {
            return require(&member, self.database_bytes.saturating_add(self.log_bytes));
        }
        require(&member, self.database_bytes)?;
        require(&wal, self.log_bytes)
    }
}

fn device(dir: &Path) -> Result<u64, Error> {
    Ok(dir.metadata().map_err(Error::io("stat", dir))?.dev())
}

fn require(dir: &Path, needed: u64) -> Result<(), Error> {
    let found = rustix::fs::statvfs(dir).map_err(|error| Error::io("stat", dir)(error.into()))?;
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    // Some FUSE file systems report no sizes.
    if free < needed && found.f_blocks > 0 {
        return Err(Error::NoSpace { path: dir.to_owned(), needed, free });
    }
    Ok(())
}
