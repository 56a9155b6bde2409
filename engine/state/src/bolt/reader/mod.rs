//! Opens a file and reads its pages.

pub(crate) mod check;
pub(crate) mod cursor;

use std::borrow::Cow;

use crate::bolt::node::{self, MAX_CACHED_BYTES, Node};
use crate::bolt::page::{BUCKET_BYTES, INLINE_ROOT, META_PAGE_BYTES, META_PAGES, Meta, PageHeader, u64_at};
use crate::bolt::reader::cursor::{Cursor, Entry};
use crate::bolt::{Error, Source};

/// The range of page sizes that bbolt itself probes.
const MIN_PAGE_BYTES: u32 = 1 << 10;
const MAX_PAGE_BYTES: u32 = 16 << 20;
/// The largest run of pages. bbolt puts up to four values into one, whatever their size.
const MAX_RUN_BYTES: u64 = 1 << 30;

/// A bbolt file.
#[derive(Debug)]
pub struct Reader<S> {
    source: S,
    meta: Meta,
}

/// A handle to a bucket, for [`Reader::cursor`].
#[derive(Debug, Clone)]
pub struct Bucket {
    /// The bucket's sequence counter.
    pub sequence: u64,
    pub(crate) location: Location,
}

#[derive(Debug, Clone)]
pub(crate) enum Location {
    /// The root's page.
    Page(u64),
    /// The only leaf, stored in an entry on this page.
    Inline { page: u64, leaf: Vec<u8> },
}

impl Bucket {
    pub(crate) fn decode(page: u64, entry: &[u8]) -> Result<Self, Error> {
        if entry.len() < BUCKET_BYTES {
            return Err(Self::invalid_entry(page, entry.len()));
        }
        let (root, sequence) = (u64_at(entry, 0), u64_at(entry, size_of::<u64>()));
        let location = match root {
            INLINE_ROOT => Location::Inline { page, leaf: entry[BUCKET_BYTES..].to_owned() },
            root => Location::Page(root),
        };
        Ok(Self { sequence, location })
    }

    pub(crate) fn invalid_entry(page: u64, bytes: usize) -> Error {
        Error::corrupt(page, format!("the entry of a bucket has {bytes} bytes"))
    }

    pub(crate) fn has_pages(&self) -> bool {
        matches!(self.location, Location::Page(_))
    }
}

/// The valid meta page with the higher transaction id. `length` is that of the file.
fn newest_meta(source: &impl Source, length: u64) -> Result<Meta, Error> {
    let reason = match Meta::decode(&read_meta_page(source, length, 0)?) {
        Ok(first) => {
            return match read_second_meta(source, length, first.page_bytes)? {
                Some(second) if second.txn > first.txn => Ok(second),
                _ => Ok(first),
            };
        }
        Err(reason) => reason,
    };
    // The second meta page's offset is the page size, which only the first records. So this tries every size.
    for power in MIN_PAGE_BYTES.ilog2()..=MAX_PAGE_BYTES.ilog2() {
        if let Some(second) = read_second_meta(source, length, 1 << power)? {
            return Ok(second);
        }
    }
    Err(Error::Foreign(format!("of its first page, {reason}; and there is no valid second one")))
}

/// The second meta page, if it is valid and confirms this page size.
fn read_second_meta(source: &impl Source, length: u64, page_bytes: u32) -> Result<Option<Meta>, Error> {
    match Meta::decode(&read_meta_page(source, length, u64::from(page_bytes))?) {
        Ok(meta) if meta.page_bytes == page_bytes => Ok(Some(meta)),
        _ => Ok(None),
    }
}

/// The start of the meta page at an offset, as far as the file has it.
fn read_meta_page(source: &impl Source, length: u64, offset: u64) -> Result<Cow<'_, [u8]>, Error> {
    let offset = offset.min(length);
    let bytes = (length - offset).min(META_PAGE_BYTES as u64);
    source.read(offset, bytes as usize).map_err(|source| Error::Read { offset, source })
}

