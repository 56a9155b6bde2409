//! Checks a whole file for pages with two owners.

use std::collections::BTreeMap;

use crate::bolt::page::{HEADER_BYTES, Kind, META_PAGES, u64_at};
use crate::bolt::reader::cursor::{Cursor, Entry};
use crate::bolt::reader::{Bucket, Reader};
use crate::bolt::{Error, Source};

/// A freelist entry is a page number.
const ENTRY_BYTES: u64 = 8;
/// Freelist entries per read.
const FREELIST_CHUNK: u64 = 8192;
/// This count means that the real one follows, because it exceeds 16 bits.
const COUNT_FOLLOWS: u16 = u16::MAX;
/// A freelist may have this many pages more than the whole ones that list every page of the file.
const MAX_EXTRA_FREELIST_PAGES: u64 = 2;
const WORD_BITS: u64 = u64::BITS as u64;

/// Counts of a file's contents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contents {
    /// Buckets on all levels, without the root.
    pub buckets: u64,
    /// Keys with a value.
    pub records: u64,
    /// Pages that are neither referenced nor free. bbolt leaks some when buckets are deleted.
    pub lost_pages: u64,
}

/// A sparse bitmap of visited pages, whose size does not depend on the page count that the file declares.
#[derive(Debug, Default)]
pub(crate) struct PageSet {
    words: BTreeMap<u64, u64>,
}

impl PageSet {
    fn len(&self) -> u64 {
        self.words.values().map(|word| u64::from(word.count_ones())).sum()
    }

    /// Adds a run of pages. Fails with `reason` if one was already added.
    pub(crate) fn add_run(&mut self, page: u64, pages: u64, reason: &'static str) -> Result<(), Error> {
        for page in page..page + pages {
            let word = self.words.entry(page / WORD_BITS).or_default();
            let bit = 1 << (page % WORD_BITS);
            if *word & bit != 0 {
                return Err(Error::corrupt(page, reason));
            }
            *word |= bit;
        }
        Ok(())
    }
}

impl<S: Source> Reader<S> {
    /// Reads the whole file, and also detects pages with two owners, which a partial read cannot. Uses one bit of
    /// memory per page, and a few bytes per bucket that is not inline.
    pub fn check(&self) -> Result<Contents, Error> {
        let mut contents = Contents::default();
        let mut seen = PageSet::default();
        self.add_free_pages(&mut seen)?;
        let mut pending = vec![self.root()];
        while let Some(bucket) = pending.pop() {
            let mut cursor = Cursor::new(self, bucket, Some(seen))?;
            while let Some(entry) = cursor.next()? {
                let Entry::Bucket { bucket, .. } = entry else {
                    contents.records += 1;
                    continue;
                };
                contents.buckets += 1;
                if bucket.has_pages() {
                    pending.push(bucket);
                } else {
                    contents.records += self.count_inline_records(bucket)?;
                }
            }
            seen = cursor.seen.take().expect("the cursor was given the set");
        }
        // Without a freelist, every unreferenced page is free.
        if self.freelist().is_some() {
            contents.lost_pages = self.pages() - META_PAGES - seen.len();
        }
        Ok(contents)
    }

    fn count_inline_records(&self, bucket: Bucket) -> Result<u64, Error> {
        let mut cursor = Cursor::new(self, bucket, None)?;
        let mut records = 0;
        while cursor.next()?.is_some() {
            records += 1;
        }
        Ok(records)
    }

    fn add_free_pages(&self, seen: &mut PageSet) -> Result<(), Error> {
        let Some(page) = self.freelist() else { return Ok(()) };
        let (header, _) = self.header(page)?;
        if header.kind != Kind::Freelist as u16 {
            return Err(Error::corrupt(page, format!("its kind is {:#x}, not a freelist", header.kind)));
        }
        let pages = header.pages();
        let page_bytes = u64::from(self.page_bytes());
        if pages > self.pages() * ENTRY_BYTES / page_bytes + MAX_EXTRA_FREELIST_PAGES {
            return Err(Error::corrupt(page, format!("no freelist needs {pages} pages")));
        }
        seen.add_run(page, pages, "it is both the freelist and another page")?;

        let mut at = HEADER_BYTES as u64;
        let mut left = u64::from(header.count);
        if header.count == COUNT_FOLLOWS {
            left = u64_at(&self.read(page, at, ENTRY_BYTES as usize)?, 0);
            at += ENTRY_BYTES;
        }
        if left > (pages * page_bytes - at) / ENTRY_BYTES {
            return Err(Error::corrupt(page, format!("{left} free pages do not fit into the freelist")));
        }

        while left > 0 {
            let chunk = left.min(FREELIST_CHUNK);
            let entries = self.read(page, at, (chunk * ENTRY_BYTES) as usize)?;
            for entry in entries.as_chunks::<{ ENTRY_BYTES as usize }>().0 {
                let free = u64_at(entry, 0);
                if !(META_PAGES..self.pages()).contains(&free) {
                    return Err(Error::corrupt(page, format!("it lists page {free}, which does not exist")));
                }
                seen.add_run(free, 1, "it is both free and in use")?;
            }
            left -= chunk;
            at += chunk * ENTRY_BYTES;
        }
        Ok(())
    }
}
