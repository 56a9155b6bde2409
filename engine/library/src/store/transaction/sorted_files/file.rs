//! A sorted file: writes in key order in a temporary file, as a B+tree that is written once, from its leaves up.
//!
//! A block is a list of cells. Each has the lengths of its key and its payload, and then both. In a branch, the key is
//! the last one of a child, and the payload is the child's [`Location`]. In a leaf, the payload begins with a tag:
//!
//! ```text
//!   deletion:   DELETION
//!   put:        INLINE_PUT, lease (8 bytes), value      or      SEPARATE_PUT, lease (8 bytes), the value's location
//!   bound:      RANGE_START      or      RANGE_END
//! ```
//!
//! A deleted range has two *bounds*, or only a start if it has no end. A bound comes before the write of its key. The
//! writes between the bounds take effect after the deletion, and their tags have the bit `IN_RANGE`. So any one cell
//! says whether the keys on each side of it are deleted.
//!
//! Only the root stays in memory.

use std::borrow::Cow;
use std::sync::Arc;

use base::thresholds::crossed;
use bytes::{Buf as _, BufMut as _};
use engine::{End, KeyRange};

use super::temporary_file::{Location, TemporaryFile};
use crate::store::transaction::writes::Write;
use crate::thresholds::{FILE_BLOCK_BYTES, MAX_INLINE_BYTES};
use crate::view::owned_iter::Side;
use crate::{LeaseId, Result};

const DELETION: u8 = 0;
const INLINE_PUT: u8 = 1;
const SEPARATE_PUT: u8 = 2;
const RANGE_START: u8 = 3;
const RANGE_END: u8 = 4;
const IN_RANGE: u8 = 8;

/// What a cell of a leaf is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store::transaction) enum Kind {
    Put,
    Deletion,
    RangeStart,
    RangeEnd,
}

/// Which deleted ranges a file has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ranges {
    None,
    AllEnded,
    /// The last one has no end.
    LastOpen,
}

/// It has at least one cell.
pub(super) struct SortedFile {
    pub(super) storage: TemporaryFile,
    root: Arc<Block>,
    /// The number of blocks from the root to a leaf.
    height: usize,
    first_key: Vec<u8>,
    ranges: Ranges,
    /// 0 for a buffer, and one more for each merge of a full level.
    pub(super) level: u32,
}

pub(super) struct FileWriter {
    storage: TemporaryFile,
    /// The unfinished block of each level, from the leaf up.
    open_blocks: Vec<Block>,
    first_key: Vec<u8>,
    ranges: Ranges,
    /// Kept for its memory.
    payload: Vec<u8>,
}

/// A position in a file.
pub(super) struct FileCursor {
    file: Arc<SortedFile>,
    /// Each block from the root to the leaf, with the index of a cell. It is empty beyond the ends of the file.
    path: Vec<(Arc<Block>, usize)>,
}

#[derive(Clone, Default)]
struct Block {
    bytes: Vec<u8>,
    /// Where each cell begins.
    offsets: Vec<usize>,
}

impl SortedFile {
    pub(super) fn blocks(&self) -> u64 {
        self.storage.len() / FILE_BLOCK_BYTES.get() as u64 + 1
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        &self.first_key[..] <= key && !self.ends_before(key)
    }

    pub(super) fn has_ranges(&self) -> bool {
        self.ranges != Ranges::None
    }

    pub(super) fn ends_before(&self, key: &[u8]) -> bool {
        self.root.last_key() < key && self.ranges != Ranges::LastOpen
    }

    /// The range must be half-open.
    pub(super) fn overlaps(&self, range: &KeyRange) -> bool {
        let is_after_range = matches!(&range.end, End::Before(end) if end[..] <= self.first_key[..]);
        !is_after_range && !self.ends_before(&range.start)
    }
}

impl FileWriter {
    pub(super) fn new(storage: TemporaryFile) -> FileWriter {
        FileWriter {
            storage,
            open_blocks: Vec::new(),
            first_key: Vec::new(),
            ranges: Ranges::None,
            payload: Vec::new(),
        }
    }

    /// Begins with the writes of `file`, and shares its storage. That `SortedFile` stays valid, but must not be
    /// continued again.
    pub(super) fn continuing(file: &Arc<SortedFile>) -> Result<FileWriter> {
        // The blocks on the path to the last key are opened again, so their parents must no longer refer to them.
        let last = FileCursor::at_last(file)?;
        let mut open_blocks = Vec::from_iter(last.path.iter().rev().map(|(block, _)| Block::clone(block)));
        for branch in &mut open_blocks[1..] {
            branch.pop();
        }
        Ok(FileWriter {
            open_blocks,
            first_key: file.first_key.clone(),
            ranges: file.ranges,
            ..FileWriter::new(file.storage.clone())
        })
    }

    /// Whether it has a cell above `key`.
    pub(super) fn is_past(&self, key: &[u8]) -> bool {
        self.open_blocks.first().is_some_and(|leaf| leaf.last_key() > key)
    }

