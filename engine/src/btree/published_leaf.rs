//! A put into a published leaf in memory, without a copy. It writes to the leaf's gap, which no reader uses.
//!
//! The new value of an existing key becomes a *patch* (`page::patches`), which older views ignore. The reference to the
//! leaf stays the same, so no branch changes unless a count does.
//!
//! A new key *extends* the leaf: the gap gets the new cell and a changed copy of the header. Here the *header* includes
//! the common prefix and the cell pointers: about an eighth of a leaf. A reference to the arena says which header it
//! means ([`HeaderOffset`]). So old views keep the old header, and both headers share all other cells.
//!
//! ```text
//!   epoch 7:  | header 7 |          free               | cells |
//!   epoch 8:  | header 7 | header 8 |    free    | new | cells |
//!   epoch 9:  | header 9 | header 8 | free | new | new | cells |     only if no view of epoch 7 is left
//! ```
//!
//! The writer copies the leaf instead if the free bytes are too few, if a view may use the header before the current
//! one, or if a running checkpoint contains the leaf. A leaf with patches is not extended. Every copy, also the one in
//! the file, has its header at offset 0 and no patches.

use crate::mmap::{ArenaSlot, LINE_BYTES};
use crate::short_bytes::strip_prefix;

use super::Tree;
use super::page::cell::{self, LEAF_SUFFIX_OFFSET, POINTER_BYTES, key_prefix};
use super::page::patches::{self, Patch};
use super::page::{HeaderOffset, Page, ValueWord, header};

/// The first header can grow by this much before it meets the second.
const GROWTH_BYTES: usize = 2 * POINTER_BYTES;

/// The offset for the next header of a leaf, if a header with one more pointer and a cell of `cell_bytes` fit.
#[inline]
pub(super) fn next_header(leaf: Page<'_>, cell_bytes: usize) -> Option<HeaderOffset> {
    if leaf.has_patches() {
        return None;
    }
    let current_start = leaf.header().get();
    let current_end = leaf.pointers_end();
    let next_bytes = current_end - current_start + POINTER_BYTES;
    let cell_start = leaf.cells_start().checked_sub(cell_bytes)?;

    // The headers alternate between the start of the page and the place after the first header.
    if leaf.header() == HeaderOffset::START {
        let next_start = (current_end + GROWTH_BYTES).next_multiple_of(LINE_BYTES);
        let fits = next_start + next_bytes <= cell_start;
        if fits { HeaderOffset::new(next_start) } else { None }
    } else {
        let fits = next_bytes <= current_start && current_end <= cell_start;
        fits.then_some(HeaderOffset::START)
    }
}

impl Tree {
    /// Sets the inline value of the entry `index` in the published leaf `slot`. Returns false without a change if the
    /// leaf must be copied.
    #[inline]
    pub(super) fn patch_leaf(
        &mut self,
        slot: ArenaSlot,
        index: usize,
        word: ValueWord,
        value: &[u8],
    ) -> bool {
        let leaf = self.pager.arena_page(slot, self.pages.header(slot));
        let Some(place) = leaf.next_patch(value.len()) else { return false };
        // The first patch may overwrite the older header of an extended leaf.
        if !leaf.has_patches() && self.pages.is_older_header_used(slot) {
            return false;
        }
        let Some(arena) = self.pages.change_published(slot, leaf.header()) else { return false };
        patches::add(arena, slot, leaf, Patch { index, word, value, place });
        true
    }

    /// Inserts a key with an inline value at `index` of the published leaf `slot`. Returns the offset of the new
    /// header, or `None` without a change if the leaf must be copied.
    pub(super) fn extend_leaf(
        &mut self,
        slot: ArenaSlot,
        index: usize,
        key: &[u8],
        word: ValueWord,
        value: &[u8],
    ) -> Option<HeaderOffset> {
        let leaf = self.pager.arena_page(slot, self.pages.header(slot));
        let suffix = strip_prefix(key, leaf.common_prefix())?;
        let cell_bytes = LEAF_SUFFIX_OFFSET + suffix.len() + value.len();
        let next = next_header(leaf, cell_bytes)?;
        if self.pages.is_older_header_used(slot) {
            return None;
        }
        let arena = self.pages.change_published(slot, next)?;

        let cell_start = leaf.cells_start() - cell_bytes;
        cell::write_leaf_cell(arena.unused_bytes(slot, cell_start..leaf.cells_start()), suffix, word, value);

        let start = leaf.header().get();
        let old_header = leaf.slice(start, leaf.pointers_end() - start);
        let new_header = arena.unused_bytes(slot, next.get()..next.get() + old_header.len() + POINTER_BYTES);
        // The offset of the key's pointer within either header.
        let pointer = leaf.pointer_offset(index) - start;
        new_header[..pointer].copy_from_slice(&old_header[..pointer]);
        new_header[pointer + POINTER_BYTES..].copy_from_slice(&old_header[pointer..]);
        cell::set_key_prefix(new_header, pointer, key_prefix(suffix));
        cell::set_cell_offset(new_header, pointer, cell_start);
        header::set_len(new_header, leaf.len() + 1);
        header::set_cells_start(new_header, cell_start);
        #[cfg(test)]
        crate::tests::on_copy(old_header.len());
        Some(next)
    }
}
