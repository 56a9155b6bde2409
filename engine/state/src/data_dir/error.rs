//! The errors of a data directory.

use std::io;
use std::path::{Path, PathBuf};

use base::files::{LockError, MAX_FORMAT};

/// Why a data directory cannot be used. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The path exists and is not a directory.
    #[error("data directory {path} is not a directory")]
    NotADirectory {
        /// The path given.
        path: PathBuf,
    },
    /// Another process uses it.
    #[error("data directory {path} is in use by another process (lock on {file} is held)")]
    Locked {
        /// The path given.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// It contains etcd's data.
    #[error(
        "data directory {path} holds {found}: it belongs to {owner}; take over what is in it with: gravenutl import \
         --from {path} --data-dir NEW, or start with --adopt-etcd-data to convert it in place and go on as the same \
         member, or choose another directory with --data-dir"
    )]
    Foreign {
        /// The path given.
        path: PathBuf,
        /// The first foreign entry.
        found: String,
        /// The likely owner.
        owner: &'static str,
    },
    /// The marker file is corrupt.
    #[error("{file} is corrupt: {reason}")]
    DamagedMarker {
        /// The marker's path.
        file: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A newer Graven wrote it.
    #[error("data directory {path} has format {found}; this version reads up to format {MAX_FORMAT}")]
    Newer {
        /// The path given.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The database exists, but its log does not.
    #[error(
        "{engine} is there, but {wal} holds no log: the member's state is incomplete; restore the log or start from \
         an empty directory"
    )]
    NoLog {
        /// The database file.
        engine: PathBuf,
        /// The expected log directory.
        wal: PathBuf,
    },
    /// A system call failed, or the files are not the complete state of a member.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// Its path.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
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
