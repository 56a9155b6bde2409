//! The writer of an arena: it grows the arena, and knows which slots no view can see.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use memmap2::MmapRaw;
use rustix::mm::MprotectFlags;

use super::arena::{Accounting, GROUP_SLOTS};
use super::{Arena, PageBytes, aligned_range, prefetch_line};
use crate::limits::PAGE_BYTES;

/// The only handle that can write to an [`Arena`].
#[derive(Debug)]
pub(crate) struct ArenaWriter {
    pub(super) arena: Arc<Arena>,
    /// The slots that have address space.
    mapped: u32,
    /// With strict accounting: the length of the prefix that was made writable.
    writable: usize,
    /// By slot: the epoch in which it was allocated, or [`FREE`].
    pub(super) births: Vec<u64>,
    /// The epoch being built; everything older is published.
    pub(super) epoch: u64,
}

/// The birth epoch of a free slot.
pub(super) const FREE: u64 = u64::MAX;
/// The birth epoch of a lent slot.
const LENT: u64 = u64::MAX - 1;

/// The only handle of a slot that the writer has lent to another thread.
#[derive(Debug)]
pub(crate) struct LentSlot {
    pub(super) slot: u32,
    /// The address of its arena.
    pub(super) arena: usize,
}

impl LentSlot {
    pub(crate) fn slot(&self) -> u32 {
        self.slot
    }
}

impl ArenaWriter {
    pub(super) fn new(arena: Arena) -> ArenaWriter {
        ArenaWriter { arena: Arc::new(arena), mapped: 0, writable: 0, births: Vec::new(), epoch: 1 }
    }

    /// The end of the last segment.
    pub(crate) fn mapped_slots(&self) -> u32 {
        self.mapped
    }

    /// Maps a segment of at least `slots` slots, which must fit into the arena. If the OS allows it, the arena grows by
    /// half, and by room for two such runs.
    pub(crate) fn map_segment(&mut self, slots: u32) -> io::Result<()> {
        let map = |slots: u32| {
            let slots = slots.next_multiple_of(GROUP_SLOTS).min(self.arena.max_slots - self.mapped);
            self.arena.accounting.map(slots as usize * PAGE_BYTES)
        };
        let map = map((2 * slots).max(self.mapped / 2)).or_else(|_| map(slots))?;
        self.add_segment(map);
        Ok(())
    }

