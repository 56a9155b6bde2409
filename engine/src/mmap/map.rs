//! The read-only map of the file.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicPtr, AtomicU64, AtomicUsize, Ordering};

use base::threads::lock;
use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};

use super::{FilePage, PageBytes, aligned_range, bus_error};
use crate::limits::PAGE_BYTES;

/// The address space of all mappings of files in this process.
static MAPPED_BYTES: AtomicU64 = AtomicU64::new(0);

pub(crate) fn mapped_bytes_of_process() -> u64 {
    MAPPED_BYTES.load(Ordering::Relaxed)
}

/// A file mapped read-only.
#[derive(Debug)]
pub struct Map {
    /// The last of `mappings`.
    newest: Newest,
    /// Each one is longer than the one before.
    mappings: Mutex<Vec<Mapping>>,
    pub(crate) cache: CacheSettings,
}

/// How the reads of a map treat the page cache.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CacheSettings {
    pub(crate) checks: CacheChecks,
    /// The memory of the process with its page cache, unless it is read from the system.
    pub(crate) memory_bytes: Option<u64>,
    /// The pages are locked in memory, so the file never exceeds it.
    pub(crate) is_locked: bool,
}

/// When reads call [`Map::is_cached`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CacheChecks {
    /// A seccomp filter may kill the process for that system call.
    #[default]
    Never,
    IfFileExceedsMemory,
    Always,
}

/// The address and the length of a map's newest mapping. The address is stored first, so a thread that has read a
/// length then reads the address of a mapping that is at least that long.
#[derive(Debug)]
struct Newest {
    start: AtomicPtr<u8>,
    len: AtomicUsize,
}

impl Newest {
    #[inline]
    fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    #[inline]
    fn as_mut_ptr(&self) -> *mut u8 {
        self.start.load(Ordering::Acquire)
    }

