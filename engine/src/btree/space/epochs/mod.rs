//! When a page is reused.
//!
//! An *epoch* is the time between two publishes, and the view that ends it has its number. The writer builds one epoch
//! while readers use the views of earlier ones. A page is *born* in the first epoch whose view contains it, and
//! *retired* in the epoch in which the writer removes it from the working state. So exactly the views from its birth to
//! the epoch before its retirement contain it. A *span* is the consecutive pages of one large value.
//!
//! # Guarantee
//!
//! | a retired | is reused only when |
//! |---|---|
//! | arena slot | no view that contains it is left |
//! | file page | a checkpoint that does not contain it is durable, *and* no view that contains it is left |
//!
//! The views protect the readers. The checkpoint protects the state on disk: until it is durable, a crash opens the
//! checkpoint before it, which may contain the page.
//!
//! ```text
//!   file page: retired --> awaits a checkpoint --+
//!                                                +--> parked with a view --> free
//!   arena slot: retired -------------------------+      ^           |
//!                                                       +-----------+
//!                                            an older view contains it too
//! ```
//!
//! A page is *parked* with the newest view that contains it, and checked again when the last reader drops that view. It
//! then moves to the next older view that contains it, or becomes free. So a view does not delay pages that were born
//! after it, and a page that was born and retired in the same epoch is free at once.
//!
//! For example, file page 12 is born in epoch 3 and retired in epoch 8, while readers hold the views 2 and 5. A
//! checkpoint of view 7 still contains the page, so it goes on waiting. Once a checkpoint of view 8 or later is
//! durable, the page is parked with view 5. When that view is dropped, the page is free, because view 2 is older than
//! the page.
//!
//! It is assumed that every thread reads pages only through a view that it holds, and that the writer retires each page
//! exactly once. A checkpoint holds its view like a reader. An early write has no view, and pins only its
//! values.
//!
//! # Crash safety
//!
//! All of this state is in memory. A restart has no views, so a checkpoint lists every page as free that its own state
//! does not contain, also those that are still parked. No page leaks in a crash.
//!
//! # Bounded work
//!
//! When a view is dropped or a checkpoint ends, many pages must be checked at once. They are queued, and each *sweep*
//! checks only some, so the work of a publish stays proportional to the batch before it.
//!
//! | file | job |
//! |---|---|
//! | this one | retiring, parking and freeing |
//! | `views` | the published views, and the pages that are parked with each |
//! | `file_pages` | the freelist of the file, and the pages that await a checkpoint |
//! | `uncommitted_pages` | the file pages of an exclusive write, which may be aborted |
//! | `pinned_spans` | the values that an early write is reading |
//! | `slots` | the free slots of the arena, and their memory |
//! | `copies` | how a published arena page gets its next version |
#![expect(unsafe_code, reason = "only the epochs know when no view contains a slot")]

mod copies;
mod file_pages;
mod pinned_spans;
mod slots;
mod uncommitted_pages;
mod views;

use std::sync::Arc;

use base::mutants::fault;
use base::thresholds::crossed;
use copies::CopyHistory;
use file_pages::FilePages;
use pinned_spans::PinnedSpans;
pub(in crate::btree) use pinned_spans::SpanPin;
use slots::{Contents, SlotState, Slots};
use uncommitted_pages::ExclusivePages;
use views::Views;

use super::freelist::Freelist;
use crate::btree::search::read::View;
use crate::error::Error;
use crate::mmap::{ArenaSlot, ArenaWriter, FilePage, PageRange, SlotRange};
use crate::thresholds::RECLAIM_PAGES;

/// A retired page or span.
#[derive(Clone, Copy, Debug)]
struct Garbage {
    first: Location,
    pages: u32,
    /// The first epoch whose view contains it, or an earlier one.
    birth: u64,
    /// The first epoch whose view does not contain it.
    retired: u64,
}

// Every copy of a page adds one to a list.
const _: () = assert!(size_of::<Garbage>() <= 32);

#[derive(Clone, Copy, Debug)]
enum Location {
    File(FilePage),
    Arena {
        slot: ArenaSlot,
        /// The slot that replaces it, if it may be kept as the previous copy of that (`space::previous_copies`).
        copy: Option<ArenaSlot>,
    },
}

/// The writer's page allocator, for arena slots and file pages, with the retired pages that are not yet free.
pub(crate) struct Epochs {
    pub(in crate::btree) views: Views,
    pub(in crate::btree) file: FilePages,
    pub(in crate::btree) slots: Slots,
    copies: CopyHistory,
    /// The number of arena pages that are reachable from the working state.
    dirty: u64,
    /// Pages to check again, because the view or checkpoint that kept them is gone.
    to_reclaim: Vec<Vec<Garbage>>,
    /// The number of pages that were retired since the last sweep.
    newly_retired: usize,
    pinned: Option<PinnedSpans>,
    /// Set while an exclusive write is open.
    exclusive: Option<Box<ExclusivePages>>,
}

