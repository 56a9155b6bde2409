//! Whether the file is *cold*: too large for the page cache, which gets about three quarters of the memory.
//!
//! A page fault usually reads up to several MiB around its page. That loads a smaller file sooner, but in a cold one it
//! only evicts other pages. So the kernel's read-ahead is off, and readers request the pages that they will need.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::btree::pager::Pager;
use crate::limits::PAGE_BYTES;
use crate::memory::last_process_memory;
use crate::mmap::{CacheChecks, CacheSettings};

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
    pub(in crate::btree) fn checks_cache(&self) -> bool {
        // A check of the whole file has no device, and keeps the kernel's read-ahead.
        self.map.cache.checks == CacheChecks::Always || (self.exceeds_memory() && self.file().is_some())
    }

    /// Call it when the memory, the file or its map has a new length.
    pub(in crate::btree) fn update_read_ahead(&self) {
        let mut advised = self.cold_file.advised_bytes.lock().unwrap_or_else(PoisonError::into_inner);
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
