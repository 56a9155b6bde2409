//! Errors of apply: undecodable entries, and snapshots that cannot be installed.

use std::fmt;

use api::Rejection;
use bytes::Bytes;
use prost::Message;

use crate::kv::{Failure, ProposalDecodeError};

pub(super) fn decode<M: Message + Default>(body: Bytes) -> Result<M, Failure> {
    M::decode(body).map_err(|_| Rejection::UndecodableEntry.into())
}

/// A committed entry that this member cannot apply.
#[derive(Debug)]
pub struct ApplyError {
    pub(super) index: u64,
    pub(super) why: ProposalDecodeError,
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ApplyError { index, why } = self;
        write!(
            f,
            "entry {index} of the log can't be applied: {why}; start the version that wrote it, or a newer one"
        )
    }
}

impl std::error::Error for ApplyError {}

/// A snapshot that cannot replace this member's state.
#[derive(Debug)]
pub enum InstallError {
    /// The received database could not be made the member's own.
    NotPersisted(std::io::Error),
    /// The snapshot is not ahead of this member, or its store is ahead of its own index.
    Stale {
        /// The index of the snapshot.
        at: u64,
        /// The applied index and the revision of this member.
        own: (u64, i64),
        /// The applied index and the revision of the snapshot's store.
        received: (u64, i64),
    },
    /// The received database is corrupt.
    Damaged(engine::Error),
}

impl fmt::Display for InstallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotPersisted(_) => f.write_str("the received database cannot be put in place"),
            Self::Stale { at, own: (own_index, own_revision), received: (index, revision) } => write!(
                f,
                "the snapshot of index {at} has index {index} and revision {revision}, where {own_index} and \
                 {own_revision} are applied"
            ),
            Self::Damaged(error) => fmt::Display::fmt(error, f),
        }
    }
}

impl std::error::Error for InstallError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::NotPersisted(error) => Some(error),
            Self::Damaged(error) => error.source(),
            _ => None,
        }
    }
}

impl From<engine::Error> for InstallError {
    fn from(error: engine::Error) -> InstallError {
        InstallError::Damaged(error)
    }
}
