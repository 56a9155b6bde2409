//! The whole file: no page belongs to two.

use std::collections::BTreeMap;

use crate::cursor::{Cursor, Entry};
use crate::page::{HEAD_BYTES, Kind, u64_at};
use crate::{Error, Reader, Source};

/// Numbers of a freelist that are read at once.
const PIECE: u64 = 8192;
/// In place of a freelist's count: the real one follows, for 16 bits are too few.
const COUNT_FOLLOWS: u16 = u16::MAX;

/// What a file has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contents {
    /// Buckets on all levels, without the root.
    pub buckets: u64,
    /// Keys with a value.
    pub records: u64,
    /// Pages that nothing refers to and that the file does not call free: bbolt loses some when buckets are deleted.
    pub lost_pages: u64,
}

/// A bit for each page that was met, however many a file claims to have.
#[derive(Debug, Default)]
pub(crate) struct PageSet {
    words: BTreeMap<u64, u64>,
}

impl PageSet {
    fn len(&self) -> u64 {
        self.words.values().map(|word| u64::from(word.count_ones())).sum()
    }

    /// Adds pages that are there; if one has been added before, `reason` is what's wrong with it.
    pub(crate) fn add_run(&mut self, page: u64, pages: u64, reason: &'static str) -> Result<(), Error> {
        for page in page..page + pages {
            let (word, bit) = (self.words.entry(page / 64).or_default(), 1 << (page % 64));
            if *word & bit != 0 {
                return Err(Error::damaged(page, reason));
            }
            *word |= bit;
        }
        Ok(())
    }
}

impl<S: Source> Reader<S> {
    /// Reads everything, and finds what reading a part of it would not: pages with two owners.
    /// Needs a bit of memory for each page, and a few bytes for each bucket that is not small.
    pub fn check(&self) -> Result<Contents, Error> {
        let mut contents = Contents::default();
        let mut seen = PageSet::default();
        self.add_free_pages(&mut seen)?;
        let mut waiting = vec![self.root()];
        while let Some(bucket) = waiting.pop() {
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
                    waiting.push(bucket);
                    continue;
                }
                let mut inline = Cursor::new(self, bucket, None)?;
                while inline.next()?.is_some() {
                    contents.records += 1;
                }
            }
            seen = cursor.seen.take().expect("it was given");
        }
        // Without a list, whatever nobody refers to is free.
        if self.freelist().is_some() {
            contents.lost_pages = self.pages() - 2 - seen.len();
        }
        Ok(contents)
    }

    fn add_free_pages(&self, seen: &mut PageSet) -> Result<(), Error> {
        let Some(page) = self.freelist() else { return Ok(()) };
        let (head, _) = self.head(page)?;
        if head.kind != Kind::Freelist as u16 {
            return Err(Error::damaged(page, format!("its kind is {:#x}, not a freelist", head.kind)));
        }
        let pages = u64::from(head.more) + 1;
        if pages > self.pages() * 8 / u64::from(self.page_bytes()) + 2 {
            return Err(Error::damaged(page, format!("no list of free pages needs {pages} pages")));
        }
        seen.add_run(page, pages, "it is the freelist's, and something else")?;
        let mut at = HEAD_BYTES as u64;
        let mut left = u64::from(head.count);
        if head.count == COUNT_FOLLOWS {
            left = u64_at(&self.read(page, at, 8)?, 0);
            at += 8;
        }
        if left > (pages * u64::from(self.page_bytes()) - at) / 8 {
            return Err(Error::damaged(page, format!("{left} free pages do not fit into the list of them")));
        }
        while left > 0 {
            let piece = left.min(PIECE);
            let numbers = self.read(page, at, piece as usize * 8)?;
            for number in numbers.chunks_exact(8) {
                let free = u64_at(number, 0);
                if !(2..self.pages()).contains(&free) {
                    return Err(Error::damaged(page, format!("it lists page {free}, which is not there")));
                }
                seen.add_run(free, 1, "it is free, and something else")?;
            }
            left -= piece;
            at += piece * 8;
        }
        Ok(())
    }
}
