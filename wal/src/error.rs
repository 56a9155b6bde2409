//! The log's errors, and what the caller can do about them.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// An error of the log.
///
/// After [`Error::Io`] the log is poisoned: appends fail until it is reopened, and the process is expected to exit.
/// [`Error::NoSegment`], [`Error::TooLarge`] and [`Error::Order`] reject a batch, and the log stays usable. The other
/// errors come from opening, and leave the files unchanged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed. A failed sync is never retried, because the device's contents are then unknown.
    #[error("{operation} {path} at offset {offset}: {source}")]
    Io {
        /// The operation: `write`, `read`, `open`, `rename`...
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// File offset, or 0 if none applies.
        offset: u64,
        /// The OS error. A short write appears as [`io::ErrorKind::WriteZero`].
        source: io::Error,
    },
    /// An earlier operation failed; this repeats its error.
    #[error(
        "the log is stopped after an earlier failure: {} {} at offset {}: {}",
        .0.operation,
        .0.path.display(),
        .0.offset,
        .0.message
    )]
    Poisoned(Poison),
    /// There is no space or no file descriptor for the next segment. The batch is not appended, the log is not
    /// poisoned, and the next append that needs the segment retries. Other preallocation failures are [`Error::Io`].
    #[error("no room for the next segment: {operation} {path}: {source}")]
    NoSegment {
        /// The operation that failed.
        operation: &'static str,
        /// The file being preallocated or written.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The batch does not fit into one segment.
    #[error("a batch of {bytes} bytes does not fit into one frame (limit {limit} bytes)")]
    TooLarge {
        /// Bytes of the batch with its framing.
        bytes: u64,
        /// The maximum frame size.
        limit: u64,
    },
    /// Entries are not consecutive, leave a gap after the last entry, or replace entries that were released.
    #[error("entry {found} cannot be appended: the log accepts {lowest} to {highest}")]
    Order {
        /// Index of the entry.
        found: u64,
        /// Lowest acceptable index.
        lowest: u64,
        /// Highest acceptable index.
        highest: u64,
    },
    /// The metadata does not fit into a segment header.
    #[error("metadata has {bytes} bytes, more than 256")]
    MetadataTooLong {
        /// Its length.
        bytes: usize,
    },
    /// The directory already contains a log.
    #[error("{dir} already contains a log")]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// There is no log in the directory.
    #[error("{dir} holds no log")]
    NotFound {
        /// The directory.
        dir: PathBuf,
    },
    /// Data that was durable is corrupt.
    #[error(transparent)]
    Damaged(Box<Corruption>),
    /// A segment that the log needs is missing.
    #[error("segment {id} is missing: {path} was expected ({evidence})")]
    MissingSegment {
        /// Its id.
        id: u64,
        /// Its expected path.
        path: PathBuf,
        /// How recovery knows that it existed.
        evidence: String,
    },
    /// A file's header names another segment than its file name: it was swapped, copied or renamed.
    #[error("{path} contains segment {found}, expected segment {expected}")]
    Misplaced {
        /// The file.
        path: PathBuf,
        /// Id in the file name.
        expected: u64,
        /// Id in the header.
        found: u64,
    },
    /// A segment does not continue the previous one: it comes from another log.
    #[error("{path} belongs to another log: expected {expected}, found {found}")]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The values that would continue this log.
        expected: String,
        /// The values in the file.
        found: String,
    },
    /// Written by a later release.
    #[error("{path} has format version {found}; this release reads up to {supported}")]
    NewerVersion {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The newest supported version.
        supported: u32,
    },
}

impl Error {
    /// An [`Error::Io`] to which no offset applies.
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Error {
        Error::Io { operation, path: path.to_path_buf(), offset: 0, source }
    }

    pub(crate) fn failed_read(path: &Path, offset: u64, source: io::Error) -> Error {
        Error::Io { operation: "read", path: path.to_path_buf(), offset, source }
    }

    pub(crate) fn corrupt(corruption: Corruption) -> Error {
        Error::Damaged(Box::new(corruption))
    }

    /// The header of segment `id` is missing or invalid.
    pub(crate) fn corrupt_header(path: &Path, id: u64, found: &str, evidence: Evidence) -> Error {
        Error::corrupt(Corruption {
            path: path.to_path_buf(),
            offset: 0,
            expected: format!("the header of segment {id}"),
            found: found.to_owned(),
            evidence,
        })
    }

    /// Whether the log is poisoned and rejects every further call.
    pub fn is_fatal(&self) -> bool {
        matches!(self, Self::Io { .. } | Self::Poisoned(_))
    }
}

/// A copy of the I/O error that poisoned a log, which every later call returns.
#[derive(Debug, Clone)]
pub struct Poison {
    /// The operation that failed.
    pub operation: &'static str,
    /// The file.
    pub path: PathBuf,
    /// File offset.
    pub offset: u64,
    /// The errno, if any.
    pub errno: Option<i32>,
    /// The OS error's text.
    pub message: String,
}

impl Poison {
    pub(crate) fn of(error: &Error) -> Poison {
        let Error::Io { operation, path, offset, source } = error else {
            unreachable!("writing fails with an I/O error")
        };
        Poison {
            operation,
            path: path.clone(),
            offset: *offset,
            errno: source.raw_os_error(),
            message: source.to_string(),
        }
    }
}

/// The location of corrupt data, and the evidence that it was once durable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} is corrupt at offset {offset}: expected {expected}, found {found} ({evidence})")]
pub struct Corruption {
    /// The file.
    pub path: PathBuf,
    /// File offset of the corrupt frame or header.
    pub offset: u64,
    /// The expected contents.
    pub expected: String,
    /// The actual contents.
    pub found: String,
    /// Why this is not an unacknowledged torn write.
    pub evidence: Evidence,
}

/// How recovery distinguishes corruption from a torn write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// A later frame exists. Its write began only after the corrupt one was durable.
    LaterFrame {
        /// File offset of the later frame.
        offset: u64,
        /// Its sequence.
        sequence: u64,
    },
    /// A sector after the corrupt frame was written, which takes a later write.
    LaterWrite {
        /// File offset of the sector.
        offset: u64,
    },
    /// A later segment exists. It was started or preallocated only after the corrupt bytes were durable.
    LaterSegment {
        /// Its id.
        id: u64,
    },
    /// The open log has made the frames up to this sequence durable.
    Acknowledged {
        /// The newest sequence known durable.
        sequence: u64,
    },
    /// Every sector of the write is present, so the write is not torn.
    WholeOnDisk,
    /// The file has its final name, which it gets only after the bytes are durable.
    Named,
    /// The checksum matches, but the contents contradict themselves or earlier frames.
    Contradiction,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LaterFrame { offset, sequence } => {
                write!(f, "frame {sequence} at offset {offset} was written later")
            }
            Self::LaterWrite { offset } => write!(f, "the sector at offset {offset} was written later"),
            Self::LaterSegment { id } => write!(f, "segment {id} was created later"),
            Self::Acknowledged { sequence } => {
                write!(f, "the open log has synced all frames up to {sequence}")
            }
            Self::WholeOnDisk => f.write_str("all its sectors were written"),
            Self::Named => f.write_str("the file is named only after this data is durable"),
            Self::Contradiction => f.write_str("its checksum matches but its content contradicts the log"),
        }
    }
}
