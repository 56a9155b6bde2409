//! The errors of all measurements. Each message is one line with the problem and a remedy.

use std::path::{Path, PathBuf};

/// Why a measurement did not start or did not finish.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The command line is invalid or cannot be executed. Nothing was measured.
    #[error("{0}")]
    Usage(String),
    /// Ctrl-C or another stop signal.
    #[error("interrupted; all temporary files were removed")]
    Interrupted,
    /// Ctrl-C, after the partial results were shown.
    #[error("interrupted; the results are partial")]
    Partial,
    /// A file operation failed during the measurement.
    #[error("cannot {what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("the log failed: {0}")]
    Wal(#[from] wal::Error),
    #[error("the engine failed: {0}")]
    Engine(#[from] engine::Error),
    #[error("the store failed: {0}")]
    Member(#[from] graven::Error),
    /// The system under test misbehaved or a system call failed, so the results would be meaningless.
    #[error("{0}")]
    Wrong(String),
    /// A server exited or became unreachable during the measurement. The partial results were shown.
    #[error("{0}")]
    ServerLost(String),
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// 2 for a usage error or a lost server, 130 after an interruption, 1 otherwise.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Error::Usage(_) | Error::ServerLost(_) => 2,
            Error::Interrupted | Error::Partial => 130,
            _ => 1,
        }
    }

    pub(crate) fn is_interruption(&self) -> bool {
        matches!(self, Error::Interrupted | Error::Partial)
    }

    /// Builds an [`Error::Io`] in `map_err`.
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { what, path, source }
    }
}
