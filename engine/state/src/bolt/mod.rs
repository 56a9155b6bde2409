//! The file format of bbolt, the database under etcd: a reader for any such file, and a writer that streams a new one.
//!
//! # The format
//!
//! Numbers are little-endian. A file is an array of pages of equal size, usually 4 KiB. Each page, or *run* of a page
//! and its overflow pages, begins with a header of 16 bytes: its page number (u64), its kind (u16), its element count
//! (u16), and the number of overflow pages (u32).
//!
//! | pages | contents |
//! |---|---|
//! | 0 and 1 | a meta page each: page size, the root's page, the page count, a transaction id and a checksum. The valid one with the higher id applies |
//! | freelist | the numbers of the free pages; optional |
//! | branch | for each child: its first key, or a lower one, and its page |
//! | leaf | keys and values; a value may be another bucket |
//!
//! A bucket is a tree of branches and leaves. Its entry in the parent contains its root page and a sequence counter. A
//! small bucket has page 0 there, and its only leaf follows in the entry ("inline"). The root is a bucket whose values
//! are all buckets.
//!
//! # Writing
//!
//! The meta pages come first, but name the root page, which is known last. So the caller makes two passes over an
//! unchanging view: [`Sizes`] adds up the lengths, and [`Writer`] then emits the file sequentially. A branch is written
//! as soon as it is full, so each pass keeps at most one page per tree level.
//!
//! # Reading
//!
//! The reader trusts nothing in a file. It checks every page against its parent before returning any of its contents,
//! reads overflow pages only if the elements need them, and never visits more pages than the file has. A cursor keeps
//! up to 256 KiB per tree level, and one value of up to 64 MiB.
//!
//! [`Writer`] stores a bucket's pages contiguously and its leaves in order, so [`BucketStream`] can read one from a
//! stream.

mod layout;
mod node;
mod page;
mod reader;
mod stream;
mod writer;

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

pub use layout::{Layout, Sizes};
pub use reader::check::Contents;
pub use reader::cursor::{Cursor, Entry};
pub use reader::{Bucket, Reader};
pub use stream::{BucketStream, StreamedBucket};
pub use writer::Writer;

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

/// The reader's input: an open file, or bytes in memory such as a map of one.
pub trait Source {
    /// Length in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Reads exactly `length` bytes at `offset`.
    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>>;
}

impl Source for &[u8] {
    fn length(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        match self.get(start..).and_then(|rest| rest.get(..length)) {
            Some(bytes) => Ok(Cow::Borrowed(bytes)),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl Source for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Cow<'_, [u8]>> {
        let mut bytes = vec![0; length];
        self.read_exact_at(&mut bytes, offset)?;
        Ok(Cow::Owned(bytes))
    }
}
