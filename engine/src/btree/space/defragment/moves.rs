//! The phase *move* of a defragmentation: the walk that finds pages beyond the target, and marks them dirty.
//!
//! # Holes
//!
//! [`HoleFinder`] searches for the *holes*, spans of free pages, into which a defragmentation can move pages.
//!
//! The moves only mark pages as dirty, and a later background write chooses their places. So this is a forecast on a
//! copy of the freelist, which tells whether a move is worth it.

use std::collections::BTreeMap;

use base::thresholds::crossed;

use super::{Defragment, Job, Phase};
use crate::btree::Tree;
use crate::btree::page::{Page, PageRef, SpanRef, edit};
use crate::btree::search::read::BucketView;
use crate::btree::space::freelist::{Freelist, Search};
use crate::error::Error;
use crate::mmap::{ArenaSlot, FilePage, PageRange};
use crate::thresholds::MAX_MOVED_PAGES;

/// Checkpoints to wait for views that pin pages which would become holes.
const MAX_PINNED_WAITS: u32 = 16;

enum WalkResult {
    /// A page or span at this key lies beyond the target, and a hole fits it.
    Movable(Vec<u8>),
    /// The budget or the read-ahead ran out. The walk resumes at this key.
    Stopped(Vec<u8>),
    End,
}

impl Tree {
    pub(super) fn move_slice(&mut self, job: &mut Job, max_pages: usize) -> Result<Defragment, Error> {
        let mut budget = max_pages;
        job.holes.begin_slice(max_pages);
        while budget > 0 && job.holes.budget > 0 {
            if let Some(next) = self.wait_for_new_holes(job) {
                return Ok(next);
            }

            // A checkpoint frees the old places of the moved pages, and other retired pages too.
            let awaits_retired_pages = job.holes.is_exhausted()
                && self.pages.file.has_retired_from(FilePage(0))
                && job.pinned_waits < MAX_PINNED_WAITS;
            if awaits_retired_pages {
                job.pinned_waits += 1;
            }
            let has_moved_enough = job.moved_pages >= MAX_MOVED_PAGES.get();
            if has_moved_enough {
                crossed!(MAX_MOVED_PAGES);
            }
            if awaits_retired_pages || has_moved_enough {
                job.refresh_holes_at = Some(self.generation() + 1);
                continue;
            }

            if job.position.is_at_end() || job.holes.is_exhausted() {
                job.phase = Phase::Drain;
                break;
            }
            if job.awaits_read_ahead(job.position.key()) {
                break;
            }
            match self.find_movable(job, &mut budget)? {
                WalkResult::Movable(key) => self.move_at(job, &key, &mut budget)?,
                WalkResult::Stopped(key) => job.position.resume_at(Some(key)),
                WalkResult::End => job.position.resume_at(None),
            }
        }
        Ok(Defragment::More)
    }

    /// Refreshes the holes if that is due. While it is not yet possible, returns what the caller must do.
    fn wait_for_new_holes(&mut self, job: &mut Job) -> Option<Defragment> {
        let generation = job.refresh_holes_at?;
        if self.generation() < generation || !self.moves_are_durable(job) {
            return Some(Defragment::NeedsCheckpoint);
        }
        if self.pages.sweep() {
            return Some(Defragment::More);
        }
        let Some(freelist) = self.pages.file.freelist() else { return Some(self.wait_for_freelist(job)) };
        job.refresh_holes(freelist);
        None
    }

    /// Finds the next page or span to move in the bucket of the job's position.
    fn find_movable(&self, job: &mut Job, budget: &mut usize) -> Result<WalkResult, Error> {
        let view = self.bucket(job.position.bucket());
        let Some(root) = view.root.page else { return Ok(WalkResult::End) };
        let from = job.position.key().to_vec();
        match job.holes.hole_for_page(root, job.target) {
            Hole::At(_) => Ok(WalkResult::Movable(from)),
            Hole::OutOfBudget => Ok(WalkResult::Stopped(from)),
            Hole::None => {
                find_below(job, &view, view.page(root, view.root.level)?, &from, Some(&from), budget)
            }
        }
    }

