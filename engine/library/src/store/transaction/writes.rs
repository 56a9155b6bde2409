//! The writes of a transaction, in a form that it can read.
//!
//! The bytes of all keys and values are in one allocation ([`Cells`]), and two indexes order them (`index.rs`).

mod index;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::hint::black_box;

use base::mutants::fault;
use bytes::Buf as _;
use engine::{End, KeyRange};

use super::ENTRY_OVERHEAD_BYTES;
use super::cursor::before;
use super::range_set::RangeSet;
use crate::key_range::bounds;
use crate::last_write::MAX_GROWTH;
use crate::member::check_size;
use crate::operation::{NO_END, Operation};
use crate::thresholds::REMOVED_CELLS_DIVISOR;
use crate::view::owned_iter::Side;
use crate::{Batch, Error, LeaseId, MAX_WRITE_BYTES, Result};
use base::thresholds::crossed;
use index::Index;

#[derive(Default)]
pub(super) struct Writes {
    cells: Cells,
    /// The last write of each key is in one of these two, so that an iterator finds the next put at once. They take
    /// effect after the deleted ranges.
    puts: Index,
    deletions: Index,
    pub(super) deleted: RangeSet,
    /// The size of the batch.
    pub(super) bytes: usize,
}

#[derive(Clone)]
pub(super) struct Write<'v> {
    /// `None` for a deletion.
    pub(super) value: Option<Cow<'v, [u8]>>,
    pub(super) lease: Option<LeaseId>,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let index_bytes = self.puts.memory_bytes() + self.deletions.memory_bytes();
        self.cells.memory_bytes() + index_bytes + self.deleted.memory_bytes()
    }

    /// Whether the log may take them. It applies an entry in memory as a whole, for which it has about `max_bytes`.
    pub(super) fn fit_into_log(&self, max_bytes: usize) -> bool {
        self.bytes + self.len() * ENTRY_OVERHEAD_BYTES <= max_bytes && self.check_size().is_ok()
    }

    /// Fails unless the writes fit into a batch.
    pub(super) fn check_size(&self) -> Result<()> {
        check_size(self.bytes, self.len())
    }

    /// Whether they might not fit into a log entry once the deleted ranges are split around the puts.
    pub(super) fn may_exceed_an_entry(&self) -> bool {
        !self.deleted.is_empty() && MAX_GROWTH * self.bytes > MAX_WRITE_BYTES
    }

    /// The last write of a key, also by a deleted range.
    pub(super) fn get(&self, key: &[u8]) -> Option<Write<'_>> {
        let cell = self.puts.get(&self.cells, key).or_else(|| self.deletions.get(&self.cells, key));
        if let Some(cell) = cell {
            return Some(self.cells.get(cell).1);
        }
        fault!(TransactionFault::ReadsOwnDeletedRange, return None);
        self.deleted.contains(key).then_some(Write::DELETION)
    }

    /// The writes of single keys in a range, in no order.
    pub(super) fn in_range(&self, range: &KeyRange) -> impl Iterator<Item = (&[u8], Write<'_>)> {
        self.cells_in(range).map(|cell| self.cells.get(cell))
    }

    /// The keys that are put in a range, in order.
    pub(super) fn put_keys(&self, range: &KeyRange) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.puts.range(&self.cells, bounds(range)).map(|cell| self.cells.key(cell))
    }

    /// The key and the value of the first put in a range, seen from one side.
    pub(super) fn first_put(&self, range: &KeyRange, side: Side) -> Option<(&[u8], &[u8])> {
        let mut puts = self.puts.range(&self.cells, bounds(range));
        let cell = if side == Side::Front { puts.next() } else { puts.next_back() }?;
        Some((self.cells.key(cell), self.cells.value(cell)?))
    }

    /// The part of a half-open range from one side up to the first write of any kind, unless that is nothing.
    pub(super) fn before_first(&self, mut range: KeyRange, side: Side) -> Option<KeyRange> {
        if self.is_empty() {
            return Some(range);
        }
        for index in [&self.puts, &self.deletions] {
            let mut cells = index.range(&self.cells, bounds(&range));
            if let Some(cell) = if side == Side::Front { cells.next() } else { cells.next_back() } {
                range = before(range, self.cells.key(cell), side)?;
            }
        }
        self.deleted.before_first(range, side)
    }

    /// The keys and values of all puts, in key order.
    pub(super) fn puts(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.puts.iter(&self.cells).filter_map(|cell| Some((self.cells.key(cell), self.cells.value(cell)?)))
    }

    /// The writes of single keys.
    pub(super) fn in_key_order(&self) -> impl Iterator<Item = (&[u8], Write<'_>)> {
        let mut puts = self.puts.iter(&self.cells).peekable();
        let mut deletions = self.deletions.iter(&self.cells).peekable();
        let next_cell = move || match (puts.peek(), deletions.peek()) {
            (Some(put), Some(deleted)) if self.cells.key(*deleted) < self.cells.key(*put) => deletions.next(),
            (Some(_), _) => puts.next(),
            (None, _) => deletions.next(),
        };
        std::iter::from_fn(next_cell).map(|cell| self.cells.get(cell))
    }

    /// Puts a key, or deletes it if there is no value, unless that alone exceeds a limit.
    pub(super) fn set(&mut self, key: &[u8], value: Option<&[u8]>, lease: Option<LeaseId>) -> Result<()> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        let write = Write { value: value.map(Cow::Borrowed), lease };
        let added_bytes = write.operation(key).txn_len();
        check_size(added_bytes, 1)?;

        self.bytes += added_bytes;
        if let Some(replaced) = self.insert(key, &write) {
            self.remove_cell(replaced);
            self.reclaim_memory();
        }
        Ok(())
    }

    /// The range must be half-open.
    pub(super) fn delete_range(&mut self, range: KeyRange) -> Result<()> {
        check_size(range_operation(&range).txn_len(), 1)?;

        // The writes of single keys take effect after the ranges, so the earlier ones in this range must go.
        for cell in Vec::from_iter(self.cells_in(&range)) {
            let index = if self.cells.value(cell).is_some() { &mut self.puts } else { &mut self.deletions };
            index.remove(&self.cells, self.cells.key(cell));
            self.remove_cell(cell);
        }
        self.reclaim_memory();

        let merged = self.deleted.merge(range, |replaced| self.bytes -= range_operation(&replaced).txn_len());
        self.bytes += range_operation(&merged).txn_len();
        Ok(())
    }

    /// Keeps most of the memory for the next writes.
    pub(super) fn clear(&mut self) {
        let mut cells = std::mem::take(&mut self.cells);
        cells.clear();
        *self = Writes { cells, ..Writes::default() };
    }

    /// The writes must fit into a batch.
    pub(super) fn to_batch(&self) -> Batch {
        let mut batch = Batch::new();
        batch.list.reserve(self.bytes);
        for range in self.deleted.iter() {
            batch.push(range_operation(&range));
        }
        for (key, write) in self.in_key_order() {
            batch.push(write.operation(key));
        }
        debug_assert_eq!(batch.size_bytes(), self.bytes);
        batch
    }

    /// Returns the cell of the key's earlier write, which is then in no index.
    fn insert(&mut self, key: &[u8], write: &Write<'_>) -> Option<Offset> {
        let Writes { cells, puts, deletions, .. } = self;
        let (own_kind, other_kind) =
            if write.value.is_some() { (puts, deletions) } else { (deletions, puts) };
        let cell = cells.push(key, write);
        own_kind.insert(cells, cell).or_else(|| other_kind.remove(cells, key))
    }

    fn remove_cell(&mut self, cell: Offset) {
        let (key, write) = self.cells.get(cell);
        self.bytes -= write.operation(key).txn_len();
        self.cells.remove(cell);
    }

    /// Frees the memory of the removed cells, if they are many.
    fn reclaim_memory(&mut self) {
        if self.cells.removed_bytes <= self.cells.memory_bytes() / REMOVED_CELLS_DIVISOR.get() {
            return;
        }
        crossed!(REMOVED_CELLS_DIVISOR, self.deletions = Index::default());
        let mut copy =
            Writes { deleted: std::mem::take(&mut self.deleted), bytes: self.bytes, ..Writes::default() };
        for (key, write) in self.in_key_order() {
            copy.insert(key, &write);
        }
        *self = copy;
    }

    fn cells_in(&self, range: &KeyRange) -> impl Iterator<Item = Offset> {
        let puts = self.puts.range(&self.cells, bounds(range));
        puts.chain(self.deletions.range(&self.cells, bounds(range)))
    }

    fn len(&self) -> usize {
        self.puts.len() + self.deletions.len() + self.deleted.len()
    }
}

