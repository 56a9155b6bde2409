//! Why a directory can't be read or written.

use std::io;
use std::path::{Path, PathBuf};

/// A directory of etcd's that can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system refused.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// What came back.
        source: io::Error,
    },
    /// An etcd runs on it, or one of its tools.
    #[error("{0} is locked: stop the etcd that runs on it first")]
    InUse(PathBuf),
    /// It is not what etcd leaves behind.
    #[error("{path}: {reason}")]
    Foreign {
        /// The directory or a file in it.
        path: PathBuf,
        /// What is missing or strange.
        reason: String,
    },
    /// A file is not as etcd has written it.
    #[error("{path} is damaged at byte {offset}: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where the damage begins.
        offset: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// The database's file.
    #[error("{path}: {source}")]
    Database {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: bolt::Error,
    },
    /// An entry of the log asks for something that has no meaning outside of etcd.
    #[error("entry {index} of the log {reason}")]
    Entry {
        /// Its index.
        index: u64,
        /// What it asks for.
        reason: String,
    },
    /// The member is not alone in its cluster.
    #[error("the cluster has other members: {0}")]
    Others(String),
    /// The cluster knows the member no more.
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
