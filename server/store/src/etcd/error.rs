//! Errors of reading and writing a data directory.

use std::io;
use std::path::{Path, PathBuf};

/// An etcd data directory can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// etcd or one of its tools has locked the directory.
    #[error("{0} is locked: stop the etcd that runs on it first")]
    InUse(PathBuf),
    /// It is not a valid etcd data directory.
    #[error("{path}: {reason}")]
    Foreign {
        /// The directory or a file in it.
        path: PathBuf,
        /// The missing or unexpected item.
        reason: String,
    },
    /// A file is corrupt.
    #[error("{path} is corrupt at byte {offset}: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the corruption.
        offset: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// The database can't be read.
    #[error("{path}: {source}")]
    Database {
        /// The file.
        path: PathBuf,
        /// The reader's error.
        source: state::bolt::Error,
    },
    /// A log entry contains a request that only etcd can apply.
    #[error("entry {index} of the log {reason}")]
    Entry {
        /// Its index.
        index: u64,
        /// A description of the request.
        reason: String,
    },
    /// The cluster has other members.
    #[error("the cluster has other members: {0}")]
    Others(String),
    /// The member was removed from its cluster.
    #[error("member {0:x} was removed from its cluster")]
    Removed(u64),
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { action, path, source }
    }

    pub(crate) fn foreign(path: &Path, reason: impl Into<String>) -> Error {
        Error::Foreign { path: path.to_owned(), reason: reason.into() }
    }
}
