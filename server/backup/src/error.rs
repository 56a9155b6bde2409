//! Why a backup can't be written or restored.

/// A backup that can't be written or restored. No text contains a secret.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A URL, a key file, a time or a variable of the environment can't be used.
    #[error("{0}")]
    Setting(String),
    /// The folder or object store has refused, or did not answer. Worth trying again.
    #[error("cannot {action} {name}: {reason}")]
    Remote {
        /// What was tried.
        action: &'static str,
        /// With which piece or prefix.
        name: String,
        /// What came of it.
        reason: String,
    },
    /// A piece is missing, damaged, in another's place or of another key.
    #[error("piece {name} {fault}")]
    Piece {
        /// Its name below the URL.
        name: String,
        /// What is wrong with it.
        fault: String,
    },
    /// The backup does not have the moment that was asked for.
    #[error("{0}")]
    NotCovered(String),
    /// The database that is backed up or restored.
    #[error(transparent)]
    Store(#[from] engine::Error),
    /// The store that is being restored.
    #[error(transparent)]
    Restored(#[from] snapshot::Error),
    /// No thread, or no descriptor.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

impl Error {
    pub(crate) fn piece(name: &str, fault: impl Into<String>) -> Error {
        Error::Piece { name: name.to_owned(), fault: fault.into() }
    }
}
