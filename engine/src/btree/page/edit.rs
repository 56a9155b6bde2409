//! Edits of single cells in place, and the copy of a page.
//!
//! An edited page has a valid structure, its header is at the start, and it has no patches.

use base::mutants::fault;

use super::build::Entry;
use super::cell::{self, FIXED_OFFSET, LEAF_SUFFIX_OFFSET, POINTER_BYTES, key_prefix};
use super::header::{self, HEADER_BYTES};
use super::parts::slice;
use super::reference::{CHILD_COUNT_OFFSET, SPAN_REF_BYTES};
use super::{COVERED_OFFSET, Lines, Page, PageRef, SpanRef, ValueWord, patches};
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;
use crate::short_bytes::{copy_short, strip_prefix};

/// A copy removes the unused bytes between the cells if there are at least this many.
const MIN_PACKED_BYTES: usize = PAGE_BYTES / 16;
/// The shortest cell is that of a leaf with an empty suffix and an empty value.
const MAX_CELLS: usize = PAGE_BYTES / (POINTER_BYTES + LEAF_SUFFIX_OFFSET);

/// Sets an entry of a leaf at the place that a search has `found`. Returns false, without a change, if it does not fit.
#[inline]
pub(crate) fn put(
    bytes: &mut PageBytes,
    found: Result<usize, usize>,
    key: &[u8],
    word: ValueWord,
    value: &[u8],
) -> bool {
    match found {
        Ok(index) => replace_value(bytes, index, word, value),
        Err(index) => insert(bytes, index, key, &word.encode(), value),
    }
}

/// Replaces the value in a cell. Returns false, without a change, if it does not fit.
#[inline]
fn replace_value(bytes: &mut PageBytes, index: usize, word: ValueWord, value: &[u8]) -> bool {
    let page = Page::new(bytes);
    let old_len = page.value_part(index).len();
    if value.len() <= old_len {
        let unused_bytes = page.unused_bytes() + old_len - value.len();
        header::set_unused_bytes(bytes, unused_bytes);
    } else if page.used_bytes() - old_len + value.len() <= PAGE_BYTES {
        lengthen_cell(bytes, index, value.len() - old_len);
    } else {
        return false;
    }

    let page = Page::new(bytes);
    let cell = page.cell_offset(index);
    let start = cell + LEAF_SUFFIX_OFFSET + page.suffix_len_at(cell);
    cell::set_value_word(&mut bytes[cell..], word);
    copy_short(value, &mut bytes[start..start + value.len()]);
    true
}

/// Makes room for `growth` bytes at the end of a cell, by moving it and the cells before it into the gap.
fn lengthen_cell(bytes: &mut PageBytes, index: usize, growth: usize) {
    widen_gap(bytes, growth);
    let page = Page::new(bytes);
    let cell = page.cell_offset(index);
    let moved = page.cells_start()..cell + page.cell_len_at(cell);
    let cells_start = moved.start - growth;
    let pointers = page.pointers_start()..page.pointers_end();

    bytes.copy_within(moved, cells_start);
    cell::lower_cell_offsets(&mut bytes[pointers], cell, growth);
    header::set_cells_start(bytes, cells_start);
}

/// Inserts a cell at `index`. Returns false, without a change, if the page is full or the key lacks its common prefix.
pub(crate) fn insert(bytes: &mut PageBytes, index: usize, key: &[u8], fixed: &[u8], value: &[u8]) -> bool {
    let page = Page::new(bytes);
    let Some(suffix) = strip_prefix(key, page.common_prefix()) else { return false };
    let entry = Entry::new(suffix, fixed, value);
    if page.used_bytes() + entry.stored_bytes() > PAGE_BYTES {
        return false;
    }
    widen_gap(bytes, entry.stored_bytes());
    push_cell(bytes, index, &entry);
    true
}

