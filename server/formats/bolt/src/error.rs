//! Why a file can't be read or written.

use std::io;

/// A file that can't be read, or records that can't be written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operating system refused to read.
    #[error("read at byte {offset}: {source}")]
    Read {
        /// Where in the file.
        offset: u64,
        /// The errno.
        source: io::Error,
    },
    /// Whoever takes the file refused to.
    #[error("write: {0}")]
    Write(#[from] io::Error),
    /// Not a file of bbolt's, or nothing of one is left that could be read.
    #[error("not a bbolt database: {0}")]
    Foreign(String),
    /// A page is not what bbolt writes.
    #[error("page {page} is damaged: {reason}")]
    Damaged {
        /// The page's number.
        page: u64,
        /// What was expected and what was found.
        reason: String,
    },
    /// More than the format holds.
    #[error("{what} of {found} bytes; between {least} and {most} are possible")]
    Limit {
        /// What is too short or too long.
        what: &'static str,
        /// Its length.
        found: u64,
        /// The least length.
        least: u64,
        /// The greatest length.
        most: u64,
    },
    /// What was brought to the writer contradicts itself.
    #[error("records to be written {0}")]
    Records(&'static str),
}

impl Error {
    pub(crate) fn damaged(page: u64, reason: impl Into<String>) -> Self {
        Self::Damaged { page, reason: reason.into() }
    }
}