    /// The keys must ascend.
    pub(super) fn push(&mut self, key: &[u8], write: &Write<'_>) -> Result<()> {
        let in_range = if self.ranges == Ranges::LastOpen { IN_RANGE } else { 0 };
        let Some(value) = write.value.as_deref() else {
            return self.push_to_leaf(key, &[DELETION | in_range]);
        };

        let is_inline = value.len() <= MAX_INLINE_BYTES.get();
        let tag = if is_inline { INLINE_PUT } else { SEPARATE_PUT };
        let mut payload = std::mem::take(&mut self.payload);
        payload.clear();
        payload.put_u8(tag | in_range);
        payload.put_i64_le(write.lease.map_or(0, LeaseId::get));
        if is_inline {
            payload.put_slice(value);
        } else {
            crossed!(MAX_INLINE_BYTES, let value = &value[1..]);
            payload.put_slice(&self.storage.append(value)?.encode());
        }
        self.push_to_leaf(key, &payload)?;
        self.payload = payload;
        Ok(())
    }

    /// Starts a deleted range, or ends the one that has started. Call it before the write of the same key.
    pub(super) fn push_bound(&mut self, key: &[u8]) -> Result<()> {
        let (tag, ranges) = match self.ranges {
            Ranges::None | Ranges::AllEnded => (RANGE_START, Ranges::LastOpen),
            Ranges::LastOpen => (RANGE_END, Ranges::AllEnded),
        };
        self.ranges = ranges;
        self.push_to_leaf(key, &[tag])
    }

    /// Call it after at least one cell.
    pub(super) fn finish(mut self, level: u32) -> Result<SortedFile> {
        // Writing a block adds a cell to its parent, which may add a level.
        let mut height = 1;
        while height < self.open_blocks.len() {
            self.write_block(height - 1)?;
            height += 1;
        }
        self.storage.flush()?;
        let root = Arc::new(self.open_blocks.pop().expect("the file has a cell"));
        let FileWriter { storage, first_key, ranges, .. } = self;
        Ok(SortedFile { storage, root, height, first_key, ranges, level })
    }

    fn push_to_leaf(&mut self, key: &[u8], payload: &[u8]) -> Result<()> {
        assert!(!self.is_past(key), "the keys of a sorted file ascend");
        if self.open_blocks.is_empty() {
            self.first_key = key.to_vec();
        }
        self.push_cell(0, key, payload)
    }

    fn push_cell(&mut self, depth: usize, key: &[u8], payload: &[u8]) -> Result<()> {
        if depth == self.open_blocks.len() {
            self.open_blocks.push(Block::default());
        }
        // With two cells in each block, each level has fewer blocks than the one below, however long the keys are.
        let block = &self.open_blocks[depth];
        if block.bytes.len() >= FILE_BLOCK_BYTES.get() && block.len() >= 2 {
            crossed!(FILE_BLOCK_BYTES, self.open_blocks[depth].pop());
            self.write_block(depth)?;
        }
        self.open_blocks[depth].push(key, payload);
        Ok(())
    }

    fn write_block(&mut self, depth: usize) -> Result<()> {
        let mut block = std::mem::take(&mut self.open_blocks[depth]);
        let location = self.storage.append(&block.bytes)?;
        self.push_cell(depth + 1, block.last_key(), &location.encode())?;
        block.bytes.clear();
        block.offsets.clear();
        self.open_blocks[depth] = block;
        Ok(())
    }
}

impl FileCursor {
    /// At the first cell that is not below `key`.
    pub(super) fn at_or_after(file: &Arc<SortedFile>, key: &[u8]) -> Result<FileCursor> {
        let mut cursor = FileCursor { file: Arc::clone(file), path: Vec::with_capacity(file.height) };
        cursor.seek(key)?;
        Ok(cursor)
    }

    fn at_last(file: &Arc<SortedFile>) -> Result<FileCursor> {
        let mut cursor = FileCursor { file: Arc::clone(file), path: Vec::with_capacity(file.height) };
        cursor.descend(|block| block.len() - 1)?;
        Ok(cursor)
    }

    /// At the last cell before the end of a half-open range.
    pub(super) fn before(file: &Arc<SortedFile>, end: &End) -> Result<FileCursor> {
        if let End::Before(end) = end
            && &end[..] <= file.root.last_key()
        {
            let mut cursor = FileCursor::at_or_after(file, end)?;
            cursor.advance(Side::Back)?;
            return Ok(cursor);
        }
        FileCursor::at_last(file)
    }

    /// `None` beyond the ends of the file.
    pub(super) fn key(&self) -> Option<&[u8]> {
        let (leaf, index) = self.path.last()?;
        Some(leaf.key(*index))
    }

    /// `None` beyond the ends of the file.
    pub(super) fn kind(&self) -> Option<Kind> {
        Some(match self.tag()? & !IN_RANGE {
            DELETION => Kind::Deletion,
            RANGE_START => Kind::RangeStart,
            RANGE_END => Kind::RangeEnd,
            _ => Kind::Put,
        })
    }

    pub(super) fn is_at_bound(&self) -> bool {
        self.file.has_ranges() && matches!(self.tag(), Some(RANGE_START | RANGE_END))
    }

