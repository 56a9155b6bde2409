//! The free slots of the arena, and the memory behind them.
//!
//! A free slot is *resident* while physical memory backs it. Writing any other slot causes a page fault. So some free
//! slots stay resident for later changes, and only the memory of the others is returned to the OS.

use base::thresholds::crossed;

use crate::btree::address_space::NO_ADDRESS_SPACE;
use crate::btree::page::HeaderOffset;
use crate::btree::space::freelist::Freelist;
use crate::error::Error;
use crate::mmap::{ArenaSlot, ArenaWriter, PageNumber, SlotRange, prefetch_line};
use crate::thresholds::MAX_RECENT_SLOTS;

/// The slots by which the arena grows.
const GROWTH_SLOTS: u32 = 1024;
/// The free slots that stay resident for later puts.
const RESIDENT_SLOTS: u64 = 4096;
/// If fewer free slots are resident, more are populated.
const MIN_POPULATED_SLOTS: u64 = 2048;
// Otherwise the next publish would release the slots that were just populated.
const _: () = assert!(MIN_POPULATED_SLOTS + GROWTH_SLOTS as u64 <= RESIDENT_SLOTS);
/// The slots that stay resident in an idle store, for an occasional put.
const IDLE_RESIDENT_SLOTS: u32 = 64;
/// The most slots whose memory is released in one slice of maintenance (25 us), and in one publish (6 us).
const RELEASE_SLOTS: u32 = 256;
const RELEASE_SLOTS_AT_PUBLISH: u32 = 64;
/// The previous copies may take this fraction of the arena.
const SPARE_DIVISOR: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    Page,
    Span,
    /// A span that is or was the open value.
    OpenSpan,
}

/// What the writer knows about an allocated slot, besides its birth.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotState {
    pub(super) is_retired: bool,
    pub(super) contents: Contents,
    /// The newest header of a leaf.
    pub(super) header: HeaderOffset,
    /// The epochs from its birth to its last patch or extension; 0 if it has had none.
    pub(super) changed_after: u32,
}

impl SlotState {
    pub(super) const PAGE: SlotState = SlotState {
        is_retired: false,
        contents: Contents::Page,
        header: HeaderOffset::START,
        changed_after: 0,
    };
    pub(super) const RETIRED: SlotState = SlotState { is_retired: true, ..SlotState::PAGE };
}

pub(in crate::btree) struct Slots {
    pub(super) arena: ArenaWriter,
    max_slots: u32,
    /// By slot.
    states: Vec<SlotState>,
    free: Freelist<ArenaSlot>,
    /// The part of `free` that is resident.
    resident: Freelist<ArenaSlot>,
    /// Single slots that were just freed, and are not yet in `free`. They are still in the CPU cache.
    recent: Vec<ArenaSlot>,
    /// The number of slots that are never free: the first of each later segment, so that no span lies in two segments.
    separators: u64,
    /// The slots that changes used when the last checkpoint completed. A steady load needs as many again.
    demand: u64,
}

/// Allocation.
impl Slots {
    pub(super) fn new(arena: ArenaWriter, max_slots: u32) -> Slots {
        Slots {
            arena,
            max_slots,
            states: Vec::new(),
            free: Freelist::new(0),
            resident: Freelist::new(0),
            recent: Vec::new(),
            separators: 0,
            demand: 0,
        }
    }

    #[inline]
    pub(super) fn state(&self, slot: ArenaSlot) -> SlotState {
        self.states[slot.index()]
    }

    #[inline]
    pub(super) fn state_mut(&mut self, slot: ArenaSlot) -> &mut SlotState {
        &mut self.states[slot.index()]
    }

    #[inline]
    pub(super) fn prefetch_state(&self, slot: ArenaSlot) {
        self.arena.prefetch_birth(slot);
        prefetch_line(self.states.as_ptr().wrapping_add(slot.index()).cast());
    }

    /// The number of slots that [`Slots::take_free`] has returned, and that were not freed since.
    pub(super) fn taken(&self) -> u64 {
        self.free.taken_pages() - self.separators - self.recent.len() as u64
    }

    /// The most slots that may be kept as previous copies.
    #[inline]
    pub(super) fn max_spare(&self) -> usize {
        self.max_slots as usize / SPARE_DIVISOR
    }

    /// Takes consecutive free slots, and grows the arena if needed.
    #[inline]
    pub(super) fn take_free(&mut self, pages: u32) -> Result<ArenaSlot, Error> {
        if pages == 1
            && let Some(slot) = self.recent.pop()
        {
            return Ok(slot);
        }
        loop {
            if let Some(first) = self.free.alloc(pages) {
                self.resident.take_those_free(SlotRange::new(first, pages));
                return Ok(first);
            }
            self.grow(pages)?;
        }
    }

    /// Makes slots from [`Slots::take_free`] writable in the epoch being built.
    #[inline]
    pub(super) fn begin_use(&mut self, slots: SlotRange, state: SlotState) {
        self.states[slots.indexes()].fill(state);
        self.arena.take(slots);
    }

