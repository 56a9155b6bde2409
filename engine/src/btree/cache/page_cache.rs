//! Pages that are not in the page cache: finding that out, and reading many of them at once.
//!
//! A page whose verification has not expired was read a moment ago, and counts as cached. So a read of cached data does
//! nothing here. Before any other page is verified, `mincore` tells whether it is cached. Reads from the device evict
//! other pages, so all verifications also expire after every [`EXPIRY_BYTES`] of the reads that are counted here.
//!
//! While no page is missing, only a sample of the pages that were read before is checked.
//!
//! The reader's [`OnMiss`] decides what happens to a missing page. Reads are started with `MADV_WILLNEED`, which needs no
//! threads, and reads exactly its range. Reads that a thread waits for together use io_uring if the file allows it.
//! `scan_pages` limits the memory that scans take.
//!
//! All of this is on in a cold file (`read_mode`), and in any file that was opened with `OsFile::with_cache_checks`.
//! Without the permission to call `mincore`, a page counts as missing unless it was just read. A wrong guess only costs
//! time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize};

use base::thresholds::crossed;

use super::read_mode::{OnMiss, ReadContext, ReadMode};
use super::scan_pages::direct_read_from;
use crate::btree::page::Page;
use crate::btree::pager::Pager;
use crate::btree::search::cursor::Direction;
use crate::btree::search::read::BucketView;
use crate::btree::verified::Trust;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{CacheChecks, FilePage, PageRange};
use crate::thresholds::MAX_LOOKUP_ROUNDS;

/// It is well below the page cache of the smallest member.
const EXPIRY_BYTES: u64 = 32 << 20;
/// The reads in flight that the callers of [`Pager::in_parallel`] share equally.
const MAX_SHARED_READS: usize = 256;
/// A reader starts no further read while it has this many pages in flight.
pub(super) const MAX_PAGES_IN_FLIGHT: u32 = (4 << 20) / PAGE_BYTES as u32;
/// One read covers two ranges if at most this many pages (16 KiB) lie between them. Those pages are never used.
pub(in crate::btree) const READ_GAP_PAGES: u32 = 4;
/// A long scan reads this many entries ahead, and extends that after every `SCAN_STEPS`.
const SCAN_READS: usize = 64;
const SCAN_STEPS: usize = 16;
/// A shorter scan reads this many entries ahead for each step that it has taken.
const READS_PER_STEP: usize = 8;
/// While no page is missing, a reader checks one in this many of the pages that were read before.
const SAMPLED_PAGES: usize = 16;
/// A reader that must not wait does that only after this many checks in a lifetime of verifications, because the OS
/// evicts the pages of an idle member.
const UNSAMPLED_CHECKS: u32 = 64;
/// The length of the table of recent reads.
const RECENT_READS: usize = 1024;
/// What was noted in one lifetime of verifications, a *period*, still counts in the next.
pub(super) const NOTED_PERIODS: u8 = 2;

impl Page<'_> {
    /// The pages of the child or the span of a cell, if they are in the file.
    pub(in crate::btree) fn file_range(self, index: usize) -> Option<PageRange> {
        if self.is_leaf() {
            Some(self.file_span(index)?.range())
        } else {
            Some(PageRange::single(self.child_page(index).file_page()?))
        }
    }

    /// The [`Page::file_range`] of the cells from `first` on, up to one that has none.
    pub(in crate::btree) fn file_ranges_from(self, first: usize) -> impl Iterator<Item = PageRange> {
        (first..self.len()).map_while(move |index| self.file_range(index))
    }
}

/// A hash of 16 bits.
fn hash(page: FilePage) -> usize {
    /// 2^32 divided by the golden ratio.
    const MULTIPLIER: u32 = 0x9e37_79b9;
    (page.0.wrapping_mul(MULTIPLIER) >> u16::BITS) as usize
}

