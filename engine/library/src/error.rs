//! The error type. `member/failures.rs` makes it from the errors of the log and the database.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory is in use: by another process, or by a [`Store`](crate::Store), [`View`](crate::View) or
    /// [`Watcher`](crate::Watcher) of this one. Keyspaces, loaders, transactions and iterators hold a store or a view.
    #[non_exhaustive]
    #[error(
        "data directory {path} is in use by another process, or by a store, keyspace, loader, transaction, view, \
         iterator or watcher of this one; {}",
        lock_advice(.timeout)
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The [time limit](crate::Options::lock_timeout) of the wait.
        timeout: Duration,
    },
    /// The directory holds no store, and the options forbid creating one.
    #[non_exhaustive]
    #[error("there is no store in {path}")]
    NotFound {
        /// The directory.
        path: PathBuf,
    },
    /// The call would write, and the store was opened with [`Options::read_only`](crate::Options::read_only).
    #[non_exhaustive]
    #[error("the store in {path} was opened read-only")]
    ReadOnly {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to a member that has peers. Writing to it would make it differ from them.
    #[non_exhaustive]
    #[error(
        "data directory {path} belongs to a member of a cluster ({}): remove the other members first, or start \
         graven once with --force-new-cluster",
        .members.join(", ")
    )]
    InCluster {
        /// The directory.
        path: PathBuf,
        /// The name and id of each member.
        members: Vec<String>,
    },
    /// The directory does not hold a complete store of a known format. It may have etcd's data, or an interrupted
    /// restore.
    #[non_exhaustive]
    #[error("cannot open {path}: {reason}")]
    Unusable {
        /// The directory, or the file that shows the problem.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// Stored bytes are corrupt. The store is poisoned.
    #[non_exhaustive]
    #[error("{}", with_path(.path, .reason))]
    Corrupt {
        /// The file, or the log's directory.
        path: PathBuf,
        /// Where the corruption is, and what was found.
        reason: String,
    },
    /// A system call failed. The store is poisoned, unless the file is the target of a snapshot, or a temporary file of
    /// a transaction.
    #[non_exhaustive]
    #[error("{}", with_path(.path, .reason))]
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
    #[error("no space left for {path}: its disk is too full, or it has reached ulimit -f; {FREE_SPACE}")]
    NoSpace {
        /// The database, or the log's directory.
        path: PathBuf,
    },
    /// A [read-only](crate::Options::read_only) store keeps the changes that a crash has left in the log in memory, and
    /// they do not fit. Opening the store once for writing moves them to the database, and needs far less memory.
    #[non_exhaustive]
    #[error(
        "cannot open {path} read-only: the changes in its log need more than {limit} bytes of memory; open it once \
         for writing"
    )]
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
    #[error("cannot open a file in {path}: {reason}")]
    Unavailable {
        /// The file's directory.
        path: PathBuf,
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// The system's message and the remedy.
        reason: String,
    },
    /// A write or a condition has an empty key.
    #[error("the key is empty")]
    EmptyKey,
    /// A write exceeds [`MAX_WRITE_BYTES`](crate::MAX_WRITE_BYTES).
    #[non_exhaustive]
    #[error("the write has {bytes} bytes, and the limit is {limit}; {ANY_SIZE}")]
    TooLarge {
        /// The encoded size of the write.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A write has more than [`MAX_BATCH_OPERATIONS`](crate::MAX_BATCH_OPERATIONS) operations or conditions.
    #[non_exhaustive]
    #[error("the write has {operations} operations or conditions, and the limit is {limit}; {ANY_SIZE}")]
    TooManyOperations {
        /// Their number.
        operations: usize,
        /// The limit.
        limit: usize,
    },
    /// An option or an argument is out of range.
    #[non_exhaustive]
    #[error("{reason}")]
    InvalidArgument {
        /// Which one, and its valid range.
        reason: String,
    },
    /// A stored key or value does not have the type of its [`Table`](crate::Table). The store stays usable.
    #[non_exhaustive]
    #[error("cannot decode the entry \"{}\": {reason}", .key.escape_ascii())]
    Decode {
        /// The store's key, with the table's name. [`Store::get`](crate::Store::get) and
        /// [`Store::delete`](crate::Store::delete) take it.
        key: Vec<u8>,
        /// Whether the key or its value does not decode, and why.
        reason: String,
    },
    /// The table has recorded other types. Nothing was changed.
    #[non_exhaustive]
    #[error(
        "the table {table:?} has the types {recorded}, not {given}; use those, or migrate it with Store::migrate"
    )]
    WrongType {
        /// The table's name.
        table: Box<str>,
        /// The recorded types of its keys and values, such as `<u64, String>`.
        recorded: Box<str>,
        /// The types of the call, in the same form.
        given: Box<str>,
    },
    /// Another write has changed what a [`Transaction`](crate::Transaction) has read. Run it again from its beginning.
    #[error("the transaction conflicts with another write")]
    Conflict,
    /// The call would wait for an [exclusive transaction](crate::Store::begin_exclusive) that this thread owns. Commit
    /// or drop that first, or raise the [time limit](crate::Options::deadlock_timeout) if another thread continues it.
    #[error(
        "the call would wait for an exclusive transaction of this thread; commit or drop that transaction first, or \
         raise Options::deadlock_timeout if another thread continues it"
    )]
    WouldDeadlock,
    /// The lease has expired, was revoked, or never existed.
    #[error("the lease does not exist")]
    LeaseNotFound,
    /// The history that the call needs has been compacted.
    #[non_exhaustive]
    #[error("the required revision has been compacted; the oldest revision is {oldest}")]
    Compacted {
        /// The oldest revision that can be read.
        oldest: Revision,
    },
    /// The revision does not exist yet.
    #[non_exhaustive]
    #[error("the required revision is in the future; the current revision is {current}")]
    FutureRevision {
        /// The newest revision that can be read.
        current: Revision,
    },
    /// The revision belongs to writes that a [restore](crate::Store::restore) has lost. Whatever was derived from them is
    /// wrong, so read the store again.
    #[non_exhaustive]
    #[error("the required revision was lost when the store was restored to revision {restored}")]
    LostRevision {
        /// The revision of the backup, which is the last that both histories share.
        restored: Revision,
    },
    /// The store's state forbids the write, as when the disk is too full for a deletion. Nothing was changed.
    #[non_exhaustive]
    #[error("the write was rejected: {reason}")]
    Rejected {
        /// The cause, and the remedy if there is one.
        reason: String,
    },
    /// The store is closed.
    #[error("the store is closed")]
    Closed,
    /// This process is the child of a `fork`, and the store is its parent's. Nothing was read or written.
    #[non_exhaustive]
    #[error(
        "the store in {path} was opened before this process was forked; use it only in the parent, or close it \
         before the fork"
    )]
    Forked {
        /// The directory.
        path: PathBuf,
    },
    /// A transaction, a view or a batch was used with a [`Keyspace`](crate::Keyspace) of another store.
    #[non_exhaustive]
    #[error(
        "the keyspace {keyspace:?} belongs to another store, in {path}; get it from this store with Store::keyspace \
         or Store::table"
    )]
    WrongStore {
        /// The keyspace's name.
        keyspace: String,
        /// The directory of the keyspace's store.
        path: PathBuf,
    },
}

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

/// What to do about a locked directory, after a wait with this time limit.
fn lock_advice(timeout: &Duration) -> String {
    if timeout.is_zero() {
        "set Options::lock_timeout to wait for it".to_owned()
    } else {
        format!("opening has waited for {timeout:?}, which Options::lock_timeout sets")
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
