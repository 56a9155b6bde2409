//! Read-ahead for defragmentation.
//!
//! A slice runs between requests. Reading a page from the device, or validating it for the first time, would dominate
//! its duration. So a background thread walks the same keys through a view, a few megabytes at a time, and slices never
//! pass it. A page that changes in the meantime is copied to the arena, so slices find it in memory too. Unneeded
//! read-ahead is harmless.

use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::schema::Bucket;

use super::page_cache::PageRange;
use crate::btree::edit::entry;
use crate::btree::page::{Page, Value};
use crate::btree::search::read::{BucketView, ReadTxn};

/// A position in a walk over all buckets: bucket and key.
type Position = (usize, Vec<u8>);

#[derive(Debug)]
pub(in crate::btree) struct ReadAheadWindow {
    round: u64,
    /// The start and the end of the last range that was read.
    from: Position,
    to: Position,
}

impl ReadAheadWindow {
    pub(in crate::btree) fn new(round: u64) -> ReadAheadWindow {
        ReadAheadWindow { round, from: Position::default(), to: Position::default() }
    }

    pub(in crate::btree) fn covers(&self, bucket: usize, key: &[u8]) -> bool {
        (bucket, key) < (self.to.0, &self.to.1)
    }

    /// Whether the walk has entered the last range that was read, and more remains to be read.
    pub(in crate::btree) fn needs_next_range(&self, bucket: usize, key: &[u8], buckets: usize) -> bool {
        (bucket, key) >= (self.from.0, &self.from.1) && self.to.0 < buckets
    }

    pub(in crate::btree) fn ahead(&self, target: u64, min_unfit_pages: u32) -> DefragmentReadAhead {
        DefragmentReadAhead { round: self.round, target, min_unfit_pages, position: self.to.clone() }
    }

    pub(in crate::btree) fn extend(&mut self, ahead: DefragmentReadAhead) {
        if ahead.round == self.round && ahead.position > self.to {
            self.from = std::mem::replace(&mut self.to, ahead.position);
        }
    }
}

/// A read-ahead request for the pages that defragmentation will visit and move, starting at `position`.
#[derive(Clone, Debug)]
pub(crate) struct DefragmentReadAhead {
    round: u64,
    /// File pages from here on will be moved, except runs of `min_unfit_pages` pages or more.
    target: u64,
    min_unfit_pages: u32,
    position: Position,
}

impl ReadTxn {
    /// Reads and verifies about `max_bytes` bytes, and advances the position of `ahead`.
    pub(crate) fn read_ahead_moves(
        &self,
        ahead: &mut DefragmentReadAhead,
        max_bytes: usize,
    ) -> Result<(), Error> {
        let mut left = (max_bytes / PAGE_BYTES).max(1);
        while left > 0 && ahead.position.0 < self.view.roots.len() {
            let bucket = Bucket(u8::try_from(ahead.position.0).expect("bucket numbers fit a byte"));
            let mut view = self.bucket(bucket);
            view.context.mode.is_scan = true;
            let stopped_at = match view.root_page()? {
                Some(root_page) => ahead.read(&view, root_page, &ahead.position.1, true, &mut left)?,
                None => None,
            };
            ahead.position = match stopped_at {
                Some(key) => (ahead.position.0, key),
                None => (ahead.position.0 + 1, Vec::new()),
            };
        }
        Ok(())
    }
}

impl DefragmentReadAhead {
    /// Reads a subtree from the key `from` on; `inside` means that the subtree covers `from`. Returns the resume key if
    /// `left` reached zero. The recursion is as deep as the tree.
    fn read(
        &self,
        view: &BucketView<'_>,
        page: Page<'_>,
        from: &[u8],
        inside: bool,
        left: &mut usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        threads::pace(PAGE_BYTES);
        *left = left.saturating_sub(1);
        if page.is_leaf() {
            return self.read_runs(view, page, from, inside, left);
        }
        let first = if inside { page.child_for(from) } else { 0 };
        if page.level() == 1 {
            (first..page.len())
                .take(*left)
                .for_each(|index| view.shared.prefetch_page(page.child(index).page));
        }
        for index in first..page.len() {
            let inside = inside && index == first;
            let low = if inside || index == 0 { from.to_vec() } else { entry(page, index).key() };
            let stopped_at = self.read(view, view.child(page, index)?, &low, inside, left)?;
            if stopped_at.is_some() {
                return Ok(stopped_at);
            }
            if *left == 0 && index + 1 < page.len() {
                return Ok(Some(entry(page, index + 1).key()));
            }
        }
        Ok(None)
    }

    fn read_runs(
        &self,
        view: &BucketView<'_>,
        page: Page<'_>,
        from: &[u8],
        inside: bool,
        left: &mut usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        let first = if inside { page.search(from).unwrap_or_else(|at| at) } else { 0 };
        let moved = (first..page.len()).filter_map(|index| {
            let range = PageRange::of_entry(page, index)?;
            (range.end() > self.target && range.pages < self.min_unfit_pages).then_some((index, range))
        });
        let mut started = 0;
        for (_, range) in moved.clone() {
            view.shared.start_read_if_missing(range, view.context.mode);
            started += range.pages as usize;
            if started >= *left {
                break;
            }
        }
        for (index, run) in moved.filter_map(|(index, _)| Some((index, page.run(index)?))) {
            view.shared.read_ahead(Value::Run(run), view.context)?;
            *left = left.saturating_sub(run.pages() as usize);
            if *left == 0 && index + 1 < page.len() {
                return Ok(Some(entry(page, index + 1).key()));
            }
        }
        Ok(None)
    }
}