/// Sorts the ranges, and joins adjacent ones up to `max_pages`.
pub(in crate::btree) fn merge(ranges: &mut Vec<PageRange>, max_pages: u32) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, last| {
        let is_adjacent = last.end() == u64::from(next.first);
        let joins = is_adjacent && last.pages + next.pages <= max_pages;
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
    /// The bytes of direct reads are not part of `bytes`, because they evict nothing.
    direct_bytes: AtomicU64,
    /// The periodic expiries until the last miss is forgotten.
    cold_periods: AtomicU8,
    /// The same for [`Pager::is_cold_for_keys`].
    key_cold_periods: AtomicU8,
    /// The checks since the last periodic expiry.
    checks: AtomicU32,
    /// The callers of [`Pager::in_parallel`] that are waiting.
    readers: AtomicUsize,
    /// The first pages of recent reads, and the last of a read-ahead, by hash.
    /// A page that is being read is still missing, but must count once.
    recent: [AtomicU32; RECENT_READS],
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
        count_down(&self.key_cold_periods);
        let was_cold = count_down(&self.cold_periods);
        if was_cold {
            self.forget_recent();
        }
    }

    pub(in crate::btree) fn count_direct(&self, range: PageRange) {
        self.count.fetch_add(1, Relaxed);
        self.direct_bytes.fetch_add(range.bytes() as u64, Relaxed);
    }

    fn forget_recent(&self) {
        for entry in &self.recent {
            entry.store(0, Relaxed);
        }
    }

    /// Makes the next read that begins at `page` count again.
    pub(super) fn forget(&self, page: FilePage) {
        let _ = self.recent_entry(page).compare_exchange(page.0, 0, Relaxed, Relaxed);
    }

    fn is_recent(&self, page: FilePage) -> bool {
        self.recent_entry(page).load(Relaxed) == page.0
    }

    /// Records a read that begins at `page`. Returns false if it was already recorded.
    fn add_recent(&self, page: FilePage) -> bool {
        self.recent_entry(page).swap(page.0, Relaxed) != page.0
    }

    fn recent_entry(&self, page: FilePage) -> &AtomicU32 {
        &self.recent[hash(page) % RECENT_READS]
    }
}

/// Subtracts one period. Returns false if none was left.
fn count_down(periods: &AtomicU8) -> bool {
    periods.try_update(Relaxed, Relaxed, |periods| periods.checked_sub(1)).is_ok()
}

impl Pager {
    /// The number and the bytes of the reads so far.
    pub(crate) fn device_reads(&self) -> (u64, u64) {
        let count = self.reads.count.load(Relaxed);
        let bytes = self.reads.bytes.load(Relaxed) + self.reads.direct_bytes.load(Relaxed);
        (count, bytes)
    }

    /// Whether a page was missing in this or the previous lifetime of verifications.
    #[inline]
    pub(crate) fn is_cold(&self) -> bool {
        self.reads.cold_periods.load(Relaxed) > 0
    }

    /// Like [`Pager::is_cold`], for reads and writes of single keys. The OS may evict old history although the file
    /// fits into the memory. A scan then misses pages, which does not justify a check of each write.
    #[inline]
    pub(crate) fn is_cold_for_keys(&self) -> bool {
        self.reads.key_cold_periods.load(Relaxed) > 0
    }

    /// Call this before pages are read for a verification. Fails if they are missing and the reader must not wait.
    #[inline(never)]
    pub(in crate::btree) fn check_cached(
        &self,
        range: PageRange,
        context: ReadContext<'_>,
    ) -> Result<(), Error> {
        let ReadContext { mode, misses } = context;
        if !self.checks_cache() || self.verified.accepts(range.first, Trust::Unexpired) {
            return Ok(());
        }
        if self.exceeds_memory() && self.is_check_needless(range, mode) {
            return Ok(());
        }
        let is_known_missing = mode.on_miss == OnMiss::Collect && misses.is_wanted(range);
        let is_missing =
            is_known_missing || (self.is_worth_checking(range, mode) && self.is_missing_in(range, mode));
        if !is_missing {
            return Ok(());
        }

        match mode.on_miss {
            // In a cold file, a page fault reads exactly one page.
            OnMiss::Fault if !self.exceeds_memory() || range.pages == 1 => self.count_read(range, mode),
            OnMiss::Fault | OnMiss::ReadExactly => self.start_reads(&mut vec![range], mode),
            OnMiss::Fail | OnMiss::Collect => return Err(misses.record(range, mode.on_miss)),
        }
        Ok(())
    }

    /// For a cold file, where the checks would take a fifth of a read's CPU time.
    fn is_check_needless(&self, range: PageRange, mode: ReadMode) -> bool {
        match mode.on_miss {
            // The previous round has just read the page.
            OnMiss::Collect => self.reads.is_recent(range.first),
            // The page fault reads exactly this page. Only a member reports its reads, and so has to count each one.
            OnMiss::Fault => {
                let counts_reads = mode.is_scan || self.map.cache.checks == CacheChecks::Always;
                range.pages == 1 && !counts_reads && self.is_cold_for_keys()
            }
            OnMiss::ReadExactly | OnMiss::Fail => false,
        }
    }

    /// Whether a page is missing with enough probability to justify a system call.
    #[inline]
    fn is_worth_checking(&self, range: PageRange, mode: ReadMode) -> bool {
        // Each page of a missing span would have its own page fault.
        if range.pages > 1 && self.exceeds_memory() {
            return true;
        }
        if mode.on_miss == OnMiss::Fail {
            let has_checked_few = self.reads.checks.load(Relaxed) < UNSAMPLED_CHECKS;
            if has_checked_few || self.is_cold() || self.exceeds_memory() {
                return true;
            }
        }
        let is_cold = if mode.is_scan { self.is_cold() } else { self.is_cold_for_keys() };
        let is_in_sample = hash(range.first).is_multiple_of(SAMPLED_PAGES);
        is_cold || is_in_sample || !self.verified.was_verified(range.first)
    }

