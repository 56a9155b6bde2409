//! The errors of a [`LocalMember`](super::LocalMember).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use state::status::{Code, Status};

/// The underlying error. It is shared, because every caller of a poisoned member gets the same one.
pub type Cause = Arc<dyn std::error::Error + Send + Sync>;

/// Why a directory cannot be opened, or a request was not applied. The text includes the cause.
#[derive(Clone, Debug)]
pub enum Error {
    /// An option is out of range.
    InvalidOption(String),
    /// The directory is open in this process or in another.
    Locked {
        /// The directory.
        path: PathBuf,
        /// The locked file.
        file: PathBuf,
    },
    /// The directory belongs to a member that has peers, or that is joining a cluster.
    InCluster {
        /// The directory.
        path: PathBuf,
        /// Each member's name and id, or only its id if it has no name yet.
        members: Vec<String>,
    },
    /// The directory holds something else than the complete state of a member: etcd's data, a newer format, an
    /// interrupted restore, conversion or self-repair, or a database without its log.
    Unusable {
        /// The directory, or the file that shows the problem.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// Stored bytes are corrupt. An open member is poisoned.
    Corrupt {
        /// The file, or the log's directory.
        path: PathBuf,
        /// It has the offset and the reason.
        cause: Cause,
    },
    /// A system call failed. An open member is poisoned, and the write that failed may or may not be durable.
    ///
    /// The exception is a file that the process cannot open, for lack of a descriptor or of a permission that it has
    /// given up. Then nothing was applied, and the member goes on.
    Io {
        /// The file, or the log's directory.
        path: PathBuf,
        /// It has the operation and the system's error.
        cause: Cause,
    },
    /// The disk is full. Nothing was applied, and writes succeed again when there is space.
    NoSpace {
        /// The database, or the log's directory.
        path: PathBuf,
    },
    /// The request exceeds [`Options::max_request_bytes`](super::Options::max_request_bytes).
    TooLarge {
        /// Its size as a log entry.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The lease does not exist.
    LeaseNotFound,
    /// The revision of a compaction is compacted already.
    Compacted,
    /// The revision of a compaction does not exist yet.
    FutureRevision,
    /// The state machine rejected the request for another reason.
    Rejected(String),
    /// The member is closed.
    Closed,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidOption(reason) => write!(f, "invalid option: {reason}"),
            Self::Locked { path, file } => write!(
                f,
                "data directory {path} is in use (lock on {file} is held)",
                path = path.display(),
                file = file.display()
            ),
            Self::InCluster { path, members } => write!(
                f,
                "data directory {path} belongs to a member of a cluster ({}): remove the other members first, or start graven \
                 once with --force-new-cluster",
                members.join(", "),
                path = path.display()
            ),
            Self::Unusable { path, reason } => {
                write!(f, "cannot open {path}: {reason}", path = path.display())
            }
            Self::Corrupt { path, cause } => write!(f, "{path}: {cause}", path = path.display()),
            Self::Io { path, cause } => write!(f, "{path}: {cause}", path = path.display()),
            Self::NoSpace { path } => write!(f, "no space left for {path}", path = path.display()),
            Self::TooLarge { bytes, limit } => {
                write!(f, "the request has {bytes} bytes, and the limit is {limit}")
            }
            Self::LeaseNotFound => f.write_str("requested lease not found"),
            Self::Compacted => f.write_str("required revision has been compacted"),
            Self::FutureRevision => f.write_str("required revision is a future revision"),
            Self::Rejected(reason) => write!(f, "{reason}"),
            Self::Closed => f.write_str("the store is closed"),
        }
    }
}

impl std::error::Error for Error {}

/// Why a call may not use the member. No system call has failed, and the member is not poisoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessError {
    /// The member must exist, and does not.
    NotFound,
    /// The call would write, and the member was opened with [`OpenMode::ReadOnly`](super::OpenMode).
    ReadOnly,
    /// This process is the child of a `fork`.
    Forked,
}

impl AccessError {
    /// The released form. [`Error`] cannot get new variants, so this becomes the cause of an [`Error::Io`].
    #[cold]
    pub(super) fn into_error(self, dir: &Path) -> Error {
        Error::Io { path: dir.to_owned(), cause: Arc::new(self) }
    }
}

impl fmt::Display for AccessError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotFound => "there is no store",
            Self::ReadOnly => "it was opened read-only",
            Self::Forked => "it was opened before this process was forked; only the parent can use it",
        })
    }
}

impl std::error::Error for AccessError {}

impl Error {
    /// Whether it must poison the member. The other errors only reject a request.
    pub(super) fn is_storage_failure(&self) -> bool {
        match self {
            // A file that could not be opened has not been changed.
            Error::Io { cause, .. } => !cause.is::<wal::Unavailable>(),
            Error::Corrupt { .. } | Error::Unusable { .. } => true,
            _ => false,
        }
    }

    /// For the log lines of the member's own proposals.
    pub(super) fn to_status(&self) -> Status {
        Status::new(Code::Unavailable, self.to_string())
    }
}
