//! The read-back: verifying written pages before anything relies on them.
//!
//! It detects a lost or misdirected write while the pages are still in the arena. It also fills the page cache, which
//! direct writes bypass. Otherwise the writer would wait for the device at its next change to each page.

use std::collections::BTreeMap;

use super::meta::Meta;
use super::page_writer::{PageWriter, Placement};
use crate::btree::cache::direct_reads::DirectReader;
use crate::btree::cache::page_cache::{READ_GAP_PAGES, merge};
use crate::btree::pager::new_buffer;
use crate::error::Error;
use crate::limits::{HUGE_PAGE_BYTES, PAGE_BYTES, WRITE_BYTES};
use crate::mmap::PageRange;

/// Consecutive pages of at least this length are a long write for [`crate::File::load_written`].
const LONG_WRITE_BYTES: usize = 1 << 20;
/// The reads that the read-back has in flight.
const MAX_READS: usize = 16;

impl PageWriter<'_> {
    /// Verifies the written pages through the memory map, in steps and in the order of the file.
    pub(super) fn read_back(&mut self, mut placements: Vec<Placement>) -> Result<(), Error> {
        placements.sort_unstable_by_key(|placement| placement.page);
        let mut blocks = written_blocks(&placements).into_iter().peekable();
        let mut rest = &placements[..];
        while !rest.is_empty() {
            let (count, reads) = next_reads(rest);
            let (step, later) = rest.split_at(count);

            let step_end = step[count - 1].range().end() * PAGE_BYTES as u64;
            while let Some((offset, is_long_write)) = blocks.next_if(|(offset, _)| *offset < step_end) {
                self.file.load_written(offset, is_long_write);
            }
            self.load(&reads);
            for placement in step {
                self.pager.read_back(placement.range(), placement.checksum)?;
            }

            // Reads are paced like writes, because commits wait behind them too. At four times that rate, they stall.
            (self.pace)(total_bytes(&reads) as u64);
            self.grow_for_later_changes()?;
            rest = later;
        }
        Ok(())
    }

    /// Loads pages into the page cache, and maps them.
    fn load(&self, reads: &[PageRange]) {
        if self.pager.exceeds_memory() {
            // The kernel's read-ahead would load other pages too, in folios that cannot be evicted in part.
            for read in reads {
                self.pager.map.prefetch_all(read.offset(), read.bytes());
            }
        }
        for read in reads {
            self.pager.populate(*read);
        }
    }

    /// Like [`PageWriter::read_back`], for large values, which may bypass the page cache.
    pub(super) fn read_back_runs(&mut self, placements: &[Placement]) -> Result<(), Error> {
        if !self.reads_back_directly() {
            return self.read_back(placements.to_vec());
        }
        let mut reader = DirectReader::default();
        let mut unverified = Vec::new();
        for (index, placement) in placements.iter().enumerate() {
            let following = placements[index + 1..].iter().map(Placement::range);
            if reader.read(self.pager, placement.range(), placement.checksum, following).is_none() {
                unverified.push(*placement);
            }
        }
        // The reader's buffer is not kept during the paced reads.
        drop(reader);
        self.read_back(unverified)
    }

    /// Whether large values are read back with direct I/O. The values of a large received snapshot would otherwise push
    /// its index out of the page cache.
    pub(super) fn reads_back_directly(&self) -> bool {
        self.overlaps_read_back && self.pager.reads_directly()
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

/// How many of the sorted placements the next step verifies, and the reads that cover them.
fn next_reads(placements: &[Placement]) -> (usize, Vec<PageRange>) {
    let mut reads: Vec<PageRange> = Vec::new();
    for (count, placement) in placements.iter().enumerate() {
        if reads.len() == MAX_READS || total_bytes(&reads) >= WRITE_BYTES {
            return (count, reads);
        }
        let next = placement.range();
        match reads.last_mut() {
            Some(last) if next.first - (last.first + last.pages) <= READ_GAP_PAGES => {
                last.pages = (next.first - last.first) + next.pages;
            }
            _ => reads.push(next),
        }
    }
    (placements.len(), reads)
}

fn total_bytes(reads: &[PageRange]) -> usize {
    reads.iter().map(|read| read.bytes()).sum()
}

/// The offsets of the blocks of 2 MiB that contain these pages, and for each whether it has a part of a long write.
fn written_blocks(placements: &[Placement]) -> BTreeMap<u64, bool> {
    let mut writes = placements.iter().map(Placement::range).collect();
    merge(&mut writes, u32::MAX);

    let mut blocks = BTreeMap::new();
    for write in writes {
        let is_long = write.bytes() >= LONG_WRITE_BYTES;
        let end = write.offset() + write.bytes() as u64;
        for block in write.offset() / HUGE_PAGE_BYTES..end.div_ceil(HUGE_PAGE_BYTES) {
            *blocks.entry(block * HUGE_PAGE_BYTES).or_default() |= is_long;
        }
    }
    blocks
}
