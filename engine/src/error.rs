//! Errors of the storage engine. The caller must stop, unless a variant says otherwise.

use std::io;

use crate::limits::PAGE_BYTES;

/// A storage failure. It is never a response to a client: the engine stops, and the process exits with the error's
/// text. Only [`Error::NoSpace`] is recoverable.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on the file failed or was short. It is never retried.
    #[error("{operation} at byte {offset}{} of {file}: {source}", page_of(.operation, *.offset))]
    Io {
        /// The file's path, or "the database" if that is unknown.
        file: String,
        /// The operation: "read", "write", "sync", "set length", "map" or "length".
        operation: &'static str,
        /// Byte offset in the file; 0 where the operation has none.
        offset: u64,
        /// The errno.
        source: io::Error,
    },
    /// Corruption: the bytes in the file differ from what was written.
    #[error("page {page} (byte {}) of {file} is corrupt: {reason}", .page.saturating_mul(PAGE_BYTES as u64))]
    Damaged {
        /// The file's path, or "the database" if that is unknown.
        file: String,
        /// Page number: byte offset divided by 4096.
        page: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// All pages are intact, but their contents are inconsistent.
    #[error("{file} is inconsistent: {reason}")]
    Inconsistent {
        /// The file's path, or "the database" if that is unknown.
        file: String,
        /// What is missing, malformed or duplicated.
        reason: String,
    },
    /// The file was written by another program.
    #[error("not a graven database: {0}")]
    Foreign(String),
    /// The file was written by a newer version of the format.
    #[error("database format {found} is newer than the newest this program reads ({supported})")]
    NewerFormat {
        /// Version in the file.
        found: u32,
        /// The newest supported version.
        supported: u32,
    },
    /// The file has an older format version, which this release does not read.
    #[error("database format {found} is older than the oldest this program reads ({supported})")]
    OlderFormat {
        /// Version in the file.
        found: u32,
        /// The oldest supported version.
        supported: u32,
    },
    /// The file system or a quota is full, so the file could not grow or its free pages could not be written. The
    /// checkpoint was aborted without effect. The store continues in memory, and the next checkpoint may succeed.
    #[error("{file} has no space for {wanted_bytes} more bytes: {source}")]
    NoSpace {
        /// The file's path.
        file: String,
        /// The number of bytes that did not fit.
        wanted_bytes: u64,
        /// ENOSPC, EDQUOT or EFBIG.
        source: io::Error,
    },
    /// The changes to a store that may not be written have outgrown their memory.
    #[error("the changes that are only in the log need more than {limit_bytes} bytes of memory")]
    OutOfMemory {
        /// The memory that they may take.
        limit_bytes: usize,
    },
    /// An earlier write or sync failed. The contents of the disk are unknown, so nothing more is written.
    #[error("the database stopped after an earlier storage error")]
    Poisoned,
    /// A limit of the format would be exceeded.
    #[error("{what} of {found} exceeds the limit of {limit}")]
    Limit {
        /// The name of the limit.
        what: &'static str,
        /// The requested amount.
        found: u64,
        /// The maximum allowed.
        limit: u64,
    },
}

/// The page number to show for an operation on pages.
fn page_of(operation: &str, offset: u64) -> String {
    match operation {
        "read" | "write" => format!(" (page {})", offset / PAGE_BYTES as u64),
        _ => String::new(),
    }
}

/// The file's name in an error until [`Error::with_file_name`] sets the path.
const UNKNOWN_FILE: &str = "the database";

impl Error {
    pub(crate) fn io(operation: &'static str, offset: u64, source: io::Error) -> Self {
        Error::Io { file: UNKNOWN_FILE.into(), operation, offset, source }
    }

    pub(crate) fn corrupt(page: u64, reason: impl Into<String>) -> Self {
        Error::Damaged { file: UNKNOWN_FILE.into(), page, reason: reason.into() }
    }

    pub(crate) fn inconsistent(reason: impl Into<String>) -> Self {
        Error::Inconsistent { file: UNKNOWN_FILE.into(), reason: reason.into() }
    }

    /// The file could not grow to `bytes`, by `wanted_bytes`.
    pub(crate) fn growing(name: &str, bytes: u64, wanted_bytes: u64, source: io::Error) -> Self {
        Error::no_space_or_io("set length", name, bytes, wanted_bytes, source)
    }

    /// A write of `bytes` bytes to free pages failed.
    pub(crate) fn writing(name: &str, offset: u64, bytes: u64, source: io::Error) -> Self {
        Error::no_space_or_io("write", name, offset, bytes, source)
    }

    fn no_space_or_io(
        operation: &'static str,
        name: &str,
        offset: u64,
        wanted_bytes: u64,
        source: io::Error,
    ) -> Self {
        use rustix::io::Errno;
        match Errno::from_io_error(&source) {
            Some(Errno::NOSPC | Errno::DQUOT | Errno::FBIG) => {
                Error::NoSpace { file: name.into(), wanted_bytes, source }
            }
            _ => Error::io(operation, offset, source).with_file_name(name),
        }
    }

    /// Whether a background write failed only because the file cannot grow or be written. It then had no effect.
    pub(crate) fn is_lack_of_space(&self) -> bool {
        matches!(self, Error::NoSpace { .. } | Error::Limit { .. })
    }

    /// A copy of an error of the device or of the file's contents.
    pub(crate) fn copy_of_failure(&self) -> Option<Self> {
        match self {
            Error::Io { file, operation, offset, source } => {
                let source = match source.raw_os_error() {
                    Some(errno) => io::Error::from_raw_os_error(errno),
                    None => io::Error::new(source.kind(), source.to_string()),
                };
                Some(Error::Io { file: file.clone(), operation, offset: *offset, source })
            }
            Error::Damaged { file, page, reason } => {
                Some(Error::Damaged { file: file.clone(), page: *page, reason: reason.clone() })
            }
            Error::Inconsistent { file, reason } => {
                Some(Error::Inconsistent { file: file.clone(), reason: reason.clone() })
            }
            _ => None,
        }
    }

    /// Sets the file's name in the error, unless it already has one.
    pub(crate) fn with_file_name(mut self, name: &str) -> Self {
        if let Error::Io { file, .. } | Error::Damaged { file, .. } | Error::Inconsistent { file, .. } =
            &mut self
            && file == UNKNOWN_FILE
        {
            name.clone_into(file);
        }
        self
    }
}
