//! Arena slots: allocating, lending, copying and releasing them.

use std::ops::Range;
use std::sync::Arc;

use mutants::fault;

use super::{Epochs, Garbage, RELEASE_SLOTS, RELEASE_SLOTS_AT_PUBLISH};
use crate::btree::address_space::NO_ADDRESS_SPACE;
use crate::btree::edit;
use crate::btree::page::{Page, Ref};
use crate::btree::space::previous_copies::Lines;
use crate::error::Error;
use crate::mmap::{ArenaWriter, LentSlot, PageBytes, prefetch_line};

/// Slots by which the arena grows.
const SLOTS_STEP: u32 = 1024;
/// Free slots that stay resident for later puts.
const RESIDENT_SLOTS: u64 = 4096;
/// Below this many of them, more are populated.
const MIN_POPULATED_SLOTS: u64 = 2048;
// Otherwise the next publish would release them.
const _: () = assert!(MIN_POPULATED_SLOTS + SLOTS_STEP as u64 <= RESIDENT_SLOTS);
/// Those of an idle store, for an occasional put.
const IDLE_RESIDENT_SLOTS: u32 = 64;
/// The most slots that are recently freed, and the most that are lent.
const MAX_RECENT_SLOTS: usize = 1024;
const MAX_LENT_SLOTS: usize = 2048;
/// A leaf changes *often* if at most this many pages were copied between its last two changes. It then keeps its
/// previous copy. Other leaves would only evict the entries of branches.
const MAX_COPIES_BETWEEN: u64 = 1024;
/// Tests need both kinds of leaves in small trees.
const MAX_COPIES_BETWEEN_IN_TESTS: u64 = 16;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlotState {
    pub(super) is_retired: bool,
    /// The offset of the newest header of a leaf.
    header: u16,
    /// The epochs from its birth to its last extension; 0 if it has had none.
    extended_after: u32,
}

impl SlotState {
    pub(super) const RETIRED: SlotState = SlotState { is_retired: true, header: 0, extended_after: 0 };
}

impl Epochs {
    /// The offset of the header of a page in the working state.
    #[inline]
    pub(crate) fn header(&self, slot: u32) -> usize {
        usize::from(self.states[slot as usize].header)
    }

    /// The epoch of the last change of a page in the working state.
    #[inline]
    fn changed(&self, slot: u32) -> u64 {
        self.arena.birth(slot) + u64::from(self.states[slot as usize].extended_after)
    }

    #[inline]
    fn changes_seldom(&self, slot: u32) -> bool {
        #[cfg(test)]
        let is_lowered = !crate::tests::USES_RELEASE_LIMIT.get();
        #[cfg(not(test))]
        let is_lowered = cfg!(debug_assertions);
        let limit = if is_lowered { MAX_COPIES_BETWEEN_IN_TESTS } else { MAX_COPIES_BETWEEN };
        (self.epoch() - self.changed(slot)).saturating_mul(self.copies[0]) > limit
    }

    /// Whether a published leaf should be extended instead of copied, if that is possible.
    #[inline]
    pub(crate) fn prefers_extension(&self, slot: u32) -> bool {
        self.changes_seldom(slot) && self.previous_copy(slot).is_none()
    }

    /// The bytes for the next header and a new cell of a published leaf, which lie outside its current header and cells.
    /// `None` if a view or a checkpoint rules that out. Otherwise the caller must write them.
    #[inline]
    pub(crate) fn extend(
        &mut self,
        slot: u32,
        header: Range<usize>,
        cell: Range<usize>,
    ) -> Option<(&mut [u8], &mut [u8])> {
        let birth = self.arena.birth(slot);
        let changed = self.changed(slot);
        let oldest = &self.pins[self.pins.partition_point(|pin| pin.epoch < birth)..];
        let is_older_header_used = oldest.first().is_none_or(|pin| pin.epoch < changed);
        fault!(HintFault::OverwritesUsedHeader, let is_older_header_used = false);
        // The swap would replace the leaf by its copy in the file.
        let is_in_checkpoint = self.checkpoint_epoch.is_some_and(|epoch| birth <= epoch);
        fault!(HintFault::ExtendsDuringCheckpoint, let is_in_checkpoint = false);
        if is_older_header_used || is_in_checkpoint {
            return None;
        }
        let extended_after = u32::try_from(self.epoch() - birth).ok()?;
        let offset = u16::try_from(header.start).ok()?;
        self.states[slot as usize] = SlotState { is_retired: false, header: offset, extended_after };
        self.extended_epoch = self.epoch();
        self.drop_previous(slot);
        self.copies[1] += 1;
        Some(self.arena.unused_bytes(slot, header, cell))
    }

