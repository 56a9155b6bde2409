//! Reads consecutive runs of a file that exceeds the memory with direct I/O.
//!
//! A hash, and the sender and receiver of a snapshot, read each value once. Through the map, each page would be
//! allocated, mapped and evicted again.
//!
//! This is only a shortcut. After any failure the caller uses the map, which reports a page that is really corrupt.

use super::page_cache::READ_GAP_PAGES;
use crate::btree::page::Checksum;
use crate::btree::pager::Pager;
use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, PageBuffer, PageRange};

/// Shorter reads need the parallelism of the read-ahead.
const MIN_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 2 << 20;
const MAX_PAGES: u64 = (MAX_BYTES / PAGE_BYTES) as u64;

/// The pages of the last read. Use one reader only for runs that were all written before its first read.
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

    /// The pages of `run`, if they have this checksum. The `following` runs will be needed next, and are read with
    /// them.
    pub(in crate::btree) fn read(
        &mut self,
        pager: &Pager,
        run: PageRange,
        expected: Checksum,
        following: impl Iterator<Item = PageRange>,
    ) -> Option<&[u8]> {
        if self.buffered(run).is_none() {
            let range = direct_read_from(run, following)?;
            self.fill(pager, range);
        }
        let bytes = self.buffered(run)?;
        let is_intact = Checksum::stored_in(bytes) == expected && Checksum::of(bytes, run.first) == expected;
        is_intact.then_some(bytes)
    }

    fn buffered(&self, run: PageRange) -> Option<&[u8]> {
        if run.first < self.first {
            return None;
        }
        let start = (run.first - self.first) as usize * PAGE_BYTES;
        self.buffer.as_ref()?.filled().get(start..start + run.bytes())
    }

    /// Reads the pages into the buffer, unless the page cache has them.
    fn fill(&mut self, pager: &Pager, range: PageRange) {
        if self.has_failed || !pager.is_missing(range) {
            return;
        }
        let Some(mut buffer) = self.buffer.take().or_else(|| PageBuffer::new(MAX_BYTES).ok()) else { return };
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

/// The read that begins with the run `first` and includes the `following` ones nearby, if it has a suitable length.
pub(super) fn direct_read_from(
    first: PageRange,
    following: impl Iterator<Item = PageRange>,
) -> Option<PageRange> {
    let mut read = first;
    for run in following {
        let nearby = read.end()..=read.end() + u64::from(READ_GAP_PAGES);
        if !nearby.contains(&run.first.into()) {
            break;
        }
        let pages = run.end() - u64::from(read.first);
        if pages > MAX_PAGES {
            break;
        }
        read.pages = pages as u32;
    }
    (MIN_BYTES..=MAX_BYTES).contains(&read.bytes()).then_some(read)
}
