//! glibc gives each thread an *arena*, up to eight for each core, and an arena keeps what was freed in it.
//!
//! # A reliance on glibc's implementation
//!
//! glibc's manual marks `mallopt` as unsafe beside other threads (`MT-Unsafe const:mallopt`), because they read its
//! parameters without a lock. [`configure`] runs before any thread. But each trim lowers `M_TRIM_THRESHOLD` for a moment,
//! because no other call returns the free end of another thread's arena. That parameter is one aligned word, which only
//! decides whether `free` returns memory, so either value is valid. Unless it is set, glibc's own `free` changes it in
//! the same way, without a lock.

#![expect(unsafe_code, reason = "calls of glibc")]

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::hint::black_box;
use std::sync::{Mutex, OnceLock};

use base::threads::lock;
use libc::{M_ARENA_MAX, M_MMAP_THRESHOLD, M_TRIM_THRESHOLD};

/// glibc's limit on two cores. Small allocations come from a cache of each thread, without an arena's lock.
const MAX_ARENAS: c_int = 16;
/// An arena's memory is in aligned regions of this size.
const REGION_BYTES: usize = 64 << 20;
/// Too large for a thread's cache.
const SMALL_BYTES: usize = 2 << 10;
/// Freeing this much makes an arena check its free end.
const LARGE_BYTES: usize = 80 << 10;

/// The free bytes that may stay at the end of an arena between two trims. Reusing them saves page faults.
static KEPT_BYTES: OnceLock<c_int> = OnceLock::new();
/// An allocation in each arena, by its first region.
static ALLOCATIONS: Mutex<BTreeMap<usize, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Call this before the first thread starts. `MALLOC_ARENA_MAX` can lower the number of arenas. With `arena_max` in
/// `GLIBC_TUNABLES`, the allocator is left alone.
pub fn configure(memory_bytes: u64) {
    if std::env::var("GLIBC_TUNABLES").is_ok_and(|settings| settings.contains("glibc.malloc.arena_max")) {
        return;
    }
    let arenas = std::env::var("MALLOC_ARENA_MAX").ok().and_then(|count| count.parse().ok());
    set(M_ARENA_MAX, arenas.filter(|count| (1..MAX_ARENAS).contains(count)).unwrap_or(MAX_ARENAS));
    let kept = *KEPT_BYTES.get_or_init(|| (memory_bytes / 64).clamp(1 << 20, 32 << 20) as c_int);
    set(M_TRIM_THRESHOLD, kept);
    // A larger allocation has a mapping of its own, which is returned when it is freed. Smaller ones stay in their
    // arena until the next trim, and a burst of requests leaves hundreds of them.
    set(M_MMAP_THRESHOLD, (memory_bytes / 1024).clamp(256 << 10, 16 << 20) as c_int);
}

/// Includes the calling thread's arena in all later trims.
pub fn register_thread() {
    let allocation = Vec::<u8>::with_capacity(SMALL_BYTES);
    let region = allocation.as_ptr().addr() / REGION_BYTES;
    lock(&ALLOCATIONS).entry(region).or_insert(allocation);
}

/// `malloc_trim` returns the free pages within all arenas, but the free end only of the main thread's. Another arena returns
/// its end when a large allocation in it shrinks.
pub(crate) fn trim() {
    let Some(kept) = KEPT_BYTES.get() else { return };
    let mut allocations = lock(&ALLOCATIONS);
    set(M_TRIM_THRESHOLD, 0);
    for allocation in allocations.values_mut() {
        if allocation.try_reserve_exact(LARGE_BYTES).is_ok() {
            black_box(allocation).shrink_to(SMALL_BYTES);
        }
    }
    set(M_TRIM_THRESHOLD, *kept);
    drop(allocations);
    // SAFETY: it locks each arena, and touches only free memory.
    unsafe { libc::malloc_trim(0) };
}

fn set(parameter: c_int, value: c_int) {
    // SAFETY: beside other threads only `M_TRIM_THRESHOLD` is set. The module's comment says why that is harmless.
    unsafe { libc::mallopt(parameter, value) };
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use harness::test_support::{child_argument, child_command};

    use super::*;

    fn anonymous_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        field.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10
    }

    /// One test, because the settings and the memory belong to the whole process. It runs in its own.
    #[test]
    fn a_trim_returns_what_other_threads_have_freed_and_arenas_are_bounded() {
        if child_argument().is_none() {
            let test = std::thread::current().name().unwrap().to_owned();
            let output = child_command(&test, "").output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
            return;
        }
        // SAFETY: it takes only numbers. Huge pages would round each arena up to 2 MiB.
        unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize) };
        // glibc's limit on 192 cores.
        set(M_ARENA_MAX, 1536);
        configure(8 << 30);
        let (before, all_run) = (anonymous_mib(), Barrier::new(8));
        let allocate = |keeps_end: bool| {
            register_thread();
            let buffers = black_box([(); 8].map(|()| vec![1_u8; 1 << 20]));
            let end = keeps_end.then(|| black_box(vec![1_u8; 200 << 10]));
            all_run.wait();
            drop(buffers);
            end
        };
        let _ends = thread::scope(|scope| {
            let threads = Vec::from_iter((0..8).map(|number| scope.spawn(move || allocate(number % 2 == 0))));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
        });
        let kept = anonymous_mib();
        trim();
        let after = anonymous_mib();
        assert!(kept >= before + 32 && after <= before + 8, "{before}, {kept} and {after} MiB");

        let all_registered = Barrier::new(40);
        thread::scope(|scope| {
            for _ in 0..40 {
                scope.spawn(|| {
                    register_thread();
                    all_registered.wait();
                });
            }
        });
        // The main arena is not aligned, so it may lie in two regions.
        let regions = ALLOCATIONS.lock().unwrap().len();
        assert!(regions <= 16 + 1, "{regions}");

        configure(256 << 20);
        let before = anonymous_mib();
        // The small allocations keep the large ones from the end of the arena.
        let (large, _small): (Vec<_>, Vec<_>) =
            (0..64).map(|_| black_box((vec![1_u8; 1_000_000], vec![1_u8; 64 << 10]))).unzip();
        drop(large);
        assert!(anonymous_mib() <= before + 24, "large buffers were not returned at once");

        trims_leave_the_allocations_of_running_threads_intact();
    }

    fn trims_leave_the_allocations_of_running_threads_intact() {
        let allocate = || {
            register_thread();
            for round in 0..500 {
                let expected = [round as u8; 64];
                let buffers =
                    black_box([3 << 10, 100 << 10, 200 << 10].map(|bytes| vec![expected[0]; bytes]));
                assert!(
                    buffers.iter().all(|buffer| buffer.starts_with(&expected) && buffer.ends_with(&expected))
                );
            }
        };
        thread::scope(|scope| {
            let threads = [(); 4].map(|()| scope.spawn(allocate));
            while !threads.iter().all(|thread| thread.is_finished()) {
                trim();
            }
        });
    }
}
