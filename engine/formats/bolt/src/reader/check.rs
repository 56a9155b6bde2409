//! Checks a whole file for pages with two owners.

use std::collections::BTreeMap;

use crate::page::{HEADER_BYTES, Kind, u64_at};
use crate::reader::cursor::{Cursor, Entry};
use crate::{Error, Reader, Source};

/// Freelist entries per read.
const FREELIST_CHUNK: u64 = 8192;
/// This count means that the real one follows, because it exceeds 16 bits.
const COUNT_FOLLOWS: u16 = u16::MAX;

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
            let word = self.words.entry(page / 64).or_default();
            let bit = 1 << (page % 64);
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
                let bucket = match entry {
                    Entry::Record { .. } => {
                        contents.records += 1;
                        continue;
                    }
                    Entry::Bucket { bucket, .. } => bucket,
                };
                contents.buckets += 1;
                if bucket.has_pages() {
                    pending.push(bucket);
                    continue;
                }
                let mut inline = Cursor::new(self, bucket, None)?;
                while inline.next()?.is_some() {
                    contents.records += 1;
                }
            }
            seen = cursor.seen.take().expect("the cursor was given the set");
        }
        // Without a freelist, every unreferenced page is free.
        if self.freelist().is_some() {
            contents.lost_pages = self.pages() - 2 - seen.len();
        }
        Ok(contents)
    }

    fn add_free_pages(&self, seen: &mut PageSet) -> Result<(), Error> {
        let Some(page) = self.freelist() else { return Ok(()) };
        let (header, _) = self.header(page)?;
        if header.kind != Kind::Freelist as u16 {
            return Err(Error::corrupt(page, format!("its kind is {:#x}, not a freelist", header.kind)));
        }
        let pages = u64::from(header.overflow) + 1;
        if pages > self.pages() * 8 / u64::from(self.page_bytes()) + 2 {
            return Err(Error::corrupt(page, format!("no freelist needs {pages} pages")));
        }
        seen.add_run(page, pages, "it is both the freelist and another page")?;
        let mut at = HEADER_BYTES as u64;
        let mut left = u64::from(header.count);
        if header.count == COUNT_FOLLOWS {
            left = u64_at(&self.read(page, at, 8)?, 0);
            at += 8;
        }
        if left > (pages * u64::from(self.page_bytes()) - at) / 8 {
            return Err(Error::corrupt(page, format!("{left} free pages do not fit into the freelist")));
        }
        while left > 0 {
            let chunk = left.min(FREELIST_CHUNK);
            let numbers = self.read(page, at, chunk as usize * 8)?;
            for number in numbers.chunks_exact(8) {
                let free = u64_at(number, 0);
                if !(2..self.pages()).contains(&free) {
                    return Err(Error::corrupt(page, format!("it lists page {free}, which does not exist")));
                }
                seen.add_run(free, 1, "it is both free and in use")?;
            }
            left -= chunk;
            at += chunk * 8;
        }
        Ok(())
    }
}
