//! The writer of an arena: it grows the arena, and knows which slots no view can see.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::mutants::fault;
use base::threads::lock;
use rustix::mm::MprotectFlags;

use super::arena::{Accounting, AnonymousMap, GROUP_SLOTS};
use super::{Arena, ArenaSlot, PageBytes, PageNumber, SlotRange, WriterPage, aligned_range, prefetch_line};
use crate::limits::PAGE_BYTES;

/// The only handle that can write to an [`Arena`].
#[derive(Debug)]
pub(crate) struct ArenaWriter {
    pub(super) arena: Arc<Arena>,
    /// The number of slots that have address space.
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

/// Debug builds fill a freed slot with this byte, so that a use after free does not see a valid page.
const FREED_BYTE: u8 = 0xdd;

impl ArenaWriter {
    pub(super) fn new(arena: Arena) -> ArenaWriter {
        ArenaWriter { arena: Arc::new(arena), mapped: 0, writable: 0, births: Vec::new(), epoch: 1 }
    }

    /// The number of slots up to the end of the last segment.
    pub(crate) fn mapped_slots(&self) -> u32 {
        self.mapped
    }

    /// Maps a segment of at least `slots` slots, which must fit into the arena. If the OS allows it, the arena grows by
    /// half, and by room for two such spans.
    pub(crate) fn map_segment(&mut self, slots: u32) -> io::Result<()> {
        let map = |slots: u32| {
            let slots = slots.next_multiple_of(GROUP_SLOTS).min(self.arena.max_slots - self.mapped);
            self.arena.accounting.map(slots as usize * PAGE_BYTES)
        };
        let preferred = (2 * slots).max(self.mapped / 2);
        let segment = map(preferred).or_else(|_| map(slots))?;
        self.add_segment(segment);
        Ok(())
    }

    pub(super) fn add_segment(&mut self, map: AnonymousMap) {
        assert!(self.mapped.is_multiple_of(GROUP_SLOTS), "only the last segment ends within a group");
        let end = (self.mapped as usize + map.bytes() / PAGE_BYTES).min(self.arena.max_slots as usize) as u32;
        let origin = map.as_mut_ptr().wrapping_sub(self.mapped as usize * PAGE_BYTES);
        for group in self.mapped / GROUP_SLOTS..end.div_ceil(GROUP_SLOTS) {
            let segment = &self.arena.table[group as usize];
            // A reader that sees the new `end` must also see `origin`.
            segment.origin.store(origin, Ordering::Relaxed);
            segment.end.store(end as usize * PAGE_BYTES, Ordering::Release);
        }
        lock(&self.arena.mappings).push(map);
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
    pub(crate) fn birth(&self, slot: ArenaSlot) -> u64 {
        self.births[slot.index()]
    }

    /// Whether all slots were allocated in the epoch being built, so that no view can see them.
    #[inline]
    pub(super) fn is_unpublished(&self, slots: SlotRange) -> bool {
        self.births[slots.indexes()].iter().all(|birth| *birth == self.epoch)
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
        let start = self.arena.address(ArenaSlot::from_index(self.writable / PAGE_BYTES), bytes);
        // SAFETY: the range consists of whole OS pages within the map. They stay readable and keep their contents.
        unsafe { rustix::mm::mprotect(start.cast(), bytes, MprotectFlags::READ | MprotectFlags::WRITE)? };
        self.writable = end;
        Ok(())
    }

    /// Marks free slots as allocated in the epoch being built.
    pub(crate) fn take(&mut self, slots: SlotRange) {
        let indexes = slots.indexes();
        if self.births.len() < indexes.end {
            let is_writable =
                self.arena.accounting == Accounting::Written || indexes.end * PAGE_BYTES <= self.writable;
            assert!(is_writable, "the arena has grown to slot {}", slots.first);
            self.births.resize(indexes.end, FREE);
        }
        for birth in &mut self.births[indexes] {
            assert_eq!(*birth, FREE, "slot {} is allocated only once", slots.first);
            *birth = self.epoch;
        }
    }

    /// Allocates a slot again, with its contents, in the epoch being built.
    ///
    /// # Safety
    ///
    /// As for [`ArenaWriter::free`].
    #[inline]
    pub(crate) unsafe fn reuse(&mut self, slot: ArenaSlot) {
        assert!(self.birth(slot) < self.epoch, "slot {slot} was published");
        self.births[slot.index()] = self.epoch;
    }

    #[inline]
    pub(crate) fn prefetch_birth(&self, slot: ArenaSlot) {
        prefetch_line(self.births.as_ptr().wrapping_add(slot.index()).cast());
    }

    /// Frees slots.
    ///
    /// # Safety
    ///
    /// No view or background write that contains them may be left.
    pub(crate) unsafe fn free(&mut self, slots: SlotRange) {
        for slot in slots.iter() {
            assert_ne!(self.birth(slot), FREE, "slot {slot} is freed only once");
            if cfg!(debug_assertions) {
                // `page_mut` accepts only a slot of the epoch being built.
                self.births[slot.index()] = self.epoch;
                self.page_mut(slot).fill(FREED_BYTE);
            }
            self.births[slot.index()] = FREE;
        }
    }

    /// The page in any slot.
    #[inline]
    pub(crate) fn page(&self, slot: ArenaSlot) -> WriterPage<'_> {
        // SAFETY: every write to the arena borrows this writer mutably.
        unsafe { WriterPage::new(self.arena.shared_page(slot)) }
    }

