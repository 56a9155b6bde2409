//! Errors of reading and writing.

use std::{fmt, io};

/// A file that can't be read, or records that can't be written.
#[derive(Debug)]
pub enum Error {
    /// A read failed.
    Read {
        /// The file offset.
        offset: u64,
        /// The OS error.
        source: io::Error,
    },
    /// A write to the sink failed.
    Write(io::Error),
    /// Not a bbolt file, or both meta pages are unreadable.
    Foreign(String),
    /// A page is corrupt.
    Damaged {
        /// The page's number.
        page: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// A length is outside the format's limits.
    Limit {
        /// The item that is too short or too long.
        what: &'static str,
        /// Its length.
        found: u64,
        /// The minimum length.
        least: u64,
        /// The maximum length.
        most: u64,
    },
    /// The records passed to the writer are inconsistent.
    Records(&'static str),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { offset, source } => write!(f, "read at byte {offset}: {source}"),
            Self::Write(error) => write!(f, "write: {error}"),
            Self::Foreign(reason) => write!(f, "not a bbolt database: {reason}"),
            Self::Damaged { page, reason } => write!(f, "page {page} is corrupt: {reason}"),
            Self::Limit { what, found, least, most } => {
                write!(f, "{what} of {found} bytes; between {least} and {most} are possible")
            }
            Self::Records(reason) => write!(f, "records to be written {reason}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Read { source, .. } => Some(source),
            Self::Write(error) => Some(error),
            _ => None,
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Write(error)
    }
}

impl Error {
    pub(crate) fn corrupt(page: u64, reason: impl Into<String>) -> Self {
        Self::Damaged { page, reason: reason.into() }
    }
}
