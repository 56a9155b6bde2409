//! Opening a file, and reading its pages.

use std::borrow::Cow;

use crate::cursor::{Cursor, Entry};
use crate::meta::{META_PAGE_BYTES, Meta};
use crate::node::{self, KEPT_BYTES, Node};
use crate::page::{BUCKET_BYTES, Head, u64_at};
use crate::{Error, Source};

/// Sizes that a page may have: what bbolt itself looks for.
const SMALLEST_PAGE: u32 = 1 << 10;
const LARGEST_PAGE: u32 = 16 << 20;
/// The longest run of pages: bbolt puts up to four values into one, however long they are.
const LONGEST_RUN: u64 = 1 << 30;

/// A file of bbolt's.
#[derive(Debug)]
pub struct Reader<S> {
    source: S,
    meta: Meta,
}

/// A bucket that was found, and can be walked through with [`Reader::cursor`].
#[derive(Debug, Clone)]
pub struct Bucket {
    /// The counter that users of bbolt may raise.
    pub sequence: u64,
    pub(crate) place: Place,
}

#[derive(Debug, Clone)]
pub(crate) enum Place {
    /// The root's page.
    Page(u64),
    /// The only leaf, which lies in an entry on this page.
    Inline { page: u64, leaf: Vec<u8> },
}

impl Bucket {
    /// From an entry on `page`.
    pub(crate) fn decode(page: u64, entry: &[u8]) -> Result<Self, Error> {
        if entry.len() < BUCKET_BYTES {
            return Err(Self::misfit(page, entry.len()));
        }
        let place = match u64_at(entry, 0) {
            0 => Place::Inline { page, leaf: entry[BUCKET_BYTES..].to_owned() },
            root => Place::Page(root),
        };
        Ok(Self { sequence: u64_at(entry, 8), place })
    }

    /// An entry on `page` has a length that no bucket's has.
    pub(crate) fn misfit(page: u64, bytes: usize) -> Error {
        Error::damaged(page, format!("the entry of a bucket has {bytes} bytes"))
    }

    /// Whether it has pages of its own.
    pub(crate) fn has_pages(&self) -> bool {
        matches!(self.place, Place::Page(_))
    }
}

impl<S: Source> Reader<S> {
    /// Opens a file by the valid meta page of the last transaction. Bytes after the last page are nobody's.
    pub fn open(source: S) -> Result<Self, Error> {
        let length = source.length().map_err(|source| Error::Read { offset: 0, source })?;
        let read = |offset: u64| {
            let offset = offset.min(length);
            let bytes = (length - offset).min(META_PAGE_BYTES as u64);
            let found =
                source.read(offset, bytes as usize).map_err(|source| Error::Read { offset, source })?;
            Ok::<_, Error>(Meta::decode(&found))
        };
        let first = read(0)?;
        let meta = match first {
            Ok(first) => {
                let second = read(u64::from(first.page_bytes))?;
                let newer = second
                    .ok()
                    .filter(|second| second.txn > first.txn && second.page_bytes == first.page_bytes);
                newer.unwrap_or(first)
            }
            // The second page begins where the first ends, and only the first says where.
            Err(reason) => {
                let mut sizes = (SMALLEST_PAGE.ilog2()..=LARGEST_PAGE.ilog2()).map(|power| 1_u32 << power);
                let found = sizes.find_map(|size| {
                    let second = read(u64::from(size));
                    second.map(|second| second.ok().filter(|second| second.page_bytes == size)).transpose()
                });
                found.transpose()?.ok_or_else(|| {
                    Error::Foreign(format!("of its first page, {reason}; and there is no valid second one"))
                })?
            }
        };
        let page_bytes = meta.page_bytes;
        if !page_bytes.is_power_of_two() || !(SMALLEST_PAGE..=LARGEST_PAGE).contains(&page_bytes) {
            return Err(Error::Foreign(format!("its pages are said to have {page_bytes} bytes")));
        }
        let end = meta.pages.checked_mul(u64::from(page_bytes));
        if end.is_none_or(|end| end > length) {
            let pages = meta.pages;
            let reason = format!("the file ends after {length} bytes, before the last of {pages} pages");
            return Err(Error::damaged(length / u64::from(page_bytes), reason));
        }
        Ok(Self { source, meta })
    }