/// Adds a cell at the end of the gap, and its pointer at `index`. The key of `entry` must be the cell's suffix.
pub(super) fn push_cell(bytes: &mut PageBytes, index: usize, entry: &Entry<'_>) {
    let page = Page::new(bytes);
    let len = page.len();
    let pointer = page.pointer_offset(index);
    let pointers_end = page.pointers_end();
    assert!(index <= len, "a new cell leaves no index unused");
    assert!(pointers_end + entry.stored_bytes() <= page.cells_start(), "the caller has checked the space");
    let start = page.cells_start() - entry.cell_bytes();

    cell::set_suffix_len(&mut bytes[start..], entry.key_len());
    let mut at = start + FIXED_OFFSET;
    for part in [entry.fixed, entry.prefix, entry.suffix, entry.value] {
        copy_short(part, &mut bytes[at..at + part.len()]);
        at += part.len();
    }

    // The key prefix is read from the cell, where the two parts of the key are joined.
    let suffix_start = start + FIXED_OFFSET + entry.fixed.len();
    let prefix = key_prefix(&bytes[suffix_start..suffix_start + entry.key_len()]);
    if index < len {
        bytes.copy_within(pointer..pointers_end, pointer + POINTER_BYTES);
    }
    cell::set_cell_offset(bytes, pointer, start);
    cell::set_key_prefix(bytes, pointer, prefix);

    header::set_len(bytes, len + 1);
    header::set_cells_start(bytes, start);
}

/// Removes a cell. Its bytes stay in the page until they are overwritten: see `space::erasure`.
pub(crate) fn remove(bytes: &mut PageBytes, index: usize) {
    let page = Page::new(bytes);
    let len = page.len();
    assert!(index < len, "the removed cell exists");
    let cell = page.cell_offset(index);
    let cell_len = page.cell_len_at(cell);
    let cells_start = page.cells_start();
    let unused_bytes = page.unused_bytes();
    let pointer = page.pointer_offset(index);
    let pointers_end = page.pointers_end();

    bytes.copy_within(pointer + POINTER_BYTES..pointers_end, pointer);
    header::set_len(bytes, len - 1);
    if len == 1 {
        // An empty page accepts any key.
        header::set_common_prefix_len(bytes, 0);
        header::set_cells_start(bytes, PAGE_BYTES);
        header::set_unused_bytes(bytes, 0);
    } else if cell == cells_start {
        header::set_cells_start(bytes, cells_start + cell_len);
    } else {
        header::set_unused_bytes(bytes, unused_bytes + cell_len);
    }
}

/// Removes a child from a branch. A child that becomes the first loses its separator.
pub(crate) fn remove_child(bytes: &mut PageBytes, index: usize) {
    remove(bytes, index);
    let page = Page::new(bytes);
    let has_first_separator = index == 0 && page.len() > 0 && !page.suffix(0).is_empty();
    if has_first_separator {
        let child = page.child(0).encode();
        let entry = Entry::of_child(&[], &child);
        remove(bytes, 0);
        widen_gap(bytes, entry.stored_bytes());
        push_cell(bytes, 0, &entry);
    }
}

/// Points a child of a branch at another page. Returns the changed lines.
#[inline]
pub(crate) fn set_child_page(bytes: &mut PageBytes, index: usize, page: PageRef) -> Lines {
    let at = Page::new(bytes).cell_offset(index) + FIXED_OFFSET;
    overwrite(bytes, at, page.encode())
}

/// Sets the number of live entries below a child of a branch. Returns the changed lines.
#[inline]
pub(crate) fn set_child_count(bytes: &mut PageBytes, index: usize, count: u64) -> Lines {
    let at = Page::new(bytes).cell_offset(index) + FIXED_OFFSET + CHILD_COUNT_OFFSET;
    overwrite(bytes, at, count.to_le_bytes())
}

