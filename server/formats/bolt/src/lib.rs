//! The file format of bbolt, the database under etcd: a reader for any such file, and a writer that streams a new one.
//!
//! # The format
//!
//! Numbers are little-endian. A file is an array of pages of equal size, 4 KiB as a rule. Each page, or run of pages
//! that belong together, begins with 16 bytes: its own number (u64), its kind (u16), how many elements it has (u16), and
//! how many pages follow in the run (u32).
//!
//! | pages | hold |
//! |---|---|
//! | 0 and 1 | a meta page each: page size, the root's page, the number of pages, a transaction's number and a checksum. The valid one with the higher number counts |
//! | freelist | the numbers of pages that nobody uses; a file may do without |
//! | branch | for each child: its first key, or a lower one, and its page |
//! | leaf | keys and values; a value may be another bucket |
//!
//! A bucket is a tree of branches and leaves. Its entry in the parent is the root's page and a counter; a small one has
//! page 0 there, and its only leaf follows in the entry ("inline"). The root is a bucket whose values are all buckets.
//!
//! # Writing
//!
//! The meta pages come first and name the root, which is known last. So what is written is brought twice, from a view
//! that does not change: to [`Sizes`], which only adds up lengths, and then to [`Writer`], which gives out the file from
//! its first byte to its last. A branch follows its children as soon as it is full, so that neither of them keeps more
//! than a page for each level of a tree.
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
//! Nothing in a file is trusted: every page is compared with what its parent says about it before anything in it is
//! given out, a run of pages is read only if its elements need it, and no walk looks at more pages than the file has.
//! A walk keeps up to 256 KiB for each level of a tree, and one value, of up to 64 MiB.
//!
//! [`Writer`] puts the pages of a bucket side by side and its leaves in order, so [`Arriving`] can read one from a stream.

mod arriving;
mod check;
mod cursor;
mod error;
mod meta;
mod node;
mod page;
mod reader;
mod shape;
mod source;
mod writer;

pub use arriving::{Arrived, Arriving};
pub use check::Contents;
pub use cursor::{Cursor, Entry};
pub use error::Error;
pub use reader::{Bucket, Reader};
pub use shape::{Layout, Sizes};
pub use source::Source;
pub use writer::Writer;
