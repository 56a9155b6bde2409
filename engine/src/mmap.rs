//! Shared memory whose safety rests on rules instead of types. This is the only unsafe code in the crate.
//!
//! The *map* shows the file, read-only. The *arena* holds dirty pages. Both return `&[u8]`, and the bytes never move or
//! change while such a reference lives, because
//!
//! - a map grows by mapping the whole file again. Its older mappings stay until no thread can refer to them
//!   (`btree::address_space`). An arena grows by segments, which stay as long as the arena;
//! - a file page is written only while it is free, and it becomes free only when no durable state and no pinned view
//!   can reach it (`btree::space::epochs`);
//! - an arena page is written only through the single [`ArenaWriter`], and only while its birth epoch is unpublished,
//!   so no reader can reach it. [`ArenaWriter::page_mut`] asserts this. The writer's own references borrow from the
//!   tree that owns the `ArenaWriter`;
//! - an arena run that grows while views see it is written only through an [`OpenRun`], and only in its gap: the bytes
//!   not written since the run was allocated. Each byte is written once. A view gets only the ranges that were written
//!   when it was published, and reads only those through [`Arena::part`];
//! - a published leaf is written only through [`ArenaWriter::unused_bytes`], outside the header and the cells that any
//!   view uses (`btree::extend`). Readers get it as a [`SharedPage`], and take slices only of these two parts;
//! - the writer can lend a free slot. Only the owner of its [`LentSlot`] uses it, until the writer takes it back;
//! - an arena page is freed or reused only by [`ArenaWriter`], under the same rule as a file page.
#![allow(unsafe_code, reason = "memory maps; every block has a safety comment")]

use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicPtr, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use memmap2::{MmapMut, MmapOptions, MmapRaw, UncheckedAdvice};
use rustix::mm::MprotectFlags;

use crate::limits::PAGE_BYTES;

pub(crate) type PageBytes = [u8; PAGE_BYTES];

/// A page whose unused bytes may be written meanwhile, so that no reference may cover all of it.
#[derive(Clone, Copy)]
pub(crate) struct SharedPage<'a> {
    start: NonNull<u8>,
    lifetime: PhantomData<&'a PageBytes>,
}

// SAFETY: it gives only shared access to bytes, like `&PageBytes`.
unsafe impl Send for SharedPage<'_> {}
// SAFETY: the same.
unsafe impl Sync for SharedPage<'_> {}

impl<'a> SharedPage<'a> {
    #[inline(always)]
    pub(crate) fn of(bytes: &'a PageBytes) -> SharedPage<'a> {
        SharedPage { start: NonNull::from_ref(bytes).cast(), lifetime: PhantomData }
    }

    /// `None` if the range reaches beyond the page. The caller must not ask for bytes that may be written: see the module
    /// docs.
    #[inline(always)]
    pub(crate) fn get(self, at: usize, len: usize) -> Option<&'a [u8]> {
        // SAFETY: the range lies in the page, which lives for `'a`. Its bytes do not change: see the module docs.
        (len <= PAGE_BYTES && at <= PAGE_BYTES - len)
            .then(|| unsafe { std::slice::from_raw_parts(self.start.as_ptr().add(at), len) })
    }

    /// Prefetches bytes into the CPU cache, whether or not they are used.
    #[inline]
    pub(crate) fn prefetch(self, bytes: Range<usize>) {
        let lines = (bytes.start..bytes.end.min(PAGE_BYTES)).step_by(LINE_BYTES);
        lines.for_each(|at| prefetch_line(self.start.as_ptr().wrapping_add(at)));
    }
}

/// The address space of all mappings of files in this process.
static MAPPED_BYTES: AtomicU64 = AtomicU64::new(0);

pub(crate) fn mapped_bytes_of_process() -> u64 {
    MAPPED_BYTES.load(Ordering::Relaxed)
}

/// A file mapped read-only.
#[derive(Debug)]
pub struct Map {
    /// The last of `mappings`.
    map: Newest,
    /// Each one is longer than the one before.
    mappings: Mutex<Vec<Mapping>>,
    /// The memory of the process with its page cache. While it is 0, [`Map::is_cached`] does not ask the kernel.
    memory_bytes: AtomicU64,
}