/// Points a large value of a leaf at another span.
pub(crate) fn set_span(bytes: &mut PageBytes, index: usize, span: SpanRef) {
    let page = Page::new(bytes);
    assert!(page.span(index).is_some(), "the cell has a large value");
    let cell_end = page.cell_offset(index) + page.cell_len(index);
    overwrite(bytes, cell_end - SPAN_REF_BYTES, span.encode());
}

#[inline]
fn overwrite<const N: usize>(bytes: &mut PageBytes, at: usize, field: [u8; N]) -> Lines {
    bytes[at..at + N].copy_from_slice(&field);
    Lines::of(at..at + N)
}

/// Copies a page of the arena without reading the free part of its gap, to which the writer may be writing. The copy
/// has its header at the start, and the values of the patches in its cells.
pub(crate) fn copy(page: Page<'_>, into: &mut PageBytes) {
    copy_with(page, into, MIN_PACKED_BYTES);
}

/// Like [`copy`], but no removed cell is left. A flipped bit in a pointer could lead to one, which may be intact by itself.
pub(crate) fn copy_for_file(page: Page<'_>, into: &mut PageBytes) {
    fault!(ErasureFault::WritesUnusedBytes, return copy(page, into));
    fault!(ErasureFault::KeepsUnusedBytes, return copy(page, into));
    copy_with(page, into, 1);
}

#[inline]
fn copy_with(page: Page<'_>, into: &mut PageBytes, min_packed_bytes: usize) {
    let header = page.header_and_pointers();
    let pointers_end = COVERED_OFFSET + header.len();
    patches::clear(into);
    into[COVERED_OFFSET..pointers_end].copy_from_slice(header);
    let cells_start = if page.unused_bytes() < min_packed_bytes && !page.has_patches() {
        let start = page.cells_start();
        into[start..].copy_from_slice(page.cells_from(start));
        start
    } else {
        pack_cells(page, into)
    };
    into[pointers_end..cells_start].fill(0);
}

/// If the gap has fewer than `needed` bytes, adds the unused bytes between the cells to it.
#[inline]
fn widen_gap(bytes: &mut PageBytes, needed: usize) {
    if Page::new(bytes).gap_bytes() < needed {
        compact(bytes);
    }
}

/// Removes the unused bytes between the cells. The common prefix and the order stay the same.
fn compact(bytes: &mut PageBytes) {
    let old = *bytes;
    pack_cells(Page::new(&old), bytes);
}

/// Writes the cells of `page` without unused bytes into a page that has a copy of its header and pointers. Returns the
/// offset at which they begin.
fn pack_cells(page: Page<'_>, into: &mut PageBytes) -> usize {
    // All offsets and lengths are read first, because a load that follows a store may have to wait for the address of
    // that store.
    let mut cells = [(0_u16, 0_u16); MAX_CELLS];
    let cells = &mut cells[..page.len()];
    for (index, (offset, len)) in cells.iter_mut().enumerate() {
        let cell = page.cell_offset(index);
        *offset = cell as u16;
        *len = page.cell_len_at(cell) as u16;
    }

    let pointers = HEADER_BYTES + page.common_prefix_len();
    let mut start = PAGE_BYTES;
    for (index, &(offset, len)) in cells.iter().enumerate() {
        let end = start;
        if let Some(patch) = page.patch(index) {
            // A patch is longer than the growth of its cell, so the cells fit.
            let suffix = page.suffix(index);
            let (word, value) = patch.word_and_value();
            start -= LEAF_SUFFIX_OFFSET + suffix.len() + value.len();
            cell::write_leaf_cell(&mut into[start..end], suffix, word, value);
        } else {
            let cell = slice(page.cells_from(offset.into()), 0, len.into());
            start -= cell.len();
            copy_short(cell, &mut into[start..end]);
        }
        cell::set_cell_offset(into, pointers + index * POINTER_BYTES, start);
    }
    header::set_cells_start(into, start);
    header::set_unused_bytes(into, 0);
    start
}
