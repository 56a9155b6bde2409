//! A put into a published leaf in memory, without a copy of the leaf.
//!
//! The *header* of a page is its first 24 bytes, its prefix and its slots: about an eighth of a leaf. To *extend* a leaf,
//! the writer puts the new cell and a changed copy of the header into the leaf's free bytes, which no reader uses. The
//! parent's reference holds the offset of its header, in place of the checksum that an arena page lacks. So old views
//! keep the old header, and both headers share all other cells.
//!
//! ```text
//!   epoch 7:  | header 7 |          free               | cells |
//!   epoch 8:  | header 7 | header 8 |    free    | new | cells |
//!   epoch 9:  | header 9 | header 8 | free | new | new | cells |     only if no view of epoch 7 is left
//! ```
//!
//! The writer copies the leaf instead if the free bytes are too few, if a view may use the header before the current
//! one, or if a running checkpoint contains the leaf. Every copy, also the one in the file, has its header at offset 0.

use crate::mmap::LINE_BYTES;
use crate::short_bytes::{copy_short, strip_prefix};

use super::Tree;
use super::edit::{put_u16, put_u32};
use super::page::{Page, SLOT_BYTES, hint};

/// The first header can grow by this much before it meets the second.
const GROWTH_BYTES: usize = 2 * SLOT_BYTES;
/// Bytes of a leaf cell before its key.
const CELL_HEAD_BYTES: usize = 4;

/// The offset for the next header of a leaf, if that and a cell of `cell_bytes` fit.
#[inline]
pub(super) fn next_header(leaf: Page<'_>, cell_bytes: usize) -> Option<usize> {
    let header = leaf.header();
    let end = leaf.slots_end();
    let bytes = end - header + SLOT_BYTES;
    let cell = leaf.heap_start().checked_sub(cell_bytes)?;
    if header > 0 {
        return (bytes <= header && end <= cell).then_some(0);
    }
    let next = (end + GROWTH_BYTES).next_multiple_of(LINE_BYTES);
    (next + bytes <= cell).then_some(next)
}

impl Tree {
    /// Sets an inline value in the published leaf `slot`, at the place that a search has `found`. Returns the offset of
    /// the new header, or `None` without a change.
    pub(super) fn extend_leaf(
        &mut self,
        slot: u32,
        found: Result<usize, usize>,
        key: &[u8],
        word: [u8; 2],
        value: &[u8],
    ) -> Option<usize> {
        let leaf = Page::with_header(self.shared.arena().shared_page(slot), self.pages.header(slot));
        let suffix = strip_prefix(key, leaf.prefix())?;
        let cell_bytes = CELL_HEAD_BYTES + suffix.len() + value.len();
        let next = next_header(leaf, cell_bytes)?;
        let old = leaf.header_bytes();
        let at = leaf.heap_start() - cell_bytes;
        let bytes = old.len() + if found.is_ok() { 0 } else { SLOT_BYTES };
        let (header, cell) = self.pages.extend(slot, next..next + bytes, at..at + cell_bytes)?;

        put_u16(cell, 0, suffix.len());
        cell[2..CELL_HEAD_BYTES].copy_from_slice(&word);
        let (cell_key, cell_value) = cell[CELL_HEAD_BYTES..].split_at_mut(suffix.len());
        copy_short(suffix, cell_key);
        copy_short(value, cell_value);

        let (Ok(index) | Err(index)) = found;
        let entry = old.len() - (leaf.len() - index) * SLOT_BYTES;
        if found.is_ok() {
            header.copy_from_slice(old);
            put_u16(header, 22, leaf.dead() + leaf.cell_len(index));
        } else {
            header[..entry].copy_from_slice(&old[..entry]);
            header[entry + SLOT_BYTES..].copy_from_slice(&old[entry..]);
            put_u32(header, entry + 2, hint(suffix));
            put_u16(header, 16, leaf.len() + 1);
        }
        put_u16(header, entry, at);
        put_u16(header, 20, at);
        #[cfg(test)]
        crate::tests::on_copy(old.len());
        Some(next)
    }
}