    /// Whether any of the pages is not in the page cache.
    pub(in crate::btree) fn is_missing(&self, range: PageRange) -> bool {
        self.is_missing_in(range, ReadMode::default())
    }

    fn is_missing_in(&self, range: PageRange, mode: ReadMode) -> bool {
        self.reads.checks.fetch_add(1, Relaxed);
        if !self.checks_cache() || range.end() > self.file_pages() || self.is_cached(range, mode) {
            return false;
        }
        self.reads.cold_periods.store(NOTED_PERIODS, Relaxed);
        if !mode.is_scan || self.exceeds_memory() {
            self.reads.key_cold_periods.store(NOTED_PERIODS, Relaxed);
        }
        true
    }

    fn is_cached(&self, range: PageRange, mode: ReadMode) -> bool {
        let may_check = self.map.cache.checks != CacheChecks::Never;
        if may_check && let Some(is_cached) = self.map.is_cached(range.offset(), range.bytes()) {
            return is_cached;
        }
        if !self.exceeds_memory() || self.reads.is_recent(range.first) {
            return true;
        }
        // A reader that must not wait would fail at every page. So it does wait, but not for each page of a span alone.
        if mode.on_miss == OnMiss::Fail && range.pages > 1 {
            self.map.prefetch_all(range.offset(), range.bytes());
        }
        mode.on_miss == OnMiss::Fail
    }

    fn count_read(&self, range: PageRange, mode: ReadMode) {
        if !self.reads.add_recent(range.first) {
            return;
        }
        self.reads.count.fetch_add(1, Relaxed);
        if mode.is_scan {
            self.evict_later(range);
        }

        let bytes = range.bytes() as u64;
        let since_expiry = self.reads.bytes.fetch_add(bytes, Relaxed) % EXPIRY_BYTES;
        if since_expiry + bytes >= EXPIRY_BYTES {
            self.verified.expire();
            self.reads.forget_recent();
        }
    }

    /// Starts the reads in the order of the file, and does not wait for them. It leaves `ranges` merged.
    pub(in crate::btree) fn start_reads(&self, ranges: &mut Vec<PageRange>, mode: ReadMode) {
        self.count_and_merge(ranges, mode);
        for range in ranges.iter() {
            self.map.prefetch_all(range.offset(), range.bytes());
        }
    }

    fn count_and_merge(&self, ranges: &mut Vec<PageRange>, mode: ReadMode) {
        // Reads are counted by their first pages, so that comes before the merge.
        for range in ranges.iter() {
            self.count_read(*range, mode);
        }
        merge(ranges, MAX_PAGES_IN_FLIGHT);
    }

    /// Reads those of the pages that are missing, with many requests in flight, and waits for them.
    pub(in crate::btree) fn read_missing(&self, pages: impl Iterator<Item = FilePage>) {
        let mode = ReadMode::default();
        let is_missing = |range: &PageRange| {
            !self.verified.accepts(range.first, Trust::Unexpired)
                && self.is_worth_checking(*range, mode)
                && self.is_missing_in(*range, mode)
        };
        let missing: Vec<_> = pages.map(PageRange::single).filter(is_missing).collect();
        if !missing.is_empty() {
            self.read_together(&missing, mode);
        }
    }

    pub(in crate::btree) fn start_read_if_missing(&self, range: PageRange, mode: ReadMode) {
        if self.is_missing_in(range, mode) {
            self.start_reads(&mut vec![range], mode);
            // A descending reader comes to the last page first, while it is still being read.
            self.reads.add_recent(range.first + range.pages.saturating_sub(1));
        }
    }

    /// Runs `lookups` until it misses no page. It must read in the mode that it gets, and go on with its next lookup
    /// after an error. The pages that one round has missed are read together. The last round may still miss some.
    #[inline]
    pub(crate) fn in_parallel(&self, context: ReadContext<'_>, lookups: &mut dyn FnMut(ReadMode)) {
        let ReadContext { mode, misses } = context;
        if !self.checks_cache() || !mode.may_wait() {
            return lookups(mode);
        }
        let collecting = ReadMode { on_miss: OnMiss::Collect, ..mode };
        for _ in 0..MAX_LOOKUP_ROUNDS.get() {
            if misses.check(|| lookups(collecting)).is_ok() {
                return;
            }
            self.read_together(&misses.take_wanted(), mode);
        }
        crossed!(MAX_LOOKUP_ROUNDS);
    }