    pub(super) fn add_segment(&mut self, map: MmapRaw) {
        assert!(self.mapped.is_multiple_of(GROUP_SLOTS), "only the last segment ends within a group");
        let end = (self.mapped as usize + map.len() / PAGE_BYTES).min(self.arena.max_slots as usize) as u32;
        let origin = map.as_mut_ptr().wrapping_sub(self.mapped as usize * PAGE_BYTES);
        for group in self.mapped / GROUP_SLOTS..end.div_ceil(GROUP_SLOTS) {
            let segment = &self.arena.table[group as usize];
            segment.origin.store(origin, Ordering::Relaxed);
            segment.end.store(end as usize * PAGE_BYTES, Ordering::Release);
        }
        self.arena.mappings.lock().unwrap_or_else(PoisonError::into_inner).push(map);
        self.mapped = end;
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Ends the epoch. Its slots become visible to readers, and only their unused bytes are written again.
    pub(crate) fn publish(&mut self) {
        self.epoch += 1;
    }

    /// The epoch in which `slot` was allocated.
    pub(crate) fn birth(&self, slot: u32) -> u64 {
        self.births[slot as usize]
    }

    /// Makes the first `slots` slots usable. The new ones must be in one segment. Fails if the OS cannot commit the
    /// memory.
    pub(crate) fn grow(&mut self, slots: u32) -> io::Result<()> {
        let end = (slots as usize * PAGE_BYTES).next_multiple_of(self.arena.system_page);
        let end = end.min(self.mapped as usize * PAGE_BYTES);
        if self.arena.accounting == Accounting::Written || end <= self.writable {
            return Ok(());
        }
        let bytes = end - self.writable;
        let start = self.arena.address((self.writable / PAGE_BYTES) as u32, bytes);
        // SAFETY: the range consists of whole OS pages within the map. They stay readable and keep their contents.
        unsafe { rustix::mm::mprotect(start.cast(), bytes, MprotectFlags::READ | MprotectFlags::WRITE)? };
        self.writable = end;
        Ok(())
    }

    /// Marks free slots as allocated in the epoch being built.
    pub(crate) fn take(&mut self, slot: u32, pages: u32) {
        let start = slot as usize;
        let end = slot as usize + pages as usize;
        if self.births.len() < end {
            self.births.resize(end, FREE);
        }
        for birth in &mut self.births[start..end] {
            assert_eq!(*birth, FREE, "slot {slot} is allocated only once");
            *birth = self.epoch;
        }
    }

    /// Allocates a slot again, with its contents, in the epoch being built. The caller guarantees the same as for
    /// [`ArenaWriter::free`].
    #[inline]
    pub(crate) fn reuse(&mut self, slot: u32) {
        assert!(self.birth(slot) < self.epoch, "slot {slot} was published");
        self.births[slot as usize] = self.epoch;
    }

    /// Lends a free slot.
    pub(crate) fn lend(&mut self, slot: u32) -> LentSlot {
        self.take(slot, 1);
        self.births[slot as usize] = LENT;
        LentSlot { slot, arena: Arc::as_ptr(&self.arena).addr() }
    }

    /// Takes back a lent slot with its contents, as allocated in the epoch being built.
    pub(crate) fn adopt(&mut self, lent: LentSlot) -> u32 {
        let LentSlot { slot, arena } = lent;
        assert!(arena == Arc::as_ptr(&self.arena).addr() && self.birth(slot) == LENT, "slot {slot} was lent");
        self.births[slot as usize] = self.epoch;
        slot
    }

    #[inline]
    pub(crate) fn prefetch_birth(&self, slot: u32) {
        prefetch_line(self.births.as_ptr().wrapping_add(slot as usize).cast());
    }

    /// Frees slots. The caller guarantees that no view reaches them: see [`super`].
    pub(crate) fn free(&mut self, slot: u32, pages: u32) {
        for slot in slot..slot + pages {
            assert_ne!(self.births[slot as usize], FREE, "slot {slot} is freed only once");
            if cfg!(debug_assertions) {
                // Fill the slot with a pattern, so that a use after free does not see a valid page.
                self.births[slot as usize] = self.epoch;
                self.page_mut(slot).fill(0xdd);
            }
            self.births[slot as usize] = FREE;
        }
    }

    /// The writable page in `slot`. Panics unless the slot was allocated in the epoch being built.
    #[inline]
    pub(crate) fn page_mut(&mut self, slot: u32) -> &mut PageBytes {
        self.run_mut(slot, 1).first_chunk_mut().expect("the run is one page long")
    }

    /// Like [`ArenaWriter::page_mut`], for consecutive slots.
    #[inline]
    pub(crate) fn run_mut(&mut self, slot: u32, pages: u32) -> &mut [u8] {
        let start = slot as usize;
        let end = slot as usize + pages as usize;
        let bytes = pages as usize * PAGE_BYTES;
        let address = self.arena.address(slot, bytes.max(1));
        let unpublished = self.births[start..end].iter().all(|birth| *birth == self.epoch);
        assert!(unpublished, "slot {slot} may be seen by a view");
        // SAFETY: in bounds (asserted). The slots were allocated in the unpublished epoch (asserted), so all references
        // to them come from this writer, which is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(address, bytes) }
    }

    /// Two ranges of a published page, in ascending order. The caller guarantees that no view uses them, and that it has no
    /// reference to them: see [`super`].
    #[inline]
    pub(crate) fn unused_bytes(
        &mut self,
        slot: u32,
        low: Range<usize>,
        high: Range<usize>,
    ) -> (&mut [u8], &mut [u8]) {
        assert!([low.start, low.end, high.start, high.end, PAGE_BYTES].is_sorted());
        assert!(self.birth(slot) < self.epoch, "slot {slot} was published");
        let page = self.arena.address(slot, PAGE_BYTES);
        // SAFETY: the ranges lie in the page and do not overlap (asserted), and nothing else refers to them.
        let part = |bytes: Range<usize>| unsafe {
            std::slice::from_raw_parts_mut(page.add(bytes.start), bytes.len())
        };
        (part(low), part(high))
    }

    /// Returns the memory of free slots to the OS; their contents are lost. If OS pages are larger than slots, a page
    /// that also holds a slot in use is kept.
    pub(crate) fn release(&mut self, slot: u32, pages: u32) -> io::Result<()> {
        let start = slot as usize;
        let end = slot as usize + pages as usize;
        let is_free = |slot: &usize| self.births.get(*slot).is_none_or(|birth| *birth == FREE);
        assert!((start..end).all(|slot| is_free(&slot)));
        // An earlier call may have kept the OS pages at both ends.
        let per_page = self.arena.system_page.div_ceil(PAGE_BYTES);
        let start = start - (start - start % per_page..start).rev().take_while(is_free).count();
        let end =
            end + (end..end.next_multiple_of(per_page).min(self.mapped as usize)).take_while(is_free).count();
        let aligned = aligned_range(start * PAGE_BYTES..end * PAGE_BYTES, self.arena.system_page);
        if aligned.is_empty() {
            return Ok(());
        }
        let address = self.arena.address((aligned.start / PAGE_BYTES) as u32, aligned.len());
        // SAFETY: nothing refers to free slots (asserted), and a newly allocated slot is written before it is read. The
        // OS drops whole OS pages. The map and the range are aligned to them, and the range lies within the free slots,
        // so no neighboring slot is affected.
        match unsafe { libc::madvise(address.cast(), aligned.len(), libc::MADV_DONTNEED) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}
