//! Errors of reading and writing.

use std::io;

/// A file that can't be read, or records that can't be written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A read failed.
    #[error("read at byte {offset}: {source}")]
    Read {
        /// The file offset.
        offset: u64,
        /// The OS error.
        source: io::Error,
    },
    /// A write to the sink failed.
    #[error("write: {0}")]
    Write(#[from] io::Error),
    /// Not a bbolt file, or both meta pages are unreadable.
    #[error("not a bbolt database: {0}")]
    Foreign(String),
    /// A page is corrupt.
    #[error("page {page} is corrupt: {reason}")]
    Damaged {
        /// The page's number.
        page: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// A length is outside the format's limits.
    #[error("{what} of {found} bytes; between {least} and {most} are possible")]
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
    #[error("records to be written {0}")]
    Records(&'static str),
}

impl Error {
    pub(crate) fn corrupt(page: u64, reason: impl Into<String>) -> Self {
        Self::Damaged { page, reason: reason.into() }
    }
}