    /// Reads the pages with many requests in flight, and waits for them.
    #[cold]
    fn read_together(&self, wanted: &[PageRange], mode: ReadMode) {
        let readers = self.reads.readers.fetch_add(1, Relaxed) + 1;
        let max_reads = (MAX_SHARED_READS / readers).max(1);
        for share in wanted.chunks(max_reads) {
            let mut ranges = share.to_vec();
            self.count_and_merge(&mut ranges, mode);
            if !self.read_through_file(&ranges) {
                self.read_through_map(&ranges);
            }
        }
        self.reads.readers.fetch_sub(1, Relaxed);
    }

    /// Returns false if the file cannot do that, or if a single read would gain nothing.
    fn read_through_file(&self, ranges: &[PageRange]) -> bool {
        let Some(file) = self.file().filter(|_| ranges.len() > 1) else { return false };
        let in_bytes = |range: &PageRange| range.offset()..range.offset() + range.bytes() as u64;
        file.load_together(&Vec::from_iter(ranges.iter().map(in_bytes)))
    }

    fn read_through_map(&self, ranges: &[PageRange]) {
        for range in ranges {
            self.map.prefetch_all(range.offset(), range.bytes());
        }
        for range in ranges {
            // Touching a page waits for its read. The lookups' view pins these pages. A failed read raises SIGBUS, like
            // any access to the map.
            for page in self.map.bytes(range.offset(), range.bytes()).chunks(PAGE_BYTES) {
                std::hint::black_box(page[0]);
            }
        }
    }
}

/// The read-ahead of a cursor over the children of branches, or over the spans of leaves. It grows with the scan.
#[derive(Default)]
pub(in crate::btree) struct ScanReadAhead {
    steps: usize,
    /// Read-ahead stops before spans that a `DirectReader` will read.
    pub(in crate::btree) stops_at_direct_reads: bool,
    /// The entry at which read-ahead has stopped.
    stopped_at: Option<usize>,
}

impl ScanReadAhead {
    /// Call this before the child or span at `index` is read.
    #[inline]
    pub(in crate::btree) fn step(
        &mut self,
        bucket: &BucketView<'_>,
        page: Page<'_>,
        index: usize,
        direction: Direction,
    ) {
        if bucket.pager.is_cold() {
            self.read_ahead(bucket, page, index, direction);
        }
    }

    #[cold]
    fn read_ahead(&mut self, bucket: &BucketView<'_>, page: Page<'_>, index: usize, direction: Direction) {
        let pager = bucket.pager;
        let mode = bucket.context.mode;
        self.steps += 1;
        // A short range may reach into a second leaf.
        let may_be_short = self.steps == 1 && !mode.is_scan && pager.exceeds_memory();
        if !self.is_due(index) || may_be_short || mode.on_miss == OnMiss::Fail {
            return;
        }

        let mut missing = Vec::new();
        let mut pages = 0;
        self.stopped_at = None;
        for distance in 0..(READS_PER_STEP * self.steps).min(SCAN_READS) {
            let ahead = match direction {
                Direction::Forward if index + distance < page.len() => index + distance,
                Direction::Back if distance <= index => index - distance,
                _ => break,
            };
            let Some(range) = page.file_range(ahead) else { continue };
            if self.stops_at_direct_reads
                && direct_read_from(range, page.file_ranges_from(ahead + 1)).is_some()
            {
                self.stopped_at = Some(ahead);
                break;
            }

            let is_known =
                pager.reads.is_recent(range.first) || pager.verified.accepts(range.first, Trust::Unexpired);
            if !is_known && pager.is_missing_in(range, mode) {
                missing.push(range);
            }
            pages += range.pages;
            if pages >= MAX_PAGES_IN_FLIGHT {
                break;
            }
        }
        pager.start_reads(&mut missing, mode.for_scan());
    }

    /// Whether the step to `index` extends the read-ahead.
    fn is_due(&self, index: usize) -> bool {
        let is_regular_step = self.steps.is_power_of_two() || self.steps.is_multiple_of(SCAN_STEPS);
        // The read-ahead stays within one page, so it starts again in each. A cursor descends to the first child of a
        // branch without a step, so its first step there is to the second.
        let is_in_new_page = index <= 1;
        let has_passed_stop = self.stopped_at.is_some_and(|stop| index > stop);
        is_regular_step || is_in_new_page || has_passed_stop
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, OsFile, Store};

    #[test]
    fn gets_of_a_cached_file_check_only_a_sample_of_its_pages() {
        for (memory_bytes, expected) in [(1 << 30, 64..100), (4096, 300..400)] {
            let file = OsFile::new(harness::fake_disk::memory_file()).with_cache_checks(memory_bytes);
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
            let checks = store.working.tree.pager.reads.checks.load(Relaxed);
            assert!(expected.contains(&checks), "{checks} checks");
        }
    }
}