impl Write<'_> {
    pub(super) const DELETION: Write<'static> = Write { value: None, lease: None };

    pub(super) fn operation<'a>(&'a self, key: &'a [u8]) -> Operation<'a> {
        match &self.value {
            Some(value) => Operation::Put { key, value, lease: self.lease.map_or(0, LeaseId::get) },
            None => Operation::Delete { key, range_end: b"" },
        }
    }

    pub(super) fn into_owned(self) -> Write<'static> {
        Write { value: self.value.map(|value| value.into_owned().into()), lease: self.lease }
    }
}

fn range_operation(range: &KeyRange) -> Operation<'_> {
    let range_end = if let End::Before(end) = &range.end { &end[..] } else { NO_END };
    Operation::Delete { key: &range.start, range_end }
}

const CACHE_LINE_BYTES: usize = 64;
/// The CPU's own prefetching takes the rest of a longer cell.
const LOADED_LINES: usize = 4;

const LEASE_AT: usize = 8;
const HEADER_BYTES: usize = 16;
const DELETED: u32 = u32::MAX;

/// Where a cell begins.
type Offset = u32;

/// The bytes of a transaction's writes, in one allocation.
///
/// ```text
///   cell:   length of the key (4 bytes), length of the value or DELETED (4 bytes), lease (8 bytes), key, value
/// ```
///
/// Cells are only appended. A removed one keeps its memory.
#[derive(Default)]
struct Cells {
    bytes: Vec<u8>,
    removed_bytes: usize,
}