impl<S: Source> Reader<S> {
    /// Opens a file at its newest valid meta page. Bytes after the last page are ignored.
    pub fn open(source: S) -> Result<Self, Error> {
        let length = source.length().map_err(|source| Error::Read { offset: 0, source })?;
        let meta = newest_meta(&source, length)?;
        let page_bytes = meta.page_bytes;
        if !page_bytes.is_power_of_two() || !(MIN_PAGE_BYTES..=MAX_PAGE_BYTES).contains(&page_bytes) {
            return Err(Error::Foreign(format!("its meta page declares pages of {page_bytes} bytes")));
        }
        let end = meta.pages.checked_mul(u64::from(page_bytes));
        if end.is_none_or(|end| end > length) {
            let pages = meta.pages;
            let reason = format!("the file ends after {length} bytes, before the last of {pages} pages");
            return Err(Error::corrupt(length / u64::from(page_bytes), reason));
        }
        Ok(Self { source, meta })
    }

    /// The page count. Any bytes after these pages do not belong to the database.
    pub fn pages(&self) -> u64 {
        self.meta.pages
    }

    /// Size of a page.
    pub fn page_bytes(&self) -> u32 {
        self.meta.page_bytes
    }

    /// The root bucket, which contains all others.
    pub fn root(&self) -> Bucket {
        Bucket { sequence: self.meta.sequence, location: Location::Page(self.meta.root) }
    }

    /// Looks up a top-level bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        let mut cursor = self.cursor(self.root())?;
        while let Some(entry) = cursor.next()? {
            if let Entry::Bucket { name: found, bucket } = entry
                && found == name
            {
                return Ok(Some(bucket));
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

    /// Reads the header of a referenced page, and checks its range and page number. Also returns the bytes read,
    /// usually the whole page.
    pub(crate) fn header(&self, page: u64) -> Result<(PageHeader, Cow<'_, [u8]>), Error> {
        let pages = self.meta.pages;
        if !(META_PAGES..pages).contains(&page) {
            let last = pages.saturating_sub(1);
            return Err(Error::corrupt(
                page,
                format!("it is referenced, but outside the range {META_PAGES} to {last}"),
            ));
        }
        let first_bytes = u64::from(self.meta.page_bytes).min(MAX_CACHED_BYTES);
        let first = self.read(page, 0, first_bytes as usize)?;
        let header = PageHeader::decode(&first);
        if header.page != page {
            return Err(Error::corrupt(page, format!("its header has page number {}", header.page)));
        }
        if u64::from(header.overflow) >= pages - page {
            return Err(Error::corrupt(
                page,
                format!("the {} pages after it go past the end", header.overflow),
            ));
        }
        Ok((header, first))
    }

    /// Reads a leaf or branch. Also returns its page count.
    pub(crate) fn node(&self, page: u64) -> Result<(Node<'_>, u64), Error> {
        let (header, first) = self.header(page)?;
        let kind = node::kind(header).map_err(|reason| Error::corrupt(page, reason))?;
        let page_bytes = u64::from(self.meta.page_bytes);
        let pages = header.pages();
        let run_bytes = pages * page_bytes;
        let length = first.len() as u64;
        if length == run_bytes {
            return Ok((Node::new(page, first)?, pages));
        }

        // Reads overflow pages only after checking that the elements need them.
        let corrupt = |reason: String| Err(Error::corrupt(page, reason));
        let table_bytes = node::table_bytes(header);
        if table_bytes as u64 > run_bytes {
            return corrupt(format!("{} elements do not fit into its pages", header.count));
        }
        let table = match first.get(..table_bytes) {
            Some(table) => Cow::Owned(table.to_vec()),
            None => self.read(page, 0, table_bytes)?,
        };
        let end = node::end_of(kind, &table, usize::from(header.count));
        // Old versions of bbolt allocated an extra page if the last one was exactly full.
        if end > run_bytes || end / page_bytes < u64::from(header.overflow) {
            return corrupt(format!("its elements take {end} bytes, but {pages} pages are allocated"));
        }
        if run_bytes > MAX_RUN_BYTES {
            return corrupt(format!("it has {run_bytes} bytes; up to {MAX_RUN_BYTES} are read"));
        }

        let node = if run_bytes <= MAX_CACHED_BYTES {
            Node::new(page, self.read(page, 0, run_bytes as usize)?)?
        } else {
            Node::large(page, table, run_bytes, |part| self.read(page, part.start as u64, part.len()))?
        };
        Ok((node, pages))
    }
}
