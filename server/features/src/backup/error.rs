//! Errors of writing and restoring a backup.

pub(super) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a backup cannot be written or restored. No message contains a secret.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A URL, key file, time or environment variable is invalid.
    #[error("{0}")]
    Setting(String),
    /// A request to the directory or object store failed or timed out. It can be retried.
    #[error("cannot {action} {name}: {reason}")]
    Remote {
        /// The operation.
        action: &'static str,
        /// The object or prefix.
        name: String,
        /// The cause.
        reason: String,
    },
    /// An object is missing, corrupt, stored under the wrong name, or encrypted with another key.
    #[error("object {name} {fault}")]
    Piece {
        /// Its name, relative to the backup URL.
        name: String,
        /// The problem.
        fault: String,
    },
    /// The backup does not contain the requested target.
    #[error("{0}")]
    NotCovered(String),
    /// An error of the database being backed up or restored.
    #[error(transparent)]
    Store(#[from] engine::Error),
    /// An error while building the restored store.
    #[error(transparent)]
    Restored(#[from] state::snapshot::Error),
    /// The OS could not provide a thread or a file descriptor.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

impl Error {
    pub(crate) fn object(name: &str, fault: impl Into<String>) -> Error {
        Error::Piece { name: name.to_owned(), fault: fault.into() }
    }
}