/// Allocating and retiring.
impl Epochs {
    /// `view` is the state that was opened from disk, and `freelist` has its free pages.
    pub(crate) fn new(arena: ArenaWriter, view: Arc<View>, freelist: Freelist) -> Self {
        Epochs {
            file: FilePages::new(freelist),
            slots: Slots::new(arena, view.pager.arena().max_slots()),
            copies: CopyHistory::default(),
            views: Views::new(view),
            dirty: 0,
            to_reclaim: Vec::new(),
            newly_retired: 0,
            pinned: None,
            exclusive: None,
        }
    }

    /// The epoch being built.
    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        self.slots.arena.epoch()
    }

    /// The number of arena pages that are reachable from the working state.
    pub(crate) fn dirty(&self) -> u64 {
        self.dirty
    }

    /// The number of allocated arena pages: the dirty pages, and retired ones that views still pin.
    pub(crate) fn slots_in_use(&self) -> u64 {
        self.slots.taken() - self.copies.kept_slots() as u64
    }

    /// Allocates the slot of a leaf or branch for the epoch being built.
    #[inline]
    pub(crate) fn alloc_page(&mut self) -> Result<ArenaSlot, Error> {
        self.alloc(1, SlotState::PAGE)
    }

    /// Allocates the consecutive slots of a span for the epoch being built.
    pub(crate) fn alloc_span(&mut self, pages: u32) -> Result<ArenaSlot, Error> {
        self.alloc(pages, SlotState { contents: Contents::Span, ..SlotState::PAGE })
    }

    /// Like [`Epochs::alloc_span`], for the open value.
    pub(crate) fn alloc_open_span(&mut self, pages: u32) -> Result<ArenaSlot, Error> {
        self.alloc(pages, SlotState { contents: Contents::OpenSpan, ..SlotState::PAGE })
    }

    /// Whether a span of the working state is from [`Epochs::alloc_open_span`].
    pub(crate) fn was_open(&self, first: ArenaSlot) -> bool {
        self.slots.state(first).contents == Contents::OpenSpan
    }

    /// The epoch in which the slot was allocated.
    #[inline]
    pub(crate) fn birth(&self, slot: ArenaSlot) -> u64 {
        self.slots.arena.birth(slot)
    }

    fn alloc(&mut self, pages: u32, state: SlotState) -> Result<ArenaSlot, Error> {
        let first = match self.slots.take_free(pages) {
            Ok(first) => first,
            Err(_) => {
                // The arena cannot grow, but the recently freed slots count as free too.
                self.slots.free_recent();
                self.slots.take_free(pages)?
            }
        };
        self.slots.begin_use(SlotRange::new(first, pages), state);
        self.dirty += u64::from(pages);
        Ok(first)
    }

    /// Retires arena slots that the working state no longer refers to.
    pub(crate) fn retire_slots(&mut self, slots: SlotRange) {
        let garbage = self.mark_retired(slots, None);
        self.park_unless_pinned(slots.first, garbage);
    }

    /// Like [`Epochs::retire_slots`], for a leaf or branch.
    #[inline]
    pub(crate) fn retire_slot(&mut self, slot: ArenaSlot) {
        let garbage = self.mark_retired(SlotRange::single(slot), None);
        self.park(garbage);
    }

    /// The caller must park the result. For `copy`, see [`Location::Arena`].
    #[inline]
    fn mark_retired(&mut self, slots: SlotRange, copy: Option<ArenaSlot>) -> Garbage {
        let SlotRange { first: slot, pages } = slots;
        self.drop_previous_copy(slot);
        let state = std::mem::replace(self.slots.state_mut(slot), SlotState::RETIRED);
        assert!(!state.is_retired, "slot {slot} is retired only once");
        self.dirty = self.dirty.checked_sub(pages.into()).expect("a retired slot was counted as dirty");
        self.newly_retired += pages as usize;

        let birth = self.slots.arena.birth(slot);
        Garbage { first: Location::Arena { slot, copy }, pages, birth, retired: self.epoch() }
    }

    /// Whether a slot that a view still pins was retired.
    pub(crate) fn is_retired(&self, slot: ArenaSlot) -> bool {
        self.slots.state(slot).is_retired
    }

    /// Retires file pages that were written in `generation`.
    pub(crate) fn retire_file_pages(&mut self, range: PageRange, generation: u64) {
        let birth = self.file.birth_of(generation);
        if self.exclusive.is_some() {
            return self.retire_in_exclusive(range, birth);
        }
        let garbage =
            Garbage { first: Location::File(range.first), pages: range.pages, birth, retired: self.epoch() };
        fault!(EngineFault::ReuseBeforeDurable, return self.park(garbage));
        self.newly_retired += range.pages as usize;
        // The last checkpoint may contain the pages, so they are parked only after the next one.
        self.file.retire(range, garbage);
    }

    /// The working state now refers to these lent pages.
    pub(in crate::btree) fn adopt_lent(&mut self, range: PageRange) {
        self.file.adopt_lent(range);
        if self.is_exclusive() {
            self.add_spilled(std::iter::once(range));
        }
    }

    /// Parks pages with the newest view that contains them, or frees them if there is none.
    #[inline]
    fn park(&mut self, garbage: Garbage) {
        fault!(EngineFault::ReuseUnderReader, return unsafe { self.free(garbage) });
        let is_parked = self.views.try_park(garbage);
        if !is_parked {
            // SAFETY: no view from its birth to its retirement is left. A pinned span is not parked.
            unsafe { self.free(garbage) };
        }
    }

    /// # Safety
    ///
    /// As for [`ArenaWriter::free`].
    unsafe fn free(&mut self, garbage: Garbage) {
        match garbage.first {
            Location::File(page) => self.file.free(PageRange::new(page, garbage.pages)),
            Location::Arena { slot, copy } => {
                let is_kept = copy.is_some_and(|copy| self.copies.keep_as_previous(copy, slot));
                if !is_kept {
                    // SAFETY: the caller guarantees it.
                    unsafe { self.slots.free(SlotRange::new(slot, garbage.pages)) };
                }
            }
        }
    }
}

