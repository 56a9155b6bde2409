//! The pages of the file: which are free, and which are retired and await a checkpoint.
//!
//! A background write borrows the freelist to allocate pages, and pages that become free in the meantime are *deferred*
//! until the freelist is back. Single holes are lent to other threads (`space::lent_pages`).

use std::ops::RangeInclusive;

use super::{Garbage, Location};
use crate::btree::space::erasure::Unerased;
use crate::btree::space::freelist::{Freelist, Search};
use crate::btree::space::other_processes::OtherProcesses;
use crate::mmap::{FilePage, PageRange};

/// A checkpoint that this process has completed.
#[derive(Clone, Copy)]
struct Generation {
    number: u64,
    /// The first epoch that may refer to the pages that it has written.
    first_epoch: u64,
}

pub(in crate::btree) struct FilePages {
    /// `None` while a background write has borrowed it.
    freelist: Option<Freelist>,
    /// The number of pages that are not free, as of the last time that `freelist` was present.
    allocated: u64,
    /// Pages that became free while `freelist` was borrowed.
    deferred: Vec<PageRange>,

    /// Pages that were retired in the epoch being built.
    retired_unpublished: Vec<PageRange>,
    /// Pages that were retired in a published epoch and are not yet free. The next checkpoint's free map lists them as
    /// free.
    pending_free: Freelist,
    /// Retired pages that the last completed checkpoint, or the one in progress, may contain.
    awaiting: Vec<Garbage>,
    /// The number of pages in `awaiting`.
    awaiting_pages: u64,
    /// Retired pages that the checkpoint in progress does not contain.
    superseded: Vec<Garbage>,

    /// The pages in `pending_free` that are lent.
    lent_pages: u64,

    /// The generations that are newer than some view, oldest first.
    generations: Vec<Generation>,
    /// The first page that was freed twice, which means that the file is corrupt.
    corrupt_page: Option<FilePage>,
    pub(in crate::btree) unerased: Box<Unerased>,
    /// `None` unless readers in other processes are allowed.
    pub(in crate::btree) other_processes: Option<Box<OtherProcesses>>,
}

/// What the other parts of the tree ask.
impl FilePages {
    /// `None` while a background write has borrowed it.
    pub(in crate::btree) fn freelist(&self) -> Option<&Freelist> {
        self.freelist.as_ref()
    }

    /// The number of pages that are not free, as of the last time that the freelist was not borrowed.
    pub(in crate::btree) fn allocated(&self) -> u64 {
        self.allocated
    }

    /// The number of pages that the working state refers to, without those that a running checkpoint allocates.
    pub(in crate::btree) fn in_use(&self) -> u64 {
        self.allocated.saturating_sub(self.pending_free.free_pages())
    }

    /// The number of pages that become free after the next checkpoint, unless a view pins them.
    pub(in crate::btree) fn awaiting_checkpoint(&self) -> u64 {
        self.awaiting_pages
    }

    /// The pages that were retired in a published epoch and are not yet free.
    pub(in crate::btree) fn pending_free(&self) -> &Freelist {
        &self.pending_free
    }

    /// Whether retired pages at or beyond `page` still wait for a view or a checkpoint.
    pub(in crate::btree) fn has_retired_from(&self, page: FilePage) -> bool {
        self.pending_free.first_free(page).is_some()
            || self.retired_unpublished.iter().any(|range| range.first >= page)
    }

    /// The page that was found to be in use twice, or both in use and free.
    #[inline]
    pub(in crate::btree) fn corrupt_page(&self) -> Option<FilePage> {
        self.corrupt_page
    }
}

/// Retiring and freeing.
impl FilePages {
    pub(super) fn new(freelist: Freelist) -> FilePages {
        FilePages {
            allocated: freelist.taken_pages(),
            pending_free: Freelist::new(freelist.pages()),
            freelist: Some(freelist),
            deferred: Vec::new(),
            retired_unpublished: Vec::new(),
            awaiting: Vec::new(),
            awaiting_pages: 0,
            superseded: Vec::new(),
            lent_pages: 0,
            generations: Vec::new(),
            corrupt_page: None,
            unerased: Box::default(),
            other_processes: None,
        }
    }

