//! Limits the freed memory that glibc's allocator keeps. Only the program does this: a host of the library owns its
//! allocator.
//!
//! By default both thresholds rise with the largest block that was ever freed, up to 32 and 64 MiB, and apply to each of
//! eight arenas per core. Workers change roles, so in time every arena would keep the buffers of every role.

#![expect(unsafe_code, reason = "a call of glibc")]

/// Blocks of this size or more are mapped on their own, and unmapped when they are freed.
const MMAP_THRESHOLD_BYTES: libc::c_int = 2 << 20;
/// The free memory that an arena keeps at its end.
const TRIM_THRESHOLD_BYTES: libc::c_int = 4 << 20;

/// Call this before other threads start. It does nothing if the user has configured the allocator.
pub(crate) fn limit_retained_memory() {
    let tunables = std::env::var("GLIBC_TUNABLES").unwrap_or_default();
    let variables = ["MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"];
    if tunables.contains("glibc.malloc.") || variables.iter().any(|name| std::env::var_os(name).is_some()) {
        return;
    }
    // SAFETY: the calls take no pointer, and no other thread allocates yet. If one fails, the default stays.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
    }
}
