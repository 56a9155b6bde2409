//! Reads an etcd data directory for migration to Graven, and writes one on which etcd can start.
//!
//! ```text
//! member/snap/db                      the keys and their history, in bbolt's format (see `bolt`): `directory.rs`
//! member/snap/<term>-<index>.snap     the membership at that index, for etcd 3.6 and earlier: `snapshot.rs`
//! member/snap/<index>.snap.db         a database received from the leader, not yet installed
//! member/wal/<sequence>-<index>.wal   the log: `record.rs`, `log.rs`
//! ```
//!
//! A directory is read under etcd's own lock, and never changed. A torn last write of the log is discarded, as in etcd.
//! Any other inconsistency is an error that names the file, the offset and the reason.

mod directory;
mod log;
mod members;
mod record;
mod request;
mod snapshot;
mod wire;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
pub(crate) use directory::as_single_member;
pub use directory::{Cluster, Directory, State};
pub use log::{LogStart, LogWriter, TornTail};
pub(crate) use members::{DEFAULT_MAX_LEARNERS, Members};
pub use members::{Member, member_of, record_of};
pub use replication::{Identity, Position};
pub(crate) use request::portable;
pub use snapshot::{decode_v2_store, encode_v2_store};
pub use wal::HardState;

use crate::etcd::request::version_set_by;

/// An etcd data directory can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// etcd or one of its tools has locked the directory.
    #[error("{0} is locked: stop the etcd that runs on it first")]
    InUse(PathBuf),
    /// It is not a valid etcd data directory.
    #[error("{path}: {reason}")]
    Foreign {
        /// The directory or a file in it.
        path: PathBuf,
        /// The missing or unexpected item.
        reason: String,
    },
    /// A file is corrupt.
    #[error("{path} is corrupt at byte {offset}: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the corruption.
        offset: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// The database can't be read.
    #[error("{path}: {source}")]
    Database {
        /// The file.
        path: PathBuf,
        /// The reader's error.
        source: state::bolt::Error,
    },
    /// A log entry contains a request that only etcd can apply.
    #[error("entry {index} of the log {reason}")]
    Entry {
        /// Its index.
        index: u64,
        /// A description of the request.
        reason: String,
    },
    /// The cluster has other members.
    #[error("the cluster has other members: {0}")]
    Others(String),
    /// The member was removed from its cluster.
    #[error("member {0:x} was removed from its cluster")]
    Removed(u64),
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { action, path, source }
    }

    pub(crate) fn foreign(path: &Path, reason: impl Into<String>) -> Error {
        Error::Foreign { path: path.to_owned(), reason: reason.into() }
    }
}

/// Brings a stored hard state up to date. Applied entries are committed, even if the log does not record that. And
/// a crash may have kept a new leader's entries or snapshot without its term; no vote was sent in that term.
pub(crate) fn covering(stored: HardState, applied: u64, last_term: u64) -> HardState {
    let (term, vote) = if stored.term < last_term { (last_term, 0) } else { (stored.term, stored.vote) };
    HardState { term, vote, commit: stored.commit.max(applied) }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its index and term.
    pub at: Position,
    /// Whether `data` is a `raftpb.ConfChange`. Otherwise it is a request, or empty.
    pub is_membership: bool,
    /// Its contents.
    pub data: Bytes,
}

impl LogEntry {
    /// The cluster version that this entry sets, if it sets one.
    pub fn cluster_version(&self) -> Option<String> {
        if self.is_membership { None } else { version_set_by(&self.data) }
    }
}

/// The raft state of a stopped member.
#[derive(Clone, Debug)]
pub struct RaftState {
    /// The last entry applied to the database.
    pub applied: Position,
    /// The members after that entry, sorted by id.
    pub members: Vec<Member>,
    /// The ids that were removed up to that entry.
    pub removed: Vec<u64>,
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// All entries after `applied`, committed or not.
    pub entries: Vec<LogEntry>,
}
