//! Address space for the arena.

use std::io;
use std::ptr::null_mut;

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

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
