//! Errors of apply: undecodable entries, snapshots that cannot be installed, and rejected proposals.

use bytes::Bytes;
use grpc::{Code, Status};
use prost::Message;
use replication::RejectReason;

use crate::kv::{Failure, ProposalDecodeError};

pub(super) fn decode<M: Message + Default>(body: Bytes) -> Result<M, Failure> {
    M::decode(body).map_err(|_| undecodable().into())
}

pub(super) fn undecodable() -> Status {
    Status::fixed(Code::Internal, "etcdserver: the entry holds no proposal")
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
    /// The pairs are (applied index, revision).
    #[error(
        "the snapshot of index {at} has index {} and revision {}, where {} and {} are applied",
        received.0, received.1, own.0, own.1
    )]
    Stale {
        /// The index of the snapshot.
        at: u64,
        /// Of this member.
        own: (u64, i64),
        /// Of the snapshot.
        received: (u64, i64),
    },
    /// The received database is corrupt.
    #[error(transparent)]
    Damaged(#[from] engine::Error),
}

/// The error that a client gets for a rejected proposal.
pub fn rejection(why: RejectReason) -> Status {
    match why {
        RejectReason::NoLeader | RejectReason::NotLeader => grpc::NO_LEADER,
        RejectReason::Unknown => {
            Status::fixed(Code::Internal, "etcdserver: the request is not known to every member")
        }
        RejectReason::TooLarge => grpc::REQUEST_TOO_LARGE,
        RejectReason::TooMany => grpc::REQUEST_TOO_MANY_REQUESTS,
        RejectReason::NoSpace => grpc::NO_SPACE,
        RejectReason::LogDamaged => grpc::LOG_CORRUPT,
        RejectReason::Overwritten | RejectReason::LeaderChanged => grpc::TIMEOUT_DUE_TO_LEADER_FAIL,
        RejectReason::Stopped => grpc::STOPPED,
    }
}