    /// Whether the file deletes the keys between this cell and the previous one, as seen from one side.
    pub(super) fn is_in_deleted_range(&self, side: Side) -> bool {
        if !self.file.has_ranges() {
            return false;
        }
        match self.tag() {
            Some(RANGE_START) => side == Side::Back,
            Some(RANGE_END) => side == Side::Front,
            Some(tag) => tag & IN_RANGE != 0,
            None => side == Side::Front && self.file.ranges == Ranges::LastOpen,
        }
    }

    /// The cursor must be at a write.
    pub(super) fn write(&self) -> Result<Write<'_>> {
        let mut payload = self.payload();
        let tag = payload.get_u8() & !IN_RANGE;
        if tag == DELETION {
            return Ok(Write::DELETION);
        }
        assert!(tag == INLINE_PUT || tag == SEPARATE_PUT, "a bound is no write");
        let lease = LeaseId::new(payload.get_i64_le());
        let value = match tag {
            INLINE_PUT => Cow::Borrowed(payload),
            _ => self.file.storage.read(Location::decode(payload))?.into(),
        };
        Ok(Write { value: Some(value), lease })
    }

    /// Moves to the first cell that is not below `key`. It keeps the blocks that lead to that cell too.
    pub(super) fn seek(&mut self, key: &[u8]) -> Result<()> {
        while let Some((block, index)) = self.path.last_mut() {
            if block.key(0) < key && key <= block.last_key() {
                *index = block.first_not_below(key);
                break;
            }
            self.path.pop();
        }
        if key > self.file.root.last_key() {
            return Ok(());
        }
        self.descend(|block| block.first_not_below(key))
    }

    /// Moves to the next cell, as seen from one side.
    pub(super) fn advance(&mut self, side: Side) -> Result<()> {
        while let Some((block, index)) = self.path.last_mut() {
            match side {
                Side::Front if *index + 1 < block.len() => *index += 1,
                Side::Back if *index > 0 => *index -= 1,
                _ => {
                    self.path.pop();
                    continue;
                }
            }
            return self.descend(|block| if side == Side::Front { 0 } else { block.len() - 1 });
        }
        Ok(())
    }

    /// Extends the path to a leaf. `choose` returns the index in each new block.
    fn descend(&mut self, choose: impl Fn(&Block) -> usize) -> Result<()> {
        while self.path.len() < self.file.height {
            let block = if self.path.is_empty() {
                Arc::clone(&self.file.root)
            } else {
                #[cfg(test)]
                super::tests::READ_BLOCKS.set(super::tests::READ_BLOCKS.get() + 1);
                let bytes = self.file.storage.read(Location::decode(self.payload()))?;
                Arc::new(Block::decode(bytes))
            };
            let index = choose(&block);
            self.path.push((block, index));
        }
        Ok(())
    }

    fn tag(&self) -> Option<u8> {
        (!self.path.is_empty()).then(|| self.payload()[0])
    }

    fn payload(&self) -> &[u8] {
        let (block, index) = self.path.last().expect("the cursor is at a cell");
        Cell::at(&block.bytes, block.offsets[*index]).payload
    }
}

impl Block {
    /// The bytes must have passed their checksum.
    fn decode(bytes: Vec<u8>) -> Block {
        let mut offsets = Vec::with_capacity(FILE_BLOCK_BYTES.real() / 32);
        let mut offset = 0;
        while offset < bytes.len() {
            offsets.push(offset);
            let cell = Cell::at(&bytes, offset);
            offset += Cell::HEADER_BYTES + cell.key.len() + cell.payload.len();
        }
        Block { bytes, offsets }
    }

    fn push(&mut self, key: &[u8], payload: &[u8]) {
        self.offsets.push(self.bytes.len());
        self.bytes.put_u32_le(key.len() as u32);
        self.bytes.put_u32_le(payload.len() as u32);
        self.bytes.put_slice(key);
        self.bytes.put_slice(payload);
    }

    fn pop(&mut self) {
        let offset = self.offsets.pop().expect("a finished block has a cell");
        self.bytes.truncate(offset);
    }

    fn len(&self) -> usize {
        self.offsets.len()
    }

    fn key(&self, index: usize) -> &[u8] {
        Cell::at(&self.bytes, self.offsets[index]).key
    }

    fn last_key(&self) -> &[u8] {
        self.key(self.len() - 1)
    }

    fn first_not_below(&self, key: &[u8]) -> usize {
        self.offsets.partition_point(|offset| Cell::at(&self.bytes, *offset).key < key)
    }
}

struct Cell<'b> {
    key: &'b [u8],
    payload: &'b [u8],
}

impl Cell<'_> {
    const HEADER_BYTES: usize = 2 * size_of::<u32>();

    fn at(block: &[u8], offset: usize) -> Cell<'_> {
        let mut rest = &block[offset..];
        let key_len = rest.get_u32_le() as usize;
        let payload_len = rest.get_u32_le() as usize;
        let (key, rest) = rest.split_at(key_len);
        Cell { key, payload: &rest[..payload_len] }
    }
}