    /// The birth epoch of a page that was written in `generation`. An unknown generation counts as older than every
    /// view.
    pub(super) fn birth_of(&self, generation: u64) -> u64 {
        let known = self.generations.iter().find(|known| known.number == generation);
        known.map_or(0, |known| known.first_epoch)
    }

    /// Forgets the generations that no view is older than. [`FilePages::birth_of`] stays right for them.
    pub(super) fn forget_generations_up_to(&mut self, oldest_view_epoch: u64) {
        let forgotten = self.generations.partition_point(|known| known.first_epoch <= oldest_view_epoch);
        self.generations.drain(..forgotten);
    }

    /// Retires pages in the epoch being built. `garbage` describes the same pages.
    pub(super) fn retire(&mut self, range: PageRange, garbage: Garbage) {
        // A checkpoint of the newest view would still contain them, so they become pending only with the next publish.
        self.retired_unpublished.push(range);
        self.await_checkpoint(garbage);
    }

    /// Retires pages that the newest view does not contain. `garbage` describes the same pages.
    pub(super) fn retire_published(&mut self, range: PageRange, garbage: Garbage) {
        self.add_pending_free(range);
        self.await_checkpoint(garbage);
    }

    /// Retires pages that the checkpoint of `epoch` has written but no view will refer to. The next checkpoint frees
    /// them.
    pub(in crate::btree) fn retire_unreferenced(&mut self, range: PageRange, epoch: u64) {
        self.add_pending_free(range);
        // No view contains a page that is born and retired in the same epoch.
        let next = epoch + 1;
        let first = Location::File(range.first);
        self.await_checkpoint(Garbage { first, pages: range.pages, birth: next, retired: next });
    }

    /// Retires pages that the checkpoint in progress does not contain. `garbage` describes the same pages.
    pub(super) fn supersede(&mut self, range: PageRange, garbage: Garbage) {
        self.add_pending_free(range);
        self.superseded.push(garbage);
    }

    /// Records a page that was retired twice.
    pub(super) fn record_corrupt(&mut self, page: FilePage) {
        self.corrupt_page.get_or_insert(page);
    }

    fn await_checkpoint(&mut self, garbage: Garbage) {
        self.awaiting_pages += u64::from(garbage.pages);
        self.awaiting.push(garbage);
    }

    pub(super) fn on_publish(&mut self) {
        for range in std::mem::take(&mut self.retired_unpublished) {
            self.add_pending_free(range);
        }
    }

    /// A corrupt free map or reference can retire a page twice. The first such page is recorded, which stops all
    /// changes.
    pub(super) fn add_pending_free(&mut self, range: PageRange) {
        self.pending_free.extend(range.end());
        if let Err(page) = self.pending_free.try_free(range) {
            self.corrupt_page.get_or_insert(page);
        }
    }

    /// Frees pages that neither a view nor a durable state contains.
    pub(in crate::btree) fn free(&mut self, range: PageRange) {
        if self.try_hold(range) {
            return;
        }
        let Some(freelist) = &mut self.freelist else {
            self.deferred.push(range);
            return;
        };
        // Pages that no state has ever referred to are not pending.
        self.pending_free.take_those_free(range);
        self.unerased.on_free(range);
        if let Err(page) = freelist.try_free(range) {
            self.corrupt_page.get_or_insert(page);
        }
        self.allocated = freelist.taken_pages();
    }

    pub(super) fn can_free_deferred(&self) -> bool {
        self.freelist.is_some() && !self.deferred.is_empty()
    }

    /// Frees one deferred page or span, and returns its length. `None` if there is none, or the freelist is borrowed.
    pub(super) fn free_next_deferred(&mut self) -> Option<u32> {
        if !self.can_free_deferred() {
            return None;
        }
        let range = self.deferred.pop()?;
        self.free(range);
        Some(range.pages)
    }

