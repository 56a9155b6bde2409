//! Scrubbing: verifying all pages again, from the device.
//!
//! Other readers verify only the pages that they visit, and see the page cache, in which a page may stay for months. The
//! scrub reads through [`crate::File::read_device_at`]: with O_DIRECT if available, otherwise through the page cache,
//! and through the map as a last resort. It verifies the meta pages and every file page and run that a view can reach.
//!
//! A round proceeds in key order, like a swap, and may continue in a newer view. A page that is rewritten before the
//! cursor's position is left to the next round.

use std::sync::atomic::Ordering;

use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{PageBuffer, PageBytes};
use crate::schema::Bucket;

use super::checkpoint::meta;
use super::edit::entry;
use super::page::{self, Page, RunRef, u32_at};
use super::search::read::ReadTxn;
use super::shared::{ExpectedPage, Shared};
use super::verified::Trust;

/// The position of a scrub. A new cursor is at the start, and it returns there after each round.
#[derive(Clone, Debug, Default)]
pub struct ScrubCursor {
    begun: bool,
    bucket: usize,
    /// The key at which the scrub resumes in `bucket`.
    position: Vec<u8>,
}

/// The result of one slice of a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Pages read, including the path to the resume position.
    pub pages: u64,
    /// Bytes read.
    pub bytes: u64,
    /// The round is complete: it has visited everything that the view can reach.
    pub done: bool,
}

struct Scrub<'t> {
    shared: &'t Shared,
    buffer: PageBuffer,
    pages: u64,
    max_pages: u64,
}

impl ReadTxn {
    /// Verifies about `max_bytes` bytes of the file, and at least one page or run.
    pub(crate) fn scrub_slice(
        &self,
        cursor: &mut ScrubCursor,
        max_bytes: usize,
    ) -> Result<ScrubProgress, Error> {
        let shared = &*self.view.shared;
        let max_pages = (max_bytes / PAGE_BYTES).max(1) as u64;
        let buffer = buffer(PAGE_BYTES).map_err(|e| e.with_file_name(shared.name()))?;
        let mut scrub = Scrub { shared, buffer, pages: 0, max_pages };
        if !cursor.begun {
            scrub.metas()?;
            cursor.begun = true;
        }
        while cursor.bucket < self.view.roots.len() && scrub.pages < max_pages {
            let root = self.view.roots[cursor.bucket];
            let bucket = Bucket(u8::try_from(cursor.bucket).expect("bucket numbers fit a byte"));
            let expect = ExpectedPage {
                page: root.page,
                checksum: root.checksum,
                bucket: bucket.0,
                level: root.level,
            };
            let stopped_at =
                if root.page.is_none() { None } else { scrub.tree(expect, &cursor.position, true)? };
            cursor.bucket += usize::from(stopped_at.is_none());
            cursor.position = stopped_at.unwrap_or_default();
        }
        let done = cursor.bucket == self.view.roots.len();
        if done {
            *cursor = ScrubCursor::default();
        }
        Ok(ScrubProgress { pages: scrub.pages, bytes: scrub.pages * PAGE_BYTES as u64, done })
    }
}

fn buffer(bytes: usize) -> Result<PageBuffer, Error> {
    PageBuffer::new(bytes).map_err(|e| Error::io("reserve memory", 0, e))
}

impl Scrub<'_> {
    fn read(&mut self, first: u32, pages: u32) -> Result<&[u8], Error> {
        let bytes = pages as usize * PAGE_BYTES;
        if self.buffer.capacity() < bytes {
            self.buffer = buffer(bytes)?;
        }
        self.shared.read_device(first, self.buffer.fill(bytes))?;
        self.pages += u64::from(pages);
        Ok(self.buffer.filled())
    }

    /// Checks that each meta page holds the generation last written to it, unless a checkpoint is writing it now.
    fn metas(&mut self) -> Result<(), Error> {
        for slot in [0, 1] {
            let generation = self.shared.metas[slot as usize].load(Ordering::Acquire);
            if generation == 0 {
                continue;
            }
            let bytes: PageBytes = *self.read(slot, 1)?.first_chunk().expect("the slice is one page long");
            let found = match meta::Meta::decode(&bytes, slot) {
                Ok(meta) if meta.generation + 1 == generation => continue,
                Ok(meta) => format!(
                    "meta page of generation {} where {} was written",
                    meta.generation,
                    generation - 1
                ),
                Err(Error::Damaged { reason, .. }) => reason,
                Err(other) => other.to_string(),
            };
            if self.shared.metas[slot as usize].load(Ordering::Acquire) == generation {
                return Err(self.shared.corrupt(slot.into(), found));
            }
        }
        Ok(())
    }

    /// Verifies a subtree from the key `from` on; `inside` means that the subtree covers `from`. Returns the resume key
    /// if the slice ended in the subtree. Each step lowers the level by one, so the recursion ends.
    fn tree(&mut self, expect: ExpectedPage, from: &[u8], inside: bool) -> Result<Option<Vec<u8>>, Error> {
        let shared = self.shared;
        let copy: PageBytes;
        let page = if expect.page.slot().is_some() {
            // An arena page can have children in the file.
            shared.page(expect, Trust::Unexpired, shared.context())?
        } else {
            let number = expect.page.0;
            let bytes = self.read(number, 1)?;
            copy = *bytes.first_chunk().expect("the slice is one page long");
            shared.verify_page(&copy, expect)?
        };
        if page.is_leaf() {
            return self.runs(page, from, inside);
        }
        let first = if inside { page.child_for(from) } else { 0 };
        for index in first..page.len() {
            let inside = inside && index == first;
            let low = if inside || index == 0 { from.to_vec() } else { entry(page, index).key() };
            let child = page.child(index);
            let level = expect.level - 1;
            let expect =
                ExpectedPage { page: child.page, checksum: child.checksum, bucket: expect.bucket, level };
            let stopped_at = self.tree(expect, &low, inside)?;
            if stopped_at.is_some() {
                return Ok(stopped_at);
            }
            if self.pages >= self.max_pages && index + 1 < page.len() {
                return Ok(Some(entry(page, index + 1).key()));
            }
        }
        Ok(None)
    }

    fn runs(&mut self, page: Page<'_>, from: &[u8], inside: bool) -> Result<Option<Vec<u8>>, Error> {
        let first = if inside { page.search(from).unwrap_or_else(|at| at) } else { 0 };
        for index in first..page.len() {
            let Some(run) = page.run(index).filter(|run| run.page.slot().is_none()) else { continue };
            self.run(run)?;
            if self.pages >= self.max_pages && index + 1 < page.len() {
                return Ok(Some(entry(page, index + 1).key()));
            }
        }
        Ok(None)
    }

    fn run(&mut self, run: RunRef) -> Result<(), Error> {
        let shared = self.shared;
        shared.check_len(run)?;
        let bytes = self.read(run.page.0, run.pages())?;
        let sum = page::checksum(bytes, run.page.0);
        let stored = u32_at(bytes, 0);
        let len = u32_at(bytes, 4);
        if stored != run.checksum || sum != stored || len != run.len {
            let pages = run.pages();
            let reason = format!(
                "value in {pages} pages from here on: expected {:08x} over {} bytes, found {stored:08x}, {sum:08x} over {len}",
                run.checksum, run.len
            );
            return Err(shared.corrupt(run.page.0.into(), reason));
        }
        Ok(())
    }
}