    /// Marks the path to `key` dirty, copies the leaf's spans that lie beyond the target, and advances the walk.
    fn move_at(&mut self, job: &mut Job, key: &[u8], budget: &mut usize) -> Result<(), Error> {
        let bucket = job.position.bucket();
        // Each page of the path may need a hole. Those that are dirty already do not.
        let path_len = usize::from(self.working.root(bucket).level) + 1;
        let Some(reserved) = job.holes.reserve_pages(path_len, job.target) else { return Ok(()) };
        let dirty_before = self.pages.dirty();
        let leaf = self.descend(bucket, key)?;
        let copied_from_file = (self.pages.dirty() - dirty_before) as usize;
        job.holes.unreserve(&reserved[copied_from_file..]);

        if job.read_ahead.is_none() {
            self.start_reading_spans(leaf, job.target, *budget);
        }
        let next_leaf = self.key_after_path();
        let stopped_at = self.move_spans(job, leaf, *budget)?;

        let moved = (self.pages.dirty() - dirty_before) as usize;
        job.moved_pages += moved;
        job.last_move_epoch = self.pages.epoch();
        *budget = budget.saturating_sub(moved.max(1));
        job.position.resume_at(stopped_at.or(next_leaf));
        Ok(())
    }

    /// Starts reading about `max_pages` pages of the leaf's spans beyond the target, which are about to be copied.
    fn start_reading_spans(&self, leaf: ArenaSlot, target: u64, max_pages: usize) {
        let page = self.arena_page(leaf);
        let mut started = 0;
        for index in 0..page.len() {
            if started > max_pages {
                break;
            }
            if let Some(span) = page.file_span(index)
                && span.range().end() > target
            {
                self.pager.start_read(span.range());
                started += span.range().pages as usize;
            }
        }
    }

    /// Copies the spans of a private leaf to the arena, if they should move. Returns the key at which it has stopped.
    fn move_spans(
        &mut self,
        job: &mut Job,
        leaf: ArenaSlot,
        budget: usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        let mut copied = 0;
        for index in 0..self.arena_page(leaf).len() {
            let Some(span) = self.arena_page(leaf).file_span(index) else { continue };
            let range = span.range();
            let hole = job.holes.hole_for(range, job.target);
            if let Hole::None = hole {
                continue;
            }
            let key = self.arena_page(leaf).entry(index).key();
            let Hole::At(hole) = hole else { return Ok(Some(key)) };
            // The first span is copied whatever its length, so that the walk advances.
            let has_copied_enough =
                copied > 0 && (copied >= budget || job.moved_pages + copied >= MAX_MOVED_PAGES.get());
            if has_copied_enough || job.awaits_read_ahead(&key) {
                return Ok(Some(key));
            }

            job.holes.reserve(PageRange::new(hole, range.pages));
            let copy = self.copy_span(span)?;
            self.retire_span(job.position.bucket(), SpanRef::File(span))?;
            edit::set_span(self.pages.page_mut(leaf), index, SpanRef::Arena(copy));
            self.count_waiting(job.position.bucket(), copy);
            copied += range.pages as usize;
        }
        Ok(None)
    }
}

/// Finds the next page or span to move in the subtree of `page`. `start` is the key at which the walk enters the
/// subtree, and `from` is that key again if the walk resumes within the subtree. The recursion is as deep as the tree.
fn find_below<'t>(
    job: &mut Job,
    view: &BucketView<'t>,
    page: Page<'t>,
    start: &[u8],
    from: Option<&[u8]>,
    budget: &mut usize,
) -> Result<WalkResult, Error> {
    *budget = budget.saturating_sub(1);
    let first = page.resume_index(from);
    if page.is_leaf() {
        return Ok(find_span(job, page, first));
    }

    for index in first..page.len() {
        // The first child that is visited starts where the walk enters the page.
        let child_start = if index == first { start.to_vec() } else { page.entry(index).key() };
        let child_from = if index == first { from } else { None };
        if job.awaits_read_ahead(&child_start) {
            return Ok(WalkResult::Stopped(child_start));
        }
        match job.holes.hole_for_page(page.child_page(index), job.target) {
            Hole::At(_) => return Ok(WalkResult::Movable(child_start)),
            Hole::OutOfBudget => return Ok(WalkResult::Stopped(child_start)),
            Hole::None => {}
        }
        match find_below(job, view, view.child(page, index)?, &child_start, child_from, budget)? {
            WalkResult::End => {}
            result => return Ok(result),
        }
        if *budget == 0
            && let Some(key) = page.key_after(index)
        {
            return Ok(WalkResult::Stopped(key));
        }
    }
    Ok(WalkResult::End)
}

/// Finds the next span to move in a leaf, from the index `first` on.
fn find_span(job: &mut Job, leaf: Page<'_>, first: usize) -> WalkResult {
    for index in first..leaf.len() {
        let Some(span) = leaf.file_span(index) else { continue };
        match job.holes.hole_for(span.range(), job.target) {
            Hole::None => {}
            Hole::OutOfBudget => return WalkResult::Stopped(leaf.entry(index).key()),
            Hole::At(_) => {
                let key = leaf.entry(index).key();
                return if job.awaits_read_ahead(&key) {
                    WalkResult::Stopped(key)
                } else {
                    WalkResult::Movable(key)
                };
            }
        }
    }
    WalkResult::End
}