    /// Number of pages. What follows them in the file does not belong to the database.
    pub fn pages(&self) -> u64 {
        self.meta.pages
    }

    /// Size of a page.
    pub fn page_bytes(&self) -> u32 {
        self.meta.page_bytes
    }

    /// The bucket that has all others.
    pub fn root(&self) -> Bucket {
        Bucket { sequence: self.meta.sequence, place: Place::Page(self.meta.root) }
    }

    /// A bucket of the root.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        let mut cursor = self.cursor(self.root())?;
        while let Some(entry) = cursor.next()? {
            match entry {
                Entry::Bucket { name: found, bucket } if found == name => return Ok(Some(bucket)),
                _ => {}
            }
        }
        Ok(None)
    }

    /// All entries of a bucket, in the order of their keys.
    pub fn cursor(&self, bucket: Bucket) -> Result<Cursor<'_, S>, Error> {
        Cursor::new(self, bucket, None)
    }

    pub(crate) fn freelist(&self) -> Option<u64> {
        self.meta.freelist
    }

    /// Reads within a page or run.
    pub(crate) fn read(&self, page: u64, skip: u64, length: usize) -> Result<Cow<'_, [u8]>, Error> {
        let offset = page * u64::from(self.meta.page_bytes) + skip;
        self.source.read(offset, length).map_err(|source| Error::Read { offset, source })
    }

    /// The head of a page that something refers to, if the page can be there and says that it is this one. Also
    /// returns what was read for it: the whole page, as a rule.
    pub(crate) fn head(&self, page: u64) -> Result<(Head, Cow<'_, [u8]>), Error> {
        let pages = self.meta.pages;
        if !(2..pages).contains(&page) {
            return Err(Error::damaged(
                page,
                format!("it is referred to, but is none of 2 to {}", pages.saturating_sub(1)),
            ));
        }
        let first = self.read(page, 0, u64::from(self.meta.page_bytes).min(KEPT_BYTES) as usize)?;
        let head = Head::decode(&first);
        if head.page != page {
            return Err(Error::damaged(page, format!("it says that it is page {}", head.page)));
        }
        if u64::from(head.more) >= pages - page {
            return Err(Error::damaged(page, format!("the {} pages after it go past the end", head.more)));
        }
        Ok((head, first))
    }

    /// A leaf or a branch. Also returns the number of its pages.
    pub(crate) fn node(&self, page: u64) -> Result<(Node<'_>, u64), Error> {
        let (head, first) = self.head(page)?;
        let kind = node::kind(head).map_err(|reason| Error::damaged(page, reason))?;
        let page_bytes = u64::from(self.meta.page_bytes);
        let pages = u64::from(head.more) + 1;
        let run_bytes = pages * page_bytes;
        let length = first.len() as u64;
        if length == run_bytes {
            return Ok((Node::new(page, first)?, pages));
        }
        // More is read only after the elements have said that they need it.
        let damaged = |reason: String| Err(Error::damaged(page, reason));
        let table = match node::table_bytes(head) as u64 {
            bytes if bytes > run_bytes => {
                return damaged(format!("{} elements do not fit into its pages", head.count));
            }
            bytes if bytes <= length => Cow::Owned(first[..bytes as usize].to_vec()),
            bytes => self.read(page, 0, bytes as usize)?,
        };
        let end = node::end_of(kind, &table, usize::from(head.count));
        // Old versions of bbolt took a page more where the last one was filled to its end.
        if end > run_bytes || end / page_bytes < u64::from(head.more) {
            return damaged(format!("its elements take {end} bytes, but {pages} pages are theirs"));
        }
        if run_bytes > LONGEST_RUN {
            return damaged(format!("it has {run_bytes} bytes; up to {LONGEST_RUN} are read"));
        }
        let node = match run_bytes {
            ..=KEPT_BYTES => Node::new(page, self.read(page, 0, run_bytes as usize)?),
            _ => Node::long(page, table, run_bytes, |part| self.read(page, part.start as u64, part.len())),
        };
        Ok((node?, pages))
    }
}