impl Cells {
    /// Includes the removed cells.
    fn memory_bytes(&self) -> usize {
        self.bytes.len()
    }

    fn push(&mut self, key: &[u8], write: &Write<'_>) -> Offset {
        let narrow = |bytes: usize| u32::try_from(bytes).expect("a buffer is far below 4 GiB");
        let offset = narrow(self.bytes.len());
        let value = write.value.as_deref();
        let value_len = value.map_or(DELETED, |value| narrow(value.len()));
        let value = value.unwrap_or_default();

        self.bytes.reserve(HEADER_BYTES + key.len() + value.len());
        self.bytes.extend_from_slice(&narrow(key.len()).to_le_bytes());
        self.bytes.extend_from_slice(&value_len.to_le_bytes());
        self.bytes.extend_from_slice(&write.lease.map_or(0, LeaseId::get).to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        offset
    }

    #[inline]
    fn key(&self, offset: Offset) -> &[u8] {
        let (mut header, rest) = self.bytes[offset as usize..].split_at(HEADER_BYTES);
        &rest[..header.get_u32_le() as usize]
    }

    /// `None` for a deletion.
    #[inline]
    fn value(&self, offset: Offset) -> Option<&[u8]> {
        let (mut header, rest) = self.bytes[offset as usize..].split_at(HEADER_BYTES);
        let key_len = header.get_u32_le() as usize;
        let value_len = header.get_u32_le();
        (value_len != DELETED).then(|| &rest[key_len..][..value_len as usize])
    }

    #[inline]
    fn get(&self, offset: Offset) -> (&[u8], Write<'_>) {
        let mut lease = &self.bytes[offset as usize + LEASE_AT..];
        let value = self.value(offset).map(Cow::Borrowed);
        (self.key(offset), Write { value, lease: LeaseId::new(lease.get_i64_le()) })
    }

    /// Reads the beginning of a cell into the CPU's cache.
    #[inline]
    fn load(&self, offset: Offset) {
        let lines = self.bytes[offset as usize..].chunks(CACHE_LINE_BYTES).take(LOADED_LINES);
        black_box(lines.fold(0, |bits, line| bits | line[0]));
    }

    fn remove(&mut self, offset: Offset) {
        let value_len = self.value(offset).map_or(0, <[u8]>::len);
        self.removed_bytes += HEADER_BYTES + self.key(offset).len() + value_len;
    }

    /// Keeps the memory for the next cells.
    fn clear(&mut self) {
        self.bytes.clear();
        self.removed_bytes = 0;
    }
}
