//! The file pages of an exclusive write (`checkpoint::spill`), which may still be aborted.
//!
//! | a page that the write | when the write replaces it | at the commit | at an abort |
//! |---|---|---|---|
//! | found in the last checkpoint | is only noted | is retired, if it was replaced | stays in use |
//! | has spilled | is retired | stays in use | is retired |
//!
//! No checkpoint contains a spilled page, so a retired one waits only for views. Both kinds are kept in bitmaps,
//! because a write may touch every page of the file. The spills of a logged write use the same bitmaps.

use base::mutants::fault;
use base::thresholds::crossed;

use super::{Epochs, Garbage, Location};
use crate::btree::space::freelist::Freelist;
use crate::mmap::{FilePage, PageRange};
use crate::thresholds::{MAX_BIRTHS, RECLAIM_PAGES};

#[derive(Default)]
pub(super) struct ExclusivePages {
    /// The spilled pages that the working state refers to.
    spilled: PagesByBirth,
    /// The pages of the last checkpoint that it no longer refers to.
    replaced: PagesByBirth,
}

/// A set of file pages, each with its birth epoch or an earlier one.
#[derive(Default)]
struct PagesByBirth(Vec<SameBirth>);

struct SameBirth {
    birth: u64,
    /// The members are the free pages.
    pages: Freelist,
}

impl PagesByBirth {
    /// Fails with a page that is in the set already.
    fn insert(&mut self, range: PageRange, birth: u64) -> Result<(), FilePage> {
        let same = self.set_for(birth);
        same.pages.extend(range.end());
        same.pages.try_free(range)
    }

    fn set_for(&mut self, birth: u64) -> &mut SameBirth {
        if let Some(index) = self.0.iter().position(|same| same.birth == birth) {
            return &mut self.0[index];
        }
        self.0.retain(|same| same.pages.free_pages() > 0);
        if self.0.len() < MAX_BIRTHS.get() {
            self.0.push(SameBirth { birth, pages: Freelist::new(0) });
        } else {
            crossed!(MAX_BIRTHS);
        }
        // An earlier birth only lets more views pin the pages.
        let last = self.0.last_mut().expect("a bitmap was added, or there are many");
        last.birth = last.birth.min(birth);
        last
    }

    /// Removes a page or a span, and returns its birth. `None` if it is not in the set.
    fn remove(&mut self, range: PageRange) -> Option<u64> {
        let same = self.0.iter_mut().find(|same| same.pages.is_free(range.first))?;
        same.pages.take_those_free(range);
        Some(same.birth)
    }

    /// The spans of consecutive pages with their births. None is longer than the work of one sweep.
    fn spans(&self) -> impl Iterator<Item = (PageRange, u64)> + '_ {
        self.0.iter().flat_map(|same| {
            let mut from = FilePage(0);
            std::iter::from_fn(move || {
                let span = same.pages.first_span(from, RECLAIM_PAGES.get() as u32)?;
                from = span.first + span.pages;
                Some((span, same.birth))
            })
        })
    }
}

impl Epochs {
    pub(in crate::btree) fn begin_exclusive(&mut self) {
        assert!(self.exclusive.is_none(), "one exclusive write is open at a time");
        self.exclusive = Some(Box::default());
    }

    pub(in crate::btree) fn is_exclusive(&self) -> bool {
        self.exclusive.is_some()
    }

    fn exclusive_pages(&mut self) -> &mut ExclusivePages {
        self.exclusive.as_mut().expect("an exclusive write is open")
    }

    /// Records the pages that a spill has just written.
    pub(in crate::btree) fn add_spilled(&mut self, ranges: impl Iterator<Item = PageRange>) {
        // No view that exists contains them. This epoch is the same for all spills until a reader holds a newer view.
        let birth = self.views.newest_held_epoch().map_or(0, |epoch| epoch + 1);
        let spilled = &mut self.exclusive_pages().spilled;
        for range in ranges {
            spilled.insert(range, birth).expect("the pages were free");
        }
    }

    /// [`Epochs::retire_file_pages`] while an exclusive write is open. `birth` counts only if they were not spilled.
    #[inline(never)]
    pub(super) fn retire_in_exclusive(&mut self, range: PageRange, birth: u64) {
        if let Some(birth) = self.exclusive_pages().spilled.remove(range) {
            return self.retire_spilled(range, birth);
        }
        fault!(ExclusiveFault::ReusesCheckpointedPages, return self.retire_spilled(range, self.epoch()));

        // Pages that the same views contain share a bitmap.
        let birth = self.views.oldest_epoch_from(birth).unwrap_or(birth);
        if let Err(page) = self.exclusive_pages().replaced.insert(range, birth) {
            self.file.record_corrupt(page);
        }
    }

    fn retire_spilled(&mut self, range: PageRange, birth: u64) {
        self.newly_retired += range.pages as usize;
        // No checkpoint begins before the next publish, so the next free map may list the pages.
        self.file.add_pending_free(range);
        let first = Location::File(range.first);
        self.park(Garbage { first, pages: range.pages, birth, retired: self.epoch() });
    }

    /// The pages of the last checkpoint that the commit's checkpoint does not contain.
    pub(in crate::btree) fn replaced_by_exclusive(&self) -> impl Iterator<Item = PageRange> + '_ {
        let pages = self.exclusive.as_ref().expect("an exclusive write is open");
        pages.replaced.spans().map(|(range, _)| range)
    }

    /// Call it when the checkpoint of the newest view is durable, and before [`Epochs::complete_checkpoint`].
    pub(in crate::btree) fn commit_exclusive(&mut self) {
        let pages = self.exclusive.take().expect("an exclusive write is open");
        let retired = self.views.newest().epoch;
        for (range, birth) in pages.replaced.spans() {
            let first = Location::File(range.first);
            self.file.supersede(range, Garbage { first, pages: range.pages, birth, retired });
        }
    }

    /// Like [`Epochs::commit_exclusive`], if no checkpoint has the newest view yet. The replaced pages wait for one.
    pub(in crate::btree) fn end_exclusive_without_checkpoint(&mut self) {
        let pages = self.exclusive.take().expect("an exclusive write is open");
        let retired = self.views.newest().epoch;
        for (range, birth) in pages.replaced.spans() {
            let first = Location::File(range.first);
            self.file.retire_published(range, Garbage { first, pages: range.pages, birth, retired });
        }
    }

    /// Retires the spilled pages. The caller restores the roots, which refer to the replaced pages again.
    pub(in crate::btree) fn abort_exclusive(&mut self) {
        let pages = self.exclusive.take().expect("an exclusive write is open");
        fault!(ExclusiveFault::LeaksSpilledPages, return);
        for (range, birth) in pages.spilled.spans() {
            self.retire_spilled(range, birth);
        }
    }
}