    /// [`ArenaWriter::page`] of `from`, and [`ArenaWriter::page_mut`] of `to`.
    #[inline]
    pub(crate) fn pages_for_copy(
        &mut self,
        from: ArenaSlot,
        to: ArenaSlot,
    ) -> (WriterPage<'_>, &mut PageBytes) {
        assert_ne!(from, to, "a page is copied to another slot");
        let target = std::ptr::from_mut(self.page_mut(to));
        // SAFETY: the pages differ (asserted), and both results keep this writer borrowed mutably.
        (self.page(from), unsafe { &mut *target })
    }

    /// The writable page in `slot`. Panics unless the slot was allocated in the epoch being built.
    #[inline]
    pub(crate) fn page_mut(&mut self, slot: ArenaSlot) -> &mut PageBytes {
        self.span_mut(SlotRange::single(slot)).first_chunk_mut().expect("the span is one page long")
    }

    /// Like [`ArenaWriter::page_mut`], for consecutive slots.
    #[inline]
    pub(crate) fn span_mut(&mut self, slots: SlotRange) -> &mut [u8] {
        let address = self.arena.address(slots.first, slots.bytes().max(1));
        assert!(self.is_unpublished(slots), "slot {} may be seen by a view", slots.first);
        // SAFETY: in bounds (asserted). The slots were allocated in the unpublished epoch (asserted), so no view has
        // them, and a `WriterPage` would borrow this writer.
        unsafe { std::slice::from_raw_parts_mut(address, slots.bytes()) }
    }

    /// A range of a published page.
    ///
    /// # Safety
    ///
    /// No reader may use the range, or have a slice that covers it.
    #[inline]
    pub(crate) unsafe fn unused_bytes(&mut self, slot: ArenaSlot, bytes: Range<usize>) -> &mut [u8] {
        assert!(bytes.start <= bytes.end && bytes.end <= PAGE_BYTES, "the range lies in the page");
        assert!(self.birth(slot) < self.epoch, "slot {slot} was published");
        let page = self.arena.address(slot, PAGE_BYTES);
        // SAFETY: the range lies in the page (asserted), and nothing else refers to it.
        unsafe { std::slice::from_raw_parts_mut(page.add(bytes.start), bytes.len()) }
    }

    /// Copies bytes within a published page.
    ///
    /// # Safety
    ///
    /// As for [`ArenaWriter::unused_bytes`], for the bytes that are written.
    #[inline]
    pub(crate) unsafe fn copy_to_unused(&mut self, slot: ArenaSlot, from: Range<usize>, to: usize) {
        let len = from.len();
        assert!(len <= PAGE_BYTES && from.start.max(to) <= PAGE_BYTES - len, "both ranges lie in the page");
        let page = self.arena.address(slot, PAGE_BYTES);
        // SAFETY: both ranges lie in the page (asserted), and nothing else refers to the second.
        unsafe { std::ptr::copy(page.add(from.start), page.add(to), len) };
    }

    /// Sets an `offset` in a published page, which readers get by [`SharedPage::load`](super::SharedPage::load).
    ///
    /// # Safety
    ///
    /// No reader may have a slice that covers it.
    #[inline]
    pub(crate) unsafe fn store(&mut self, slot: ArenaSlot, at: usize, offset: usize) {
        let offset = u16::try_from(offset).expect("offsets in a page fit 16 bits");
        // SAFETY: the page is in the arena, and the caller guarantees that readers use only `load`.
        let atomic = unsafe { self.arena.shared_page(slot).atomic(at) };
        let atomic = atomic.expect("the offset is aligned and in the page");
        fault!(ShortcutFault::LinksWithoutRelease, return atomic.store(offset, Ordering::Relaxed));
        atomic.store(offset, Ordering::Release);
    }

    /// Returns the memory of free slots to the OS; their contents are lost. If OS pages are larger than slots, a page
    /// that also holds a slot in use is kept.
    pub(crate) fn release(&mut self, slots: SlotRange) -> io::Result<()> {
        let is_free = |index: usize| self.births.get(index).is_none_or(|birth| *birth == FREE);
        assert!(slots.indexes().all(is_free), "only free slots are released");

        // An earlier call may have kept the OS pages at both ends, so the free slots in them are included.
        let slots_per_page = self.arena.system_page.div_ceil(PAGE_BYTES);
        let Range { mut start, mut end } = slots.indexes();
        while !start.is_multiple_of(slots_per_page) && is_free(start - 1) {
            start -= 1;
        }
        while !end.is_multiple_of(slots_per_page) && end < self.mapped as usize && is_free(end) {
            end += 1;
        }

        let aligned = aligned_range(start * PAGE_BYTES..end * PAGE_BYTES, self.arena.system_page);
        if aligned.is_empty() {
            return Ok(());
        }
        let address = self.arena.address(ArenaSlot::from_index(aligned.start / PAGE_BYTES), aligned.len());
        // SAFETY: nothing refers to free slots (asserted), and a newly allocated slot is written before it is read. The
        // OS drops whole OS pages. The map and the range are aligned to them, and the range lies within the free slots,
        // so no neighboring slot is affected.
        match unsafe { libc::madvise(address.cast(), aligned.len(), libc::MADV_DONTNEED) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}