/// The address and the length of a map's newest mapping. The address is stored first, so a thread that has read a length
/// then reads the address of a mapping that is at least that long.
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
    watched: Option<usize>,
}

impl Drop for Mapping {
    fn drop(&mut self) {
        MAPPED_BYTES.fetch_sub(self.raw.len() as u64, Ordering::Relaxed);
        if let Some(index) = self.watched {
            // Clear the length first, because the handler skips maps of length zero.
            WATCHED[index].len.store(0, Ordering::Release);
            WATCHED[index].start.store(0, Ordering::Release);
        }
    }
}

/// Released programs may rely on this implementation.
impl Drop for Map {
    fn drop(&mut self) {
        self.mappings().clear();
    }
}

impl Map {
    /// Maps `file` over `reserve` bytes. The file may be shorter; pages beyond its end are never touched.
    pub fn of_file(file: &std::fs::File, reserve: u64) -> io::Result<Self> {
        let reserve = usize::try_from(reserve).map_err(io::Error::other)?;
        let raw = MmapOptions::new().len(reserve).map_raw_read_only(file)?;
        MAPPED_BYTES.fetch_add(raw.len() as u64, Ordering::Relaxed);
        Ok(Map {
            map: Newest { start: raw.as_mut_ptr().into(), len: raw.len().into() },
            mappings: Mutex::new(vec![Mapping { raw, watched: None }]),
            memory_bytes: AtomicU64::new(0),
        })
    }

    fn mappings(&self) -> MutexGuard<'_, Vec<Mapping>> {
        self.mappings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Continues with a longer map of the same file. Existing references stay valid.
    pub(crate) fn grow(&self, longer: Map) {
        let mut mappings = self.mappings();
        assert!(longer.reserved() > self.reserved(), "a map never shrinks");
        self.map.start.store(longer.map.as_mut_ptr(), Ordering::Release);
        self.map.len.store(longer.map.len(), Ordering::Release);
        for old in mappings.iter() {
            // Frees the page tables. If that fails, they are freed with the mapping.
            // SAFETY: the mapping is shared and read-only, so the next access reads the same bytes from the file.
            let _ = unsafe { old.raw.unchecked_advise(UncheckedAdvice::DontNeed) };
        }
        mappings.append(&mut longer.mappings());
    }

    /// Unmaps the mappings shorter than `bytes`, which was once the result of [`Map::reserved`]. The caller guarantees
    /// that no reference from before that time is left: see the module docs.
    pub(crate) fn unmap_shorter_than(&self, bytes: u64) {
        assert!(bytes <= self.reserved(), "the newest mapping stays");
        self.mappings().retain(|mapping| mapping.raw.len() as u64 >= bytes);
    }

    /// The address space of all mappings of this map.
    pub(crate) fn mapped_bytes(&self) -> u64 {
        self.mappings().iter().map(|mapping| mapping.raw.len() as u64).sum()
    }

    /// Registers a new map with the SIGBUS handler, which prints the page and the file to stderr before the process
    /// dies. Reading a mapped page raises SIGBUS if the device fails or another process has truncated the file.
    pub(crate) fn watched(self, name: &str) -> Self {
        static HANDLER: Once = Once::new();
        HANDLER.call_once(install_handler);
        let start = self.map.as_mut_ptr() as usize;
        let watched = WATCHED.iter().position(|index| {
            index.start.compare_exchange(0, start, Ordering::AcqRel, Ordering::Acquire).is_ok()
        });
        if let Some(index) = watched {
            // Leaked, because the handler may be reading it. A process opens few databases.
            let name: &'static mut [u8] = Box::leak(name.as_bytes().into());
            WATCHED[index].name_len.store(0, Ordering::Release);
            WATCHED[index].name.store(name.as_mut_ptr(), Ordering::Release);
            WATCHED[index].name_len.store(name.len(), Ordering::Release);
            WATCHED[index].len.store(self.map.len(), Ordering::Release);
        }
        self.mappings()[0].watched = watched;
        self
    }

