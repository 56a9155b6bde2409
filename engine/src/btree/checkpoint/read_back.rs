//! The read-back: verifying written pages before anything relies on them.
//!
//! It detects a lost or misdirected write while the pages are still in the arena, and the WAL still has their changes.
//! Each chunk is read once, from the device, while later chunks are written. The pages end up in the page cache:
//!
//! | the write | the read |
//! |---|---|
//! | is direct, and evicts the pages | loads them again |
//! | is buffered, and leaves them cached | is direct, with those of other chunks in flight |

use std::collections::VecDeque;
use std::sync::Mutex;

use base::threads::{self, Stage};
use base::thresholds::crossed;

use super::chunk_writer::ChunkWriter;
use super::meta::Meta;
use crate::btree::page::Checksum;
use crate::btree::pager::{Pager, new_buffer};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageRange;
use crate::thresholds::READS_PER_THREAD;

/// The most chunks in flight. Together they are no longer than the writer's buffer.
const MAX_CHUNKS: usize = 16;
/// Direct reads overlap only within one batch, so more chunks wait for them.
const MAX_DIRECT_CHUNKS: usize = 256;
const MAX_READS_IN_FLIGHT: usize = 16;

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
pub(super) struct ChunksInFlight {
    chunks: VecDeque<(PageRange, Checksum)>,
    bytes: usize,
}

impl ChunksInFlight {
    /// Takes the oldest, unless it is longer than `max_bytes`.
    fn pop_up_to(&mut self, max_bytes: usize) -> Option<(PageRange, Checksum)> {
        let (range, _) = self.chunks.front().filter(|(range, _)| range.bytes() <= max_bytes)?;
        self.bytes -= range.bytes();
        self.chunks.pop_front()
    }
}

/// Unlike the checksum of a page, it covers all bytes.
fn checksum_of_chunk(bytes: &[u8]) -> Checksum {
    threads::pace(bytes.len());
    Checksum::default().continued(bytes)
}

impl ChunkWriter<'_> {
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
        self.in_flight.chunks.push_back((range, checksum));
        self.in_flight.bytes += range.bytes();
        Ok(())
    }

    /// Completes the oldest chunks while too many are in flight. The buffer must be empty.
    pub(super) fn continue_read_back(&mut self) -> Result<(), Error> {
        let max_chunks = if self.read_back == ReadBack::Direct { MAX_DIRECT_CHUNKS } else { MAX_CHUNKS };
        while self.in_flight.chunks.len() > max_chunks || self.in_flight.bytes > self.buffer.capacity() {
            self.complete_oldest_chunks()?;
        }
        Ok(())
    }

    /// Completes all chunks. The buffer must be empty.
    pub(super) fn finish_read_back(&mut self) -> Result<(), Error> {
        while !self.in_flight.chunks.is_empty() {
            self.complete_oldest_chunks()?;
        }
        Ok(())
    }

    fn complete_oldest_chunks(&mut self) -> Result<(), Error> {
        if self.read_back == ReadBack::Direct {
            return self.read_directly();
        }
        let Some((range, written)) = self.in_flight.pop_up_to(usize::MAX) else { return Ok(()) };
        if self.read_back == ReadBack::ThroughCache {
            let _stage = Stage::ReadBack.enter();
            self.pager.populate(range);
            compare(self.pager, range, self.pager.mapped(range)?, written)?;
            Stage::ReadBack.count();
            // Reads are paced like writes, because commits wait behind them too. At four times that rate, they stall.
            (self.pace)(range.bytes() as u64);
        } else if !self.file.writes_directly() {
            // The wait keeps the device's queue short, in which a write of the WAL would wait too.
            self.locked_file().finish_write_back(range)?;
        }
        Ok(())
    }

    /// Completes as many of the oldest chunks as the buffer holds.
    fn read_directly(&mut self) -> Result<(), Error> {
        assert!(self.buffer.filled().is_empty(), "a direct read overwrites the buffer");
        let _stage = Stage::ReadBack.enter();
        let capacity = self.buffer.capacity();
        let mut rest = self.buffer.fill(capacity);
        let mut reads = Vec::new();
        while let Some((range, written)) = self.in_flight.pop_up_to(rest.len()) {
            let (into, later) = rest.split_at_mut(range.bytes());
            reads.push(DirectRead { range, written, into });
            rest = later;
        }
        assert!(!reads.is_empty(), "a chunk is no longer than the buffer");

        let bytes = capacity - rest.len();
        let result = read_together(self.pager, reads);
        self.buffer.clear();
        result?;
        Stage::ReadBack.count();
        (self.pace)(bytes as u64);
        Ok(())
    }

    /// Verifies the meta page on the device.
    pub(super) fn read_back_meta(&self, meta: &Meta) -> Result<(), Error> {
        let _stage = Stage::ReadBack.enter();
        let mut found = new_buffer(PAGE_BYTES)?;
        self.pager.read_device(meta.page(), found.fill(PAGE_BYTES))?;
        if found.filled() != meta.encode() {
            return Err(self.pager.corrupt(meta.page(), "meta page read back is not the one written"));
        }
        Stage::ReadBack.count();
        Ok(())
    }
}

struct DirectRead<'b> {
    range: PageRange,
    written: Checksum,
    into: &'b mut [u8],
}

/// Reads and compares chunks, with many reads in flight. Threads do that on every file system, also where io_uring is
/// denied. If none can start, this thread reads all.
fn read_together(pager: &Pager, reads: Vec<DirectRead<'_>>) -> Result<(), Error> {
    let further_threads = (reads.len() / READS_PER_THREAD.get()).clamp(1, MAX_READS_IN_FLIGHT) - 1;
    if further_threads > 0 {
        crossed!(READS_PER_THREAD);
    }
    let waiting = Mutex::new(reads.into_iter());
    let next = || threads::lock(&waiting).next();
    let read = || {
        while let Some(DirectRead { range, written, into }) = next() {
            pager.read_device(range.first, into)?;
            compare(pager, range, into, written)?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let start = |_| threads::spawn_scoped(threads::Kind::Io, scope, read).ok();
        let started: Vec<_> = (0..further_threads).map_while(start).collect();
        let own = read();
        let results = started.into_iter().map(|thread| thread.join().expect("a read does not panic"));
        Stage::call_device(|| results.fold(own, Result::and))
    })
}

fn compare(pager: &Pager, range: PageRange, bytes: &[u8], written: Checksum) -> Result<(), Error> {
    let found = checksum_of_chunk(bytes);
    if found == written {
        return Ok(());
    }
    let pages = range.pages;
    let reason =
        format!("{pages} pages from here on read back with checksum {found}, written with {written}");
    Err(pager.corrupt(range.first, reason))
}
