//! Pages that are not in the page cache: finding that out, and reading many of them at once.
//!
//! A page whose verification has not expired was read a moment ago, and counts as cached. So a read of cached data does
//! nothing here. Before any other page is verified, `mincore` tells whether it is cached. Reads from the device evict
//! other pages, so all verifications also expire after every [`EXPIRY_BYTES`] of them.
//!
//! While no page is missing, only a sample of the pages that were read before is checked.
//!
//! The reader's [`OnMiss`] decides what happens to a missing page. Reads are started with `MADV_WILLNEED`, which needs
//! neither threads nor io_uring, and reads exactly its range. Outside of scans the map has no advice, so other faults keep the
//! kernel's read-ahead, unless the file exceeds the memory. `scan_pages` limits the memory that scans take.
//!
//! All of this is off unless the file was opened with `OsFile::with_cache_checks`. A wrong guess only costs time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize};

use super::read_mode::{OnMiss, ReadContext, ReadMode};
use crate::btree::page::Page;
use crate::btree::search::cursor::Direction;
use crate::btree::search::read::BucketView;
use crate::btree::shared::Shared;
use crate::btree::verified::Trust;
use crate::error::Error;
use crate::limits::PAGE_BYTES;

/// Well below the page cache of the smallest member.
const EXPIRY_BYTES: u64 = 32 << 20;
/// The reads in flight that the callers of [`Shared::in_parallel`] share equally.
const MAX_SHARED_READS: usize = 256;
/// A reader starts no further read while it has this many pages in flight.
pub(super) const MAX_PAGES: u32 = (4 << 20) / PAGE_BYTES as u32;
/// One read covers two ranges if at most this many pages (16 KiB) lie between them. Those pages are never used.
pub(in crate::btree) const READ_GAP_PAGES: u32 = 4;
/// Ends the rounds even if pages are evicted as fast as they arrive.
const MAX_ROUNDS: usize = 32;
/// A long scan reads this many entries ahead, and extends that after every `SCAN_STEPS`.
const SCAN_READS: usize = 64;
const SCAN_STEPS: usize = 16;
/// While no page is missing, a reader checks one in this many of the pages that were read before.
const SAMPLED_PAGES: usize = 16;
/// A reader that must not wait does that only after this many checks in a lifetime of verifications, because the OS
/// evicts the pages of an idle member.
const UNSAMPLED_CHECKS: u32 = 64;
const RECENT_SLOTS: usize = 1024;

/// Consecutive pages of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::btree) struct PageRange {
    pub(in crate::btree) first: u32,
    pub(in crate::btree) pages: u32,
}

impl PageRange {
    /// The child or the run of an entry, if it is in the file.
    pub(in crate::btree) fn of_entry(page: Page<'_>, index: usize) -> Option<PageRange> {
        let (first, pages) = match page.is_leaf() {
            true => page.run(index).map(|run| (run.page, run.pages()))?,
            false => (page.child(index).page, 1),
        };
        first.slot().is_none().then_some(PageRange { first: first.0, pages })
    }

    /// The page ranges of the entries from `index` on, up to the first that is not in the file.
    pub(in crate::btree) fn from_entry_on(page: Page<'_>, index: usize) -> impl Iterator<Item = PageRange> {
        (index..page.len()).map_while(move |index| PageRange::of_entry(page, index))
    }

    pub(in crate::btree) fn end(self) -> u64 {
        u64::from(self.first) + u64::from(self.pages)
    }

    pub(in crate::btree) fn offset(self) -> u64 {
        u64::from(self.first) * PAGE_BYTES as u64
    }

    pub(in crate::btree) fn bytes(self) -> usize {
        self.pages as usize * PAGE_BYTES
    }

    fn hash(self) -> usize {
        (self.first.wrapping_mul(0x9e37_79b9) >> 16) as usize
    }
}

/// Sorts the ranges, and joins adjacent ones up to `max_pages`.
pub(in crate::btree) fn merge(ranges: &mut Vec<PageRange>, max_pages: u32) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, last| {
        let joins = last.end() == u64::from(next.first) && last.pages + next.pages <= max_pages;
        if joins {
            last.pages += next.pages;
        }
        joins
    });
}

/// The reads that went to the device. They have their own cache lines.
#[derive(Debug)]
#[repr(align(128))]
pub(in crate::btree) struct DeviceReads {
    count: AtomicU64,
    bytes: AtomicU64,
    /// Not part of `bytes`, because they evict nothing.
    direct_bytes: AtomicU64,
    /// The periodic expiries until the last miss is forgotten.
    cold_periods: AtomicU8,
    /// The same for [`Shared::is_cold_for_keys`].
    key_cold_periods: AtomicU8,
    /// The checks since the last periodic expiry.
    checks: AtomicU32,
    /// The callers of [`Shared::in_parallel`] that are waiting.
    readers: AtomicUsize,
    /// The first pages of recent reads, by hash. A page that is being read is still missing, but must count once.
    recent: [AtomicU32; RECENT_SLOTS],
}

