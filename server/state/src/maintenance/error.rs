//! Maintenance errors, which stop the member.

/// Storage cannot be trusted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Engine(#[from] engine::Error),
    #[error(transparent)]
    Log(#[from] wal::Error),
}