    /// # Safety
    ///
    /// As for [`ArenaWriter::free`].
    #[inline]
    pub(super) unsafe fn free(&mut self, slots: SlotRange) {
        // SAFETY: the caller guarantees it.
        unsafe { self.arena.free(slots) };
        if slots.pages == 1 && self.recent.len() < MAX_RECENT_SLOTS.get() {
            self.recent.push(slots.first);
        } else {
            if slots.pages == 1 {
                crossed!(MAX_RECENT_SLOTS, return);
            }
            self.free.free(slots);
            self.resident.free(slots);
        }
    }

    /// Lets spans use the recently freed slots, and lets their memory be released.
    pub(super) fn free_recent(&mut self) {
        for slot in self.recent.drain(..) {
            self.free.free(SlotRange::single(slot));
            self.resident.free(SlotRange::single(slot));
        }
    }

    /// Adds free slots for a span of `pages`, or else the rest of the arena's last segment.
    fn grow(&mut self, pages: u32) -> Result<(), Error> {
        let old_len = self.free.pages() as u32;
        let needs_segment = old_len == self.arena.mapped_slots();
        let separators = if needs_segment && old_len > 0 { 1 } else { 0 };
        let needed = separators + pages;
        if self.max_slots - old_len < needed {
            let found = u64::from(old_len) + u64::from(pages);
            let limit = u64::from(self.max_slots);
            return Err(Error::Limit { what: "pages changed since the last checkpoint", found, limit });
        }

        // The calls that can fail come first, so that a failure leaves the lists as they were.
        if needs_segment {
            self.arena.map_segment(needed).map_err(|e| Error::io(NO_ADDRESS_SPACE, 0, e))?;
        }
        let added = GROWTH_SLOTS.max(needed).min(self.arena.mapped_slots() - old_len);
        let new_len = old_len + added;
        self.arena.grow(new_len).map_err(|e| Error::io("commit memory for changes", 0, e))?;

        self.free.extend(u64::from(old_len + separators));
        self.free.extend_free(new_len.into());
        self.separators += u64::from(separators);
        self.resident.extend(new_len.into());
        self.states.resize(new_len as usize, SlotState::PAGE);
        Ok(())
    }
}

/// The memory of the free slots.
impl Slots {
    /// The next free slots that are not resident, if many slots are `in_use` and few free ones are resident. They count
    /// as resident from now on, so that their memory is released like any other.
    pub(in crate::btree) fn next_to_populate(&mut self, in_use: u64) -> Option<SlotRange> {
        if in_use < RESIDENT_SLOTS || self.resident.free_pages() >= MIN_POPULATED_SLOTS {
            return None;
        }
        if self.free.free_pages() == self.resident.free_pages() {
            // After a failure, the allocation that needs these slots reports the error.
            self.grow(1).ok()?;
        }

        let first = self.free.first_free_except(&self.resident)?;
        let mut slots = self.free.first_span(first, GROWTH_SLOTS)?;
        if let Some(next_resident) = self.resident.first_free(first) {
            slots.pages = slots.pages.min(next_resident - first);
        }
        self.resident.free(slots);
        Some(slots)
    }

    /// Records how many slots the changes need, which excludes the `reader_slots`. Call it before the slots of a
    /// completed checkpoint are freed.
    pub(super) fn record_demand(&mut self, reader_slots: u64) {
        self.demand = self.free.taken_pages().saturating_sub(reader_slots);
    }

    /// Returns the memory of some free slots to the OS. Returns whether more may remain.
    pub(in crate::btree) fn release(&mut self) -> bool {
        self.release_from(self.first_surplus_slot(0), RELEASE_SLOTS)
    }

    /// Like [`Slots::release`], but keeps the memory that the last checkpoint needed. Releasing that and faulting it in
    /// again would take a tenth of the writer's time.
    pub(in crate::btree) fn release_surplus(&mut self) {
        self.release_from(self.first_surplus_slot(self.demand), RELEASE_SLOTS_AT_PUBLISH);
    }

    /// Like [`Slots::release`], for a writer that expects no changes.
    pub(in crate::btree) fn release_idle(&mut self) -> bool {
        self.release_from(ArenaSlot(IDLE_RESIDENT_SLOTS), RELEASE_SLOTS)
    }

    /// The lowest free slots are allocated first, so the slots from this one on will not be needed soon.
    fn first_surplus_slot(&self, demand: u64) -> ArenaSlot {
        let kept = self.free.taken_pages().max(demand) + RESIDENT_SLOTS;
        ArenaSlot(u32::try_from(kept).expect("slots have 31 bits"))
    }

    /// Releases up to `max` consecutive slots. Memory that the OS does not take back stays available for later puts.
    fn release_from(&mut self, from: ArenaSlot, max: u32) -> bool {
        let Some(slots) = self.resident.first_span(from, max) else { return false };
        self.resident.take(slots);
        self.arena.release(slots).is_ok()
    }

    #[cfg(test)]
    pub(in crate::btree) fn resident_free_slots(&self) -> u64 {
        self.resident.free_pages()
    }
}