impl DeviceReads {
    pub(in crate::btree) fn new() -> DeviceReads {
        DeviceReads {
            count: 0.into(),
            bytes: 0.into(),
            direct_bytes: 0.into(),
            cold_periods: 0.into(),
            key_cold_periods: 0.into(),
            checks: 0.into(),
            readers: 0.into(),
            recent: [const { AtomicU32::new(0) }; _],
        }
    }

    pub(in crate::btree) fn end_period(&self) {
        self.checks.store(0, Relaxed);
        let _ = self.key_cold_periods.fetch_update(Relaxed, Relaxed, |periods| periods.checked_sub(1));
        if self.cold_periods.fetch_update(Relaxed, Relaxed, |periods| periods.checked_sub(1)).is_ok() {
            self.forget_recent();
        }
    }

    pub(in crate::btree) fn count_direct(&self, range: PageRange) {
        self.count.fetch_add(1, Relaxed);
        self.direct_bytes.fetch_add(range.bytes() as u64, Relaxed);
    }

    fn forget_recent(&self) {
        self.recent.iter().for_each(|slot| slot.store(0, Relaxed));
    }

    /// The next read of the range counts again.
    pub(super) fn forget(&self, range: PageRange) {
        let _ = self.slot(range).compare_exchange(range.first, 0, Relaxed, Relaxed);
    }

    fn slot(&self, range: PageRange) -> &AtomicU32 {
        &self.recent[range.hash() % RECENT_SLOTS]
    }
}

impl Shared {
    /// The number and the bytes of the reads so far.
    pub(crate) fn device_reads(&self) -> (u64, u64) {
        (
            self.reads.count.load(Relaxed),
            self.reads.bytes.load(Relaxed) + self.reads.direct_bytes.load(Relaxed),
        )
    }

    /// Whether a page was missing in this or the previous lifetime of verifications.
    #[inline]
    pub(crate) fn is_cold(&self) -> bool {
        self.reads.cold_periods.load(Relaxed) > 0
    }

    /// Like [`Shared::is_cold`], for reads and writes of single keys. The OS may evict old history although the file fits
    /// into the memory. A scan then misses pages, which does not justify a check of each write.
    #[inline]
    pub(crate) fn is_cold_for_keys(&self) -> bool {
        self.reads.key_cold_periods.load(Relaxed) > 0
    }

    /// Call this before pages are read for a verification.
    #[inline(never)]
    pub(in crate::btree) fn check_cached(
        &self,
        first: u32,
        pages: u32,
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        if !self.map.checks_cache() || self.verified.accepts(first, Trust::Unexpired) {
            return Ok(());
        }
        let (range, ReadContext { mode, misses }) = (PageRange { first, pages }, context);
        let may_be_evicted =
            || self.reads.checks.load(Relaxed) < UNSAMPLED_CHECKS || self.is_cold() || self.exceeds_memory();
        let is_checked = (mode.on_miss == OnMiss::Fail && may_be_evicted())
            || if mode.is_scan { self.is_cold() } else { self.is_cold_for_keys() }
            || range.hash().is_multiple_of(SAMPLED_PAGES)
            || !self.verified.was_verified(first);
        let is_wanted = mode.on_miss == OnMiss::Collect && misses.is_wanted(range);
        if !(is_wanted || (is_checked && self.is_missing_in(range, mode))) {
            return Ok(());
        }
        match mode.on_miss {
            OnMiss::Fault if !self.exceeds_memory() => self.count_read(range, mode),
            OnMiss::Fault | OnMiss::ReadExactly => self.start_reads(&mut vec![range], mode),
            OnMiss::Fail | OnMiss::Collect => return Err(misses.record(range, mode.on_miss)),
        }
        Ok(())
    }

    pub(in crate::btree) fn is_missing(&self, range: PageRange) -> bool {
        self.is_missing_in(range, ReadMode::default())
    }

    fn is_missing_in(&self, range: PageRange, mode: ReadMode) -> bool {
        self.reads.checks.fetch_add(1, Relaxed);
        let is_missing =
            range.end() <= self.file_pages() && !self.map.is_cached(range.offset(), range.bytes());
        if is_missing {
            self.reads.cold_periods.store(2, Relaxed);
            if !mode.is_scan || self.exceeds_memory() {
                self.reads.key_cold_periods.store(2, Relaxed);
            }
        }
        is_missing
    }

    fn count_read(&self, range: PageRange, mode: ReadMode) {
        if self.reads.slot(range).swap(range.first, Relaxed) == range.first {
            return;
        }
        self.reads.count.fetch_add(1, Relaxed);
        if mode.is_scan {
            self.evict_later(range);
        }
        let bytes = range.bytes() as u64;
        if self.reads.bytes.fetch_add(bytes, Relaxed) % EXPIRY_BYTES + bytes >= EXPIRY_BYTES {
            self.verified.expire();
            self.reads.forget_recent();
        }
    }

    /// Starts the reads in the order of the file, and does not wait for them.
    pub(in crate::btree) fn start_reads(&self, ranges: &mut Vec<PageRange>, mode: ReadMode) {
        ranges.iter().for_each(|range| self.count_read(*range, mode));
        merge(ranges, MAX_PAGES);
        ranges.iter().for_each(|range| self.map.prefetch_all(range.offset(), range.bytes()));
    }

