//! The live entries of all runs of a partition in key order, in memory.
//!
//! With it, a range searches once instead of once in each run, compares no entries, and meets no replaced or deleted
//! one. It knows where its next entries are, so their cache misses overlap.
//!
//! An entry has a slot as in `run_table.rs`, whose tag is the number of its run. So a range verifies what it returns, each
//! time, and no page. With the hints for the search, the table takes about 13 bytes for each key.

use std::ops::Range;
use std::sync::Arc;

use base::thresholds::crossed;

use super::entry::Entry;
use super::key_hints::{KeyHints, first_bytes};
use super::lookup::likely_entry;
use super::partition::Partition;
use super::run::{Part, malformed_run};
use super::run_table::{Reservation, Slot, TableMemory};
use super::step::separator;
use super::tables::TableOfRun;
use crate::btree::{BucketView, Direction};
use crate::error::Error;
use crate::mmap::{LINE_BYTES, prefetch, prefetch_line};
use crate::mvcc::Contents;
use crate::mvcc::layout::long_keys::common_bytes;
use crate::schema;
use crate::thresholds::{LISTED_ENTRIES_PER_RANGE, MAX_DELTAS};

const BLOCK_ENTRIES: usize = 32;
pub(super) const MAX_RUNS: usize = MAX_DELTAS.real() + 1;
/// A cursor prefetches this many entries at once. It does so again when [`MIN_PREFETCHED_ENTRIES`] of them are left.
const PREFETCHED_ENTRIES: usize = 12;
const MIN_PREFETCHED_ENTRIES: usize = 1;

/// Consecutive entries. Its *fence* is above the keys before it, and not above its own.
#[repr(C)]
struct Block {
    /// The length of the prefix that the fences on both sides share.
    prefix_bytes: u32,
    /// Where its fence ends in [`RangeTable::fences`].
    fence_end: u32,
    /// The four bytes of each key after that prefix.
    hints: [u32; BLOCK_ENTRIES],
    slots: [Slot; BLOCK_ENTRIES],
}

pub(super) struct RangeTable {
    entries: usize,
    blocks: Box<[Block]>,
    /// Those of all blocks but the first.
    fences: Box<[u8]>,
    fence_hints: KeyHints,
    _reservation: Reservation,
}

#[inline]
fn hint_of(key: &[u8], prefix_bytes: u32) -> u32 {
    u32::from_be_bytes(first_bytes(key.get(prefix_bytes as usize..).unwrap_or_default()))
}

/// The fence between this block and the next.
#[inline]
fn fence_after<'t>(blocks: &[Block], fences: &'t [u8], index: usize) -> &'t [u8] {
    &fences[blocks[index].fence_end as usize..blocks[index + 1].fence_end as usize]
}