    pub(in crate::btree) fn release_idle_memory(&mut self) {
        self.deferred.shrink_to_fit();
    }

    /// Adds the pages below `end`, which the file has. The freelist must not be borrowed.
    pub(in crate::btree) fn lengthen(&mut self, end: u64) {
        self.freelist_mut().extend_free(end);
    }

    /// Shortens the freelist to `free_at_end` pages after the last page in use, but to at least `min_pages`. Returns
    /// whether it became shorter, or `None` while it is borrowed.
    pub(in crate::btree) fn shorten(&mut self, min_pages: u64, free_at_end: u64) -> Option<bool> {
        let freelist = self.freelist.as_mut()?;
        let end = (freelist.used_end() + free_at_end).max(min_pages);
        let is_shorter = end < freelist.pages();
        if is_shorter {
            freelist.truncate(end);
        }
        Some(is_shorter)
    }
}

/// Lending single holes. A lent page is pending, so each checkpoint stores it as free.
impl FilePages {
    /// Lends the first hole from `from` on whose length is in `pages`, or the start of a longer one. At least `kept_free`
    /// pages stay free.
    pub(in crate::btree) fn lend_hole(
        &mut self,
        from: FilePage,
        pages: RangeInclusive<u32>,
        kept_free: u64,
    ) -> Option<PageRange> {
        let freelist = self.freelist.as_mut()?;
        let spare = u32::try_from(freelist.free_pages().saturating_sub(kept_free)).unwrap_or(u32::MAX);
        let mut budget = if spare < *pages.start() { 0 } else { usize::MAX };
        let Search::Found(first) = freelist.search_span(*pages.start(), from, &mut budget) else {
            return None;
        };
        let hole = freelist.first_span(first, spare.min(*pages.end()))?;
        freelist.take(hole);
        self.record_lent(hole);
        Some(hole)
    }

    /// For an allocation on the writer's thread. The freelist must not be borrowed.
    pub(in crate::btree) fn freelist_mut(&mut self) -> &mut Freelist {
        self.freelist.as_mut().expect("no background write is in progress")
    }

    /// Lends pages that were just taken from the freelist.
    pub(in crate::btree) fn record_lent(&mut self, range: PageRange) {
        self.allocated = self.freelist_mut().taken_pages();
        self.add_pending_free(range);
        self.lent_pages += u64::from(range.pages);
    }

    pub(in crate::btree) fn take_back_lent(&mut self, range: PageRange) {
        self.lent_pages -= u64::from(range.pages);
        self.free(range);
    }

    /// The working state now refers to these lent pages.
    pub(super) fn adopt_lent(&mut self, range: PageRange) {
        self.lent_pages -= u64::from(range.pages);
        self.pending_free.take(range);
        self.unerased.on_overwritten(range);
    }

    pub(in crate::btree) fn lent_pages(&self) -> u64 {
        self.lent_pages
    }
}

/// Lending the freelist to a background write.
impl FilePages {
    pub(in crate::btree) fn lend_freelist(&mut self) -> Option<Freelist> {
        self.freelist.take()
    }

    /// Lends the freelist to a checkpoint of the view of `epoch`.
    pub(super) fn lend_for_checkpoint(&mut self, epoch: u64) -> Option<Freelist> {
        let freelist = self.freelist.take()?;
        assert!(self.superseded.is_empty(), "the checkpoint before has completed or was aborted");
        // The view still contains the pages that were retired after it. They are at the end of the list, and go on
        // waiting.
        let last_superseded = self.awaiting.iter().rposition(|garbage| garbage.retired <= epoch);
        let still_contained = self.awaiting.split_off(last_superseded.map_or(0, |index| index + 1));
        self.superseded = std::mem::replace(&mut self.awaiting, still_contained);
        self.count_awaiting();
        Some(freelist)
    }