    /// The length of the newest mapping, not of the file.
    #[inline]
    pub(crate) fn reserved(&self) -> u64 {
        self.map.len() as u64
    }

    /// `bytes` bytes at `offset`. The caller has checked that the *file* is that long; this checks the map.
    #[inline]
    pub(crate) fn bytes(&self, offset: u64, bytes: usize) -> &[u8] {
        let end = offset.checked_add(bytes as u64).expect("offsets in a file are below 2^63");
        assert!(end <= self.reserved(), "the file never grows beyond its map");
        // SAFETY: the range lies in the map (asserted) and in the file (checked by the caller; the file is never
        // truncated below a page that a view can reach). The bytes do not change while referenced: see the module docs.
        unsafe { std::slice::from_raw_parts(self.map.as_mut_ptr().add(offset as usize), bytes) }
    }

    /// Starts an asynchronous read into the page cache. This is only a hint.
    pub(crate) fn prefetch(&self, offset: u64, bytes: usize) {
        let Ok(offset) = usize::try_from(offset) else { return };
        if self.map.advise_range(libc::MADV_WILLNEED, offset, bytes).is_err() {
            // The later access is only slower.
        }
    }

    /// Like [`Map::prefetch`], for any length. The kernel cuts one call down to the device's read-ahead or request size.
    pub(crate) fn prefetch_all(&self, offset: u64, bytes: usize) {
        const CALL_BYTES: usize = 128 << 10;
        for start in (0..bytes).step_by(CALL_BYTES) {
            self.prefetch(offset + start as u64, CALL_BYTES.min(bytes - start));
        }
    }

    /// Unmaps the pages of the range until their next access, so that `File::evict` can remove them. This is only a hint.
    pub(crate) fn unmap(&self, offset: u64, bytes: usize) {
        let end = (offset as usize + bytes).min(self.map.len());
        let range = aligned_range(offset as usize..end, rustix::param::page_size());
        let _ = self.map.advise_range(libc::MADV_DONTNEED, range.start, range.len());
    }

    /// Makes a page fault read only its own page. This is only a hint.
    pub(crate) fn disable_read_ahead(&self) {
        let _ = self.map.advise_range(libc::MADV_RANDOM, 0, usize::MAX);
    }

    pub(crate) fn enable_read_ahead(&self) {
        let _ = self.map.advise_range(libc::MADV_NORMAL, 0, usize::MAX);
    }

