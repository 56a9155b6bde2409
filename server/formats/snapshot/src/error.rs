//! Why a snapshot can't be made or taken.

/// A snapshot that can't be made or taken.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store's file or memory.
    #[error(transparent)]
    Store(#[from] engine::Error),
    /// The snapshot's file.
    #[error(transparent)]
    File(#[from] bolt::Error),
    /// Whoever takes the snapshot has refused to.
    #[error(transparent)]
    Write(#[from] std::io::Error),
    /// The log of a new member.
    #[error(transparent)]
    Log(#[from] replication::Error),
    /// Where a new member was going to be.
    #[error("{0}")]
    Target(String),
    /// A sound file, but not what etcd has.
    #[error("not a snapshot of etcd's: {0}")]
    Foreign(String),
}
