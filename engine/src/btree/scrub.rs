//! Scrubbing: verifying all pages again, from the device.
//!
//! Other readers verify only the pages that they visit, and see the page cache, in which a page may stay for months.
//! The scrub reads through [`crate::File::read_device_at`]: with O_DIRECT if available, otherwise through the page
//! cache, and through the map as a last resort. It verifies the meta pages and every file page and span that a view can
//! reach.
//!
//! A round proceeds in key order, like a swap, and may continue in a newer view. A page that is rewritten before the
//! cursor's position is left to the next round.

use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageBuffer, PageBytes, PageRange};

use super::checkpoint::meta::{META_PAGES, Meta};
use super::page::{Checksum, ExpectedPage, FileSpan, Page, PageRef, Shape, SpanRef, span};
use super::pager::{Pager, new_buffer};
use super::search::cursor::WalkPosition;
use super::search::read::ReadTxn;
use super::verified::Trust;

/// The position of a scrub. A new cursor is at the start, and it returns there after each round.
#[derive(Clone, Debug, Default)]
pub struct ScrubCursor {
    has_checked_meta_pages: bool,
    position: WalkPosition,
}

/// The result of one slice of a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Bytes read, including the path to the resume position.
    pub bytes: u64,
    /// The round is complete: it has visited everything that the view can reach.
    pub done: bool,
}

/// One slice of a scrub.
struct Scrub<'t> {
    pager: &'t Pager,
    buffer: PageBuffer,
    /// The pages that were read so far.
    pages: u64,
    max_pages: u64,
}

impl ReadTxn {
    /// Verifies about `max_bytes` bytes of the file, and at least one page or span.
    pub(crate) fn scrub_slice(
        &self,
        cursor: &mut ScrubCursor,
        max_bytes: usize,
    ) -> Result<ScrubProgress, Error> {
        let pager = &*self.view.pager;
        let max_pages = (max_bytes / PAGE_BYTES).max(1) as u64;
        let buffer = new_buffer(PAGE_BYTES).map_err(|e| e.with_file_name(pager.name()))?;
        let mut scrub = Scrub { pager, buffer, pages: 0, max_pages };

        if !cursor.has_checked_meta_pages {
            for page in META_PAGES {
                scrub.meta_page(page)?;
            }
            cursor.has_checked_meta_pages = true;
        }
        while !cursor.position.is_at_end() && !scrub.is_used_up() {
            let stopped_at = match self.bucket(cursor.position.bucket()).expected_root() {
                Some(root) => scrub.subtree(root, Some(cursor.position.key()))?,
                None => None,
            };
            cursor.position.resume_at(stopped_at);
        }

        let done = cursor.position.is_at_end();
        if done {
            *cursor = ScrubCursor::default();
        }
        Ok(ScrubProgress { bytes: scrub.pages * PAGE_BYTES as u64, done })
    }
}

impl Scrub<'_> {
    fn is_used_up(&self) -> bool {
        self.pages >= self.max_pages
    }

    fn read(&mut self, range: PageRange) -> Result<&[u8], Error> {
        if self.buffer.capacity() < range.bytes() {
            self.buffer = new_buffer(range.bytes())?;
        }
        self.pager.read_device(range.first, self.buffer.fill(range.bytes()))?;
        self.pages += u64::from(range.pages);
        Ok(self.buffer.filled())
    }

    fn read_page(&mut self, page: FilePage) -> Result<PageBytes, Error> {
        let bytes = self.read(PageRange::single(page))?;
        Ok(*bytes.first_chunk().expect("the slice is one page long"))
    }

    /// Checks that a meta page holds the generation last written to it, unless a checkpoint is writing it now.
    fn meta_page(&mut self, page: FilePage) -> Result<(), Error> {
        let generations = &self.pager.meta_generations;
        let Some(written) = generations.get(page) else { return Ok(()) };
        let reason = match Meta::decode(&self.read_page(page)?, page) {
            Ok(meta) if meta.generation == written => return Ok(()),
            Ok(meta) => format!("meta page of generation {} where {written} was written", meta.generation),
            Err(Error::Damaged { reason, .. }) => reason,
            Err(other) => other.to_string(),
        };
        // A checkpoint may have begun to write the page during the read.
        if generations.get(page) != Some(written) {
            return Ok(());
        }
        Err(self.pager.corrupt(page, reason))
    }

    /// Verifies a subtree, from the key `from` on if there is one. Returns the key at which to resume if the slice
    /// ended in the subtree. Each step lowers the level by one, so the recursion ends.
    fn subtree(&mut self, expected: ExpectedPage, from: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let pager = self.pager;
        let copy: PageBytes;
        let page = match expected.page {
            // An arena page can have children in the file.
            PageRef::Arena { .. } => pager.page(expected, Trust::Unexpired, pager.context())?,
            PageRef::File { page, checksum } => {
                copy = self.read_page(page)?;
                pager.verify_page(&copy, page, checksum, expected.shape)?
            }
        };
        if page.is_leaf() {
            return self.spans_of(page, from);
        }

        let shape = Shape::new(expected.shape.bucket, expected.shape.level - 1);
        let first = page.resume_index(from);
        for index in first..page.len() {
            let child = ExpectedPage { page: page.child_page(index), shape, ..expected };
            let child_from = if index == first { from } else { None };
            if let Some(key) = self.subtree(child, child_from)? {
                return Ok(Some(key));
            }
            if self.is_used_up() {
                return Ok(page.key_after(index));
            }
        }
        Ok(None)
    }

    /// Like [`Scrub::subtree`], for the large values of a leaf.
    fn spans_of(&mut self, leaf: Page<'_>, from: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
        for index in leaf.resume_index(from)..leaf.len() {
            let Some(span) = leaf.file_span(index) else { continue };
            self.verify_span(span)?;
            if self.is_used_up() {
                return Ok(leaf.key_after(index));
            }
        }
        Ok(None)
    }

    fn verify_span(&mut self, span: FileSpan) -> Result<(), Error> {
        self.pager.check_len(SpanRef::File(span))?;
        let bytes = self.read(span.range())?;
        let computed = Checksum::of(bytes, span.first);
        let stored = Checksum::stored_in(bytes);
        let len = span::value_len(bytes);
        if stored == span.checksum && computed == stored && len == span.len {
            return Ok(());
        }
        let pages = span.range().pages;
        let expected = format!("{} over {} bytes", span.checksum, span.len);
        let found = format!("{stored}, {computed} over {len}");
        let reason = format!("value in {pages} pages from here on: expected {expected}, found {found}");
        Err(self.pager.corrupt(span.first, reason))
    }
}
