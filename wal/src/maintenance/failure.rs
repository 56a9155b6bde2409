//! Classifies the errors of maintenance.

use std::io;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::io::Unavailable;
use crate::stats::NextSegment;

/// The name of the operation that is never retried.
pub(super) const SYNC: &str = "sync";

/// A failed file operation of maintenance, and whether it may be retried.
pub(crate) struct Failure {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl Failure {
    pub(crate) fn new(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self { operation, path: path.to_path_buf(), source }
    }

    /// Whether space ran out or the file is [`Unavailable`], so that a later retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull, WriteZero};
        // A file system that fills up returns a short write before it returns an error.
        let lacks_space =
            matches!(self.source.kind(), StorageFull | QuotaExceeded | FileTooLarge | WriteZero);
        lacks_space || self.is_unavailable()
    }

    /// Whether the process could not reach the file. A sync never fails in this way itself, but syncing a directory may
    /// have to open it.
    pub(super) fn is_unavailable(&self) -> bool {
        Unavailable::of(&self.source).is_some()
    }

    /// Whether a retry could hide the failure: after a failed sync, the device's contents are unknown.
    pub(super) fn is_permanent(&self) -> bool {
        self.operation == SYNC && !self.is_transient()
    }

    /// An `io::Error` cannot be cloned, so this keeps its number, or its kind and its text.
    pub(super) fn duplicate(&self) -> Failure {
        let source = match self.source.raw_os_error() {
            Some(errno) => io::Error::from_raw_os_error(errno),
            None => io::Error::new(self.source.kind(), self.source.to_string()),
        };
        Failure::new(self.operation, &self.path, source)
    }

    /// The status of a next segment whose preallocation has failed in this way.
    pub(super) fn status(&self) -> NextSegment {
        let errno = self.source.raw_os_error();
        let reason = format!("{} {}: {}", self.operation, self.path.display(), self.source);
        if self.is_transient() {
            NextSegment::Refused { errno, reason }
        } else {
            NextSegment::Failed { errno, reason }
        }
    }

    pub(crate) fn into_no_segment(self) -> Error {
        Error::NoSegment { operation: self.operation, path: self.path, source: self.source }
    }

    pub(crate) fn into_io_error(self) -> Error {
        Error::Io { operation: self.operation, path: self.path, offset: 0, source: self.source }
    }
}

/// Adds the operation and the path to an error.
pub(super) fn step<T>(operation: &'static str, path: &Path, result: io::Result<T>) -> Result<T, Failure> {
    result.map_err(|source| Failure::new(operation, path, source))
}
