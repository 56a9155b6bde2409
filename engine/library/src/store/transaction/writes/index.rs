//! The order of cells by their keys: a B+tree of two levels, which allocates only for each leaf.
//!
//! A node has a *hint* for each key: the four bytes after the prefix that all its keys share. So a search seldom reads a
//! cell, which would be a cache miss.

use std::hint::black_box;
use std::mem;
use std::ops::Bound;

use base::thresholds::crossed;

use super::{CACHE_LINE_BYTES, Cells, Offset};
use crate::thresholds::MAX_LEAF_SLOTS;

const SLOTS_PER_CACHE_LINE: usize = CACHE_LINE_BYTES / size_of::<Slot>();
/// An iteration loads this many cells together, so that their cache misses overlap.
const LOADED_CELLS: usize = 16;

/// All calls must get the same [`Cells`].
#[derive(Default)]
pub(super) struct Index {
    /// For each leaf but the first: its first cell when it was created, which may be removed by now.
    root: Node,
    /// In key order. None is empty.
    leaves: Vec<Node>,
    len: usize,
}

#[derive(Default)]
struct Node {
    /// All keys begin with the first `prefix_len` bytes of this cell's key.
    prefix_cell: Offset,
    prefix_len: usize,
    slots: Vec<Slot>,
}

#[derive(Clone, Copy)]
struct Slot {
    hint: u32,
    cell: Offset,
}

/// The slot may be the one after the end of the leaf.
#[derive(Clone, Copy, Default)]
struct Position {
    leaf: usize,
    slot: usize,
}

impl Index {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Assumes that the leaves are half full.
    pub(super) fn memory_bytes(&self) -> usize {
        2 * self.len * size_of::<Slot>()
    }

    pub(super) fn get(&self, cells: &Cells, key: &[u8]) -> Option<Offset> {
        let Position { leaf, slot } = self.search(cells, key).ok()?;
        Some(self.leaves[leaf].slots[slot].cell)
    }

    /// All cells, in key order.
    pub(super) fn iter(&self, cells: &Cells) -> impl Iterator<Item = Offset> {
        let chunks = self.leaves.iter().flat_map(|leaf| leaf.slots.chunks(LOADED_CELLS));
        let loaded = chunks.inspect(|slots| slots.iter().for_each(|slot| cells.load(slot.cell)));
        loaded.flatten().map(|slot| slot.cell)
    }

    /// The cells between two bounds, in key order.
    pub(super) fn range<'i>(
        &'i self,
        cells: &Cells,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = Offset> + use<'i> {
        let start = match start {
            Bound::Included(key) => self.first_not_below(cells, key),
            Bound::Excluded(key) => self.first_above(cells, key),
            Bound::Unbounded => Position::default(),
        };
        let end = match end {
            Bound::Included(key) => self.first_above(cells, key),
            Bound::Excluded(key) => self.first_not_below(cells, key),
            Bound::Unbounded => Position { leaf: self.leaves.len(), slot: 0 },
        };
        let slots_of = move |number: usize| {
            let slots = &self.leaves.get(number)?.slots;
            let from = if number == start.leaf { start.slot } else { 0 };
            let to = if number == end.leaf { end.slot } else { slots.len() };
            slots.get(from..to)
        };
        (start.leaf..end.leaf + 1).filter_map(slots_of).flatten().map(|slot| slot.cell)
    }

    /// Returns the cell that had the same key.
    pub(super) fn insert(&mut self, cells: &Cells, cell: Offset) -> Option<Offset> {
        let key = cells.key(cell);
        let Position { leaf, slot } = match self.search(cells, key) {
            Ok(Position { leaf, slot }) => {
                return Some(mem::replace(&mut self.leaves[leaf].slots[slot].cell, cell));
            }
            Err(position) => position,
        };
        if self.leaves.is_empty() {
            self.leaves.push(Node::default());
        }
        self.leaves[leaf].insert(cells, slot, cell);
        self.len += 1;

        let max_slots = MAX_LEAF_SLOTS.get();
        if self.leaves[leaf].slots.len() == max_slots {
            // Ascending keys leave full leaves.
            let is_last_key = leaf + 1 == self.leaves.len() && slot + 1 == max_slots;
            let right = self.leaves[leaf].split_off(cells, if is_last_key { slot } else { max_slots / 2 });
            let separator = right.slots[0].cell;
            crossed!(MAX_LEAF_SLOTS, let separator = self.leaves[leaf].slots[0].cell);
            self.root.insert(cells, leaf, separator);
            self.leaves.insert(leaf + 1, right);
        }
        None
    }

    pub(super) fn remove(&mut self, cells: &Cells, key: &[u8]) -> Option<Offset> {
        let Position { leaf, slot } = self.search(cells, key).ok()?;
        let removed = self.leaves[leaf].slots.remove(slot);
        self.len -= 1;
        if self.leaves[leaf].slots.is_empty() {
            self.leaves.remove(leaf);
            if !self.leaves.is_empty() {
                self.root.slots.remove(leaf.saturating_sub(1));
            }
        }
        Some(removed.cell)
    }

    /// The position of a key, or else the one where it would be inserted.
    fn search(&self, cells: &Cells, key: &[u8]) -> Result<Position, Position> {
        if self.leaves.is_empty() {
            return Err(Position::default());
        }
        let leaf = self.root.search(cells, key).map_or_else(|index| index, |index| index + 1);
        let at = |slot| Position { leaf, slot };
        self.leaves[leaf].search(cells, key).map(at).map_err(at)
    }

    fn first_not_below(&self, cells: &Cells, key: &[u8]) -> Position {
        self.search(cells, key).unwrap_or_else(|position| position)
    }

    fn first_above(&self, cells: &Cells, key: &[u8]) -> Position {
        match self.search(cells, key) {
            Ok(Position { leaf, slot }) => Position { leaf, slot: slot + 1 },
            Err(position) => position,
        }
    }
}