/// Examining this many holes costs about as much as visiting or moving one page.
const HOLES_PER_PAGE: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Hole {
    At(FilePage),
    /// The page or span stays in place.
    None,
    /// The slice has used up its budget of holes.
    OutOfBudget,
}

pub(super) struct HoleFinder {
    /// The free pages after the last checkpoint, minus those reserved for the moves since then.
    free: Freelist,
    /// No hole has this many pages or more.
    min_unfit_pages: u32,
    /// By length in pages: the lowest page at which such a hole can start.
    lowest: BTreeMap<u32, FilePage>,
    /// How many more holes this slice may examine.
    budget: usize,
    #[cfg(test)]
    pub(super) examined: usize,
}

impl HoleFinder {
    pub(super) fn new() -> HoleFinder {
        HoleFinder {
            free: Freelist::new(0),
            min_unfit_pages: u32::MAX,
            lowest: BTreeMap::new(),
            budget: 0,
            #[cfg(test)]
            examined: 0,
        }
    }

    /// Starts again with the current free pages.
    pub(super) fn refresh(&mut self, freelist: &Freelist) {
        self.free = freelist.clone();
        self.min_unfit_pages = u32::MAX;
        self.lowest.clear();
    }

    /// Sets the budget of a slice that visits or moves up to `max_pages` pages.
    pub(super) fn begin_slice(&mut self, max_pages: usize) {
        self.budget = max_pages.saturating_mul(HOLES_PER_PAGE);
    }

    pub(super) fn min_unfit_pages(&self) -> u32 {
        self.min_unfit_pages
    }

    /// Whether not even a single page can be moved.
    pub(super) fn is_exhausted(&self) -> bool {
        self.min_unfit_pages <= 1
    }

    /// Like [`HoleFinder::hole_for`], for a leaf or branch. One in the arena needs no hole.
    pub(super) fn hole_for_page(&mut self, page: PageRef, target: u64) -> Hole {
        match page {
            PageRef::File { page, .. } => self.hole_for(PageRange::single(page), target),
            PageRef::Arena { .. } => Hole::None,
        }
    }

    /// The hole to move a page or span to: the lowest one that fits. The pages must lie beyond the `target` length of
    /// the file, and the hole must end within that length or before the pages.
    pub(super) fn hole_for(&mut self, range: PageRange, target: u64) -> Hole {
        if range.end() <= target || range.pages >= self.min_unfit_pages {
            return Hole::None;
        }
        let max_end = target.max(range.first.into());
        match self.lowest_hole(range.pages) {
            Hole::At(first) if PageRange::new(first, range.pages).end() > max_end => Hole::None,
            hole => hole,
        }
    }

    fn lowest_hole(&mut self, pages: u32) -> Hole {
        // Holes only shrink until they are refreshed, so a search resumes where one for the same or a smaller length
        // ended.
        let from = self.lowest.range(..=pages).map(|(_, from)| *from).max().unwrap_or(FilePage(0));
        #[cfg(test)]
        let budget_before = self.budget;
        let result = self.free.search_span(pages, from, &mut self.budget);
        #[cfg(test)]
        {
            self.examined += budget_before - self.budget;
        }

        match result {
            Search::Found(first) => {
                self.lowest.insert(pages, first);
                Hole::At(first)
            }
            Search::OutOfBudget(reached) => {
                self.lowest.insert(pages, reached);
                Hole::OutOfBudget
            }
            Search::None => {
                self.lowest.insert(pages, from);
                self.min_unfit_pages = pages;
                Hole::None
            }
        }
    }

    /// Reserves the pages of a hole that was just found.
    pub(super) fn reserve(&mut self, range: PageRange) {
        self.free.take(range);
    }

    /// Reserves the lowest `count` free pages. `None` if fewer lie within the `target` length of the file.
    pub(super) fn reserve_pages(&mut self, count: usize, target: u64) -> Option<Vec<FilePage>> {
        let mut reserved = Vec::with_capacity(count);
        for _ in 0..count {
            match self.free.alloc(1) {
                Some(page) if u64::from(page) < target => reserved.push(page),
                _ => {
                    self.min_unfit_pages = 1;
                    return None;
                }
            }
        }
        Some(reserved)
    }

    /// Gives back reserved pages that the move did not need.
    pub(super) fn unreserve(&mut self, pages: &[FilePage]) {
        for page in pages {
            self.free.free(PageRange::single(*page));
        }
    }
}