    #[inline]
    pub(super) fn drop_previous(&mut self, slot: u32) {
        if let Some(previous) = self.previous.remove(slot) {
            self.free_slots(previous.slot, 1);
        }
    }

    /// Whether the slot is unpublished, so that only the writer can see it.
    #[inline]
    pub(crate) fn is_private(&self, slot: u32) -> bool {
        self.arena.birth(slot) == self.arena.epoch()
    }

    #[inline]
    pub(crate) fn page_mut(&mut self, slot: u32) -> &mut PageBytes {
        self.previous.record_change(slot, Lines::ALL);
        self.arena.page_mut(slot)
    }

    /// Like [`Epochs::page_mut`], for a small change. `edit` returns the lines that it has changed, if any.
    #[inline]
    pub(crate) fn edit(&mut self, slot: u32, edit: impl FnOnce(&mut PageBytes) -> Option<Lines>) -> bool {
        let Some(lines) = edit(self.arena.page_mut(slot)) else { return false };
        self.previous.record_change(slot, lines);
        true
    }

    /// Copies the published page in `slot` to a private slot, and retires it. `from` is that page.
    #[inline]
    pub(crate) fn replace(&mut self, slot: u32, from: Page<'_>) -> Result<u32, Error> {
        let (copy, lines) = match self.previous.remove(slot) {
            Some(previous) => {
                self.arena.reuse(previous.slot);
                self.states[previous.slot as usize].is_retired = false;
                self.dirty += 1;
                (previous.slot, previous.changed)
            }
            None if from.is_leaf() && (from.header() > 0 || self.changes_seldom(slot)) => {
                let copy = self.alloc(1)?;
                #[cfg(test)]
                crate::tests::on_copy(crate::limits::PAGE_BYTES);
                edit::copy(from, self.arena.page_mut(copy));
                self.retire_copied(slot);
                return Ok(copy);
            }
            None => (self.alloc(1)?, Lines::ALL),
        };
        lines.copy(from.bytes(), self.arena.page_mut(copy));
        debug_assert!(
            self.arena.page_mut(copy) == from.bytes(),
            "all changed lines of slot {slot} were recorded"
        );
        self.retire_as_previous(slot, copy);
        Ok(copy)
    }

    /// Retires a published slot that was copied.
    #[inline]
    pub(crate) fn retire_copied(&mut self, slot: u32) {
        self.copies[1] += 1;
        self.retire_slots(slot, 1);
    }

    /// Retires a published slot of which the private slot `copy` is an exact copy.
    #[inline]
    fn retire_as_previous(&mut self, slot: u32, copy: u32) {
        if self.previous.kept() >= self.max_slots as usize / 16 {
            return self.retire_copied(slot);
        }
        let garbage = self.mark_retired(slot, 1);
        self.copies[1] += 1;
        if let Some(evicted) = self.previous.insert(copy, slot) {
            self.free_slots(evicted, 1);
        }
        self.park(Garbage { copy: Some(copy), ..garbage });
    }

    /// The slot to which [`Epochs::replace`] would copy only some lines of `slot`, and these lines.
    #[inline]
    pub(crate) fn previous_copy(&self, slot: u32) -> Option<(u32, Lines)> {
        self.previous
            .get(slot)
            .filter(|previous| previous.is_kept)
            .map(|previous| (previous.slot, previous.changed))
    }

