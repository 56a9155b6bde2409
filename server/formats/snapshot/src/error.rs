//! Errors of saving and restoring.

/// A snapshot can't be saved or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] engine::Error),
    /// The snapshot file can't be read or written.
    #[error(transparent)]
    File(#[from] bolt::Error),
    /// A write to the sink or the spool file failed.
    #[error(transparent)]
    Write(#[from] std::io::Error),
    /// Creating the new member's log failed.
    #[error(transparent)]
    Log(#[from] replication::Error),
    /// The target directory or revision is unusable.
    #[error("{0}")]
    Target(String),
    /// A valid bbolt file, but not an etcd snapshot.
    #[error("not a snapshot of etcd's: {0}")]
    Foreign(String),
}