    /// `advice` is one of the `MADV_` constants of `libc`.
    fn advise_range(&self, advice: libc::c_int, offset: usize, bytes: usize) -> io::Result<()> {
        let end = offset.saturating_add(bytes).min(self.len());
        let start = offset.min(end) / rustix::param::page_size() * rustix::param::page_size();
        // SAFETY: the range lies in the mapping. That is shared and read-only, so no advice changes its contents.
        match unsafe { libc::madvise(self.as_mut_ptr().wrapping_add(start).cast(), end - start, advice) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

#[derive(Debug)]
struct Mapping {
    raw: MmapRaw,
    /// The index in the SIGBUS handler's table, if it is registered.
    handler_index: Option<usize>,
}

impl Drop for Mapping {
    fn drop(&mut self) {
        MAPPED_BYTES.fetch_sub(self.raw.len() as u64, Ordering::Relaxed);
        if let Some(index) = self.handler_index {
            bus_error::unregister(index);
        }
    }
}

impl Map {
    /// Maps `file` over `reserve` bytes. The file may be shorter; pages beyond its end are never touched.
    pub fn of_file(file: &std::fs::File, reserve: u64) -> io::Result<Self> {
        let reserve = usize::try_from(reserve).map_err(io::Error::other)?;
        let raw = MmapOptions::new().len(reserve).map_raw_read_only(file)?;
        MAPPED_BYTES.fetch_add(raw.len() as u64, Ordering::Relaxed);
        Ok(Map {
            newest: Newest { start: raw.as_mut_ptr().into(), len: raw.len().into() },
            mappings: Mutex::new(vec![Mapping { raw, handler_index: None }]),
            cache: CacheSettings::default(),
        })
    }

    /// Continues with a longer map of the same file. Existing references stay valid.
    pub(crate) fn grow(&self, longer: Map) {
        let mut mappings = lock(&self.mappings);
        assert!(longer.reserved() > self.reserved(), "a map never shrinks");
        // The address comes before the length: see `Newest`.
        self.newest.start.store(longer.newest.as_mut_ptr(), Ordering::Release);
        self.newest.len.store(longer.newest.len(), Ordering::Release);
        for old in mappings.iter() {
            // Frees the page tables. If that fails, they are freed with the mapping.
            // SAFETY: the mapping is shared and read-only, so the next access reads the same bytes from the file.
            let _ = unsafe { old.raw.unchecked_advise(UncheckedAdvice::DontNeed) };
        }
        mappings.append(&mut lock(&longer.mappings));
    }

    /// Unmaps the mappings shorter than `bytes`, which was once the result of [`Map::reserved`].
    ///
    /// # Safety
    ///
    /// No reference into the map, and no call of a method, may be left from before that time.
    pub(crate) unsafe fn unmap_shorter_than(&self, bytes: u64) {
        assert!(bytes <= self.reserved(), "the newest mapping stays");
        lock(&self.mappings).retain(|mapping| mapping.raw.len() as u64 >= bytes);
    }

    /// The address space of all mappings of this map.
    pub(crate) fn mapped_bytes(&self) -> u64 {
        lock(&self.mappings).iter().map(|mapping| mapping.raw.len() as u64).sum()
    }

    /// Registers a new map with the SIGBUS handler, which prints the page and the file to stderr before the process
    /// dies. Reading a mapped page raises SIGBUS if the device fails or another process has truncated the file.
    pub(crate) fn watched(self, name: &str) -> Self {
        let index = bus_error::register(self.newest.as_mut_ptr() as usize, self.newest.len(), name);
        lock(&self.mappings)[0].handler_index = index;
        self
    }

    /// The length of the newest mapping, not of the file.
    #[inline]
    pub(crate) fn reserved(&self) -> u64 {
        self.newest.len() as u64
    }

    /// `bytes` bytes at `offset`. The caller has checked that the *file* is that long; this checks the map.
    #[inline]
    pub(crate) fn bytes(&self, offset: u64, bytes: usize) -> &[u8] {
        let end = offset.checked_add(bytes as u64).expect("offsets in a file are below 2^63");
        assert!(end <= self.reserved(), "the file never grows beyond its map");
        // SAFETY: the range lies in the map (asserted) and in the file (checked by the caller; the file is never
        // truncated below a page that a view can reach). The bytes do not change while referenced: see [`super`].
        unsafe { std::slice::from_raw_parts(self.newest.as_mut_ptr().add(offset as usize), bytes) }
    }

    /// Starts an asynchronous read into the page cache. A failure only costs time.
    pub(crate) fn prefetch(&self, offset: u64, bytes: usize) {
        let Ok(offset) = usize::try_from(offset) else { return };
        let _ = self.newest.advise_range(libc::MADV_WILLNEED, offset, bytes);
    }

    /// Like [`Map::prefetch`], for any length. The kernel cuts one call down to the device's read-ahead or request
    /// size.
    pub(crate) fn prefetch_all(&self, offset: u64, bytes: usize) {
        const CALL_BYTES: usize = 128 << 10;
        for start in (0..bytes).step_by(CALL_BYTES) {
            self.prefetch(offset + start as u64, CALL_BYTES.min(bytes - start));
        }
    }

    /// Unmaps the pages of the range until their next access, so that `File::evict` can remove them. A failure only
    /// costs time.
    pub(crate) fn unmap(&self, offset: u64, bytes: usize) {
        let end = (offset as usize + bytes).min(self.newest.len());
        let range = aligned_range(offset as usize..end, rustix::param::page_size());
        let _ = self.newest.advise_range(libc::MADV_DONTNEED, range.start, range.len());
    }

    /// Makes a page fault read only its own page. A failure only costs time.
    pub(crate) fn disable_read_ahead(&self) {
        let _ = self.newest.advise_range(libc::MADV_RANDOM, 0, usize::MAX);
    }

    pub(crate) fn enable_read_ahead(&self) {
        let _ = self.newest.advise_range(libc::MADV_NORMAL, 0, usize::MAX);
    }

    /// Whether the bytes can be read without waiting for the device. `None` if the kernel does not tell.
    pub(crate) fn is_cached(&self, offset: u64, bytes: usize) -> Option<bool> {
        let page = rustix::param::page_size();
        let first = offset as usize / page * page;
        let end = (offset as usize + bytes).min(self.newest.len());
        let mut states = [0_u8; 64];
        let step = states.len() * page;
        for start in (first..end).step_by(step) {
            let address = self.newest.as_mut_ptr().wrapping_add(start);
            let len = step.min(end - start);
            // SAFETY: the call does not access the range. It writes one byte for each page, and `states` has room.
            let is_known = unsafe { libc::mincore(address.cast(), len, states.as_mut_ptr().cast()) } == 0;
            if !is_known {
                return None;
            }
            // The lowest bit is set for a cached page.
            if states[..len.div_ceil(page)].iter().any(|state| state & 1 == 0) {
                return Some(false);
            }
        }
        Some(true)
    }

    /// Loads bytes into the page cache and maps them, so that accessing them causes no page fault. Falls back to a
    /// prefetch.
    pub(crate) fn populate(&self, offset: u64, bytes: usize) {
        #[cfg(all(target_os = "linux", not(feature = "portable")))]
        if let Ok(offset) = usize::try_from(offset)
            && self.newest.advise_range(libc::MADV_POPULATE_READ, offset, bytes).is_ok()
        {
            return;
        }
        self.prefetch(offset, bytes);
    }

    /// `mlock` would load the whole map, which is longer than the file.
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    pub(crate) fn locked(self, _bytes: u64) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Locks pages in memory as they are accessed, and loads the first `bytes` bytes now.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    pub(crate) fn locked(mut self, bytes: u64) -> io::Result<Self> {
        use rustix::mm::MlockFlags;
        // SAFETY: the range is the map, and locking does not change its contents.
        unsafe {
            rustix::mm::mlock_with(self.newest.as_mut_ptr().cast(), self.newest.len(), MlockFlags::ONFAULT)?;
        }
        self.populate(0, usize::try_from(bytes).unwrap_or(usize::MAX).min(self.newest.len()));
        self.cache.is_locked = true;
        Ok(self)
    }

    /// Like [`Map::bytes`], for one page.
    pub(crate) fn page(&self, page: FilePage) -> &PageBytes {
        let bytes = self.bytes(page.offset(), PAGE_BYTES);
        bytes.first_chunk().expect("the slice is one page long")
    }
}

/// Calls `mincore` without effect, to find out whether a seccomp filter kills the process for it.
pub fn try_mincore() {
    // SAFETY: the range is empty, so the kernel writes nothing.
    unsafe { libc::mincore(std::ptr::null_mut(), 0, &mut 0) };
}
