//! Errors shared by all measurements. Each message is one line with the problem and a remedy.

use std::path::{Path, PathBuf};

/// Why a measurement did not start or did not finish.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The command line is invalid or cannot be executed. Nothing was measured.
    #[error("{0}")]
    Usage(String),
    /// Ctrl-C or another stop signal.
    #[error("interrupted; all temporary files were removed")]
    Interrupted,
    /// A file operation failed during the measurement.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The WAL failed.
    #[error("the log failed: {0}")]
    Wal(#[from] wal::Error),
    /// The system under test misbehaved, so the results would be meaningless.
    #[error("{0}")]
    Wrong(String),
}

/// The result of a measurement.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// 2 for a usage error, 130 after an interruption, 1 otherwise.
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Usage(_) => 2,
            Error::Interrupted => 130,
            _ => 1,
        }
    }

    /// Builds an [`Error::Io`] in `map_err`.
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { what, path, source }
    }
}
