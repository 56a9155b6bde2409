//! Reads consecutive runs of a file that exceeds the memory with direct I/O.
//!
//! A hash, and the sender and receiver of a snapshot, read each value once. Through the map, each page would be
//! allocated, mapped and evicted again.
//!
//! This is only a shortcut. After any failure the caller uses the map, which reports a page that is really corrupt.

use super::page_cache::{PageRange, READ_GAP_PAGES};
use crate::btree::page::{checksum, u32_at};
use crate::btree::shared::Shared;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBuffer;

/// Shorter reads need the parallelism of the read-ahead.
const MIN_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 2 << 20;

/// The pages of the last read. Use one reader only for runs that were all written before its first read.
#[derive(Default)]
pub(in crate::btree) struct DirectReader {
    buffer: Option<PageBuffer>,
    first: u32,
    /// Further reads could include the same bad sector, and each may take seconds.
    pub(in crate::btree) has_failed: bool,
}

impl Shared {
    pub(in crate::btree) fn reads_directly(&self) -> bool {
        self.exceeds_memory() && self.writes_directly()
    }
}

impl DirectReader {
    /// The pages of `run`, if they have this checksum. The runs that will be needed `next` are read with them.
    pub(in crate::btree) fn read(
        &mut self,
        shared: &Shared,
        run: PageRange,
        expected: u32,
        next: impl Iterator<Item = PageRange>,
    ) -> Option<&[u8]> {
        if self.buffered(run).is_none() {
            self.fill(shared, run.direct_read(next)?)?;
        }
        self.buffered(run)
            .filter(|bytes| u32_at(bytes, 0) == expected && checksum(bytes, run.first) == expected)
    }

    fn buffered(&self, run: PageRange) -> Option<&[u8]> {
        let start = run.first.checked_sub(self.first)? as usize * PAGE_BYTES;
        self.buffer.as_ref()?.filled().get(start..start + run.bytes())
    }

    fn fill(&mut self, shared: &Shared, range: PageRange) -> Option<()> {
        (!self.has_failed && shared.is_missing(range)).then_some(())?;
        let mut buffer = self.buffer.take().or_else(|| PageBuffer::new(MAX_BYTES).ok())?;
        shared.reads.count_direct(range);
        let has_failed = shared.read_device(range.first, buffer.fill(range.bytes())).is_err();
        *self = DirectReader { buffer: (!has_failed).then_some(buffer), first: range.first, has_failed };
        Some(())
    }
}

impl PageRange {
    /// The read that begins with this run, if it has a suitable length.
    pub(in crate::btree) fn direct_read(
        mut self,
        next: impl Iterator<Item = PageRange>,
    ) -> Option<PageRange> {
        for run in next {
            let follows = (self.end()..=self.end() + u64::from(READ_GAP_PAGES)).contains(&run.first.into());
            if !follows || run.end() - u64::from(self.first) > (MAX_BYTES / PAGE_BYTES) as u64 {
                break;
            }
            self.pages = run.first - self.first + run.pages;
        }
        (MIN_BYTES..=MAX_BYTES).contains(&self.bytes()).then_some(self)
    }
}
