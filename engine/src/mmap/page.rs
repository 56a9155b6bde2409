//! Pages as bytes: shared access, aligned buffers, and prefetching into the CPU cache.

use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

use memmap2::MmapMut;

use crate::limits::PAGE_BYTES;

/// The length of a cache line of the CPU.
pub(crate) const LINE_BYTES: usize = 64;

pub(crate) type PageBytes = [u8; PAGE_BYTES];

/// A page whose unused bytes may be written meanwhile, so that no reference may cover all of it.
#[derive(Clone, Copy)]
pub(crate) struct SharedPage<'a> {
    pub(super) start: NonNull<u8>,
    pub(super) lifetime: PhantomData<&'a PageBytes>,
}

// SAFETY: it is only an address, and the conditions for reading through it cover all threads.
unsafe impl Send for SharedPage<'_> {}
// SAFETY: the same.
unsafe impl Sync for SharedPage<'_> {}

impl<'a> SharedPage<'a> {
    #[inline(always)]
    pub(crate) fn of(bytes: &'a PageBytes) -> SharedPage<'a> {
        SharedPage { start: NonNull::from_ref(bytes).cast(), lifetime: PhantomData }
    }

    /// `None` if the range reaches beyond the page.
    ///
    /// # Safety
    ///
    /// No thread may write these bytes during `'a`.
    #[inline(always)]
    pub(crate) unsafe fn get(self, at: usize, len: usize) -> Option<&'a [u8]> {
        if len > PAGE_BYTES || at > PAGE_BYTES - len {
            return None;
        }
        // SAFETY: the range lies in the page, which lives for `'a`. The caller guarantees the rest.
        Some(unsafe { std::slice::from_raw_parts(self.start.as_ptr().add(at), len) })
    }

    /// Reads an offset in a page of the arena that [`ArenaWriter::store`](super::ArenaWriter::store) may be changing.
    /// The bytes that were written before that call are then visible. It is zero if `at` is no place for an offset.
    ///
    /// # Safety
    ///
    /// As for [`SharedPage::atomic`].
    #[inline(always)]
    pub(crate) unsafe fn load(self, at: usize) -> usize {
        // SAFETY: the caller guarantees it.
        unsafe { self.atomic(at) }.map_or(0, |offset| offset.load(Ordering::Acquire).into())
    }

    /// `None` if the number is not aligned, or lies beyond the page.
    ///
    /// # Safety
    ///
    /// The page must be in the arena. An access through the result may race only with atomic accesses.
    #[inline(always)]
    pub(super) unsafe fn atomic(self, at: usize) -> Option<&'a AtomicU16> {
        let address = self.start.as_ptr().wrapping_add(at).cast::<AtomicU16>();
        if at > PAGE_BYTES - size_of::<AtomicU16>() || !address.is_aligned() {
            return None;
        }
        // SAFETY: the number is aligned and lies in the page, which lives for `'a`. The caller guarantees the rest.
        Some(unsafe { &*address })
    }

    /// An address for [`prefetch_together`].
    #[inline]
    pub(crate) fn address(self, at: usize) -> Option<NonNull<u8>> {
        NonNull::new(self.start.as_ptr().wrapping_add(at))
    }

    /// Prefetches bytes into the CPU cache, whether or not they are used.
    #[inline]
    pub(crate) fn prefetch(self, bytes: Range<usize>) {
        let end = bytes.end.min(PAGE_BYTES);
        for at in (bytes.start..end).step_by(LINE_BYTES) {
            prefetch_line(self.start.as_ptr().wrapping_add(at));
        }
    }
}

/// A page of the arena that cannot change, because it borrows the [`ArenaWriter`](super::ArenaWriter).
#[derive(Clone, Copy)]
pub(crate) struct WriterPage<'a>(SharedPage<'a>);

impl<'a> WriterPage<'a> {
    /// # Safety
    ///
    /// The page must be in the arena, and must not be written during `'a`.
    #[inline(always)]
    pub(super) unsafe fn new(page: SharedPage<'a>) -> WriterPage<'a> {
        WriterPage(page)
    }

    #[inline(always)]
    pub(crate) fn shared(self) -> SharedPage<'a> {
        self.0
    }

    #[inline(always)]
    pub(crate) fn bytes(self) -> &'a PageBytes {
        // SAFETY: the page lives for `'a`, and is not written meanwhile.
        unsafe { self.0.start.cast().as_ref() }
    }
}

/// A page-aligned buffer for direct I/O.
#[derive(Debug)]
pub(crate) struct PageBuffer {
    bytes: MmapMut,
    len: usize,
}

impl PageBuffer {
    pub(crate) fn new(bytes: usize) -> io::Result<Self> {
        Ok(PageBuffer { bytes: MmapMut::map_anon(bytes)?, len: 0 })
    }

    pub(crate) fn filled(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.len()
    }

    /// Sets the length to `bytes` and returns those bytes for overwriting.
    pub(crate) fn fill(&mut self, bytes: usize) -> &mut [u8] {
        self.len = bytes;
        &mut self.bytes[..bytes]
    }

    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len() - self.len
    }

    /// Appends bytes, which must fit.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    pub(crate) fn clear(&mut self) {
        self.len = 0;
    }
}

/// Prefetches bytes into the CPU cache.
#[inline]
pub(crate) fn prefetch(bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let Range { start, end } = bytes.as_ptr_range();
    let mut line = start.wrapping_sub(start.addr() % LINE_BYTES);
    while line < end {
        prefetch_line(line);
        line = line.wrapping_add(LINE_BYTES);
    }
}

/// Prefetches lines in different pages. Each waits for its TLB miss, and these overlap only if no work separates them.
#[inline(never)]
pub(crate) fn prefetch_together<const N: usize>(addresses: [Option<NonNull<u8>>; N]) {
    for address in addresses.iter().flatten() {
        prefetch_line(address.as_ptr());
    }
}

/// Prefetches the cache line of any address. Does nothing on other architectures than x86-64 and arm64.
#[inline]
pub(crate) fn prefetch_line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch neither reads nor writes memory, and it never faults.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: the same.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}
