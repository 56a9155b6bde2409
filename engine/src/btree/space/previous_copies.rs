//! The previous copies of branches, from which the next copy is made cheaply.
//!
//! A change copies a branch from slot A to slot B, and then writes a few cache lines of B. Once no view sees A, it is
//! kept. The next change of the page copies only those lines from B back to A, instead of 4 KiB to a new slot.
//!
//! The table is a cache that evicts only when it is full. An entry ends when its page is retired, so none outlasts the
//! swap of a checkpoint that writes its page.
//!
//! Without partial copies, single puts of new keys through the library take 5 to 11 % more CPU time. Commits of 64 keys
//! gain nothing that could be measured.

use base::thresholds::crossed;

use crate::btree::page::Lines;
use crate::mmap::{ArenaSlot, PageNumber, prefetch_line};
use crate::thresholds::MAX_PREVIOUS_COPIES;

/// It is no valid index in the entries, so a lookup needs no separate test for it.
const NO_ENTRY: u16 = u16::MAX;
const _: () = assert!(MAX_PREVIOUS_COPIES.real() <= NO_ENTRY as usize);

/// The previous copy of a page, which no view sees any more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptCopy {
    pub(crate) slot: ArenaSlot,
    /// The lines in which it may differ from the page.
    pub(crate) changed: Lines,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The slot of the page in the working state.
    current: ArenaSlot,
    previous: ArenaSlot,
    /// The lines in which the two slots may differ.
    changed: Lines,
    /// No view sees `previous` any more, and the table owns it.
    is_kept: bool,
}

impl Entry {
    #[inline]
    fn kept_copy(&self) -> Option<KeptCopy> {
        self.is_kept.then_some(KeptCopy { slot: self.previous, changed: self.changed })
    }
}

#[derive(Debug, Default)]
pub(super) struct PreviousCopies {
    /// By [`Entry::current`]: the index in `entries`, or [`NO_ENTRY`]. It grows on demand.
    indexes: Vec<u16>,
    entries: Vec<Entry>,
    /// The indexes of removed entries.
    unused: Vec<u16>,
    /// The index of the entry that was evicted last. The entries are evicted in turn.
    last_evicted: usize,
    kept: usize,
}

impl PreviousCopies {
    /// The number of slots that the table owns.
    pub(super) fn kept(&self) -> usize {
        self.kept
    }

    #[inline]
    fn entry(&self, current: ArenaSlot) -> Option<&Entry> {
        let index = *self.indexes.get(current.index())?;
        self.entries.get(usize::from(index))
    }

    #[inline]
    fn entry_mut(&mut self, current: ArenaSlot) -> Option<&mut Entry> {
        let index = *self.indexes.get(current.index())?;
        self.entries.get_mut(usize::from(index))
    }

    #[inline]
    pub(super) fn get(&self, current: ArenaSlot) -> Option<KeptCopy> {
        self.entry(current)?.kept_copy()
    }

    #[inline]
    pub(super) fn prefetch(&self, current: ArenaSlot) {
        prefetch_line(self.indexes.as_ptr().wrapping_add(current.index()).cast());
    }

    /// Records that `current` is a new copy of `previous`. Returns the kept slot of the entry that this evicts.
    #[inline]
    pub(super) fn insert(&mut self, current: ArenaSlot, previous: ArenaSlot) -> Option<ArenaSlot> {
        assert!(self.entry(current).is_none(), "the entry of slot {current} ended when it was retired");
        let is_full = self.unused.is_empty() && self.entries.len() >= MAX_PREVIOUS_COPIES.get();
        let evicted = if is_full { self.evict() } else { None };

        let entry = Entry { current, previous, changed: Lines::NONE, is_kept: false };
        let index = match self.unused.pop() {
            Some(index) => {
                self.entries[usize::from(index)] = entry;
                index
            }
            None => {
                self.entries.push(entry);
                (self.entries.len() - 1) as u16
            }
        };
        if self.indexes.len() <= current.index() {
            self.indexes.resize(current.index() + 1, NO_ENTRY);
        }
        self.indexes[current.index()] = index;
        evicted
    }

    /// Removes an entry of a full table. Returns its slot if that was kept.
    #[inline]
    fn evict(&mut self) -> Option<ArenaSlot> {
        self.last_evicted = (self.last_evicted + 1) % self.entries.len();
        crossed!(MAX_PREVIOUS_COPIES, {
            self.unused.push(self.last_evicted as u16);
            return None;
        });
        let copy = self.remove(self.entries[self.last_evicted].current)?;
        Some(copy.slot)
    }

    #[inline]
    pub(super) fn record_change(&mut self, current: ArenaSlot, lines: Lines) {
        if let Some(entry) = self.entry_mut(current) {
            entry.changed = entry.changed.union(lines);
        }
    }

    /// Offers a slot that no view sees, and that was copied to `current`. Returns whether the table keeps it.
    #[inline]
    pub(super) fn keep(&mut self, current: ArenaSlot, previous: ArenaSlot) -> bool {
        let Some(entry) = self.entry_mut(current) else { return false };
        // Since that copy, `current` may have been retired and reused for another page.
        if entry.previous != previous {
            return false;
        }
        entry.is_kept = true;
        self.kept += 1;
        true
    }

    /// Removes the entry of a page. Returns its previous copy if that was kept, which the caller then owns.
    #[inline]
    pub(super) fn remove(&mut self, current: ArenaSlot) -> Option<KeptCopy> {
        let copy = self.entry(current)?.kept_copy();
        let index = std::mem::replace(&mut self.indexes[current.index()], NO_ENTRY);
        self.unused.push(index);
        if copy.is_some() {
            self.kept -= 1;
        }
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_table_evicts() {
        let mut table = PreviousCopies::default();
        let mut evicted = Vec::new();
        let pages = || (0..3 * MAX_PREVIOUS_COPIES.real() as u32).map(|number| ArenaSlot(64 * number));
        for (before, current) in pages().enumerate() {
            evicted.extend(table.insert(current, current + 1));
            assert!(table.keep(current, current + 1));
            assert_eq!(table.kept(), MAX_PREVIOUS_COPIES.get().min(before + 1));
        }
        let mut returned: Vec<_> = pages().filter_map(|current| Some(table.remove(current)?.slot)).collect();
        returned.append(&mut evicted);
        returned.sort_unstable();
        assert!(returned.into_iter().eq(pages().map(|current| current + 1)), "each slot is returned once");
        assert_eq!(
            (table.insert(ArenaSlot(0), ArenaSlot(1)), table.kept(), table.entries.len()),
            (None, 0, MAX_PREVIOUS_COPIES.get())
        );
    }
}
