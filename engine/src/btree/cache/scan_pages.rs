//! Keeps scans from pushing other pages out of the page cache.
//!
//! The kernel cannot tell a scan's pages from those of a get. So if the file does not fit into the memory, the pages
//! that scans have read from the device are queued, and the oldest ones are evicted when the queue is full. A scan
//! then reuses its own memory. Pages that were already cached never enter the queue, and a page that is still being
//! read some seconds after it entered stays cached.
//!
//! The kernel's read-ahead would load pages that are in no queue, so it is off while scans run. It is on otherwise,
//! because without it the kernel also ignores which mapped pages are in use when it needs memory.
//!
//! The page cache may have units of several pages. A range then counts, and is evicted, with the rest of its units.
//!
//! Defragmentation also reads back what it has moved, so those runs are queued too.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use super::page_cache::PageRange;
use crate::btree::shared::Shared;
use crate::btree::verified::Trust;
use crate::file::File;
use crate::limits::{EXTENT_MAX_BYTES, PAGE_BYTES};
use crate::mmap::Map;

/// Scans together keep this fraction of the memory, and at least twice the read-ahead of one.
const MEMORY_DIVISOR: u64 = 8;
const MIN_BYTES: u64 = 8 << 20;
/// Limits the queue itself to 6 MiB.
const MAX_RANGES: usize = 1 << 18;

#[derive(Debug, Default)]
pub(in crate::btree) struct ScanPages {
    queue: Mutex<Queue>,
    /// [`File::cache_unit_bytes`] in pages.
    unit_pages: OnceLock<u32>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Oldest first.
    ranges: VecDeque<(PageRange, Age)>,
    bytes: u64,
    /// The periods until written runs no longer count as moved.
    moving_periods: u8,
    /// The periods until the kernel's read-ahead is on again.
    scanning_periods: u8,
}

/// A period is the lifetime of verifications.
#[derive(Clone, Copy, Debug)]
enum Age {
    ThisPeriod,
    LastPeriod,
    /// The scan has passed the range, so a verification that this accepts is from another reader.
    Older(Trust),
}

impl ScanPages {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::btree) fn end_period(&self, from_now: Trust, map: &Map) {
        let mut queue = self.queue();
        queue.moving_periods = queue.moving_periods.saturating_sub(1);
        if queue.scanning_periods == 1 {
            map.enable_read_ahead();
        }
        queue.scanning_periods = queue.scanning_periods.saturating_sub(1);
        for (_, age) in queue.ranges.iter_mut().rev() {
            *age = match age {
                Age::ThisPeriod => Age::LastPeriod,
                Age::LastPeriod => Age::Older(from_now),
                Age::Older(_) => break,
            };
        }
    }
}

impl Shared {
    /// Whether the file is too large for the page cache, which gets about three quarters of the memory.
    pub(crate) fn exceeds_memory(&self) -> bool {
        self.map.memory_bytes().is_some_and(|memory| self.file_pages() * PAGE_BYTES as u64 > memory / 4 * 3)
    }

    /// The part of the page cache that scans may fill; `None` if the whole file fits.
    pub(crate) fn max_scan_bytes(&self) -> Option<u64> {
        let memory = self.map.memory_bytes().filter(|_| self.exceeds_memory())?;
        Some((memory / MEMORY_DIVISOR).max(MIN_BYTES))
    }

    /// Defragmentation is about to move runs.
    pub(crate) fn expect_moves(&self) {
        self.scan_pages.queue().moving_periods = 2;
    }

    pub(in crate::btree) fn note_read_back(&self, range: PageRange) {
        if range.pages > 1 && self.exceeds_memory() && self.scan_pages.queue().moving_periods > 0 {
            self.evict_later(range);
        }
    }

    pub(super) fn evict_later(&self, range: PageRange) {
        let (Some(max_bytes), Some(file)) = (self.max_scan_bytes(), self.file()) else { return };
        let unit = *self
            .scan_pages
            .unit_pages
            .get_or_init(|| file.cache_unit_bytes().div_ceil(PAGE_BYTES as u64) as u32);
        let mut queue = self.scan_pages.queue();
        // Once in each period, because the map may have grown.
        if std::mem::replace(&mut queue.scanning_periods, 2) < 2 {
            self.map.disable_read_ahead();
        }
        queue.ranges.push_back((range, Age::ThisPeriod));
        queue.bytes += range.whole_units(unit).bytes() as u64;
        while (queue.bytes > max_bytes || queue.ranges.len() >= MAX_RANGES)
            && let Some((oldest, age)) = queue.ranges.pop_front()
        {
            queue.bytes -= oldest.whole_units(unit).bytes() as u64;
            drop(queue);
            if !matches!(age, Age::Older(since) if self.verified.accepts(oldest.first, since)) {
                self.evict(file, oldest, unit);
            }
            queue = self.scan_pages.queue();
        }
    }

    /// `MADV_PAGEOUT` would leave the pages that were read but never mapped, and most large folios.
    fn evict(&self, file: &dyn File, range: PageRange, unit: u32) {
        let units = range.whole_units(unit);
        // An extent that begins before the units may reach into them.
        let before = if units.first < range.first { (EXTENT_MAX_BYTES / PAGE_BYTES) as u32 } else { 0 };
        let expire = || {
            for page in (units.first.saturating_sub(before)..=range.first)
                .chain(range.first + range.pages..units.first + units.pages)
            {
                self.verified.expire_page(page);
                self.reads.forget(PageRange { first: page, pages: 1 });
            }
        };
        // Otherwise an event loop would take the pages for cached. A reader may verify them between the calls.
        expire();
        self.map.unmap(units.offset(), units.bytes());
        file.evict(units.offset(), units.bytes() as u64);
        expire();
    }
}

impl PageRange {
    fn whole_units(self, unit_pages: u32) -> PageRange {
        let first = self.first / unit_pages * unit_pages;
        PageRange { first, pages: (self.first - first + self.pages).next_multiple_of(unit_pages) }
    }
}
