//! Maintenance errors, which stop the member.

/// Storage cannot be trusted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The database has failed.
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// The log has failed.
    #[error(transparent)]
    Log(#[from] wal::Error),
}
