//! The errors of a member inside a program.

use crate::config::ConfigError;

/// Why a member inside a program did not start, or has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EmbeddedError {
    /// A flag is unknown or invalid. Nothing was changed.
    #[error("invalid flags: {0}")]
    Flags(String),
    /// The start failed: an address or the directory is in use, for example, or the data is unusable.
    #[error("cannot start the member: {0}")]
    Start(String),
    /// The member is not ready yet, usually because it has no quorum. Its start continues.
    #[error("the member is not ready yet")]
    NotReady,
    /// A write failed or stored data is corrupt, and the member has stopped. The text names the file and the cause.
    #[error("storage failed: {0}")]
    Storage(String),
    /// Stored data is corrupt, and the member has stopped. Its next start takes the state from its peers.
    #[error("storage is corrupt, and the next start repairs the member from its peers: {0}")]
    Repair(String),
    /// The member was removed from its cluster, and has stopped.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The cluster rejected a new member, or did not respond in time.
    #[error("cannot add the member: {0}")]
    AddMember(String),
    /// The thread that starts and stops the member has panicked.
    #[error("the member has panicked")]
    Panicked,
    /// This process is the child of a `fork`, and the member runs in its parent.
    #[error("the member was started before this process was forked; only the parent can control it")]
    Forked,
}

impl EmbeddedError {
    pub(super) fn flags(error: ConfigError) -> EmbeddedError {
        EmbeddedError::Flags(error.to_string())
    }

    pub(super) fn start(error: impl Into<anyhow::Error>) -> EmbeddedError {
        EmbeddedError::Start(crate::logging::error_chain(error.into().as_ref()))
    }
}
