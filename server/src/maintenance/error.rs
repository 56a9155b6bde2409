//! Maintenance errors, which stop the member.

/// Storage cannot be trusted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// An error of the database.
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// An error of the log.
    #[error(transparent)]
    Log(#[from] wal::Error),
}