    /// Also changes the memory of a map that checks the cache already.
    pub(crate) fn enable_cache_checks(&self, memory_bytes: u64) {
        self.memory_bytes.store(memory_bytes.max(1), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> Option<u64> {
        Some(self.memory_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    #[inline]
    pub(crate) fn checks_cache(&self) -> bool {
        self.memory_bytes().is_some()
    }

    /// Whether the bytes can be read without waiting for the device. Also true if that is unknown.
    pub(crate) fn is_cached(&self, offset: u64, bytes: usize) -> bool {
        let (page, mut states) = (rustix::param::page_size(), [0_u8; 64]);
        let (end, step) = ((offset as usize + bytes).min(self.map.len()), states.len() * page);
        !self.checks_cache()
            || (offset as usize / page * page..end).step_by(step).all(|start| {
                let (address, len) = (self.map.as_mut_ptr().wrapping_add(start), step.min(end - start));
                // SAFETY: the call does not access the range. It writes one byte for each page, and `states` has room.
                let failed = unsafe { libc::mincore(address.cast(), len, states.as_mut_ptr().cast()) } != 0;
                failed || states[..len.div_ceil(page)].iter().all(|state| state & 1 == 1)
            })
    }

    /// Loads bytes into the page cache and maps them, so that accessing them causes no page fault. Falls back to a
    /// prefetch.
    pub(crate) fn populate(&self, offset: u64, bytes: usize) {
        #[cfg(all(target_os = "linux", not(feature = "portable")))]
        if usize::try_from(offset)
            .is_ok_and(|at| self.map.advise_range(libc::MADV_POPULATE_READ, at, bytes).is_ok())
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
    pub(crate) fn locked(self, bytes: u64) -> io::Result<Self> {
        use rustix::mm::MlockFlags;
        // SAFETY: the range is the map, and locking does not change its contents.
        unsafe {
            rustix::mm::mlock_with(self.map.as_mut_ptr().cast(), self.map.len(), MlockFlags::ONFAULT)?;
        }
        self.populate(0, usize::try_from(bytes).unwrap_or(usize::MAX).min(self.map.len()));
        Ok(self)
    }

    /// The page at `page * PAGE_BYTES`.
    pub(crate) fn page(&self, page: u32) -> &PageBytes {
        let bytes = self.bytes(u64::from(page) * PAGE_BYTES as u64, PAGE_BYTES);
        bytes.first_chunk().expect("the slice is one page long")
    }
}

/// Calls `mincore` without effect, to find out whether a seccomp filter kills the process for it.
#[doc(hidden)]
pub fn try_mincore() {
    // SAFETY: the range is empty, so the kernel writes nothing.
    unsafe { libc::mincore(std::ptr::null_mut(), 0, &mut 0) };
}

/// A map registered with the SIGBUS handler. It has only atomics, because a signal handler reads it.
struct Watched {
    /// 0 if this entry is unused.
    start: AtomicUsize,
    len: AtomicUsize,
    name: AtomicPtr<u8>,
    name_len: AtomicUsize,
}

static WATCHED: [Watched; 16] = [const {
    Watched {
        start: AtomicUsize::new(0),
        len: AtomicUsize::new(0),
        name: AtomicPtr::new(std::ptr::null_mut()),
        name_len: AtomicUsize::new(0),
    }
}; 16];

fn install_handler() {
    // SAFETY: all zeros is a valid sigaction, and the handler is async-signal-safe. This replaces Rust's stack overflow
    // handler for SIGBUS, which Linux does not need: a stack overflow raises SIGSEGV.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_bus_error as extern "C" fn(_, _, _) as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigemptyset(&mut action.sa_mask);
        // If this fails, the signal still kills the process, but without a message.
        libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut());
    }
}

/// Prints one line and raises the signal again with its default action. It neither allocates nor locks.
extern "C" fn on_bus_error(signal: libc::c_int, info: *mut libc::siginfo_t, _context: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid siginfo for a SIGBUS.
    let address = unsafe { (*info).si_addr() } as usize;
    for map in &WATCHED {
        let (start, len) = (map.start.load(Ordering::Acquire), map.len.load(Ordering::Acquire));
        if address < start || address - start >= len {
            continue;
        }
        let (name, name_len) = (map.name.load(Ordering::Acquire), map.name_len.load(Ordering::Acquire));
        // SAFETY: leaked by `Map::watched` with this length.
        let name = unsafe { std::slice::from_raw_parts(name, name_len) };
        let byte = (address - start) / PAGE_BYTES * PAGE_BYTES;
        let mut line = Line { bytes: [0; 1024], len: 0 };
        line.push(b"graven: SIGBUS: page ");
        line.number(byte / PAGE_BYTES);
        line.push(b" (byte ");
        line.number(byte);
        line.push(b") of ");
        line.push(&name[..name.len().min(800)]);
        line.push(b" can't be read: the device has failed, or the file was truncated\n");
        // SAFETY: the pointer and the length describe `line`. A failure cannot be handled here.
        unsafe { libc::write(2, line.bytes.as_ptr().cast(), line.len) };
        break;
    }
    // SAFETY: both calls are async-signal-safe. The signal is blocked until the handler returns, and then kills.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

/// A line of text that is built without allocation.
struct Line {
    bytes: [u8; 1024],
    len: usize,
}

impl Line {
    fn push(&mut self, text: &[u8]) {
        let end = self.bytes.len().min(self.len + text.len());
        let fits = end - self.len;
        self.bytes[self.len..end].copy_from_slice(&text[..fits]);
        self.len = end;
    }

    fn number(&mut self, number: usize) {
        let mut digits = [0; 20];
        let (mut at, mut rest) = (digits.len(), number);
        loop {
            at -= 1;
            digits[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                return self.push(&digits[at..]);
            }
        }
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

/// Which reserved memory the OS counts against its commit limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accounting {
    /// Only pages that were written.
    Written,
    /// All writable pages, so the arena makes pages writable on demand.
    Writable,
}

impl Accounting {
    /// The mode of this system: `vm.overcommit_memory` is 2 for strict accounting.
    fn of_system() -> Accounting {
        let mode = std::fs::read_to_string("/proc/sys/vm/overcommit_memory");
        if mode.is_ok_and(|mode| mode.trim() == "2") { Accounting::Writable } else { Accounting::Written }
    }

    fn map(self, bytes: usize) -> io::Result<MmapRaw> {
        let mut options = MmapOptions::new();
        match self {
            Accounting::Written => Ok(options.len(bytes).no_reserve_swap().map_anon()?.into()),
            Accounting::Writable => {
                let zeros = std::fs::File::open("/dev/zero")?;
                // SAFETY: the contents of /dev/zero cannot be changed or truncated.
                Ok(unsafe { options.len(bytes).map_copy_read_only(&zeros)? }.into())
            }
        }
    }
}

/// Caps `requested` bytes of address space at `1 / share` of the process's limit (`ulimit -v`).
pub(crate) fn within_limit(requested: u64, share: u64) -> u64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::As).current;
    requested.min(limit.map_or(u64::MAX, |limit| limit / share))
}

/// The memory of the machine in bytes, if it is known.
pub(crate) fn machine_memory() -> Option<u64> {
    // SAFETY: the call takes no pointer.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).ok()?.checked_mul(rustix::param::page_size() as u64)
}

/// The slots of one entry of an arena's table: 4 MiB. A segment consists of whole groups, except at the arena's end.
const GROUP_SLOTS: u32 = 1024;

/// Anonymous memory for dirty pages, addressed by slot number. It consists of *segments*, each one mapping.
#[derive(Debug)]
pub(crate) struct Arena {
    /// By group of slots: its segment.
    table: Box<[Segment]>,
    mappings: Mutex<Vec<MmapRaw>>,
    max_slots: u32,
    accounting: Accounting,
    /// The page size of the OS: usually 4 KiB, up to 64 KiB on some machines.
    system_page: usize,
}

/// All zeros until the segment is mapped. `end` is stored last.
#[derive(Debug)]
struct Segment {
    /// The address that slot 0 would have if the segment began with it.
    origin: AtomicPtr<u8>,
    /// The offset from `origin` at which the segment ends.
    end: AtomicUsize,
}

impl Arena {
    /// Reserves all address space at once. Memory is allocated page by page when slots are first written. If the OS
    /// rejects `reserve`, the size is halved repeatedly, down to 64 MiB.
    pub(crate) fn reserve(reserve: usize) -> io::Result<(Arc<Arena>, ArenaWriter)> {
        Arena::reserve_as(Accounting::of_system(), reserve)
    }

    fn reserve_as(accounting: Accounting, mut reserve: usize) -> io::Result<(Arc<Arena>, ArenaWriter)> {
        let map = loop {
            match accounting.map(reserve) {
                Ok(map) => break map,
                Err(e) if reserve <= 64 << 20 => return Err(e),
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

    fn unmapped(accounting: Accounting, max_bytes: usize) -> Arena {
        let max_slots = u32::try_from(max_bytes / PAGE_BYTES).unwrap_or(u32::MAX).min(1 << 31);
        // SAFETY: all zeros is a valid `Segment`. The allocator need not touch such memory.
        let table = unsafe { Box::new_zeroed_slice(max_slots.div_ceil(GROUP_SLOTS) as usize).assume_init() };
        Arena {
            table,
            mappings: Mutex::default(),
            max_slots,
            accounting,
            system_page: rustix::param::page_size(),
        }
    }

    /// The most slots that the arena can have.
    pub(crate) fn slots(&self) -> u32 {
        self.max_slots
    }

    /// The address of `slot`, if `bytes` bytes from there on lie in one segment.
    #[inline]
    fn find(&self, slot: u32, bytes: usize) -> Option<*mut u8> {
        let (segment, offset) = (self.table.get((slot / GROUP_SLOTS) as usize)?, slot as usize * PAGE_BYTES);
        (offset.checked_add(bytes)? <= segment.end.load(Ordering::Acquire))
            .then(|| segment.origin.load(Ordering::Relaxed).wrapping_add(offset))
    }

    #[inline]
    fn address(&self, slot: u32, bytes: usize) -> *mut u8 {
        self.find(slot, bytes).unwrap_or_else(|| panic!("slot {slot} is in the arena"))
    }

    #[inline]
    pub(crate) fn is_mapped(&self, slot: u32) -> bool {
        self.find(slot, PAGE_BYTES).is_some()
    }

    /// `pages` consecutive slots as one slice.
    #[inline]
    pub(crate) fn run(&self, slot: u32, pages: u32) -> &[u8] {
        self.part(slot, 0..pages as usize * PAGE_BYTES)
    }

    /// Part of the run that starts at `slot`. For an open run, the caller must request only bytes that were written
    /// before its state was published: see the module docs.
    #[inline]
    pub(crate) fn part(&self, slot: u32, bytes: Range<usize>) -> &[u8] {
        assert!(bytes.start <= bytes.end, "the range is not reversed");
        let address = self.address(slot, bytes.end.max(1));
        // SAFETY: in one segment (checked by `address`); anonymous memory reads as zeros before it is first written.
        // The bytes do not change while referenced: those of an open run are written once, before they are published
        // (see the module docs).
        unsafe { std::slice::from_raw_parts(address.add(bytes.start), bytes.end - bytes.start) }
    }

    #[inline]
    pub(crate) fn page(&self, slot: u32) -> &PageBytes {
        self.run(slot, 1).first_chunk().expect("the run is one page long")
    }

    /// Like [`Arena::page`], for a leaf that the writer may extend.
    #[inline]
    pub(crate) fn shared_page(&self, slot: u32) -> SharedPage<'_> {
        let start = NonNull::new(self.address(slot, PAGE_BYTES)).expect("a mapping does not start at 0");
        SharedPage { start, lifetime: PhantomData }
    }

    /// The writable page of a slot that the writer of this arena has lent.
    #[inline]
    pub(crate) fn lent_page_mut<'a>(&'a self, lent: &'a mut LentSlot) -> &'a mut PageBytes {
        assert_eq!(lent.arena, std::ptr::from_ref(self).addr(), "slot {} is of this arena", lent.slot);
        // SAFETY: in one segment (checked by `address`). No state refers to a lent slot, the writer neither allocates
        // nor releases it, and its only handle is borrowed mutably.
        unsafe { &mut *self.address(lent.slot, PAGE_BYTES).cast() }
    }

    /// Prefetches lines of any slot or run into the CPU cache, also of one that another thread is writing.
    #[inline]
    pub(crate) fn prefetch(&self, slot: u32, offsets: impl Iterator<Item = usize>) {
        let Some(start) = self.find(slot, PAGE_BYTES) else { return };
        offsets.for_each(|offset| prefetch_line(start.wrapping_add(offset)));
    }

    /// Backs slots of one segment with memory, so that writing them causes no page fault. Their contents do not change,
    /// so they may be in use. This is only a hint, and needs Linux 5.14.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    pub(crate) fn populate(&self, slots: Range<u32>) {
        let (bytes, before) =
            (slots.len() * PAGE_BYTES, slots.start as usize * PAGE_BYTES % self.system_page);
        if let Some(address) = self.find(slots.start, bytes).filter(|_| bytes > 0) {
            let start = address.wrapping_sub(before).cast();
            // SAFETY: the range lies in one segment, and the advice does not change its contents.
            let _ =
                unsafe { rustix::mm::madvise(start, before + bytes, rustix::mm::Advice::LinuxPopulateWrite) };
        }
    }

    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    pub(crate) fn populate(&self, _slots: Range<u32>) {}
}

/// The only handle that can write to an [`Arena`].
#[derive(Debug)]
pub(crate) struct ArenaWriter {
    arena: Arc<Arena>,
    /// The slots that have address space.
    mapped: u32,
    /// With strict accounting: the length of the prefix that was made writable.
    writable: usize,
    /// By slot: the epoch in which it was allocated, or [`FREE`].
    births: Vec<u64>,
    /// The epoch being built; everything older is published.
    epoch: u64,
}

/// The birth epoch of a free slot.
const FREE: u64 = u64::MAX;
/// The birth epoch of a lent slot.
const LENT: u64 = u64::MAX - 1;

/// The only handle of a slot that the writer has lent to another thread.
#[derive(Debug)]
pub(crate) struct LentSlot {
    slot: u32,
    /// The address of its arena.
    arena: usize,
}

impl LentSlot {
    pub(crate) fn slot(&self) -> u32 {
        self.slot
    }
}

impl ArenaWriter {
    fn new(arena: Arena) -> ArenaWriter {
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

    fn add_segment(&mut self, map: MmapRaw) {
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

    /// Ends the epoch. Its slots become visible to readers and are never written again.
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
        let (start, end) = (slot as usize, slot as usize + pages as usize);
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

    /// Frees slots. The caller guarantees that no view reaches them: see the module docs.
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
        let (start, end) = (slot as usize, slot as usize + pages as usize);
        let bytes = pages as usize * PAGE_BYTES;
        let address = self.arena.address(slot, bytes.max(1));
        let unpublished = self.births[start..end].iter().all(|birth| *birth == self.epoch);
        assert!(unpublished, "slot {slot} may be seen by a view");
        // SAFETY: in bounds (asserted). The slots were allocated in the unpublished epoch (asserted), so all references
        // to them come from this writer, which is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(address, bytes) }
    }

    /// Two ranges of a published page, in ascending order. The caller guarantees that no view uses them, and that it has no
    /// reference to them: see the module docs.
    #[inline]
    pub(crate) fn unused_bytes(&mut self, slot: u32, low: Range<usize>, high: Range<usize>) -> (&mut [u8], &mut [u8]) {
        assert!([low.start, low.end, high.start, high.end, PAGE_BYTES].is_sorted());
        assert!(self.birth(slot) < self.epoch, "slot {slot} was published");
        let page = self.arena.address(slot, PAGE_BYTES);
        // SAFETY: the ranges lie in the page and do not overlap (asserted), and nothing else refers to them.
        let part = |bytes: Range<usize>| unsafe { std::slice::from_raw_parts_mut(page.add(bytes.start), bytes.len()) };
        (part(low), part(high))
    }

    /// Returns the memory of free slots to the OS; their contents are lost. If OS pages are larger than slots, a page
    /// that also holds other slots is kept.
    pub(crate) fn release(&mut self, slot: u32, pages: u32) -> io::Result<()> {
        let (start, end) = (slot as usize, slot as usize + pages as usize);
        let known = self.births.len();
        assert!(self.births[start.min(known)..end.min(known)].iter().all(|birth| *birth == FREE));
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

/// The largest range within `bytes` that is aligned to `page` bytes; it may be empty.
fn aligned_range(bytes: Range<usize>, page: usize) -> Range<usize> {
    let start = bytes.start.next_multiple_of(page);
    start..(bytes.end / page * page).max(start)
}

/// The handle that can write the gap of one run, which no reader has seen. The gap starts after the head, ends at the
/// end of the run, and shrinks from both sides.
#[derive(Debug)]
pub(crate) struct OpenRun {
    slot: u32,
    pages: u32,
    /// Bytes at the start that [`ArenaWriter::close`] writes.
    head: usize,
    /// The range that is not yet written.
    gap: Range<usize>,
}

impl OpenRun {
    pub(crate) fn slot(&self) -> u32 {
        self.slot
    }

    pub(crate) fn pages(&self) -> u32 {
        self.pages
    }

    /// The bytes that were never written, as offsets in the run.
    pub(crate) fn gap(&self) -> Range<usize> {
        self.gap.clone()
    }
}

impl ArenaWriter {
    /// Opens a run that was allocated in the epoch being built. Its first `head` bytes are written on close.
    pub(crate) fn open(&mut self, slot: u32, pages: u32, head: usize) -> OpenRun {
        let end = pages as usize * PAGE_BYTES;
        assert!(head <= end && self.arena.find(slot, end).is_some());
        let births = &self.births[slot as usize..(slot + pages) as usize];
        assert!(births.iter().all(|birth| *birth == self.epoch), "slot {slot} may be seen by a view");
        OpenRun { slot, pages, head, gap: head..end }
    }

    /// Writes the first bytes of the gap.
    #[inline]
    pub(crate) fn append<const N: usize>(&mut self, run: &mut OpenRun, parts: [&[u8]; N]) {
        let (at, len) = (run.gap.start, parts.iter().map(|part| part.len()).sum::<usize>());
        assert!(len <= run.gap.len(), "the gap of the run at slot {} is too small", run.slot);
        run.gap.start += len;
        let mut rest = self.unwritten(run, at..at + len);
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            rest.split_off_mut(..part.len()).expect("the lengths were added").copy_from_slice(part);
        }
        // The next append is probably about as long, and would wait for these cache lines.
        let next = run.gap.start;
        let end = run.gap.end.min(next + len.min(MAX_PREFETCH_BYTES) + LINE_BYTES);
        self.arena.prefetch(run.slot, (next..end).step_by(LINE_BYTES));
    }

    /// Writes the last bytes of the gap.
    #[inline]
    pub(crate) fn prepend(&mut self, run: &mut OpenRun, bytes: &[u8]) {
        assert!(bytes.len() <= run.gap.len(), "the gap of the run at slot {} is too small", run.slot);
        run.gap.end -= bytes.len();
        self.unwritten(run, run.gap.end..run.gap.end + bytes.len()).copy_from_slice(bytes);
    }

    /// Writes the head and pads the front with zeros to a page boundary. Returns the number of pages used. They are now
    /// an ordinary run, and the remaining pages can be freed.
    pub(crate) fn close(&mut self, mut run: OpenRun, head: &[u8]) -> u32 {
        assert_eq!(head.len(), run.head, "the head has the reserved length");
        let pages = run.gap.start.div_ceil(PAGE_BYTES);
        let zeros = pages * PAGE_BYTES - run.gap.start;
        self.append(&mut run, [&[0; PAGE_BYTES][..zeros]]);
        self.unwritten(&run, 0..head.len()).copy_from_slice(head);
        u32::try_from(pages).expect("a run has fewer pages than the arena")
    }

    /// The head, or bytes that were just removed from the gap.
    #[inline]
    fn unwritten(&mut self, run: &OpenRun, bytes: Range<usize>) -> &mut [u8] {
        let (taken, end) = (self.births[run.slot as usize] != FREE, run.pages as usize * PAGE_BYTES);
        assert!(taken && bytes.start <= bytes.end && bytes.end <= end, "slot {} is open", run.slot);
        // SAFETY: in bounds (asserted; `open` checked the run against the arena). The bytes were in the gap or are the
        // head, so no state includes them, and readers access only the ranges of their state ([`Arena::part`]). The
        // writer's own references borrow from the tree that owns this writer. So nothing refers to the bytes.
        unsafe {
            std::slice::from_raw_parts_mut(self.arena.address(run.slot, end).add(bytes.start), bytes.len())
        }
    }
}

/// Tells the child of a `fork` from the process that created this value. The child shares the map of a file whose pages
/// its parent reuses, so it must not read them.
#[doc(hidden)]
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
        let page = MmapMut::map_anon(1).ok().and_then(|mut page| {
            page[0] = 1;
            let wipe = rustix::mm::Advice::LinuxWipeOnFork;
            // SAFETY: the range is this map, and the advice changes nothing in this process. No reference to the page
            // outlives this block, and later reads are atomic.
            unsafe { rustix::mm::madvise(page.as_mut_ptr().cast(), page.len(), wipe) }.ok()?;
            Some(page.into())
        });
        ForkDetector { page, process: std::process::id() }
    }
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

pub(crate) const LINE_BYTES: usize = 64;
/// The most bytes to prefetch for the next append. The CPU's own prefetcher covers longer copies.
const MAX_PREFETCH_BYTES: usize = 512;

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

/// Prefetches the cache line of any address. Does nothing on other architectures than x86-64.
#[inline]
pub(crate) fn prefetch_line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint. It neither reads nor writes memory, and it never faults.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

#[cfg(test)]
mod tests;