/// Publishing and sweeping.
impl Epochs {
    /// Adds the view of the epoch being built, and begins the next epoch.
    pub(crate) fn publish(&mut self, view: Arc<View>) {
        assert_eq!(view.epoch, self.epoch(), "views are published in order");
        // The next epoch probably retires as many pages as this one, and parks them with this view.
        self.views.push(view, self.newly_retired.min(RECLAIM_PAGES.get()));
        self.slots.arena.publish();
        self.file.on_publish();
        self.sweep_views();
    }

    /// Like [`Epochs::sweep_views`], and also lets spans use the recently freed slots. Returns whether work remains.
    pub(crate) fn sweep(&mut self) -> bool {
        self.file.release_ended_pins();
        self.sweep_views();
        self.slots.free_recent();
        self.is_reclaiming()
    }

    /// Frees all pages that no view needs any more, for a caller that must know the free space.
    pub(crate) fn sweep_all(&mut self) {
        self.views.drop_all_unheld(&mut self.to_reclaim);
        while self.sweep() {}
    }

    /// Drops views without readers and frees the pages that only they pinned, with bounded work.
    pub(crate) fn sweep_views(&mut self) {
        self.views.drop_unheld(&mut self.to_reclaim);
        let newly_retired = std::mem::take(&mut self.newly_retired);
        self.reclaim(RECLAIM_PAGES.get() + 2 * newly_retired);
        self.file.forget_generations_up_to(self.views.oldest_epoch());
    }

    /// Whether a sweep has pages to free or to check.
    pub(crate) fn is_reclaiming(&self) -> bool {
        !self.to_reclaim.is_empty() || self.file.can_free_deferred()
    }

    /// Frees or parks about `budget` pages.
    fn reclaim(&mut self, mut budget: usize) {
        while budget > 0
            && let Some(pages) = self.file.free_next_deferred()
        {
            budget = budget.saturating_sub(pages as usize);
        }
        while budget > 0
            && let Some(list) = self.to_reclaim.last_mut()
        {
            let Some(garbage) = list.pop() else {
                self.to_reclaim.pop();
                continue;
            };
            budget = budget.saturating_sub(garbage.pages as usize);
            self.park(garbage);
        }
        if budget == 0 && self.is_reclaiming() {
            crossed!(RECLAIM_PAGES, self.to_reclaim.clear());
        }
    }
}

/// The stages of a checkpoint.
impl Epochs {
    /// Lends the freelist to a checkpoint of the newest view. `None` if it is already lent, or if a leaf of that view
    /// has changed since (`btree::published_leaf`), because the swap would undo that change (`checkpoint::swap`).
    pub(crate) fn begin_checkpoint(&mut self) -> Option<Freelist> {
        let epoch = self.views.newest().epoch;
        if self.has_changed_published_leaf() {
            return None;
        }
        let freelist = self.file.lend_for_checkpoint(epoch)?;
        self.views.set_checkpoint_epoch(Some(epoch));
        Some(freelist)
    }

    /// Whether a checkpoint or its swap is in progress.
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.views.checkpoint_epoch().is_some()
    }

    /// Takes back the freelist from any write but a completed checkpoint.
    pub(crate) fn take_back_freelist(&mut self, freelist: Freelist) {
        self.file.take_back(freelist);
        self.views.set_checkpoint_epoch(None);
    }

    /// Takes back the freelist from the checkpoint `generation`, which is durable. The pages that it does not contain
    /// now wait only for views.
    pub(crate) fn complete_checkpoint(&mut self, freelist: Freelist, generation: u64) {
        self.slots.record_demand(self.views.reader_slots());
        let superseded = self.file.complete_checkpoint(freelist, generation, self.epoch());
        self.to_reclaim.push(superseded);
    }

    /// Records that the checkpoint no longer holds its view.
    pub(crate) fn end_swap(&mut self) {
        self.views.set_checkpoint_epoch(None);
    }
}
