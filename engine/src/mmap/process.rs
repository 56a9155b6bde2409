//! What the memory of the process tells: whether it was forked, and how much of the calling thread's stack is left.

use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering};

use memmap2::MmapRaw;

/// Tells the child of a `fork` from the process that created this value. The child shares the map of a file whose pages
/// its parent reuses, so it must not read them.
#[derive(Debug)]
pub struct ForkDetector {
    /// Its first byte is 1. The kernel gives a child zeros instead, since Linux 4.14.
    page: Option<MmapRaw>,
    process: u32,
}

impl Default for ForkDetector {
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn default() -> Self {
        ForkDetector { page: None, process: std::process::id() }
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn default() -> Self {
        ForkDetector { page: page_wiped_on_fork(), process: std::process::id() }
    }
}

/// A page that begins with 1 in this process, and with 0 in its children.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn page_wiped_on_fork() -> Option<MmapRaw> {
    let mut page = memmap2::MmapMut::map_anon(1).ok()?;
    page[0] = 1;
    let wipe = rustix::mm::Advice::LinuxWipeOnFork;
    // SAFETY: the range is this map, and the advice changes nothing in this process. No reference to the page outlives
    // this function, and later reads are atomic.
    unsafe { rustix::mm::madvise(page.as_mut_ptr().cast(), page.len(), wipe) }.ok()?;
    Some(page.into())
}

impl ForkDetector {
    /// Whether this process is a child. It makes no system call, except on an old Linux or another system.
    #[inline]
    pub fn is_child(&self) -> bool {
        match &self.page {
            // SAFETY: the byte lies in the map, which lives as long as `self`, and is accessed only here.
            Some(page) => unsafe { AtomicU8::from_ptr(page.as_mut_ptr()) }.load(Ordering::Relaxed) == 0,
            None => std::process::id() != self.process,
        }
    }
}

/// The bytes by which the stack can still grow. `None` if that is unknown, as in a coroutine.
pub fn remaining_stack_bytes() -> Option<usize> {
    thread_local!(static BOUNDS: Range<usize> = stack_bounds());
    let local = 0_u8;
    let here = (&raw const local).addr();
    BOUNDS.with(|stack| stack.contains(&here).then(|| here - stack.start))
}

#[cfg(target_os = "linux")]
fn stack_bounds() -> Range<usize> {
    let mut attributes = std::mem::MaybeUninit::uninit();
    let mut start = std::ptr::null_mut();
    let mut bytes = 0;
    // SAFETY: the attributes are used only after the first call has initialized them.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) == 0 {
            libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut start, &raw mut bytes);
            libc::pthread_attr_destroy(attributes.as_mut_ptr());
        }
    }
    start.addr()..start.addr() + bytes
}

#[cfg(not(target_os = "linux"))]
fn stack_bounds() -> Range<usize> {
    0..0
}