impl RangeTable {
    /// `None` if the memory has no room for it.
    fn new(
        entries: &[(Entry<'_>, Slot)],
        partition: &Partition<'_>,
        memory: &Arc<TableMemory>,
    ) -> Option<RangeTable> {
        let (mut blocks, mut fences) = (Vec::new(), Vec::new());
        let mut fence = partition.start;
        for (index, own) in entries.chunks(BLOCK_ENTRIES).enumerate() {
            let next = entries.get((index + 1) * BLOCK_ENTRIES);
            let next_fence = next.map(|(next, _)| separator(own[own.len() - 1].0.key, next.key));
            let prefix_bytes = common_bytes(fence, next_fence.or(partition.end).unwrap_or_default()) as u32;
            let hint_at =
                |at: usize| own.get(at).map_or(u32::MAX, |(entry, _)| hint_of(entry.key, prefix_bytes));
            blocks.push(Block {
                prefix_bytes,
                fence_end: fences.len() as u32,
                hints: std::array::from_fn(hint_at),
                slots: std::array::from_fn(|at| own.get(at).map_or(Slot::EMPTY, |(_, slot)| *slot)),
            });
            fence = next_fence.unwrap_or_default();
            fences.extend_from_slice(fence);
        }
        let fence_hints =
            KeyHints::new(blocks.len().saturating_sub(1), |at| fence_after(&blocks, &fences, at));
        let _reservation = memory.reserve(size_of_val(&*blocks) + fences.len() + fence_hints.bytes())?;
        let (blocks, fences) = (blocks.into(), fences.into());
        Some(RangeTable { entries: entries.len(), blocks, fences, fence_hints, _reservation })
    }

    /// The entries before the result are below `key`, and those after it are above. The partition covers the key.
    #[inline]
    fn candidates(&self, key: &[u8]) -> Range<usize> {
        let index = self.fence_hints.upper_bound(key, |at| fence_after(&self.blocks, &self.fences, at));
        let Some(block) = self.blocks.get(index) else { return 0..0 };
        for offset in (0..size_of::<Block>() + LINE_BYTES).step_by(LINE_BYTES) {
            prefetch_line(std::ptr::from_ref(block).cast::<u8>().wrapping_add(offset));
        }
        let hint = hint_of(key, block.prefix_bytes);
        let below = block.hints.iter().filter(|other| **other < hint).count();
        let not_above = block.hints.iter().filter(|other| **other <= hint).count();
        index * BLOCK_ENTRIES + below..self.entries.min(index * BLOCK_ENTRIES + not_above)
    }

    #[inline]
    fn slot(&self, index: usize) -> Slot {
        self.blocks[index / BLOCK_ENTRIES].slots[index % BLOCK_ENTRIES]
    }
}

impl Contents<'_> {
    /// Reads all runs of a partition for its table. `None` if it cannot have one.
    pub(super) fn read_range_table(
        &self,
        partition: &Partition<'_>,
        memory: &Arc<TableMemory>,
    ) -> Result<Option<RangeTable>, Error> {
        let mut entries = Vec::new();
        for (number, info) in partition.runs().rev().enumerate() {
            let add = |entry, bytes: &[u8], position| {
                Slot::new(bytes, position, number as u8).map(|slot| entries.push((entry, slot))).is_some()
            };
            if !self.visit_unverified_entries(&info, add)? {
                return Ok(None);
            }
        }
        // The sort merges the runs, and leaves the newest entry of each key first.
        entries.sort_by_key(|(entry, _)| entry.key);
        entries.dedup_by_key(|(entry, _)| entry.key);
        crossed!(LISTED_ENTRIES_PER_RANGE, entries.pop());
        entries.retain(|(entry, _)| !entry.is_tombstone());
        let table = RangeTable::new(&entries, partition, memory);
        // The table vouches for these bytes from now on, so they are verified after they were read.
        partition.runs().try_for_each(|info| self.verify_run(info.id))?;
        Ok(table)
    }
}

/// The entries of a [`RangeTable`] in one direction. Those of blind puts are not joined with older ones.
pub(super) struct TableCursor<'v> {
    table: &'v RangeTable,
    runs: &'v [TableOfRun],
    /// A slot's checksum also proves that the way to its entry was right, so this verifies nothing again.
    bucket: BucketView<'v>,
    direction: Direction,
    /// The entries that are not yet returned.
    left: Range<usize>,
    /// So many at the start of `left` are still to be compared with the bound.
    candidates: usize,
    prefetched: usize,
    /// For each run, the position and the unverified bytes of the part that was last used.
    parts: [(usize, &'v [u8]); MAX_RUNS],
}

impl<'v> TableCursor<'v> {
    /// Forward at the first entry from `bound` on, or back at the last one below it. Without a bound it is at an end. This
    /// only begins to load the entries, so that the caller can search the young layer meanwhile.
    #[inline]
    pub(super) fn near(
        contents: &Contents<'v>,
        (table, runs): (&'v RangeTable, &'v [TableOfRun]),
        bound: Option<&[u8]>,
        direction: Direction,
    ) -> TableCursor<'v> {
        let candidates = bound.map(|bound| table.candidates(bound));
        let left = match (&candidates, direction) {
            (None, _) => 0..table.entries,
            (Some(candidates), Direction::Forward) => candidates.start..table.entries,
            (Some(candidates), Direction::Back) => 0..candidates.end,
        };
        let mut cursor = TableCursor {
            table,
            runs,
            bucket: contents.trusting().bucket(schema::RUNS),
            direction,
            left,
            candidates: candidates.map_or(0, |candidates| candidates.len()),
            prefetched: 0,
            parts: [(0, &[]); MAX_RUNS],
        };
        cursor.prefetch();
        cursor
    }

    /// An arbitrary number that differs between ranges.
    pub(super) fn sample(&self) -> u64 {
        self.left.len() as u64
    }

    /// Finishes the search that [`TableCursor::near`] has begun for `bound`.
    #[inline]
    pub(super) fn settle(&mut self, contents: &Contents<'v>, bound: &[u8]) -> Result<(), Error> {
        while self.candidates > 0 {
            let half = self.candidates / 2;
            let is_below = self.entry(contents, half)?.key < bound;
            if is_below == (self.direction == Direction::Forward) {
                self.pass(half + 1);
                self.candidates -= half + 1;
            } else {
                self.candidates = half;
            }
        }
        Ok(())
    }

    /// Call [`TableCursor::settle`] first.
    #[inline(always)]
    pub(super) fn next(&mut self, contents: &Contents<'v>) -> Result<Option<Entry<'v>>, Error> {
        if self.left.is_empty() {
            return Ok(None);
        }
        if self.prefetched <= MIN_PREFETCHED_ENTRIES {
            self.prefetch();
        }
        let entry = self.entry(contents, 0)?;
        self.pass(1);
        Ok(Some(entry))
    }

    /// Undoes [`TableCursor::next`].
    #[inline]
    pub(super) fn step_back(&mut self) {
        match self.direction {
            Direction::Forward => self.left.start -= 1,
            Direction::Back => self.left.end += 1,
        }
        self.prefetched += 1;
    }

    #[inline]
    fn pass(&mut self, count: usize) {
        match self.direction {
            Direction::Forward => self.left.start += count,
            Direction::Back => self.left.end -= count,
        }
        self.prefetched = self.prefetched.saturating_sub(count);
    }

    #[inline]
    fn slot(&self, distance: usize) -> Slot {
        self.table.slot(match self.direction {
            Direction::Forward => self.left.start + distance,
            Direction::Back => self.left.end - 1 - distance,
        })
    }

    #[inline(never)]
    fn prefetch(&mut self) {
        let distances = self.prefetched..self.left.len().min(self.prefetched + PREFETCHED_ENTRIES);
        self.prefetched = distances.end;
        let mut entries = [&[][..]; PREFETCHED_ENTRIES];
        for (distance, bytes) in distances.zip(&mut entries) {
            let slot = self.slot(distance);
            *bytes = likely_entry(&self.runs[usize::from(slot.tag())], self.bytes_from(slot));
        }
        // The misses of the TLB overlap only in a short loop.
        entries.into_iter().for_each(prefetch);
    }

    #[inline(always)]
    fn entry(&mut self, contents: &Contents<'v>, distance: usize) -> Result<Entry<'v>, Error> {
        crate::work::on_entry();
        let slot = self.slot(distance);
        let rest = self.bytes_from(slot);
        let bytes = Entry::stored_len(rest).and_then(|len| rest.get(..len));
        if let Some(bytes) = bytes
            && slot.is_of(bytes)
            && let Some(entry) = Entry::decode(bytes)
        {
            return Ok(entry);
        }
        Err(corruption_of(contents, self.runs[usize::from(slot.tag())].id))
    }

    /// The unverified bytes from the entry of a slot on. They are empty if its part is not found.
    #[inline(always)]
    fn bytes_from(&mut self, slot: Slot) -> &'v [u8] {
        let (start, bytes) = self.parts[usize::from(slot.tag())];
        match bytes.get(slot.position().wrapping_sub(start)..) {
            Some(rest @ [_, ..]) => rest,
            _ => self.enter_part(slot).unwrap_or_default(),
        }
    }

    #[inline(never)]
    fn enter_part(&mut self, slot: Slot) -> Option<&'v [u8]> {
        let run = usize::from(slot.tag());
        let part = Part::find(&self.bucket, self.runs[run].id, slot.position()).ok()?;
        let (start, bytes) = (part.positions().start, self.bucket.pager.unverified_value(part.value).ok()?);
        self.parts[run] = (start, bytes);
        bytes.get(slot.position() - start..)
    }
}

/// The error for an entry that does not have the checksum of its slot. It names the corrupt page.
#[cold]
fn corruption_of(contents: &Contents<'_>, run: u64) -> Error {
    contents.verify_run(run).err().unwrap_or_else(|| malformed_run(run))
}