    /// Takes back the freelist from any write but a completed checkpoint.
    pub(super) fn take_back(&mut self, freelist: Freelist) {
        self.set_freelist(freelist);
        // Other writes supersede nothing, and `awaiting` can have megabytes.
        if self.superseded.is_empty() {
            return;
        }
        // The pages wait for another checkpoint. They stay in front of those that were retired later.
        self.superseded.append(&mut self.awaiting);
        self.awaiting = std::mem::take(&mut self.superseded);
        self.count_awaiting();
    }

    /// Takes back the freelist from the durable checkpoint `generation`, whose pages are referred to from `epoch` on.
    /// Returns the retired pages that it does not contain.
    pub(super) fn complete_checkpoint(
        &mut self,
        freelist: Freelist,
        generation: u64,
        epoch: u64,
    ) -> Vec<Garbage> {
        self.set_freelist(freelist);
        self.generations.push(Generation { number: generation, first_epoch: epoch });
        std::mem::take(&mut self.superseded)
    }

    fn set_freelist(&mut self, freelist: Freelist) {
        assert!(self.freelist.is_none(), "the freelist was lent");
        self.allocated = freelist.taken_pages();
        self.freelist = Some(freelist);
    }

    fn count_awaiting(&mut self) {
        self.awaiting_pages = self.awaiting.iter().map(|garbage| u64::from(garbage.pages)).sum();
    }
}

/// Moves pages between the freelist and the pins of readers in other processes (`space::other_processes`).
///
/// A held page is treated like one that a view pins: it is not free, but each checkpoint stores it as free.
impl FilePages {
    /// Holds pages that would become free, if a pinned checkpoint contains them. Returns whether it does.
    #[inline]
    fn try_hold(&mut self, range: PageRange) -> bool {
        let is_held = self.other_processes.as_mut().is_some_and(|others| others.try_hold(range));
        if is_held {
            // Most such pages are pending already.
            self.pending_free.take_those_free(range);
            self.add_pending_free(range);
        }
        is_held
    }

    /// Takes free pages from the freelist, if a pinned checkpoint contains them.
    pub(in crate::btree) fn hold_free(&mut self, range: PageRange) {
        if self.try_hold(range) {
            let freelist = self.freelist.as_mut().expect("no background write is in progress");
            freelist.take(range);
            self.allocated = freelist.taken_pages();
        }
    }

    /// Calls [`FilePages::hold_free`] for all free pages below `end`, which must be within the file.
    pub(in crate::btree) fn hold_free_pages_below(&mut self, end: u64) {
        let freelist = self.freelist.as_mut().expect("no background write is in progress");
        // If the newest meta page was corrupt, a reader may have pinned a longer state than the one that was opened.
        if end > freelist.pages() {
            freelist.extend_free(end);
        }
        let spans: Vec<PageRange> = freelist.spans().take_while(|span| u64::from(span.first) < end).collect();
        for span in spans {
            self.hold_free(PageRange::between(span.first.into(), span.end().min(end)));
        }
    }

    /// Lets the next sweeps free the pages of the pins that have ended.
    #[inline]
    pub(in crate::btree) fn release_ended_pins(&mut self) {
        if let Some(others) = &mut self.other_processes {
            others.release_ended(&mut self.deferred);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::tests::memory_file;
    use crate::{Options, Store};

    fn put_large(store: &mut Store) {
        let mut write = store.begin();
        write.put(b"k", &vec![7; 100_000], 0).unwrap();
        write.finish().unwrap();
        store.publish();
    }

    #[test]
    fn a_growth_does_not_copy_the_list_of_retired_pages() {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        put_large(&mut store);
        store.checkpoint_now().unwrap();
        put_large(&mut store);
        put_large(&mut store);
        let list = |store: &Store| {
            (store.working.tree.pages.file.awaiting.as_ptr(), store.working.tree.replaced_bytes())
        };
        let before = list(&store);
        assert!(before.1 > 0);

        store.working.tree.begin_growth().unwrap().run().unwrap();
        store.working.tree.take_back_borrowed();
        assert_eq!(list(&store), before);
    }
}
