//! The search for the *holes*, runs of free pages, into which a defragmentation can move pages.
//!
//! The moves only mark pages as dirty, and a later background write chooses their places. So this is a forecast on a
//! copy of the freelist, which tells whether a move is worth it.

use std::collections::BTreeMap;

use crate::btree::page::PageRef;
use crate::btree::space::freelist::{Freelist, Search};
use crate::mmap::{FilePage, PageRange};

/// Examining this many holes costs about as much as visiting or moving one page.
const HOLES_PER_PAGE: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Hole {
    At(FilePage),
    /// The page or run stays in place.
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

    pub(super) fn has_budget(&self) -> bool {
        self.budget > 0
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

    /// The hole to move a page or run to: the lowest one that fits. The pages must lie beyond the `target` length of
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
        let result = self.free.search_run(pages, from, &mut self.budget);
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
