//! Epoch-based reclamation: when a retired page can be reused.
//!
//! The writer builds *epoch* T while readers use views of earlier epochs. A page that is *retired* (removed from the
//! working state) in T is visible to the views from its birth epoch to T - 1. It is *parked* with the newest such view
//! that is still held, and rechecked when that view is dropped. So a page moves at most once per view that pins it, and
//! a view older than the page does not pin it. A file page first waits for a checkpoint that no longer contains it.
//!
//! When a view is dropped or a checkpoint ends, many pages become reclaimable at once. They are queued and processed
//! incrementally, so the work of a publish stays proportional to the batch before it.

mod slots;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mutants::fault;

use crate::mmap::ArenaWriter;

use super::erasure::Unerased;
use super::freelist::Space;
use super::previous_copies::PreviousCopies;
use super::slot_pool::SlotPool;
use crate::btree::page::Ref;
use crate::btree::search::read::View;
use slots::SlotState;

/// A retired page or run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Garbage {
    pub(crate) page: Ref,
    pub(crate) pages: u32,
    /// The first epoch that sees it, or an earlier one.
    birth: u64,
    /// The first epoch that does not see it.
    retired: u64,
    /// The slot that replaces it, if it may be kept as the previous copy of that.
    copy: Option<u32>,
}

struct Pin {
    /// The epoch of `view`, whose own cache line readers write.
    epoch: u64,
    view: Arc<View>,
    garbage: Vec<Garbage>,
    /// Total pages in `garbage`.
    garbage_pages: u64,
    /// The part of them that is in the arena.
    garbage_slots: u64,
}

impl Pin {
    fn new(view: Arc<View>) -> Pin {
        Pin { epoch: view.epoch, view, garbage: Vec::new(), garbage_pages: 0, garbage_slots: 0 }
    }
}

/// The writer's page allocator, for arena slots and file pages, with the retired pages that are not yet free.
pub(crate) struct Epochs {
    arena: ArenaWriter,
    slots: Space,
    /// The free slots that are still backed by physical memory.
    resident: Space,
    /// The slots that changes used when the last checkpoint completed. A steady load needs as many again.
    slots_at_checkpoint: u64,
    /// Single slots that were just freed and are in neither of these sets. They are still in the CPU cache.
    recent: Vec<u32>,
    /// Its slots count as free too.
    previous: PreviousCopies,
    /// The arena pages that were copied or extended in the last published epoch and in this one.
    copies: [u64; 2],
    /// The last epoch in which a leaf was extended.
    extended_epoch: u64,
    pool: Arc<SlotPool>,
    /// The slots that are lent, in the pool or not. Like `recent`, they count as free.
    lent: usize,
    /// The length to which the pool is refilled.
    pool_target: usize,
    max_slots: u32,
    /// The first slot of each later segment of the arena is never free, so that no run spans two segments.
    separators: u64,
    /// By slot.
    states: Vec<SlotState>,
    /// Arena pages that are reachable from the working state.
    dirty: usize,
    /// Published views by epoch. The last one is the newest and stays even if no reader holds it.
    pins: Vec<Pin>,
    /// The epoch of the view that the checkpoint in progress, or its swap, holds.
    checkpoint_epoch: Option<u64>,
    /// Retired file pages that the last completed checkpoint still contains.
    awaiting: Vec<Garbage>,
    /// Total pages in `awaiting`.
    awaiting_pages: u64,
    /// Retired file pages that the checkpoint in progress no longer contains.
    freed_by_checkpoint: Vec<Garbage>,
    /// Pages to recheck, because the view or checkpoint that pinned them is gone.
    to_reclaim: Vec<Vec<Garbage>>,
    /// Pages retired since the last sweep. A sweep reclaims more than this, so the queue shrinks.
    newly_retired: usize,
    /// The index in `pins` at which the next sweep resumes.
    sweep_at: usize,
    /// The free file pages; `None` while a background write has borrowed them.
    space: Option<Space>,
    /// File pages that are not free, as of the last time that `space` was present.
    allocated_pages: u64,
    /// File pages that were freed while `space` was borrowed.
    freed: Vec<(u32, u32)>,
    /// File pages that were retired in a published epoch and are not yet free. The next checkpoint's free map lists
    /// them as free.
    pending_free: Space,
    /// File pages that were retired in the epoch being built.
    retired_unpublished: Vec<(u32, u32)>,
    /// The first file page that was freed twice, which means that the file is corrupt.
    corrupt_page: Option<u32>,
    /// Pairs of a generation and the first epoch that refers to its pages.
    generations: Vec<(u64, u64)>,
    /// That epoch of the newest generation.
    generation_epoch: u64,
    pub(in crate::btree) unerased: Box<Unerased>,
}

