//! Read-ahead for defragmentation.
//!
//! A slice runs between requests. Reading a page from the device, or validating it for the first time, would dominate
//! its duration. So a background thread walks the same keys through a view, a few megabytes at a time, and slices never
//! pass it. A page that changes in the meantime is copied to the arena, so slices find it in memory too. Unneeded
//! read-ahead is harmless.

use crate::btree::page::{FileSpan, Page};
use crate::btree::search::cursor::WalkPosition;
use crate::btree::search::read::{BucketView, ReadTxn};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageRange;
use crate::schema::Bucket;

/// How far the pages of one walk of a defragmentation were read ahead.
#[derive(Debug)]
pub(in crate::btree) struct ReadAheadWindow {
    /// The number of the walk.
    walk: u64,
    /// The start and the end of the last range that was read.
    from: WalkPosition,
    to: WalkPosition,
}

impl ReadAheadWindow {
    pub(in crate::btree) fn new(walk: u64) -> ReadAheadWindow {
        ReadAheadWindow { walk, from: WalkPosition::default(), to: WalkPosition::default() }
    }

    pub(in crate::btree) fn covers(&self, bucket: Bucket, key: &[u8]) -> bool {
        self.to.is_after(bucket, key)
    }

    /// Whether the walk, which is at `position`, has entered the last range that was read, and more remains to be read.
    pub(in crate::btree) fn needs_next_range(&self, position: &WalkPosition) -> bool {
        *position >= self.from && !self.to.is_at_end()
    }

    pub(in crate::btree) fn next_range(&self, target: u64, min_unfit_pages: u32) -> DefragmentReadAhead {
        DefragmentReadAhead { walk: self.walk, target, min_unfit_pages, position: self.to.clone() }
    }

    /// Takes the result of [`ReadTxn::read_ahead_moves`]. Ignores that of another walk.
    pub(in crate::btree) fn extend(&mut self, ahead: DefragmentReadAhead) {
        if ahead.walk == self.walk && ahead.position > self.to {
            self.from = std::mem::replace(&mut self.to, ahead.position);
        }
    }
}

/// A read-ahead request for the pages that defragmentation will visit and move, starting at `position`.
#[derive(Clone, Debug)]
pub(crate) struct DefragmentReadAhead {
    walk: u64,
    /// The pages beyond this length of the file will be moved, except spans of `min_unfit_pages` pages or more.
    target: u64,
    min_unfit_pages: u32,
    position: WalkPosition,
}

impl ReadTxn {
    /// Reads and verifies about `max_bytes` bytes, and advances the position of `ahead`.
    pub(crate) fn read_ahead_moves(
        &self,
        ahead: &mut DefragmentReadAhead,
        max_bytes: usize,
    ) -> Result<(), Error> {
        let mut budget = (max_bytes / PAGE_BYTES).max(1);
        while budget > 0 && !ahead.position.is_at_end() {
            let mut view = self.bucket(ahead.position.bucket());
            view.context.mode.is_scan = true;
            let stopped_at = match view.root_page()? {
                Some(root) => ahead.read_subtree(&view, root, Some(ahead.position.key()), &mut budget)?,
                None => None,
            };
            ahead.position.resume_at(stopped_at);
        }
        Ok(())
    }
}

impl DefragmentReadAhead {
    /// Reads a subtree, from the key `from` on if there is one. Returns the key at which to resume if the `budget` of
    /// pages ran out in the subtree. The recursion is as deep as the tree.
    fn read_subtree(
        &self,
        view: &BucketView<'_>,
        page: Page<'_>,
        from: Option<&[u8]>,
        budget: &mut usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        base::threads::pace(PAGE_BYTES);
        *budget = budget.saturating_sub(1);
        let first = page.resume_index(from);
        if page.is_leaf() {
            return self.read_spans(view, page, first, budget);
        }

        // The reads of the leaves start together, so that they overlap.
        if page.level() == 1 {
            for index in (first..page.len()).take(*budget) {
                if let Some(leaf) = page.child_page(index).file_page() {
                    view.pager.start_read(PageRange::single(leaf));
                }
            }
        }
        for index in first..page.len() {
            let child_from = if index == first { from } else { None };
            if let Some(key) = self.read_subtree(view, view.child(page, index)?, child_from, budget)? {
                return Ok(Some(key));
            }
            if *budget == 0 {
                return Ok(page.key_after(index));
            }
        }
        Ok(None)
    }

    /// Like [`DefragmentReadAhead::read_subtree`], for the spans of a leaf from the index `first` on.
    fn read_spans(
        &self,
        view: &BucketView<'_>,
        leaf: Page<'_>,
        first: usize,
        budget: &mut usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        // The reads start together, so that they overlap.
        let mut started = 0;
        for index in first..leaf.len() {
            let Some(span) = self.span_to_move(leaf, index) else { continue };
            view.pager.start_read_if_missing(span.range(), view.context.mode);
            started += span.range().pages as usize;
            if started >= *budget {
                break;
            }
        }

        for index in first..leaf.len() {
            let Some(span) = self.span_to_move(leaf, index) else { continue };
            view.pager.read_ahead(span, view.context)?;
            *budget = budget.saturating_sub(span.range().pages as usize);
            if *budget == 0 {
                return Ok(leaf.key_after(index));
            }
        }
        Ok(None)
    }

    /// The span of an entry, if the defragmentation will move it.
    fn span_to_move(&self, leaf: Page<'_>, index: usize) -> Option<FileSpan> {
        let span = leaf.file_span(index)?;
        let range = span.range();
        (range.end() > self.target && range.pages < self.min_unfit_pages).then_some(span)
    }
}