    /// Not for leaves and branches, whose changes must be recorded.
    pub(crate) fn run_mut(&mut self, slot: u32, pages: u32) -> &mut [u8] {
        self.arena.run_mut(slot, pages)
    }

    /// For the open value. See [`Epochs::run_mut`].
    pub(crate) fn arena(&mut self) -> &mut ArenaWriter {
        &mut self.arena
    }

    /// Allocates consecutive slots for the epoch being built.
    pub(crate) fn alloc(&mut self, pages: u32) -> Result<u32, Error> {
        let slot = self.take_free(pages).or_else(|_| {
            // These slots count as free.
            self.empty_pool();
            self.free_recent();
            self.take_free(pages)
        })?;
        self.states[slot as usize..][..pages as usize].fill(SlotState::default());
        self.arena.take(slot, pages);
        self.dirty += pages as usize;
        Ok(slot)
    }

    #[inline]
    fn take_free(&mut self, pages: u32) -> Result<u32, Error> {
        if pages == 1
            && let Some(slot) = self.recent.pop()
        {
            return Ok(slot);
        }
        loop {
            let slot = if pages == 1 { self.slots.alloc() } else { self.slots.alloc_run(pages) };
            if let Some(slot) = slot {
                for slot in slot..slot + pages {
                    if self.resident.is_free(slot) {
                        self.resident.take(slot, 1);
                    }
                }
                return Ok(slot);
            }
            self.grow(pages)?;
        }
    }

    /// Lets runs use the recently freed slots, and [`Epochs::release`] their memory.
    pub(super) fn free_recent(&mut self) {
        for slot in self.recent.drain(..) {
            self.slots.free(slot, 1);
            self.resident.free(slot, 1);
        }
    }

    /// Lends slots, if some were requested since the last call.
    pub(crate) fn refill_pool(&mut self) {
        let requested = self.pool.take_requested();
        if requested == 0 {
            return;
        }
        self.pool_target = (2 * requested).max(self.pool_target - self.pool_target / 16);
        let pool = Arc::clone(&self.pool);
        let mut slots = pool.slots();
        while slots.len() < self.pool_target && self.lent < MAX_LENT_SLOTS.min(self.max_slots as usize / 16) {
            // The allocation that needs these slots reports the error.
            let Ok(slot) = self.take_free(1) else { return };
            slots.push(self.arena.lend(slot));
            self.lent += 1;
        }
    }

    /// Allocates a lent slot with its contents.
    pub(crate) fn adopt(&mut self, lent: LentSlot) -> u32 {
        let slot = self.arena.adopt(lent);
        self.states[slot as usize] = SlotState::default();
        self.lent -= 1;
        self.dirty += 1;
        slot
    }

    pub(super) fn empty_pool(&mut self) {
        let slots = std::mem::take(&mut *self.pool.slots());
        for lent in slots {
            let slot = self.adopt(lent);
            self.retire_slots(slot, 1);
        }
        self.pool_target = 0;
    }

    /// Whether a page of the working state has the same contents as in the view of `epoch`, if that has the page too.
    #[inline]
    pub(crate) fn is_unchanged_since(&self, page: Ref, epoch: u64) -> bool {
        page.slot().map_or(self.generation_epoch, |slot| self.changed(slot)) <= epoch
    }

    /// Prefetches the table entries that a copy from or to the slot changes.
    #[inline]
    pub(crate) fn prefetch_slot_state(&self, slot: u32) {
        self.arena.prefetch_birth(slot);
        prefetch_line(self.states.as_ptr().wrapping_add(slot as usize).cast());
        self.previous.prefetch(slot);
    }

