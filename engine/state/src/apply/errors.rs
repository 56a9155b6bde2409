//! Errors of apply: undecodable entries, and snapshots that cannot be installed.

use api::Rejection;
use bytes::Bytes;
use prost::Message;

use crate::kv::{Failure, ProposalDecodeError};

pub(super) fn decode<M: Message + Default>(body: Bytes) -> Result<M, Failure> {
    M::decode(body).map_err(|_| Rejection::UndecodableEntry.into())
}

/// A committed entry that this member cannot apply.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the log can't be applied: {why}; start the version that wrote it, or a newer one")]
pub struct ApplyError {
    pub(super) index: u64,
    pub(super) why: ProposalDecodeError,
}

/// A snapshot that cannot replace this member's state.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The received database could not be made the member's own.
    #[error("the received database cannot be put in place")]
    NotPersisted(#[source] std::io::Error),
    /// The snapshot is not ahead of this member, or its store is ahead of its own index.
    #[error(
        "the snapshot of index {at} has index {} and revision {}, where {} and {} are applied",
        .received.0,
        .received.1,
        .own.0,
        .own.1
    )]
    Stale {
        /// The index of the snapshot.
        at: u64,
        /// The applied index and the revision of this member.
        own: (u64, i64),
        /// The applied index and the revision of the snapshot's store.
        received: (u64, i64),
    },
    /// The received database is corrupt.
    #[error(transparent)]
    Damaged(#[from] engine::Error),
}
