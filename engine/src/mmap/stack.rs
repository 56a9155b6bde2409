//! The stack of the calling thread.

use std::ops::Range;

/// The bytes by which the stack can still grow. `None` if that is unknown, as in a coroutine.
pub fn remaining_stack_bytes() -> Option<usize> {
    thread_local!(static BOUNDS: Range<usize> = bounds());
    let local = 0_u8;
    let here = (&raw const local).addr();
    BOUNDS.with(|stack| stack.contains(&here).then(|| here - stack.start))
}

#[cfg(target_os = "linux")]
fn bounds() -> Range<usize> {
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
fn bounds() -> Range<usize> {
    0..0
}
