//! The writer's prefetches for the keys that it will change next. They only save time, so a wrong one is harmless.

use crate::btree::Tree;
use crate::btree::page::{Lines, PageRef};
use crate::limits::PAGE_BYTES;
use crate::mmap::{ArenaSlot, prefetch_together};

/// The writer prefetches the lines of the position that is this far ahead.
const DISTANCE: usize = 4;
/// Before that, it prefetches the slot states for this many positions together.
const GROUP: usize = 2 * DISTANCE;
/// The slots that a change uses: its leaf, the parent, and the parent's previous copy.
const SLOTS_PER_POSITION: usize = 3;

impl Tree {
    /// Call it when new positions are offered.
    pub(super) fn prefetch_first_positions(&self) {
        self.prefetch_group(0);
        for index in 0..DISTANCE {
            self.prefetch_position(index);
        }
    }

    /// Call it when the writer reaches the position `index`.
    #[inline]
    pub(super) fn prefetch_positions_after(&self, index: usize) {
        if index.is_multiple_of(GROUP) {
            self.prefetch_group(index + GROUP);
        }
        self.prefetch_position(index + DISTANCE);
        self.prefetch_file_leaf(index + 1);
    }

    /// The change of a leaf in the file copies all of it.
    #[inline]
    fn prefetch_file_leaf(&self, index: usize) {
        let leaf = self.positions.positions.get(index).and_then(|position| self.positions.leaf_of(position));
        if let Some(leaf @ PageRef::File { .. }) = leaf {
            self.pager.cpu_prefetch(leaf, PAGE_BYTES);
        }
    }

    /// Prefetches the states of the slots of several positions, and one line of each slot, so that the TLB misses
    /// overlap.
    fn prefetch_group(&self, first: usize) {
        let arena = self.pager.arena();
        let first_line =
            |slot: Option<ArenaSlot>, lines: Lines| arena.shared_page(slot?).address(lines.offsets().next()?);

        let mut addresses = [None; SLOTS_PER_POSITION * GROUP];
        let (by_position, _) = addresses.as_chunks_mut::<SLOTS_PER_POSITION>();
        for (position, addresses) in self.positions.positions.iter().skip(first).zip(by_position) {
            let Some(leaf) = self.positions.leaf_of(position) else { continue };
            let leaf = leaf.slot();
            let parent = position.parent;
            if let Some(slot) = leaf {
                self.pages.prefetch_slot_state(slot);
            }
            if let Some(slot) = parent {
                self.pages.prefetch_slot_state(slot);
            }

            let previous_parent = parent.and_then(|parent| self.pages.previous_copy(parent));
            *addresses = [
                first_line(leaf, position.leaf_lines),
                first_line(parent, position.parent_lines),
                first_line(previous_parent.map(|previous| previous.slot), position.parent_lines),
            ];
        }
        prefetch_together(addresses);
    }

    /// Prefetches the lines that the change at one position reads and writes.
    fn prefetch_position(&self, index: usize) {
        let Some(position) = self.positions.positions.get(index) else { return };
        if let Some(leaf) = self.positions.leaf_of(position).and_then(PageRef::slot) {
            self.prefetch_lines(leaf, position.leaf_lines);
        }
        if let Some(parent) = position.parent {
            self.prefetch_previous_copy(parent, position.parent_lines);
        }
    }

    /// Prefetches the lines that bring the previous copy of a branch up to date, and the `used` ones that the writer
    /// then reads in it.
    #[inline]
    fn prefetch_previous_copy(&self, slot: ArenaSlot, used: Lines) {
        let Some(previous) = self.pages.previous_copy(slot) else { return };
        self.pages.prefetch_slot_state(previous.slot);
        if previous.changed != Lines::ALL {
            self.prefetch_lines(slot, previous.changed);
            self.prefetch_lines(previous.slot, previous.changed.union(used));
        }
    }

    #[inline]
    fn prefetch_lines(&self, slot: ArenaSlot, lines: Lines) {
        self.pager.arena().prefetch(slot, lines.offsets());
    }
}
