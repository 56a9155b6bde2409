//! Allocating the pages of one write from the freelist. The file is extended, with preallocated space, if they are too
//! few.

use super::allocator::{Allocator, LONG_SPAN_PAGES, Preference};
use super::freelist::Freelist;
use crate::btree::checkpoint::meta::FIRST_DATA_PAGE;
use crate::btree::locked_file::LockedFile;
use crate::btree::pager::Pager;
use crate::error::Error;
use crate::file::File;
use crate::mmap::{FilePage, PageRange};

pub(in crate::btree) struct FileSpace<'a> {
    file: &'a dyn File,
    pub(super) pager: &'a Pager,
    pub(in crate::btree) freelist: &'a mut Freelist,
    allocator: Allocator,
    /// The minimum growth step of the file, in pages.
    grow_pages: u64,
    /// The pages allocated so far, which an abort frees.
    allocated: Vec<PageRange>,
}

impl<'a> FileSpace<'a> {
    /// Asks the file system for its free space.
    pub(in crate::btree) fn new(
        file: &'a dyn File,
        pager: &'a Pager,
        freelist: &'a mut Freelist,
        preference: Preference,
        grow_pages: u64,
    ) -> FileSpace<'a> {
        let available_bytes = pager.available_bytes();
        pager.growth.set_disk_bytes(available_bytes);
        let allocator = Allocator::new(preference, freelist, available_bytes);
        FileSpace { file, pager, freelist, allocator, grow_pages, allocated: Vec::new() }
    }

    /// Allocates consecutive pages, and grows the file if needed.
    pub(in crate::btree) fn alloc(&mut self, pages: u32) -> Result<FilePage, Error> {
        // This growth only saves writes, so a full disk is no error here.
        if self.allocator.wants_growth(self.freelist, pages)
            && let Err(error) = self.grow(pages.max(LONG_SPAN_PAGES))
            && !error.is_lack_of_space()
        {
            return Err(error);
        }

        let first = match self.allocator.allocate(self.freelist, pages) {
            Some(first) => first,
            None => {
                self.grow(pages).inspect_err(|_| self.pager.growth.allocation_failed())?;
                self.allocator.allocate(self.freelist, pages).expect("the file has just grown by enough")
            }
        };
        assert!(first >= FIRST_DATA_PAGE, "the meta pages are never free");
        self.allocated.push(PageRange::new(first, pages));
        Ok(first)
    }

    /// The first page of each allocation so far.
    pub(in crate::btree) fn allocated_pages(&self) -> impl Iterator<Item = FilePage> {
        self.allocated.iter().map(|range| range.first)
    }

    /// Frees the allocated pages after an abort. Nothing may refer to them.
    pub(in crate::btree) fn free_allocated(&mut self) {
        for range in std::mem::take(&mut self.allocated) {
            self.freelist.free(range);
        }
    }

    /// Ensures that at least `pages` pages are free, and grows the file if needed.
    pub(super) fn ensure_free(&mut self, pages: u64) -> Result<(), Error> {
        let missing = pages.saturating_sub(self.freelist.free_pages());
        self.grow_by_missing(missing)
    }

    /// Ensures that spans of `span_pages` pages find at least `pages` free pages, and grows the file if needed.
    pub(super) fn ensure_consecutive(&mut self, pages: u64, span_pages: u32) -> Result<(), Error> {
        let missing = self.freelist.missing_in_spans(pages, span_pages);
        self.grow_by_missing(missing.next_multiple_of(span_pages.into()))
    }

    /// Like [`Tree::make_span`](crate::btree::Tree::make_span).
    pub(super) fn ensure_span(&mut self, pages: u64) -> Result<(), Error> {
        let missing = (self.freelist.used_end() + pages).saturating_sub(self.freelist.pages());
        let has_span = |freelist: &Freelist| freelist.spans().any(|span| u64::from(span.pages) >= pages);
        match self.grow_by_missing(missing) {
            Err(error) if error.is_lack_of_space() && has_span(self.freelist) => Ok(()),
            grown => grown,
        }
    }

    fn grow_by_missing(&mut self, missing: u64) -> Result<(), Error> {
        if missing == 0 {
            return Ok(());
        }
        self.grow(u32::try_from(missing).unwrap_or(u32::MAX))
    }

    /// Adds at least `pages` free pages at the end.
    fn grow(&mut self, pages: u32) -> Result<(), Error> {
        let end = LockedFile::new(self.file, self.pager).lengthen(
            self.freelist.pages(),
            pages.into(),
            self.grow_pages,
        )?;
        self.freelist.extend_free(end);
        Ok(())
    }
}
