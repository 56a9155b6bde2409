//! The arena as readers see it, and its address space.

use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

use super::{ArenaSlot, ArenaWriter, SharedPage, SlotRange, prefetch_line};
use crate::limits::{MAX_PAGES, PAGE_BYTES};

/// Which reserved memory the OS counts against its commit limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accounting {
    /// Only pages that were written.
    Written,
    /// All writable pages, so the arena makes pages writable on demand.
    Writable,
}

impl Accounting {
    /// The mode of this system: `vm.overcommit_memory` is 2 for strict accounting.
    fn of_system() -> Accounting {
        let mode = std::fs::read_to_string("/proc/sys/vm/overcommit_memory");
        let is_strict = mode.is_ok_and(|mode| mode.trim() == "2");
        if is_strict { Accounting::Writable } else { Accounting::Written }
    }

    pub(super) fn map(self, bytes: usize) -> io::Result<AnonymousMap> {
        match self {
            Accounting::Written => AnonymousMap::new(bytes, ProtFlags::READ | ProtFlags::WRITE),
            Accounting::Writable => AnonymousMap::new(bytes, ProtFlags::READ),
        }
    }
}

/// The slots of one entry of an arena's table: 4 MiB. A segment consists of whole groups, except at the arena's end.
pub(super) const GROUP_SLOTS: u32 = 1024;

/// [`Arena::reserve`] fails if the OS rejects even this many bytes.
const MIN_RESERVED_BYTES: usize = 64 << 20;

/// Anonymous memory for dirty pages, addressed by [`ArenaSlot`]. It consists of *segments*, each one mapping.
#[derive(Debug)]
pub(crate) struct Arena {
    /// By group of slots: its segment.
    pub(super) table: Box<[Segment]>,
    pub(super) mappings: Mutex<Vec<AnonymousMap>>,
    pub(super) max_slots: u32,
    pub(super) accounting: Accounting,
    /// The page size of the OS: usually 4 KiB, up to 64 KiB on some machines.
    pub(super) system_page: usize,
}

/// All zeros until the segment is mapped. `end` is stored last.
#[derive(Debug)]
pub(super) struct Segment {
    /// The address that slot 0 would have if the segment began with it.
    pub(super) origin: AtomicPtr<u8>,
    /// The offset from `origin` at which the segment ends.
    pub(super) end: AtomicUsize,
}

impl Arena {
    /// Reserves all address space at once. Memory is allocated page by page when slots are first written. If the OS
    /// rejects `reserve`, the size is halved repeatedly, down to [`MIN_RESERVED_BYTES`].
    pub(crate) fn reserve(reserve: usize) -> io::Result<(Arc<Arena>, ArenaWriter)> {
        Arena::reserve_as(Accounting::of_system(), reserve)
    }

    pub(super) fn reserve_as(
        accounting: Accounting,
        mut reserve: usize,
    ) -> io::Result<(Arc<Arena>, ArenaWriter)> {
        let map = loop {
            match accounting.map(reserve) {
                Ok(map) => break map,
                Err(e) if reserve <= MIN_RESERVED_BYTES => return Err(e),
                Err(_) => reserve /= 2,
            }
        };
        let mut writer = ArenaWriter::new(Arena::unmapped(accounting, reserve));
        writer.add_segment(map);
        Ok((Arc::clone(&writer.arena), writer))
    }

    /// Reserves address space as the writer grows, up to `max_bytes`.
    pub(crate) fn on_demand(max_bytes: usize) -> (Arc<Arena>, ArenaWriter) {
        let writer = ArenaWriter::new(Arena::unmapped(Accounting::of_system(), max_bytes));
        (Arc::clone(&writer.arena), writer)
    }

    pub(super) fn unmapped(accounting: Accounting, max_bytes: usize) -> Arena {
        let max_slots = (max_bytes / PAGE_BYTES).min(MAX_PAGES as usize) as u32;
        let groups = max_slots.div_ceil(GROUP_SLOTS) as usize;
        // SAFETY: all zeros is a valid `Segment`. The allocator need not touch such memory.
        let table = unsafe { Box::new_zeroed_slice(groups).assume_init() };
        Arena {
            table,
            mappings: Mutex::default(),
            max_slots,
            accounting,
            system_page: rustix::param::page_size(),
        }
    }

    /// The most slots that the arena can have.
    pub(crate) fn max_slots(&self) -> u32 {
        self.max_slots
    }