    /// Adds free slots for a run of `pages`, or else the rest of the arena's last segment.
    fn grow(&mut self, pages: u32) -> Result<(), Error> {
        let old = self.slots.pages() as u32;
        let needs_segment = old == self.arena.mapped_slots();
        let separator = u32::from(needs_segment && old > 0);
        if self.max_slots - old < pages + separator {
            let found = u64::from(old) + u64::from(pages);
            let limit = u64::from(self.max_slots);
            return Err(Error::Limit { what: "pages changed since the last checkpoint", found, limit });
        }
        if needs_segment {
            self.arena.map_segment(pages + separator).map_err(|e| Error::io(NO_ADDRESS_SPACE, 0, e))?;
        }
        let more = SLOTS_STEP.max(pages + separator).min(self.arena.mapped_slots() - old);
        self.arena.grow(old + more).map_err(|e| Error::io("commit memory for changes", 0, e))?;
        self.slots.extend(u64::from(old + more));
        self.slots.free(old + separator, more - separator);
        self.separators += u64::from(separator);
        self.resident.extend(u64::from(old + more));
        self.states.resize((old + more) as usize, SlotState::default());
        Ok(())
    }

    /// If many slots are in use and few free ones have memory: the next slots without it. They count as resident from
    /// now on, so [`Epochs::release`] covers them.
    pub(crate) fn slots_to_populate(&mut self) -> Option<Range<u32>> {
        if self.slots_in_use() < RESIDENT_SLOTS || self.resident.free_pages() >= MIN_POPULATED_SLOTS {
            return None;
        }
        if self.slots.free_pages() == self.resident.free_pages() {
            // The allocation that needs these slots reports the error.
            self.grow(1).ok()?;
        }
        let (first, pages) =
            self.slots.first_run(self.slots.first_free_except(&self.resident)?, SLOTS_STEP)?;
        let pages = self.resident.first_run(first, 1).map_or(pages, |(next, _)| pages.min(next - first));
        self.resident.free(first, pages);
        Some(first..first + pages)
    }

    #[inline]
    pub(super) fn free_slots(&mut self, slot: u32, pages: u32) {
        self.arena.free(slot, pages);
        if pages == 1 && self.recent.len() < MAX_RECENT_SLOTS {
            return self.recent.push(slot);
        }
        self.slots.free(slot, pages);
        self.resident.free(slot, pages);
    }

    /// Records how many slots the changes need. Call it before the pages of a completed checkpoint are freed.
    pub(crate) fn record_checkpoint_slots(&mut self) {
        let used = self.slots.pages() - self.slots.free_pages();
        self.slots_at_checkpoint = used.saturating_sub(self.reader_slots());
    }

    /// Like [`Epochs::release`], but keeps the memory that the last checkpoint needed. Releasing that and faulting it in
    /// again would take a tenth of the writer's time.
    pub(crate) fn release_surplus(&mut self) {
        self.release_from(self.kept_slots(self.slots_at_checkpoint), RELEASE_SLOTS_AT_PUBLISH);
    }

    /// Returns the memory of some free slots to the OS. Returns whether more may remain.
    pub(crate) fn release(&mut self) -> bool {
        self.release_from(self.kept_slots(0), RELEASE_SLOTS)
    }

    /// Like [`Epochs::release`], for a writer that expects no changes.
    pub(crate) fn release_idle(&mut self) -> bool {
        self.freed.shrink_to_fit();
        self.release_from(IDLE_RESIDENT_SLOTS, RELEASE_SLOTS)
    }

    fn kept_slots(&self, needed: u64) -> u32 {
        let used = self.slots.pages() - self.slots.free_pages();
        u32::try_from(used.max(needed) + RESIDENT_SLOTS).expect("slots have 31 bits")
    }

    #[cfg(test)]
    pub(crate) fn resident_free_slots(&self) -> u64 {
        self.resident.free_pages()
    }

    /// Releases up to `max` slots. Memory that the OS rejects stays available for later puts.
    fn release_from(&mut self, from: u32, max: u32) -> bool {
        let Some((slot, pages)) = self.resident.first_run(from, max) else { return false };
        self.resident.take(slot, pages);
        self.arena.release(slot, pages).is_ok()
    }

    /// Allocated arena pages: the dirty pages, and retired ones that views still pin.
    pub(crate) fn slots_in_use(&self) -> u64 {
        let spare = self.recent.len() + self.previous.kept() + self.lent;
        self.slots.pages() - self.slots.free_pages() - self.separators - spare as u64
    }
}
