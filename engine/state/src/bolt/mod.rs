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
//! ```
//! let records = [("a", "1"), ("b", "2")];
//! let mut sizes = bolt::Sizes::new();
//! sizes.bucket("letters".len())?;
//! for (key, value) in records {
//!     sizes.record(key.len(), value.len())?;
//! }
//! let mut writer = bolt::Writer::begin(Vec::new(), sizes.finish()?)?;
//! writer.bucket(b"letters")?;
//! for (key, value) in records {
//!     writer.record(key.as_bytes(), value.as_bytes())?;
//! }
//! let file = writer.finish()?;
//!
//! let reader = bolt::Reader::open(file.as_slice())?;
//! let letters = reader.bucket(b"letters")?.expect("it was written");
//! let mut cursor = reader.cursor(letters)?;
//! let first = cursor.next()?;
//! assert!(matches!(first, Some(bolt::Entry::Record { key: b"a", value: b"1" })));
//! # Ok::<(), bolt::Error>(())
//! ```
//!
//! # Reading
//!
//! The reader trusts nothing in a file. It checks every page against its parent before returning any of its contents,
//! reads overflow pages only if the elements need them, and never visits more pages than the file has. A cursor keeps
//! up to 256 KiB per tree level, and one value of up to 64 MiB.
//!
//! [`Writer`] stores a bucket's pages contiguously and its leaves in order, so [`BucketStream`] can read one from a
//! stream.

mod error;
mod layout;
mod meta;
mod node;
mod page;
mod reader;
mod source;
mod stream;
mod writer;

pub use error::Error;
pub use layout::{Layout, Sizes};
pub use reader::check::Contents;
pub use reader::cursor::{Cursor, Entry};
pub use reader::{Bucket, Reader};
pub use source::Source;
pub use stream::{BucketStream, StreamedBucket};
pub use writer::Writer;
