//! The errors of a [`LocalMember`](super::LocalMember).

use std::path::PathBuf;
use std::sync::Arc;

use crate::status::{Code, Status};

/// The underlying error. It is shared, because every caller of a poisoned member gets the same one.
pub type Cause = Arc<dyn std::error::Error + Send + Sync>;

/// Why a directory cannot be opened, or a request was not applied. The text includes the cause.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// An option is out of range.
    #[error("invalid option: {0}")]
    InvalidOption(String),
    /// The directory is open in this process or in another.
    #[error("data directory {path} is in use (lock on {file} is held)")]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// The directory belongs to a member that has peers, or that is joining a cluster.
    #[error(
        "data directory {path} belongs to a member of a cluster ({}): remove the other members first, or start graven \
         once with --force-new-cluster",
        members.join(", ")
    )]
    InCluster {
        /// The directory.
        path: PathBuf,
        /// Each member's name and id, or only its id if it has no name yet.
        members: Vec<String>,
    },
    /// The directory holds something else than the complete state of a member: etcd's data, a newer format, an
    /// interrupted restore, conversion or self-repair, or a database without its log.
    #[error("cannot open {path}: {reason}")]
    Unusable {
        /// The directory, or the file that shows the problem.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// Stored bytes are corrupt. An open member is poisoned.
    #[error("{path}: {cause}")]
    Corrupt {
        /// The file, or the log's directory.
        path: PathBuf,
        /// It has the offset and the reason.
        cause: Cause,
    },
    /// A system call failed. An open member is poisoned, and the write that failed may or may not be durable.
    #[error("{path}: {cause}")]
    Io {
        /// The file, or the log's directory.
        path: PathBuf,
        /// It has the operation and the system's error.
        cause: Cause,
    },
    /// The disk is full. Nothing was applied, and writes succeed again when there is space.
    #[error("no space left for {path}")]
    NoSpace {
        /// The database, or the log's directory.
        path: PathBuf,
    },
    /// The request exceeds [`Options::max_request_bytes`](super::Options::max_request_bytes).
    #[error("the request has {bytes} bytes, and the limit is {limit}")]
    TooLarge {
        /// Its size as a log entry.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The lease does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// The revision of a compaction is compacted already.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision of a compaction does not exist yet.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The state machine rejected the request for another reason.
    #[error("{0}")]
    Rejected(String),
    /// The member is closed.
    #[error("the store is closed")]
    Closed,
}

/// The cause of an [`Error::Io`] in the child of a `fork`.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("it was opened before this process was forked; only the parent can use it")]
pub struct Forked;

/// The cause of an [`Error::Io`] for a write to a member that was opened with [`OpenMode::ReadOnly`](super::OpenMode).
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("it was opened read-only")]
pub struct ReadOnly;

/// The cause of an [`Error::Io`] if a member must exist, and does not.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("there is no store")]
pub struct NotFound;

impl Error {
    /// For the log lines of the member's own proposals.
    pub(super) fn to_status(&self) -> Status {
        Status::new(Code::Unavailable, self.to_string())
    }
}
