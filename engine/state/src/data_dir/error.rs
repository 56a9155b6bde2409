//! The errors of a data directory.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use base::files::{LockError, MAX_FORMAT};

/// Why a data directory cannot be used. The directory is unchanged.
#[derive(Debug)]
pub enum DataDirError {
    /// The path exists and is not a directory.
    NotADirectory {
        /// The path given.
        path: PathBuf,
    },
    /// Another process uses it.
    Locked {
        /// The path given.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// It contains etcd's data.
    Foreign {
        /// The path given.
        path: PathBuf,
        /// The first foreign entry.
        found: String,
        /// The likely owner.
        owner: &'static str,
    },
    /// The marker file is corrupt.
    DamagedMarker {
        /// The marker's path.
        file: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A newer Graven wrote it.
    Newer {
        /// The path given.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The database exists, but its log does not.
    NoLog {
        /// The database file.
        engine: PathBuf,
        /// The expected log directory.
        wal: PathBuf,
    },
    /// A system call failed, or the files are not the complete state of a member.
    Io {
        /// The operation.
        action: &'static str,
        /// Its path.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

impl fmt::Display for DataDirError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotADirectory { path } => {
                write!(f, "data directory {} is not a directory", path.display())
            }
            Self::Locked { path, file } => write!(
                f,
                "data directory {} is in use by another process (lock on {} is held)",
                path.display(),
                file.display()
            ),
            Self::Foreign { path, found, owner } => write!(
                f,
                "data directory {path} holds {found}: it belongs to {owner}; take over what is in it with: gravenutl import \
                 --from {path} --data-dir NEW, or start with --adopt-etcd-data to convert it in place and go on as the same \
                 member, or choose another directory with --data-dir",
                path = path.display()
            ),
            Self::DamagedMarker { file, reason } => {
                write!(f, "{} is corrupt: {reason}", file.display())
            }
            Self::Newer { path, found } => write!(
                f,
                "data directory {} has format {found}; this version reads up to format {MAX_FORMAT}",
                path.display()
            ),
            Self::NoLog { engine, wal } => write!(
                f,
                "{} is there, but {} holds no log: the member's state is incomplete; restore the log or start from an empty directory",
                engine.display(),
                wal.display()
            ),
            Self::Io { action, path, source } => {
                write!(f, "cannot {action} {}: {source}", path.display())
            }
        }
    }
}

impl std::error::Error for DataDirError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}

/// For `map_err`.
pub(super) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { action, path, source }
}

pub(super) fn not_locked(data_dir: &Path, error: LockError) -> DataDirError {
    match error {
        LockError::Held(file) => DataDirError::Locked { path: data_dir.to_owned(), file },
        LockError::Io { action, path, source } => DataDirError::Io { action, path, source },
    }
}
