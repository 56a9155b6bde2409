//! Keeps scans from pushing other pages out of the page cache.
//!
//! The kernel cannot tell a scan's pages from those of a get. So if the file does not fit into the memory, the pages
//! that scans have read from the device are queued, and the oldest ones are evicted when the queue is full. A scan
//! then reuses its own memory. Pages that were already cached never enter the queue, and a page that is still being
//! read some seconds after it entered stays cached.
//!
//! The page cache may have units of several pages. A range then counts, and is evicted, with the rest of its units.
//!
//! The spans that a defragmentation has moved are cached, so they are queued too.
//!
//! # Direct reads
//!
//! [`DirectReader`] reads consecutive spans of a file that exceeds the memory with direct I/O.
//!
//! A hash, and the sender and receiver of a snapshot, read each value once. Through the map, each page would be
//! allocated, mapped and evicted again.
//!
//! This is only a shortcut. After any failure the caller uses the map, which reports a page that is really corrupt.

use std::collections::VecDeque;
use std::sync::{Mutex, OnceLock};

use base::threads::lock;

use super::page_cache::{NOTED_PERIODS, READ_GAP_PAGES};
use crate::btree::page::Checksum;
use crate::btree::pager::Pager;
use crate::btree::space::disk_state::EXTENT_PAGES;
use crate::btree::verified::Trust;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::{CacheChecks, FilePage, PageBuffer, PageRange};

/// Scans together keep this fraction of the memory, and at least twice the read-ahead of one.
const MEMORY_DIVISOR: u64 = 8;
const MIN_BYTES: u64 = 8 << 20;
/// This limits the queue itself to 6 MiB.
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
    /// The periods until written spans no longer count as moved.
    moving_periods: u8,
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
    fn unit_pages(&self, file: &dyn File) -> u32 {
        *self.unit_pages.get_or_init(|| file.cache_unit_bytes().div_ceil(PAGE_BYTES as u64) as u32)
    }

    /// `from_now` accepts only the verifications that begin after this call.
    pub(in crate::btree) fn end_period(&self, from_now: Trust) {
        let mut queue = lock(&self.queue);
        queue.moving_periods = queue.moving_periods.saturating_sub(1);

        // The newest ranges are last, so the loop can end at the first old one.
        for (_, age) in queue.ranges.iter_mut().rev() {
            *age = match age {
                Age::ThisPeriod => Age::LastPeriod,
                Age::LastPeriod => Age::Older(from_now),
                Age::Older(_) => break,
            };
        }
    }
}

impl Pager {
    /// The part of the page cache that scans may fill; `None` if the whole file fits.
    pub(crate) fn max_scan_bytes(&self) -> Option<u64> {
        self.exceeds_memory().then(|| (self.process_memory() / MEMORY_DIVISOR).max(MIN_BYTES))
    }

    /// Records that defragmentation is about to move spans.
    pub(crate) fn expect_moves(&self) {
        lock(&self.scan_pages.queue).moving_periods = NOTED_PERIODS;
    }

    /// Queues a span that was just written, if defragmentation has moved it.
    pub(in crate::btree) fn evict_later_if_moved(&self, range: PageRange) {
        if range.pages > 1 && self.exceeds_memory() && lock(&self.scan_pages.queue).moving_periods > 0 {
            self.evict_later(range);
        }
    }

    /// Queues pages that a scan has read from the device, and evicts the oldest ones while the queue is too long.
    pub(super) fn evict_later(&self, range: PageRange) {
        let Some(max_bytes) = self.max_scan_bytes() else { return };
        let Some(file) = self.file() else { return };
        // Without checks the pages may have been cached before, for other readers.
        if self.map.cache.checks == CacheChecks::Never {
            return;
        }
        let unit_pages = self.scan_pages.unit_pages(file);

        let mut queue = lock(&self.scan_pages.queue);
        queue.ranges.push_back((range, Age::ThisPeriod));
        queue.bytes += whole_units(range, unit_pages).bytes() as u64;

        while (queue.bytes > max_bytes || queue.ranges.len() >= MAX_RANGES)
            && let Some((oldest, age)) = queue.ranges.pop_front()
        {
            queue.bytes -= whole_units(oldest, unit_pages).bytes() as u64;
            // The lock is not held during the system calls.
            drop(queue);
            let is_still_read =
                matches!(age, Age::Older(since) if self.verified.accepts(oldest.first, since));
            if !is_still_read {
                self.evict(file, oldest, unit_pages);
            }
            queue = lock(&self.scan_pages.queue);
        }
    }

