//! A put into a published leaf in memory, without a copy of the leaf.
//!
//! Here the *header* of a page includes its common prefix and its cell pointers: about an eighth of a leaf. To *extend*
//! a leaf, the writer puts the new cell and a changed copy of the header into the leaf's free bytes, which no reader
//! uses. A reference to the arena says which header it means ([`HeaderOffset`]). So old views keep the old header, and
//! both headers share all other cells.
//!
//! ```text
//!   epoch 7:  | header 7 |          free               | cells |
//!   epoch 8:  | header 7 | header 8 |    free    | new | cells |
//!   epoch 9:  | header 9 | header 8 | free | new | new | cells |     only if no view of epoch 7 is left
//! ```
//!
//! The writer copies the leaf instead if the free bytes are too few, if a view may use the header before the current
//! one, or if a running checkpoint contains the leaf. Every copy, also the one in the file, has its header at offset 0.

use crate::mmap::{ArenaSlot, LINE_BYTES};
use crate::short_bytes::strip_prefix;

use super::Tree;
use super::page::cell::{self, LEAF_SUFFIX_OFFSET, POINTER_BYTES, key_prefix};
use super::page::{HeaderOffset, Page, ValueWord, header};

/// The first header can grow by this much before it meets the second.
const GROWTH_BYTES: usize = 2 * POINTER_BYTES;

/// The offset for the next header of a leaf, if a header with one more pointer and a cell of `cell_bytes` fit.
#[inline]
pub(super) fn next_header(leaf: Page<'_>, cell_bytes: usize) -> Option<HeaderOffset> {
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
    /// Sets an inline value in the published leaf `slot`, at the place that a search has `found`. Returns the offset of
    /// the new header, or `None` without a change.
    pub(super) fn extend_leaf(
        &mut self,
        slot: ArenaSlot,
        found: Result<usize, usize>,
        key: &[u8],
        word: ValueWord,
        value: &[u8],
    ) -> Option<HeaderOffset> {
        let leaf = self.pager.arena_page(slot, self.pages.header(slot));
        let suffix = strip_prefix(key, leaf.common_prefix())?;
        let cell_bytes = LEAF_SUFFIX_OFFSET + suffix.len() + value.len();
        let next = next_header(leaf, cell_bytes)?;
        let old_header = leaf.header_and_pointers();
        let header_bytes = if found.is_ok() { old_header.len() } else { old_header.len() + POINTER_BYTES };
        let cell_start = leaf.cells_start() - cell_bytes;
        let (new_header, new_cell) =
            self.pages.extend(slot, next, header_bytes, cell_start..cell_start + cell_bytes)?;

        cell::write_leaf_cell(new_cell, suffix, word, value);

        // The offset of the key's pointer within either header.
        let (Ok(index) | Err(index)) = found;
        let pointer = leaf.pointer_offset(index) - leaf.header().get();
        if found.is_ok() {
            // The old cell stays for the old header, and counts as unused in the new one.
            new_header.copy_from_slice(old_header);
            header::set_unused_bytes(new_header, leaf.unused_bytes() + leaf.cell_len(index));
        } else {
            new_header[..pointer].copy_from_slice(&old_header[..pointer]);
            new_header[pointer + POINTER_BYTES..].copy_from_slice(&old_header[pointer..]);
            cell::set_key_prefix(new_header, pointer, key_prefix(suffix));
            header::set_len(new_header, leaf.len() + 1);
        }
        cell::set_cell_offset(new_header, pointer, cell_start);
        header::set_cells_start(new_header, cell_start);
        #[cfg(test)]
        crate::tests::on_copy(old_header.len());
        Some(next)
    }
}
