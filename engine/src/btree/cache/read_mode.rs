//! How a read treats pages that are not in the page cache, and the record of the pages that it has missed.
//!
//! The mode is a field of the handle that reads. A view passes it to its contents, and they pass it to their buckets
//! and cursors. So it affects no other handle, and in particular no write.
//!
//! A lookup that must not wait stops at a missing page with an [`Error`], because that public type cannot get another
//! variant. [`Misses::check`] discards the whole result of such a read, and returns [`NotCached`] instead.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use base::threads::lock;
use base::thresholds::crossed;

use super::page_cache::MAX_PAGES_IN_FLIGHT;
use super::warm_up::WarmUp;
use crate::btree::pager::Pager;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::memory::last_process_memory;
use crate::mmap::{CacheChecks, CacheSettings, PageRange};
use crate::thresholds::MAX_ROUND_READS;

/// What a lookup does with a page that is not in the page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OnMiss {
    /// The lookup waits in a page fault, with the kernel's read-ahead unless the file exceeds the memory.
    #[default]
    Fault,
    /// The lookup waits for a read of only this page or span.
    ReadExactly,
    /// The lookup stops.
    Fail,
    /// The lookup stops, and its pages are read later, together with those of other lookups.
    Collect,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadMode {
    pub(crate) on_miss: OnMiss,
    /// The pages from the device are unlikely to be needed again: see `scan_pages`.
    pub(crate) is_scan: bool,
    /// See [`Contents::verifying_again`](crate::Contents::verifying_again).
    pub(crate) verifies_again: bool,
}

impl ReadMode {
    #[inline]
    pub(crate) fn for_scan(self) -> ReadMode {
        ReadMode { is_scan: true, ..self }
    }

    /// Whether the read may wait for the device.
    #[inline]
    pub(crate) fn may_wait(self) -> bool {
        matches!(self.on_miss, OnMiss::Fault | OnMiss::ReadExactly)
    }
}

/// The argument of every access to a page that may be missing.
#[derive(Clone, Copy)]
pub(crate) struct ReadContext<'m> {
    pub(crate) mode: ReadMode,
    pub(crate) misses: &'m Misses,
}

/// The result of a read that must not wait, and needs a page from the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotCached(PageRange);

impl NotCached {
    /// The last pages that were missing. Once they are loaded, the read gets further.
    pub fn pages(self) -> WarmUp {
        WarmUp::new([self.0].into_iter(), u64::MAX)
    }
}

/// The pages that the lookups of one view, or of the writer, have missed. Reads of cached data only load the count.
///
/// Threads that share a view also see each other's misses, which only costs time.
#[derive(Debug, Default)]
pub(crate) struct Misses {
    count: AtomicU32,
    pages: Mutex<MissedPages>,
}

#[derive(Debug, Default)]
struct MissedPages {
    last: Option<PageRange>,
    /// The pages that lookups with [`OnMiss::Collect`] have missed, and that are not yet being read.
    wanted: Vec<PageRange>,
}

impl Misses {
    /// Runs `read`, and discards its result if it has missed a page.
    #[inline]
    pub(crate) fn check<T>(&self, read: impl FnOnce() -> T) -> Result<T, NotCached> {
        let before = self.count.load(Relaxed);
        let result = read();
        match self.last_after(before) {
            None => Ok(result),
            Some(missed) => Err(missed),
        }
    }

    /// The last miss, unless there are still only `count` of them.
    #[inline]
    pub(crate) fn last_after(&self, count: u32) -> Option<NotCached> {
        if self.count.load(Relaxed) == count { None } else { self.pages().last.map(NotCached) }
    }

    /// Records a miss, and returns the error that stops the lookup.
    pub(super) fn record(&self, range: PageRange, on_miss: OnMiss) -> Error {
        let MissedPages { last, wanted } = &mut *self.pages();
        let wanted_pages: u32 = wanted.iter().map(|range| range.pages).sum();
        let has_room = wanted.len() < MAX_ROUND_READS.get() && wanted_pages < MAX_PAGES_IN_FLIGHT;
        if on_miss == OnMiss::Collect && has_room && !wanted.contains(&range) {
            wanted.push(range);
        }
        if !has_room {
            crossed!(MAX_ROUND_READS);
        }
        *last = Some(range);
        self.count.fetch_add(1, Relaxed);
        Error::io("read", range.offset(), io::ErrorKind::WouldBlock.into())
    }

    pub(super) fn is_wanted(&self, range: PageRange) -> bool {
        self.count.load(Relaxed) > 0 && self.pages().wanted.contains(&range)
    }

    pub(super) fn take_wanted(&self) -> Vec<PageRange> {
        std::mem::take(&mut self.pages().wanted)
    }

    #[cold]
    fn pages(&self) -> MutexGuard<'_, MissedPages> {
        lock(&self.pages)
    }
}

/// Whether the file is *cold*: too large for the page cache, which gets about three quarters of the memory.
///
/// A page fault usually reads up to several MiB around its page. That loads a smaller file sooner, but in a cold one it
/// only evicts other pages. So the kernel's read-ahead is off, and readers request the pages that they will need.
#[derive(Debug)]
pub(in crate::btree) struct ColdFile {
    /// The memory of the process with its page cache.
    memory_bytes: AtomicU64,
    /// The length of the mapping whose read-ahead is off, if there is one. A longer mapping starts without that advice.
    advised_bytes: Mutex<Option<u64>>,
}

impl ColdFile {
    pub(in crate::btree) fn new(settings: CacheSettings) -> ColdFile {
        let memory_bytes = settings.memory_bytes.unwrap_or_else(last_process_memory);
        ColdFile { memory_bytes: memory_bytes.into(), advised_bytes: Mutex::new(None) }
    }
}

impl Pager {
    /// The memory of the process with its page cache.
    #[inline]
    pub(crate) fn process_memory(&self) -> u64 {
        self.cold_file.memory_bytes.load(Ordering::Relaxed)
    }

    pub(in crate::btree) fn set_process_memory(&self, bytes: u64) {
        self.cold_file.memory_bytes.store(bytes, Ordering::Relaxed);
        self.update_read_ahead();
    }

    #[inline]
    pub(crate) fn exceeds_memory(&self) -> bool {
        self.file_pages() * PAGE_BYTES as u64 > self.process_memory() / 4 * 3 && !self.map.cache.is_locked
    }

    /// Whether reads look for missing pages, as `page_cache` describes. Otherwise they leave them to page faults.
    #[inline]
    pub(crate) fn checks_cache(&self) -> bool {
        // A check of the whole file has no device, and keeps the kernel's read-ahead.
        self.map.cache.checks == CacheChecks::Always || (self.exceeds_memory() && self.file().is_some())
    }

    /// Call it when the memory, the file or its map has a new length.
    pub(in crate::btree) fn update_read_ahead(&self) {
        let mut advised = lock(&self.cold_file.advised_bytes);
        let wanted = self.exceeds_memory().then(|| self.map.reserved());
        if wanted == *advised {
            return;
        }
        *advised = wanted;
        match wanted {
            Some(_) => self.map.disable_read_ahead(),
            None => self.map.enable_read_ahead(),
        }
    }
}