    /// Removes the units of a range from the page cache.
    fn evict(&self, file: &dyn File, range: PageRange, unit_pages: u32) {
        let units = whole_units(range, unit_pages);
        // A verified page counts as cached, so an event loop would read it and wait for the device. The verifications
        // expire twice, because a reader may verify a page between the calls.
        self.expire_units(range, units);
        // `MADV_PAGEOUT` would leave the pages that were read but never mapped, and most large folios.
        self.map.unmap(units.offset(), units.bytes());
        file.evict(units.offset(), units.bytes() as u64);
        self.expire_units(range, units);
    }

    /// Lets the verifications expire of the page or span `range`, and of all others that have a page in its `units`.
    fn expire_units(&self, range: PageRange, units: PageRange) {
        // A span has the state of its first page. An extent that begins before the units may reach into them.
        let pages_before = if units.first < range.first { EXTENT_PAGES } else { 0 };
        let start = u64::from(units.first).saturating_sub(pages_before.into());
        let up_to_range = PageRange::between(start, u64::from(range.first) + 1);
        let after_range = PageRange::between(range.end(), units.end());
        for page in up_to_range.iter().chain(after_range.iter()) {
            self.verified.expire_page(page);
            self.reads.forget(page);
        }
    }
}

/// The units of the page cache that contain `range`.
fn whole_units(range: PageRange, unit_pages: u32) -> PageRange {
    let first = FilePage(range.first.0 / unit_pages * unit_pages);
    let pages = (range.first - first) + range.pages;
    PageRange::new(first, pages.next_multiple_of(unit_pages))
}

/// Shorter reads need the parallelism of the read-ahead.
const MIN_DIRECT_BYTES: usize = 256 << 10;
const MAX_DIRECT_BYTES: usize = 2 << 20;
const MAX_DIRECT_PAGES: u64 = (MAX_DIRECT_BYTES / PAGE_BYTES) as u64;

/// The pages of the last read. Use one reader only for spans that were all written before its first read.
#[derive(Default)]
pub(in crate::btree) struct DirectReader {
    buffer: Option<PageBuffer>,
    /// The first page in `buffer`.
    first: FilePage,
    /// Further reads could include the same bad sector, and each may take seconds.
    has_failed: bool,
}

impl Pager {
    pub(in crate::btree) fn reads_directly(&self) -> bool {
        self.exceeds_memory() && self.writes_directly()
    }
}

impl DirectReader {
    pub(in crate::btree) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// The pages of `span`, if they have this checksum. The `following` spans will be needed next, and are read with
    /// them.
    pub(in crate::btree) fn read(
        &mut self,
        pager: &Pager,
        span: PageRange,
        expected: Checksum,
        following: impl Iterator<Item = PageRange>,
    ) -> Option<&[u8]> {
        if self.buffered(span).is_none() {
            let range = direct_read_from(span, following)?;
            self.fill(pager, range);
        }
        let bytes = self.buffered(span)?;
        let is_intact = Checksum::stored_in(bytes) == expected && Checksum::of(bytes, span.first) == expected;
        is_intact.then_some(bytes)
    }

    fn buffered(&self, span: PageRange) -> Option<&[u8]> {
        if span.first < self.first {
            return None;
        }
        let start = (span.first - self.first) as usize * PAGE_BYTES;
        self.buffer.as_ref()?.filled().get(start..start + span.bytes())
    }

    /// Reads the pages into the buffer, unless the page cache has them.
    fn fill(&mut self, pager: &Pager, range: PageRange) {
        if self.has_failed || !pager.is_missing(range) {
            return;
        }
        let Some(mut buffer) = self.buffer.take().or_else(|| PageBuffer::new(MAX_DIRECT_BYTES).ok()) else {
            return;
        };
        pager.reads.count_direct(range);
        match pager.read_device(range.first, buffer.fill(range.bytes())) {
            Ok(()) => {
                self.buffer = Some(buffer);
                self.first = range.first;
            }
            Err(_) => self.has_failed = true,
        }
    }
}

/// The read that begins with the span `first` and includes the `following` ones nearby, if it has a suitable length.
pub(super) fn direct_read_from(
    first: PageRange,
    following: impl Iterator<Item = PageRange>,
) -> Option<PageRange> {
    let mut read = first;
    for span in following {
        let nearby = read.end()..=read.end() + u64::from(READ_GAP_PAGES);
        if !nearby.contains(&span.first.into()) {
            break;
        }
        let pages = span.end() - u64::from(read.first);
        if pages > MAX_DIRECT_PAGES {
            break;
        }
        read.pages = pages as u32;
    }
    (MIN_DIRECT_BYTES..=MAX_DIRECT_BYTES).contains(&read.bytes()).then_some(read)
}