/// Slots whose memory is released per step (25 us) and per publish (6 us).
const RELEASE_SLOTS: u32 = 256;
const RELEASE_SLOTS_AT_PUBLISH: u32 = 64;
/// Per sweep: the views checked, and the pages reclaimed on top of twice the newly retired ones.
const SWEEP_VIEWS: usize = 256;
const RECLAIM_PAGES: usize = 1024;

impl Epochs {
    /// `view` is the state that was opened from disk.
    pub(crate) fn new(arena: ArenaWriter, max_slots: u32, view: Arc<View>, space: Space) -> Self {
        let allocated_pages = space.pages() - space.free_pages();
        let pending_free = Space::new(space.pages());
        Epochs {
            arena,
            slots: Space::new(0),
            resident: Space::new(0),
            slots_at_checkpoint: 0,
            recent: Vec::new(),
            previous: PreviousCopies::default(),
            copies: [0; 2],
            extended_epoch: 0,
            pool: Arc::clone(&view.shared.slot_pool),
            lent: 0,
            pool_target: 0,
            max_slots,
            separators: 0,
            states: Vec::new(),
            dirty: 0,
            pins: vec![Pin::new(view)],
            checkpoint_epoch: None,
            awaiting: Vec::new(),
            awaiting_pages: 0,
            freed_by_checkpoint: Vec::new(),
            to_reclaim: Vec::new(),
            newly_retired: 0,
            sweep_at: 0,
            space: Some(space),
            allocated_pages,
            freed: Vec::new(),
            pending_free,
            retired_unpublished: Vec::new(),
            corrupt_page: None,
            generations: Vec::new(),
            generation_epoch: 0,
            unerased: Box::default(),
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.arena.epoch()
    }

    /// Arena pages that are reachable from the working state.
    pub(crate) fn dirty(&self) -> usize {
        self.dirty
    }

    pub(crate) fn newest(&self) -> &Arc<View> {
        &self.pins.last().expect("the newest view is never dropped").view
    }

    /// The number of published views that still exist, and the epoch of the oldest.
    pub(crate) fn views(&self) -> (usize, u64) {
        (self.pins.len(), self.pins[0].view.epoch)
    }

    /// Older views that a reader still holds, oldest first.
    pub(crate) fn held(&self) -> impl Iterator<Item = &View> {
        let older = &self.pins[..self.pins.len() - 1];
        older.iter().filter(|pin| Arc::strong_count(&pin.view) > 1).map(|pin| &*pin.view)
    }

    /// Arena and file pages that are pinned only by older views.
    pub(crate) fn held_pages(&self) -> u64 {
        let older = &self.pins[..self.pins.len() - 1];
        older.iter().filter(|pin| Arc::strong_count(&pin.view) > 1).map(|pin| pin.garbage_pages).sum()
    }

    /// Arena pages that are parked with the view of the checkpoint in progress.
    pub(crate) fn checkpoint_slots(&self) -> u64 {
        let find = |epoch| self.pins.binary_search_by_key(&epoch, |pin| pin.view.epoch).ok();
        self.checkpoint_epoch.and_then(find).map_or(0, |at| self.pins[at].garbage_slots)
    }

    /// The older views that only readers hold, oldest first.
    fn held_by_readers(&self) -> impl DoubleEndedIterator<Item = &Pin> {
        let older = &self.pins[..self.pins.len() - 1];
        older
            .iter()
            .filter(|pin| Arc::strong_count(&pin.view) > 1 && Some(pin.view.epoch) != self.checkpoint_epoch)
    }

    /// Arena pages that are parked with the views of readers.
    pub(crate) fn reader_slots(&self) -> u64 {
        self.held_by_readers().map(|pin| pin.garbage_slots).sum()
    }

    /// Keeps the newest views that together pin no more than these pages, and expires all older ones. One
    /// view may pin all that was dirty when it was taken, however fast its reader is, so it may exceed `max_slots`.
    pub(crate) fn expire_views(&self, max_slots: u64, max_file_pages: u64) {
        let mut slots = 0;
        let mut largest = 0;
        let mut file_pages = 0;
        let mut is_exceeded = false;
        for pin in self.held_by_readers().rev() {
            slots += pin.garbage_slots;
            file_pages += pin.garbage_pages - pin.garbage_slots;
            largest = pin.garbage_slots.max(largest);
            is_exceeded |=
                (slots > max_slots && slots - largest > max_slots / 4) || file_pages > max_file_pages;
            if is_exceeded {
                pin.view.is_expired.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Retires arena slots that the working state no longer refers to.
    pub(crate) fn retire_slots(&mut self, slot: u32, pages: u32) {
        let garbage = self.mark_retired(slot, pages);
        self.park(garbage);
    }

    #[inline]
    fn mark_retired(&mut self, slot: u32, pages: u32) -> Garbage {
        self.drop_previous(slot);
        let state = std::mem::replace(&mut self.states[slot as usize], SlotState::RETIRED);
        assert!(!state.is_retired, "slot {slot} is retired only once");
        self.dirty -= pages as usize;
        self.newly_retired += pages as usize;
        let birth = self.arena.birth(slot);
        let retired = self.arena.epoch();
        Garbage { page: Ref::arena(slot), pages, birth, retired, copy: None }
    }

    /// Whether a slot that a view still pins was retired.
    pub(crate) fn is_retired(&self, slot: u32) -> bool {
        self.states[slot as usize].is_retired
    }

    /// Retires file pages that were written in `generation`.
    pub(crate) fn retire_file(&mut self, page: u32, pages: u32, generation: u64) {
        let known = self.generations.iter().find(|(known, _)| *known == generation);
        let birth = known.map_or(0, |(_, epoch)| *epoch);
        let garbage = Garbage { page: Ref(page), pages, birth, retired: self.arena.epoch(), copy: None };
        fault!(EngineFault::ReuseBeforeDurable, return self.park(garbage));
        self.retired_unpublished.push((page, pages));
        self.newly_retired += pages as usize;
        self.awaits_checkpoint(garbage);
    }

    fn awaits_checkpoint(&mut self, garbage: Garbage) {
        self.awaiting_pages += u64::from(garbage.pages);
        self.awaiting.push(garbage);
    }

    /// File pages that become free after the next checkpoint, unless a view pins them.
    pub(crate) fn awaiting_pages(&self) -> u64 {
        self.awaiting_pages
    }

    /// Retires pages that the checkpoint of `epoch` wrote but no view will refer to. The next checkpoint frees them.
    pub(crate) fn retire_unreferenced(&mut self, page: u32, pages: u32, epoch: u64) {
        let retired = epoch + 1;
        self.add_pending_free(page, pages);
        self.awaits_checkpoint(Garbage { page: Ref(page), pages, birth: retired, retired, copy: None });
    }

    /// A corrupt free map or reference can retire a page twice. The first such page is recorded for
    /// [`Epochs::corrupt_page`] and is not reused.
    fn add_pending_free(&mut self, page: u32, pages: u32) {
        self.pending_free.extend(u64::from(page) + u64::from(pages));
        if let Err(page) = self.pending_free.try_free(page, pages) {
            self.corrupt_page.get_or_insert(page);
        }
    }

    /// The file page that was found to be in use twice, or both in use and free.
    pub(crate) fn corrupt_page(&self) -> Option<u32> {
        self.corrupt_page
    }

    #[inline]
    fn park(&mut self, garbage: Garbage) {
        fault!(EngineFault::ReuseUnderReader, return self.free(garbage));
        let seen_by = self.pins.partition_point(|pin| pin.epoch < garbage.retired);
        match self.pins[..seen_by].last_mut() {
            Some(pin) if pin.epoch >= garbage.birth => {
                pin.garbage_pages += u64::from(garbage.pages);
                pin.garbage_slots += garbage.page.slot().map_or(0, |_| u64::from(garbage.pages));
                pin.garbage.push(garbage);
            }
            _ => self.free(garbage),
        }
    }

    fn free(&mut self, garbage: Garbage) {
        match (garbage.page.slot(), &self.space) {
            (Some(slot), _) if garbage.copy.is_some_and(|copy| self.previous.keep(copy, slot)) => {}
            (Some(slot), _) => self.free_slots(slot, garbage.pages),
            (None, Some(_)) => self.free_file(garbage.page.0, garbage.pages),
            (None, None) => self.freed.push((garbage.page.0, garbage.pages)),
        }
    }

    /// Frees file pages that were never referenced. The free pages must not be borrowed.
    pub(crate) fn free_unused(&mut self, page: u32, pages: u32) {
        self.free_file(page, pages);
    }

    fn free_file(&mut self, page: u32, pages: u32) {
        let space = self.space.as_mut().expect("the free pages are not borrowed");
        // Pages that were never referenced are not pending.
        for page in page..page + pages {
            if self.pending_free.is_free(page) {
                self.pending_free.take(page, 1);
            }
        }
        self.unerased.on_free(page, pages);
        if let Err(page) = space.try_free(page, pages) {
            self.corrupt_page.get_or_insert(page);
        }
        self.allocated_pages = space.pages() - space.free_pages();
    }

    /// Pins a view of the epoch being built and begins the next one.
    pub(crate) fn publish(&mut self, view: Arc<View>) {
        assert_eq!(view.epoch, self.epoch(), "views are published in order");
        let mut pin = Pin::new(view);
        // The next epoch probably retires as many pages.
        pin.garbage.reserve(self.newly_retired.min(RECLAIM_PAGES));
        self.pins.push(pin);
        self.arena.publish();
        self.copies = [self.copies[1], 0];
        for (page, pages) in std::mem::take(&mut self.retired_unpublished) {
            self.add_pending_free(page, pages);
        }
        self.sweep_views();
    }

    /// Drops views without readers and frees the pages that only they pinned, with bounded work. Returns whether work
    /// remains.
    pub(crate) fn sweep(&mut self) -> bool {
        self.sweep_views();
        self.free_recent();
        self.is_reclaiming()
    }

    pub(crate) fn sweep_views(&mut self) {
        let from = self.sweep_at.min(self.pins.len() - 1);
        let to = (from + SWEEP_VIEWS).min(self.pins.len() - 1);
        // `get_mut` succeeds only for the last holder, and synchronizes with the reads of the earlier holders.
        let unheld = |pin: &mut Pin| Arc::get_mut(&mut pin.view).is_some();
        let mut kept = 0;
        for at in from..to {
            if unheld(&mut self.pins[at]) {
                let garbage = std::mem::take(&mut self.pins[at].garbage);
                self.to_reclaim.extend((!garbage.is_empty()).then_some(garbage));
            } else {
                self.pins.swap(from + kept, at);
                kept += 1;
            }
        }
        self.pins.drain(from + kept..to);
        // Wrap around before the newest view: readers release it only after the next publish.
        self.sweep_at = if from + kept + 1 < self.pins.len() { from + kept } else { 0 };
        let budget = RECLAIM_PAGES + 2 * std::mem::take(&mut self.newly_retired);
        self.reclaim(budget);
        let oldest = self.pins[0].view.epoch;
        let outdated = self.generations.partition_point(|(_, epoch)| *epoch <= oldest);
        // An unknown generation counts as older than every view, which is true of these.
        self.generations.drain(..outdated);
    }

    /// Whether a sweep has pages to free or recheck.
    pub(crate) fn is_reclaiming(&self) -> bool {
        !self.to_reclaim.is_empty() || (self.space.is_some() && !self.freed.is_empty())
    }

    fn reclaim(&mut self, mut pages: usize) {
        while pages > 0 && self.space.is_some() {
            let Some((page, run)) = self.freed.pop() else { break };
            self.free_file(page, run);
            pages = pages.saturating_sub(run as usize);
        }
        while pages > 0 {
            let Some(garbage) = self.to_reclaim.last_mut() else { return };
            match garbage.pop() {
                Some(garbage) => {
                    pages = pages.saturating_sub(garbage.pages as usize);
                    self.park(garbage);
                }
                None => drop(self.to_reclaim.pop()),
            }
        }
    }

    /// File pages that the working state refers to, without those that a running checkpoint allocates.
    pub(crate) fn pages_in_use(&self) -> u64 {
        self.allocated_pages.saturating_sub(self.pending_free.free_pages())
    }

    /// File pages that are not free, as of the last time that the free pages were not borrowed.
    pub(crate) fn allocated_pages(&self) -> u64 {
        self.allocated_pages
    }

    /// File pages that were retired in a published epoch and are not yet free.
    pub(super) fn pending_free(&self) -> &Space {
        &self.pending_free
    }

    /// The free file pages; `None` while they are borrowed.
    pub(crate) fn space(&self) -> Option<&Space> {
        self.space.as_ref()
    }

    /// Shortens the free map to `free_end` pages after the last page in use, but to at least `min` pages. Returns
    /// whether it became shorter, or `None` while the free pages are borrowed.
    pub(crate) fn shorten_space(&mut self, min: u64, free_end: u64) -> Option<bool> {
        let space = self.space.as_mut()?;
        let end = (space.used_end() + free_end).max(min);
        let shorter = end < space.pages();
        if shorter {
            space.truncate(end);
        }
        Some(shorter)
    }

    /// Whether a view or a checkpoint still pins retired file pages at or beyond `page`.
    pub(crate) fn has_pending_free_from(&self, page: u32) -> bool {
        self.pending_free.first_run(page, 1).is_some()
            || self.retired_unpublished.iter().any(|(first, _)| *first >= page)
    }

    /// Lends the free pages to a checkpoint of the newest view. Also returns the pending pages, which are still pinned
    /// but are free in that checkpoint's free map. `None` if a leaf was extended since that view, because the swap would
    /// undo that.
    pub(crate) fn lend_space(&mut self) -> Option<(Space, Space)> {
        let epoch = self.newest().epoch;
        let space = self.space.take_if(|_| self.extended_epoch <= epoch)?;
        self.checkpoint_epoch = Some(epoch);
        let stay = self.awaiting.iter().rposition(|garbage| garbage.retired <= epoch).map_or(0, |at| at + 1);
        let later = self.awaiting.split_off(stay);
        self.freed_by_checkpoint = std::mem::replace(&mut self.awaiting, later);
        self.count_awaiting();
        Some((space, self.pending_free.clone()))
    }

    /// The checkpoint no longer holds its view.
    pub(crate) fn end_checkpoint(&mut self) {
        self.checkpoint_epoch = None;
    }

    pub(crate) fn lend_for_early_write(&mut self) -> Option<Space> {
        self.space.take()
    }

    /// Takes back the free pages from an early write or an aborted checkpoint.
    pub(crate) fn take_back(&mut self, space: Space) {
        self.allocated_pages = space.pages() - space.free_pages();
        self.space = Some(space);
        self.end_checkpoint();
        // Early writes are frequent, and `awaiting` can have megabytes.
        if self.freed_by_checkpoint.is_empty() {
            return;
        }
        let since = std::mem::replace(&mut self.awaiting, std::mem::take(&mut self.freed_by_checkpoint));
        self.awaiting.extend(since);
        self.count_awaiting();
    }

    fn count_awaiting(&mut self) {
        self.awaiting_pages = self.awaiting.iter().map(|garbage| u64::from(garbage.pages)).sum();
    }

    /// Takes back the free pages from the completed checkpoint `generation`, whose pages are referenced from this epoch
    /// on.
    pub(crate) fn return_space(&mut self, space: Space, generation: u64) {
        self.allocated_pages = space.pages() - space.free_pages();
        self.space = Some(space);
        self.generation_epoch = self.arena.epoch();
        self.generations.push((generation, self.generation_epoch));
        // A checkpoint follows the last write, so an idle store lends nothing.
        self.empty_pool();
        self.to_reclaim.push(std::mem::take(&mut self.freed_by_checkpoint));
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
    fn an_early_write_does_not_copy_the_list_of_retired_pages() {
        let mut store = Store::open(Arc::new(memory_file()), Options::default()).unwrap();
        put_large(&mut store);
        store.checkpoint_now().unwrap();
        put_large(&mut store);
        put_large(&mut store);
        let list = |store: &Store| (store.tree.pages.awaiting.as_ptr(), store.tree.pages.awaiting_pages());
        let before = list(&store);
        assert!(before.1 > 0);

        let done = store.begin_extents_as_they_are(1 << 20).unwrap().run(&mut |_| ()).unwrap();
        store.end_extents(done).unwrap();
        assert_eq!(list(&store), before);
    }
}
