//! Errors of a conversion.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use base::text::byte_size;

/// A directory can't be converted. Its state is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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