    pub(in crate::btree) fn start_read_if_missing(&self, range: PageRange, mode: ReadMode) {
        if self.is_missing_in(range, mode) {
            self.start_reads(&mut vec![range], mode);
        }
    }

    /// Runs `lookups` until it misses no page. It must read in the mode that it gets, and go on with its next lookup
    /// after an error. The pages that one round has missed are read together. The last round may still miss some.
    #[inline]
    pub(crate) fn in_parallel(&self, context: ReadContext<'_>, lookups: &mut dyn FnMut(ReadMode)) {
        let ReadContext { mode, misses } = context;
        if !self.map.checks_cache() || !mode.may_wait() {
            return lookups(mode);
        }
        for _ in 0..MAX_ROUNDS {
            if misses.check(|| lookups(ReadMode { on_miss: OnMiss::Collect, ..mode })).is_ok() {
                return;
            }
            self.read_together(&misses.take_wanted(), mode);
        }
    }

    #[cold]
    fn read_together(&self, wanted: &[PageRange], mode: ReadMode) {
        let readers = self.reads.readers.fetch_add(1, Relaxed) + 1;
        for share in wanted.chunks((MAX_SHARED_READS / readers).max(1)) {
            let mut ranges = share.to_vec();
            self.start_reads(&mut ranges, mode);
            for range in ranges {
                // The lookups' view pins these pages. A failed read raises SIGBUS, like any access to the map.
                for page in self.map.bytes(range.offset(), range.bytes()).chunks(PAGE_BYTES) {
                    std::hint::black_box(page[0]);
                }
            }
        }
        self.reads.readers.fetch_sub(1, Relaxed);
    }
}

/// The read-ahead of a cursor over the children of branches, or over the runs of leaves. It grows with the scan.
#[derive(Default)]
pub(in crate::btree) struct ScanReadAhead {
    steps: usize,
    /// Read-ahead stops before runs that `direct_reads` will read.
    pub(in crate::btree) stops_at_direct_reads: bool,
    /// The entry at which read-ahead has stopped.
    stopped_at: Option<usize>,
}

impl ScanReadAhead {
    /// Call this before the child or run at `index` is read.
    #[inline]
    pub(in crate::btree) fn step(
        &mut self,
        bucket: &BucketView<'_>,
        page: Page<'_>,
        index: usize,
        direction: Direction,
    ) {
        if bucket.shared.is_cold() {
            self.read_ahead(bucket, page, index, direction);
        }
    }

    #[cold]
    fn read_ahead(&mut self, bucket: &BucketView<'_>, page: Page<'_>, index: usize, direction: Direction) {
        let shared = bucket.shared;
        let mode = bucket.context.mode;
        self.steps += 1;
        let is_due = self.steps.is_power_of_two()
            || self.steps.is_multiple_of(SCAN_STEPS)
            || index <= 1
            || self.stopped_at.is_some_and(|stop| index > stop);
        if !is_due || mode.on_miss == OnMiss::Fail {
            return;
        }
        let indexes = (0..(8 * self.steps).min(SCAN_READS)).map_while(|distance| match direction {
            Direction::Forward => Some(index + distance).filter(|index| *index < page.len()),
            Direction::Back => index.checked_sub(distance),
        });
        let mut missing = Vec::new();
        let mut pages = 0;
        self.stopped_at = None;
        for (index, range) in indexes.filter_map(|index| Some((index, PageRange::of_entry(page, index)?))) {
            if self.stops_at_direct_reads
                && range.direct_read(PageRange::from_entry_on(page, index + 1)).is_some()
            {
                self.stopped_at = Some(index);
                break;
            }
            let is_known = shared.reads.slot(range).load(Relaxed) == range.first
                || shared.verified.accepts(range.first, Trust::Unexpired);
            if !is_known && shared.is_missing_in(range, mode) {
                missing.push(range);
            }
            pages += range.pages;
            if pages >= MAX_PAGES {
                break;
            }
        }
        shared.start_reads(&mut missing, mode.for_scan());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, OsFile, Store};

    #[test]
    fn gets_of_a_cached_file_check_only_a_sample_of_its_pages() {
        for (memory_bytes, expected) in [(1 << 30, 64..100), (4096, 300..400)] {
            let file = OsFile::new(fake_disk::memory_file()).with_cache_checks(memory_bytes);
            let mut store = Store::open(std::sync::Arc::new(file), Options::default()).unwrap();
            let keys = (0..300_u16).map(u16::to_be_bytes);
            for key in keys.clone() {
                let mut write = store.begin();
                write.put(&key, &[1; 33_000], 0).unwrap();
                write.finish().unwrap();
            }
            store.checkpoint_now().unwrap();
            let reader = store.reader();
            for _ in 0..2 {
                reader.expire_verifications();
                for key in keys.clone() {
                    assert_eq!(reader.if_cached(|view| view.get_key_value(&key, 0).is_ok()), Ok(true));
                }
            }
            let checks = store.tree.shared.reads.checks.load(Relaxed);
            assert!(expected.contains(&checks), "{checks} checks");
        }
    }
}
