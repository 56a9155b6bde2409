//! The previous copies of pages that change often, from which the next copy is made cheaply.
//!
//! A change copies a page from slot A to slot B, and then writes a few cache lines of B. Once no view sees A, it is
//! kept. The next change of the page copies only those lines from B back to A, instead of 4 KiB to a new slot.
//!
//! The table is a cache that evicts only when it is full. An entry ends when its page is retired, so none outlasts the
//! swap of a checkpoint that writes its page.

use std::ops::Range;

use crate::limits::PAGE_BYTES;
use crate::mmap::{PageBytes, prefetch_line};

/// The most slots that are kept: 16 MiB.
const ENTRIES: usize = 4096;
const NO_ENTRY: u16 = u16::MAX;
const LINE_BYTES: usize = PAGE_BYTES / u64::BITS as usize;

/// A set of the cache lines of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lines(u64);

impl Lines {
    pub(crate) const NONE: Lines = Lines(0);
    pub(crate) const ALL: Lines = Lines(u64::MAX);

    /// Adds the lines of a range of bytes, which is not empty.
    #[inline]
    pub(crate) fn with(self, bytes: Range<usize>) -> Lines {
        let first = bytes.start / LINE_BYTES;
        let last = (bytes.end - 1) / LINE_BYTES;
        Lines(self.0 | (u64::MAX << first & u64::MAX >> (63 - last)))
    }

    #[inline]
    pub(crate) fn union(self, other: Lines) -> Lines {
        Lines(self.0 | other.0)
    }

    /// The offset of each line.
    #[inline]
    pub(crate) fn offsets(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let line = (self.0 != 0).then(|| self.0.trailing_zeros() as usize)?;
            self.0 &= self.0 - 1;
            Some(line * LINE_BYTES)
        })
    }

    #[inline]
    pub(crate) fn copy(self, from: &PageBytes, to: &mut PageBytes) {
        #[cfg(test)]
        crate::tests::on_copy(self.0.count_ones() as usize * LINE_BYTES);
        if self == Lines::ALL {
            return to.copy_from_slice(from);
        }
        self.offsets().for_each(|at| to[at..at + LINE_BYTES].copy_from_slice(&from[at..at + LINE_BYTES]));
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Previous {
    /// The slot of the page in the working state.
    current: u32,
    pub(super) slot: u32,
    /// The lines in which the two slots may differ.
    pub(super) changed: Lines,
    /// No view sees `slot` any more, and the table owns it.
    pub(super) is_kept: bool,
}

#[derive(Debug, Default)]
pub(super) struct PreviousCopies {
    /// By [`Previous::current`]: the index in `entries`, or [`NO_ENTRY`]. It grows on demand.
    indexes: Vec<u16>,
    entries: Vec<Previous>,
    /// The indexes of removed entries.
    unused: Vec<u16>,
    /// The index of the entry that was evicted last.
    evicted: usize,
    kept: usize,
}

impl PreviousCopies {
    /// The number of slots that the table owns.
    pub(super) fn kept(&self) -> usize {
        self.kept
    }

    #[inline]
    pub(super) fn get(&self, current: u32) -> Option<&Previous> {
        self.entries.get(usize::from(*self.indexes.get(current as usize)?))
    }

    #[inline]
    pub(super) fn prefetch(&self, current: u32) {
        prefetch_line(self.indexes.as_ptr().wrapping_add(current as usize).cast());
    }

    #[inline]
    fn get_mut(&mut self, current: u32) -> Option<&mut Previous> {
        self.entries.get_mut(usize::from(*self.indexes.get(current as usize)?))
    }

    /// Records that `current` is a new copy of `slot`. Returns the kept slot of the entry that this evicts.
    #[inline]
    pub(super) fn insert(&mut self, current: u32, slot: u32) -> Option<u32> {
        debug_assert!(self.get(current).is_none(), "the entry of slot {current} ended when it was retired");
        let mut evicted = None;
        if self.unused.is_empty() && self.entries.len() == ENTRIES {
            self.evicted = (self.evicted + 1) % ENTRIES;
            evicted = self.remove(self.entries[self.evicted].current);
        }
        let entry = Previous { current, slot, changed: Lines::NONE, is_kept: false };
        let index = self.unused.pop().unwrap_or(self.entries.len() as u16);
        match self.entries.get_mut(usize::from(index)) {
            Some(unused) => *unused = entry,
            None => self.entries.push(entry),
        }
        if self.indexes.len() <= current as usize {
            self.indexes.resize(current as usize + 1, NO_ENTRY);
        }
        self.indexes[current as usize] = index;
        evicted.map(|evicted| evicted.slot)
    }

    #[inline]
    pub(super) fn record_change(&mut self, current: u32, lines: Lines) {
        if let Some(entry) = self.get_mut(current) {
            entry.changed.0 |= lines.0;
        }
    }

    /// Offers a slot that no view sees, and that was copied to `current`. Returns whether the table keeps it.
    #[inline]
    pub(super) fn keep(&mut self, current: u32, slot: u32) -> bool {
        let Some(entry) = self.get_mut(current).filter(|entry| entry.slot == slot) else { return false };
        entry.is_kept = true;
        self.kept += 1;
        true
    }

    /// Removes the entry of a page. Returns it if its slot was kept, which the caller then owns.
    #[inline]
    pub(super) fn remove(&mut self, current: u32) -> Option<Previous> {
        let entry = *self.get(current)?;
        self.unused.push(std::mem::replace(&mut self.indexes[current as usize], NO_ENTRY));
        self.kept -= usize::from(entry.is_kept);
        entry.is_kept.then_some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_table_evicts() {
        let mut table = PreviousCopies::default();
        let mut evicted = Vec::new();
        let pages = || (0..3 * ENTRIES as u32).map(|number| 64 * number);
        for (before, current) in pages().enumerate() {
            evicted.extend(table.insert(current, current + 1));
            assert!(table.keep(current, current + 1));
            assert_eq!(table.kept(), ENTRIES.min(before + 1));
        }
        let mut returned: Vec<_> = pages().filter_map(|current| Some(table.remove(current)?.slot)).collect();
        returned.append(&mut evicted);
        returned.sort_unstable();
        assert!(returned.into_iter().eq(pages().map(|current| current + 1)), "each slot is returned once");
        assert_eq!((table.insert(0, 1), table.kept(), table.entries.len()), (None, 0, ENTRIES));
    }
}
