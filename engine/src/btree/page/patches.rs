//! Patches: new values of the entries of a published leaf in the arena, which are stored in the leaf's gap.
//!
//! A patch changes neither the pointers nor the cells, so it does not affect a search. The first patch adds a *table*
//! after the pointers, which has the offset of the newest patch of each entry. Each patch has its epoch, and the offset
//! of the patch before it. A reader uses the newest one that is not newer than its view, or else the cell.
//!
//! ```text
//!   | header | pointers | table |   free   | patch, epoch 9 | patch, epoch 8 | cells |
//!                           |                ^   |            ^
//!                           +----------------+   +------------+
//! ```
//!
//! | part | offset | bytes | field |
//! |---|---|---|---|
//! | header | 0 | 2 | in place of the checksum: offset of the lowest patch, or zero |
//! | table | 2 * index | 2 | offset of the entry's newest patch, or zero |
//! | patch | 0 | 2 | offset of the entry's previous patch, or zero |
//! | | 2 | 8 | epoch |
//! | | 10 | 2 | [`ValueWord`] |
//! | | 12 | | the value, which is inline |
//!
//! The first two fields are atomic, and are stored after the bytes that they lead to. All other bytes are written once.
//! A copy of the leaf has the values in its cells (`edit::copy`), so no patch reaches a private page or the file.

use std::ops::Range;

use mutants::fault;

use super::bytes::{put_u16, put_u64};
use super::checksum::CHECKSUM_OFFSET;
use super::{Checksum, HeaderOffset, Page, ValueWord};
use crate::mmap::{ArenaSlot, ArenaWriter, PageBytes, SharedPage};
use crate::short_bytes::copy_short;

/// The epoch of a reader that uses all patches: the writer, or a thread that reads no values that patches may replace.
pub(crate) const NEWEST_EPOCH: u64 = u64::MAX;

const LOWEST_PATCH_OFFSET: usize = CHECKSUM_OFFSET;
pub(crate) const TABLE_ENTRY_BYTES: usize = size_of::<u16>();
const NO_PATCH: usize = 0;

const PREVIOUS_OFFSET: usize = 0;
const EPOCH_OFFSET: usize = 2;
pub(super) const WORD_OFFSET: usize = 10;
pub(super) const VALUE_OFFSET: usize = WORD_OFFSET + ValueWord::BYTES;

/// The offset of the lowest patch of a page in the arena; `None` if it has no patches.
#[inline(always)]
pub(super) fn lowest_patch(bytes: SharedPage<'_>, header: HeaderOffset) -> Option<usize> {
    let offset = bytes.load(header.get() + LOWEST_PATCH_OFFSET);
    (offset != NO_PATCH).then_some(offset)
}

/// Marks a new copy of a page as having no patches.
#[inline]
pub(crate) fn clear(bytes: &mut PageBytes) {
    Checksum::default().store_in(bytes);
}

impl Page<'_> {
    /// The offset of the patch that has the value of the entry `index`; `None` if the cell has the value.
    #[inline(always)]
    pub(crate) fn patch(self, index: usize) -> Option<usize> {
        if self.has_patches() { self.find_patch(index) } else { None }
    }

    fn find_patch(self, index: usize) -> Option<usize> {
        #[cfg(test)]
        crate::tests::on_page_visit();
        let epoch = self.version.epoch();
        fault!(ShortcutFault::IgnoresPatchEpoch, let epoch = NEWEST_EPOCH);

        // Older patches have higher offsets, so the loop ends.
        let mut newer = NO_PATCH;
        let mut patch = self.bytes.load(self.table_entry(index));
        while patch > newer {
            if u64::from_le_bytes(self.field(patch + EPOCH_OFFSET)) <= epoch {
                return Some(patch);
            }
            newer = patch;
            patch = usize::from(self.u16(patch + PREVIOUS_OFFSET));
        }
        None
    }

    /// The offset of the table's entry `index`. It is aligned for atomic access.
    #[inline(always)]
    pub(crate) fn table_entry(self, index: usize) -> usize {
        self.pointers_end().next_multiple_of(TABLE_ENTRY_BYTES) + index * TABLE_ENTRY_BYTES
    }

    #[inline]
    fn table(self) -> Range<usize> {
        self.table_entry(0)..self.table_entry(self.len())
    }

    /// The bytes for the next patch of a leaf in the arena, if a value of `value_bytes` fits.
    #[inline]
    pub(crate) fn next_patch(self, value_bytes: usize) -> Option<Range<usize>> {
        let end = lowest_patch(self.bytes, self.header()).unwrap_or(self.cells_start());
        let start = end.checked_sub(VALUE_OFFSET + value_bytes)?;
        (start >= self.table().end).then_some(start..end)
    }
}

/// A new value for the entry `index`, and its `place` from [`Page::next_patch`].
pub(crate) struct Patch<'v> {
    pub(crate) index: usize,
    pub(crate) word: ValueWord,
    pub(crate) value: &'v [u8],
    pub(crate) place: Range<usize>,
}

/// Adds a patch of the epoch being built to the published `leaf` in `slot`. No view may use the rest of its gap.
#[inline]
pub(crate) fn add(arena: &mut ArenaWriter, slot: ArenaSlot, leaf: Page<'_>, patch: Patch<'_>) {
    let Patch { index, word, value, place } = patch;
    let start = place.start;
    let epoch = arena.epoch();
    if !leaf.has_patches() {
        arena.unused_bytes(slot, leaf.table()).fill(0);
    }
    let previous = leaf.bytes.load(leaf.table_entry(index));
    fault!(ShortcutFault::LinksUnwrittenPatch, arena.store(slot, leaf.table_entry(index), start));
    #[cfg(test)]
    crate::tests::on_page_visit();

    let bytes = arena.unused_bytes(slot, place);
    put_u16(bytes, PREVIOUS_OFFSET, previous);
    put_u64(bytes, EPOCH_OFFSET, epoch);
    bytes[WORD_OFFSET..VALUE_OFFSET].copy_from_slice(&word.encode());
    copy_short(value, &mut bytes[VALUE_OFFSET..]);

    arena.store(slot, leaf.table_entry(index), start);
    arena.store(slot, leaf.header().get() + LOWEST_PATCH_OFFSET, start);
}
