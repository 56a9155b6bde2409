//! The error type. `member/failures.rs` makes it from the errors of the log and the database.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use api::Rejection;

use crate::Revision;

/// What to do about a write that exceeds a limit.
const ANY_SIZE: &str =
    "Store::transaction and Store::begin_exclusive take any number of smaller writes atomically";

/// What to do about a full disk.
const FREE_SPACE: &str =
    "free space on it, or drop old views and call Store::clear_range, Store::compact and Store::defragment";

/// The result of a call to the store.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed. The message is complete: it names the file and the cause.
///
/// It converts to an [`io::Error`] of the nearest kind, which has it as its inner error.
///
/// A write that fails has changed nothing, unless the error is [`Error::Io`] or [`Error::Corrupt`]. After those, the
/// write is either complete or absent when the directory is opened again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The directory is in use: by another process, or by a [`Store`](crate::Store), [`View`](crate::View) or
    /// [`Watcher`](crate::Watcher) of this one. Keyspaces, loaders, transactions and iterators hold a store or a view.
    #[non_exhaustive]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The [time limit](crate::Options::lock_timeout) of the wait.
        timeout: Duration,
    },
    /// The directory holds no store, and the options forbid creating one.
    #[non_exhaustive]
    NotFound {
        /// The directory.
        path: PathBuf,
    },
    /// The call would write, and the store was opened with [`Options::read_only`](crate::Options::read_only).
    #[non_exhaustive]
    ReadOnly {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to a member that has peers. Writing to it would make it differ from them.
    #[non_exhaustive]
    InCluster {
        /// The directory.
        path: PathBuf,
        /// The name and id of each member.
        members: Vec<String>,
    },
    /// The directory does not hold a complete store of a known format. It may have etcd's data, or an interrupted
    /// restore.
    #[non_exhaustive]
    Unusable {
        /// The directory, or the file that shows the problem.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// Stored bytes are corrupt. The store is poisoned.
    #[non_exhaustive]
    Corrupt {
        /// The file, or the log's directory.
        path: PathBuf,
        /// Where the corruption is, and what was found.
        reason: String,
    },
    /// A system call failed. The store is poisoned, unless the file is the target of a snapshot, or a temporary file of
    /// a transaction.
    #[non_exhaustive]
    Io {
        /// The file, or the log's directory.
        path: PathBuf,
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// The operation and the system's message.
        reason: String,
    },
    /// The disk is full. Reads continue, and writes succeed again when there is space.
    #[non_exhaustive]
    NoSpace {
        /// The database, or the log's directory.
        path: PathBuf,
    },
    /// A [read-only](crate::Options::read_only) store keeps the changes that a crash has left in the log in memory, and
    /// they do not fit. Opening the store once for writing moves them to the database, and needs far less memory.
    #[non_exhaustive]
    OutOfMemory {
        /// The directory.
        path: PathBuf,
        /// The bytes that they may take: half of the [total memory](crate::Options::total_memory_bytes), and at least
        /// 64 MiB.
        limit: usize,
    },
    /// The process cannot open a file of the store: it has no free file descriptor, or it has given up the permission
    /// since it opened the store. Reads continue, and writes succeed again when the cause is gone.
    #[non_exhaustive]
    Unavailable {
        /// The file's directory.
        path: PathBuf,
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// The system's message and the remedy.
        reason: String,
    },
    /// A write or a condition has an empty key.
    EmptyKey,
    /// A write exceeds [`MAX_WRITE_BYTES`](crate::MAX_WRITE_BYTES).
    #[non_exhaustive]
    TooLarge {
        /// The encoded size of the write.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A write has more than [`MAX_BATCH_OPERATIONS`](crate::MAX_BATCH_OPERATIONS) operations or conditions.
    #[non_exhaustive]
    TooManyOperations {
        /// Their number.
        operations: usize,
        /// The limit.
        limit: usize,
    },
    /// An option or an argument is out of range.
    #[non_exhaustive]
    InvalidArgument {
        /// Which one, and its valid range.
        reason: String,
    },
    /// A stored key or value does not have the type of its [`Table`](crate::Table). The store stays usable.
    #[non_exhaustive]
    Decode {
        /// The store's key, with the table's name. [`Store::get`](crate::Store::get) and
        /// [`Store::delete`](crate::Store::delete) take it.
        key: Vec<u8>,
        /// Whether the key or its value does not decode, and why.
        reason: String,
    },
    /// The table has recorded other types. Nothing was changed.
    #[non_exhaustive]
    WrongType {
        /// The table's name.
        table: Box<str>,
        /// The recorded types of its keys and values, such as `<u64, String>`.
        recorded: Box<str>,
        /// The types of the call, in the same form.
        given: Box<str>,
    },
    /// Another write has changed what a [`Transaction`](crate::Transaction) has read. Run it again from its beginning.
    Conflict,
    /// The call would wait for an [exclusive transaction](crate::Store::begin_exclusive) that this thread owns. Commit
    /// or drop that first, or raise the [time limit](crate::Options::deadlock_timeout) if another thread continues it.
    WouldDeadlock,
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound,
    /// The history that the call needs has been compacted.
    #[non_exhaustive]
    Compacted {
        /// The oldest revision that can be read.
        oldest: Revision,
    },
    /// The revision does not exist yet.
    #[non_exhaustive]
    FutureRevision {
        /// The newest revision that can be read.
        current: Revision,
    },
    /// The revision belongs to writes that a [restore](crate::Store::restore) has lost. Whatever was derived from them is
    /// wrong, so read the store again.
    #[non_exhaustive]
    LostRevision {
        /// The revision of the backup, which is the last that both histories share.
        restored: Revision,
    },
    /// The store's state forbids the write, as when the disk is too full for a deletion. Nothing was changed.
    #[non_exhaustive]
    Rejected {
        /// The cause, and the remedy if there is one.
        reason: String,
    },
    /// The store is closed.
    Closed,
    /// This process is the child of a `fork`, and the store is its parent's. Nothing was read or written.
    #[non_exhaustive]
    Forked {
        /// The directory.
        path: PathBuf,
    },
    /// A transaction, a view or a batch was used with a [`Keyspace`](crate::Keyspace) of another store.
    #[non_exhaustive]
    WrongStore {
        /// The keyspace's name.
        keyspace: String,
        /// The directory of the keyspace's store.
        path: PathBuf,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Locked { path, timeout } => {
                write!(
                    f,
                    "data directory {} is in use by another process, or by a store, keyspace, loader, transaction, \
                     view, iterator or watcher of this one",
                    path.display()
                )?;
                if timeout.is_zero() {
                    f.write_str("; set Options::lock_timeout to wait for it")
                } else {
                    write!(f, "; opening has waited for {timeout:?}, which Options::lock_timeout sets")
                }
            }
            Self::NotFound { path } => write!(f, "there is no store in {}", path.display()),
            Self::ReadOnly { path } => write!(f, "the store in {} was opened read-only", path.display()),
            Self::InCluster { path, members } => write!(
                f,
                "data directory {path} belongs to a member of a cluster ({}): remove the other members first, or start graven \
                 once with --force-new-cluster",
                members.join(", "),
                path = path.display()
            ),
            Self::Unusable { path, reason } => write!(f, "cannot open {}: {reason}", path.display()),
            Self::Corrupt { path, reason } | Self::Io { path, reason, .. } => {
                f.write_str(&with_path(path, reason))
            }
            Self::NoSpace { path } => {
                write!(f, "no space left for {}: its disk is too full, or it has reached ulimit -f; {FREE_SPACE}", path.display())
            }
            Self::OutOfMemory { path, limit } => write!(
                f,
                "cannot open {} read-only: the changes in its log need more than {limit} bytes of memory; open it once \
                 for writing",
                path.display()
            ),
            Self::Unavailable { path, reason, .. } => {
                write!(f, "cannot open a file in {}: {reason}", path.display())
            }
            Self::EmptyKey => f.write_str("the key is empty"),
            Self::TooLarge { bytes, limit } => {
                write!(f, "the write has {bytes} bytes, and the limit is {limit}; {ANY_SIZE}")
            }
            Self::TooManyOperations { operations, limit } => {
                write!(f, "the write has {operations} operations or conditions, and the limit is {limit}; {ANY_SIZE}")
            }
            Self::InvalidArgument { reason } => write!(f, "{reason}"),
            Self::Decode { key, reason } => {
                write!(f, "cannot decode the entry \"{}\": {reason}", key.escape_ascii())
            }
            Self::WrongType { table, recorded, given } => write!(
                f,
                "the table {table:?} has the types {recorded}, not {given}; use those, or migrate it with \
                 Store::migrate"
            ),
            Self::Conflict => f.write_str("the transaction conflicts with another write"),
            Self::WouldDeadlock => f.write_str(
                "the call would wait for an exclusive transaction of this thread; commit or drop that transaction first, \
                 or raise Options::deadlock_timeout if another thread continues it",
            ),
            Self::LeaseNotFound => f.write_str("the lease does not exist"),
            Self::Compacted { oldest } => {
                write!(f, "the required revision has been compacted; the oldest revision is {oldest}")
            }
            Self::FutureRevision { current } => {
                write!(f, "the required revision is in the future; the current revision is {current}")
            }
            Self::LostRevision { restored } => {
                write!(f, "the required revision was lost when the store was restored to revision {restored}")
            }
            Self::Rejected { reason } => write!(f, "the write was rejected: {reason}"),
            Self::Closed => f.write_str("the store is closed"),
            Self::Forked { path } => write!(
                f,
                "the store in {} was opened before this process was forked; use it only in the parent, or close it before \
                 the fork",
                path.display()
            ),
            Self::WrongStore { keyspace, path } => write!(
                f,
                "the keyspace {keyspace:?} belongs to another store, in {}; get it from this store with Store::keyspace or Store::table",
                path.display()
            ),
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        use io::ErrorKind as Kind;
        let kind = match &error {
            // Callers retry after these kinds, but the store is poisoned.
            Error::Io { kind: Kind::Interrupted | Kind::WouldBlock, .. } => Kind::Other,
            Error::Io { kind, .. } | Error::Unavailable { kind, .. } => *kind,
            Error::Locked { .. } | Error::Conflict => Kind::ResourceBusy,
            Error::NotFound { .. }
            | Error::LeaseNotFound
            | Error::Compacted { .. }
            | Error::LostRevision { .. } => Kind::NotFound,
            Error::ReadOnly { .. } | Error::InCluster { .. } => Kind::PermissionDenied,
            Error::Unusable { .. } | Error::Corrupt { .. } | Error::Decode { .. } => Kind::InvalidData,
            Error::WouldDeadlock => Kind::Deadlock,
            Error::NoSpace { .. } => Kind::StorageFull,
            Error::OutOfMemory { .. } => Kind::OutOfMemory,
            Error::EmptyKey
            | Error::TooLarge { .. }
            | Error::TooManyOperations { .. }
            | Error::InvalidArgument { .. }
            | Error::FutureRevision { .. }
            | Error::WrongType { .. }
            | Error::WrongStore { .. } => Kind::InvalidInput,
            Error::Rejected { .. } | Error::Closed | Error::Forked { .. } => Kind::Other,
        };
        io::Error::new(kind, error)
    }
}

impl Error {
    /// Whether it must poison the store. The other errors only reject a request.
    pub(crate) fn is_storage_failure(&self) -> bool {
        matches!(self, Error::Io { .. } | Error::Corrupt { .. } | Error::Unusable { .. })
    }

    /// For a rejection whose error needs no facts of the store.
    pub(crate) fn rejected(why: Rejection) -> Error {
        let reason = match why {
            Rejection::EmptyKey => return Error::EmptyKey,
            Rejection::LeaseNotFound => return Error::LeaseNotFound,
            Rejection::Corrupt => "corrupt cluster",
            Rejection::DuplicateKey => "it changes the same key more than once",
            Rejection::KeyNotFound => "the key does not exist",
            Rejection::ValueProvided => "a put has a value, and also keeps the previous one",
            Rejection::LeaseProvided => "a put has a lease, and also keeps the previous one",
            Rejection::TooManyOps => "it has too many operations",
            Rejection::RequestTooLarge => "it is too large",
            Rejection::TooManyDeletions { .. } => "the disk is too full to delete so many keys at once",
            Rejection::LeaseExists => "the lease already exists",
            Rejection::LeaseTtlTooLarge => "the lease's time to live is too long",
            Rejection::Malformed | Rejection::TooDeep | Rejection::UndecodableEntry => "it cannot be decoded",
            // The others concern requests that only a server takes.
            _ => "the request is invalid",
        };
        Error::Rejected { reason: reason.to_owned() }
    }

    pub(crate) fn io(path: impl Into<PathBuf>, cause: &(dyn std::error::Error + 'static)) -> Error {
        let mut causes = std::iter::successors(Some(cause), |cause| cause.source());
        let kind = causes.find_map(|cause| cause.downcast_ref().map(io::Error::kind));
        Error::Io { path: path.into(), kind: kind.unwrap_or(io::ErrorKind::Other), reason: cause.to_string() }
    }
}

/// Adds the path to a message that does not have it.
fn with_path(path: &Path, reason: &str) -> String {
    let path = path.display().to_string();
    // A path without a slash could match a word of the message by chance.
    let has_path = path.contains('/') && reason.contains(&path);
    if has_path { reason.to_owned() } else { format!("{path}: {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_a_plain_sentence() {
        for (why, reason) in [
            (Rejection::DuplicateKey, "it changes the same key more than once"),
            (Rejection::UnknownAlarmType(7), "the request is invalid"),
        ] {
            assert_eq!(Error::rejected(why).to_string(), format!("the write was rejected: {reason}"));
        }
    }
}
