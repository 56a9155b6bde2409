//! The read-back: verifying written pages before anything relies on them.
//!
//! It detects a lost or misdirected write while the pages are still in the arena, and the WAL still has their changes.
//! Each chunk is read once, from the device, while later chunks are written. The pages end up in the page cache:
//!
//! | the write | the read |
//! |---|---|
//! | is direct, and evicts the pages | loads them again |
//! | is buffered, and leaves them cached | is direct |

use std::collections::VecDeque;

use super::meta::Meta;
use super::page_writer::PageWriter;
use crate::btree::page::Checksum;
use crate::btree::pager::new_buffer;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageRange;

/// The most chunks in flight. Together they are no longer than the writer's buffer.
const MAX_CHUNKS: usize = 16;

/// How written chunks are read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadBack {
    /// Only after a direct write, because a buffered one leaves its own bytes in the page cache.
    ThroughCache,
    Direct,
    Off,
}

/// The chunks that were written, and that the device may still be writing or reading. The oldest is first.
#[derive(Default)]
pub(super) struct ChunksInFlight(VecDeque<(PageRange, Checksum)>);

impl ChunksInFlight {
    fn bytes(&self) -> usize {
        self.0.iter().map(|(range, _)| range.bytes()).sum()
    }
}

/// Unlike the checksum of a page, it covers all bytes.
fn checksum_of_chunk(bytes: &[u8]) -> Checksum {
    base::threads::pace(bytes.len());
    Checksum::default().continued(bytes)
}

impl PageWriter<'_> {
    /// Call it when the buffer has been written to `range`. It starts the device's next work on that chunk.
    pub(super) fn start_read_back(&mut self, range: PageRange) -> Result<(), Error> {
        if !self.file.writes_directly() {
            self.locked_file().start_write_back(range)?;
        }
        if self.read_back == ReadBack::ThroughCache {
            // A page fault would read other pages too.
            self.pager.map.prefetch_all(range.offset(), range.bytes());
        }
        let checksum = match self.read_back {
            ReadBack::ThroughCache | ReadBack::Direct => checksum_of_chunk(self.buffer.filled()),
            ReadBack::Off => Checksum::default(),
        };
        self.in_flight.0.push_back((range, checksum));
        Ok(())
    }

    /// Completes the oldest chunks while too many are in flight. The buffer must be empty.
    pub(super) fn continue_read_back(&mut self) -> Result<(), Error> {
        while self.in_flight.0.len() > MAX_CHUNKS || self.in_flight.bytes() > self.buffer.capacity() {
            self.complete_oldest_chunk()?;
        }
        Ok(())
    }

    /// Completes all chunks. The buffer must be empty.
    pub(super) fn finish_read_back(&mut self) -> Result<(), Error> {
        while !self.in_flight.0.is_empty() {
            self.complete_oldest_chunk()?;
        }
        Ok(())
    }

    fn complete_oldest_chunk(&mut self) -> Result<(), Error> {
        assert!(self.buffer.filled().is_empty(), "a direct read overwrites the buffer");
        let Some((range, written)) = self.in_flight.0.pop_front() else { return Ok(()) };
        let found = match self.read_back {
            ReadBack::ThroughCache => {
                self.pager.populate(range);
                checksum_of_chunk(self.pager.mapped(range)?)
            }
            ReadBack::Direct => {
                self.pager.read_device(range.first, self.buffer.fill(range.bytes()))?;
                let found = checksum_of_chunk(self.buffer.filled());
                self.buffer.clear();
                found
            }
            ReadBack::Off if self.file.writes_directly() => return Ok(()),
            // The wait keeps the device's queue short, in which a write of the WAL would wait too.
            ReadBack::Off => return self.locked_file().finish_write_back(range),
        };
        if found != written {
            let pages = range.pages;
            let reason =
                format!("{pages} pages from here on read back with checksum {found}, written with {written}");
            return Err(self.pager.corrupt(range.first, reason));
        }

        // Reads are paced like writes, because commits wait behind them too. At four times that rate, they stall.
        (self.pace)(range.bytes() as u64);
        Ok(())
    }

    /// Verifies the meta page on the device.
    pub(super) fn read_back_meta(&self, meta: &Meta) -> Result<(), Error> {
        let mut found = new_buffer(PAGE_BYTES)?;
        self.pager.read_device(meta.page(), found.fill(PAGE_BYTES))?;
        if found.filled() != meta.encode() {
            return Err(self.pager.corrupt(meta.page(), "meta page read back is not the one written"));
        }
        Ok(())
    }
}