impl Node {
    fn prefix<'c>(&self, cells: &'c Cells) -> &'c [u8] {
        &cells.key(self.prefix_cell)[..self.prefix_len]
    }

    fn search(&self, cells: &Cells, key: &[u8]) -> Result<usize, usize> {
        let Some(last) = self.slots.last() else { return Err(0) };
        let prefix = self.prefix(cells);
        let Some(suffix) = key.strip_prefix(prefix) else {
            return Err(if key < prefix { 0 } else { self.slots.len() });
        };
        let hint = hint_of(suffix);
        let compare = |slot: &Slot| slot.hint.cmp(&hint).then_with(|| cells.key(slot.cell).cmp(key));

        // Ascending keys need no search.
        if compare(last).is_lt() {
            return Err(self.slots.len());
        }
        // The binary search would wait for one cache miss after another.
        if self.slots.len() < MAX_LEAF_SLOTS.real() {
            black_box(self.slots.chunks(SLOTS_PER_CACHE_LINE).fold(0, |bits, line| bits | line[0].hint));
        }
        self.slots.binary_search_by(compare)
    }

    fn insert(&mut self, cells: &Cells, index: usize, cell: Offset) {
        let key = cells.key(cell);
        if self.slots.is_empty() {
            self.prefix_cell = cell;
            self.prefix_len = key.len();
        } else if index == 0 || index == self.slots.len() {
            // A key between two others would share their prefix.
            self.set_prefix_len(cells, common_len(self.prefix(cells), key));
        }
        self.slots.insert(index, Slot { hint: hint_of(&key[self.prefix_len..]), cell });
    }

    /// Moves the slots from `index` on to a new node.
    fn split_off(&mut self, cells: &Cells, index: usize) -> Node {
        let mut right = Node { slots: self.slots.split_off(index), ..*self };
        self.extend_prefix(cells);
        right.extend_prefix(cells);
        right
    }

    fn extend_prefix(&mut self, cells: &Cells) {
        let first = self.slots[0].cell;
        let last = self.slots[self.slots.len() - 1].cell;
        self.prefix_cell = first;
        self.set_prefix_len(cells, common_len(cells.key(first), cells.key(last)));
    }

    fn set_prefix_len(&mut self, cells: &Cells, prefix_len: usize) {
        if prefix_len == self.prefix_len {
            return;
        }
        self.prefix_len = prefix_len;
        for slot in &mut self.slots {
            slot.hint = hint_of(&cells.key(slot.cell)[prefix_len..]);
        }
    }
}

/// A lower suffix never has a higher hint.
#[inline]
fn hint_of(suffix: &[u8]) -> u32 {
    let padded = || std::array::from_fn(|index| suffix.get(index).copied().unwrap_or(0));
    u32::from_be_bytes(suffix.first_chunk().copied().unwrap_or_else(padded))
}

fn common_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}