    /// The address of `slot`, if `bytes` bytes from there on lie in one segment.
    #[inline]
    pub(super) fn find(&self, slot: ArenaSlot, bytes: usize) -> Option<*mut u8> {
        let segment = self.table.get((slot.0 / GROUP_SLOTS) as usize)?;
        let end = slot.offset().checked_add(bytes)?;
        // The writer stores `end` last, so a thread that sees it also sees `origin`.
        if end > segment.end.load(Ordering::Acquire) {
            return None;
        }
        Some(segment.origin.load(Ordering::Relaxed).wrapping_add(slot.offset()))
    }

    #[inline]
    pub(super) fn address(&self, slot: ArenaSlot, bytes: usize) -> *mut u8 {
        self.find(slot, bytes).unwrap_or_else(|| panic!("slot {slot} is in the arena"))
    }

    #[inline]
    pub(crate) fn is_mapped(&self, slot: ArenaSlot) -> bool {
        self.find(slot, PAGE_BYTES).is_some()
    }

    /// Part of the span that starts at `slot`.
    ///
    /// # Safety
    ///
    /// While the result lives, the slots must be [held](super). The bytes must not be in a leaf, or in the unwritten
    /// part of an open span.
    #[inline]
    pub(crate) unsafe fn part(&self, slot: ArenaSlot, bytes: Range<usize>) -> &[u8] {
        assert!(bytes.start <= bytes.end, "the range is not reversed");
        let address = self.address(slot, bytes.end.max(1));
        // SAFETY: in one segment (checked by `address`); anonymous memory reads as zeros before it is first written.
        // The caller guarantees that the bytes do not change.
        unsafe { std::slice::from_raw_parts(address.add(bytes.start), bytes.end - bytes.start) }
    }

    /// The address of a page. This reads nothing.
    #[inline]
    pub(crate) fn shared_page(&self, slot: ArenaSlot) -> SharedPage<'_> {
        let start = NonNull::new(self.address(slot, PAGE_BYTES)).expect("a mapping does not start at 0");
        SharedPage { start, lifetime: PhantomData }
    }

    /// Prefetches lines of any slot or span into the CPU cache, also of one that another thread is writing.
    #[inline]
    pub(crate) fn prefetch(&self, slot: ArenaSlot, offsets: impl Iterator<Item = usize>) {
        let Some(start) = self.find(slot, PAGE_BYTES) else { return };
        for offset in offsets {
            prefetch_line(start.wrapping_add(offset));
        }
    }

    /// Backs slots of one segment with memory, so that writing them causes no page fault. Their contents do not change,
    /// so they may be in use. This needs Linux 5.14, and a failure only costs time.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    pub(crate) fn populate(&self, slots: SlotRange) {
        if slots.pages == 0 {
            return;
        }
        let Some(address) = self.find(slots.first, slots.bytes()) else { return };
        // The advice must begin at a page of the OS.
        let before = slots.first.offset() % self.system_page;
        let start = address.wrapping_sub(before).cast();
        let advice = rustix::mm::Advice::LinuxPopulateWrite;
        // SAFETY: the range lies in one segment, and the advice does not change its contents.
        let _ = unsafe { rustix::mm::madvise(start, before + slots.bytes(), advice) };
    }

    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    pub(crate) fn populate(&self, _slots: SlotRange) {}
}

#[cfg(any(target_os = "linux", target_os = "android"))]
const NO_SWAP_RESERVE: MapFlags = MapFlags::NORESERVE;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const NO_SWAP_RESERVE: MapFlags = MapFlags::empty();

/// A private mapping of zeros. Unlike those of `memmap2`, it can begin read-only without a file such as `/dev/zero`, which
/// a process may lack after `chroot`.
#[derive(Debug)]
pub(super) struct AnonymousMap {
    start: *mut u8,
    bytes: usize,
}

// SAFETY: the value only owns the range. It neither reads nor writes it.
unsafe impl Send for AnonymousMap {}

impl AnonymousMap {
    pub(super) fn new(bytes: usize, protection: ProtFlags) -> io::Result<AnonymousMap> {
        // SAFETY: the kernel chooses an unused address.
        let start =
            unsafe { mmap_anonymous(null_mut(), bytes, protection, MapFlags::PRIVATE | NO_SWAP_RESERVE)? };
        // A core dump would have all of it, also the pages that were never written.
        #[cfg(target_os = "linux")]
        // SAFETY: the range is the new mapping, and the advice does not change its contents.
        let _ = unsafe { rustix::mm::madvise(start, bytes, rustix::mm::Advice::LinuxDontDump) };
        Ok(AnonymousMap { start: start.cast(), bytes })
    }

    pub(super) fn as_mut_ptr(&self) -> *mut u8 {
        self.start
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for AnonymousMap {
    fn drop(&mut self) {
        // SAFETY: the range is this mapping. Every reference into it borrows from the arena, which owns this value.
        let _ = unsafe { munmap(self.start.cast(), self.bytes) };
    }
}
