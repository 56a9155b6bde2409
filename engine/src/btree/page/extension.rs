//! Extending a published leaf: its gap gets a new cell and a second header. See `btree::published_leaf`.
#![expect(unsafe_code, reason = "readers share the leaf; each block has its safety argument")]

use super::cell::{self, LEAF_SUFFIX_OFFSET, POINTER_BYTES, key_prefix};
use super::patches::NewValue;
use super::{HeaderOffset, Page, header};
use crate::mmap::{ArenaSlot, ArenaWriter, LINE_BYTES};

/// The first header can grow by this much before it meets the second.
const GROWTH_BYTES: usize = 2 * POINTER_BYTES;

/// The offset for the next header of a leaf, if a header with one more pointer and a cell of `cell_bytes` fit.
#[inline]
pub(crate) fn next_header(leaf: Page<'_>, cell_bytes: usize) -> Option<HeaderOffset> {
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

/// Inserts an entry into the published leaf in `slot`, and writes its [`next_header`]. Panics if they do not fit.
///
/// # Safety
///
/// Every view that contains the slot must use it as a leaf with the header `current`.
#[inline]
pub(crate) unsafe fn add(
    arena: &mut ArenaWriter,
    slot: ArenaSlot,
    current: HeaderOffset,
    suffix: &[u8],
    new: NewValue<'_>,
) {
    let NewValue { index, word, value } = new;
    let leaf = Page::of_writer(arena.page(slot), current);
    let len = leaf.len();
    assert!(index <= len, "a new cell leaves no index unused");
    let cell_bytes = LEAF_SUFFIX_OFFSET + suffix.len() + value.len();
    let next = next_header(leaf, cell_bytes).expect("the extension fits").get();
    let cell_start = leaf.cells_start() - cell_bytes;
    let old = current.get()..leaf.pointers_end();
    // The offset of the key's pointer within either header.
    let pointer = leaf.pointer_offset(index) - old.start;

    // SAFETY: `next_header` has checked that the cell lies in the gap, and that this has no patches.
    let new_cell = unsafe { arena.unused_bytes(slot, cell_start..cell_start + cell_bytes) };
    cell::write_leaf_cell(new_cell, suffix, word, value);

    // SAFETY: `next_header` has checked that the new header overlaps neither the current one nor a cell.
    let new_header = unsafe {
        arena.copy_to_unused(slot, old.start..old.start + pointer, next);
        arena.copy_to_unused(slot, old.start + pointer..old.end, next + pointer + POINTER_BYTES);
        arena.unused_bytes(slot, next..next + old.len() + POINTER_BYTES)
    };
    cell::set_key_prefix(new_header, pointer, key_prefix(suffix));
    cell::set_cell_offset(new_header, pointer, cell_start);
    header::set_len(new_header, len + 1);
    header::set_cells_start(new_header, cell_start);
    #[cfg(test)]
    crate::tests::on_copy(old.len());
}
