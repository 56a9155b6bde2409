//! The cells of a leaf or branch, and the pointers to them.
//!
//! | part | offset | bytes | field |
//! |---|---|---|---|
//! | pointer | 0 | 2 | offset of the cell in the page |
//! | | 2 | 4 | key prefix |
//! | leaf cell | 0 | 2 | length of the suffix |
//! | | 2 | 2 | [`ValueWord`] |
//! | | 4 | | the suffix, and then the value or a [`SpanRef`] |
//! | branch cell | 0 | 2 | length of the suffix |
//! | | 2 | 16 | [`Child`] |
//! | | 18 | | the suffix of the separator |
//!
//! A *suffix* is a key without the common prefix of its page. The *key prefix* is the first four bytes of the suffix as
//! a big-endian number, which decides most comparisons of a search without reading the cell. The value word and the
//! child are the *fixed part* of their cell. The first separator of a branch is empty, and covers all smaller keys.

use std::hint::select_unpredictable;

use super::header::HEADER_BYTES;
use super::parts::{field, slice, u16_field};
use super::reference::{CHILD_BYTES, CHILD_COUNT_OFFSET, SPAN_REF_BYTES};
use super::{Child, FileSpan, Page, PageRef, SpanRef, put_u16, put_u32};
use crate::btree::Weight;
use crate::limits::PAGE_BYTES;
use crate::short_bytes::copy_short;

const CELL_OFFSET_OFFSET: usize = 0;
const KEY_PREFIX_OFFSET: usize = 2;
pub(crate) const POINTER_BYTES: usize = 6;

const SUFFIX_LEN_OFFSET: usize = 0;
pub(crate) const FIXED_OFFSET: usize = 2;
pub(crate) const LEAF_SUFFIX_OFFSET: usize = FIXED_OFFSET + ValueWord::BYTES;
const BRANCH_SUFFIX_OFFSET: usize = FIXED_OFFSET + CHILD_BYTES;

/// The fixed part of a leaf cell: the length of an inline value, and three flags.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueWord(u16);

impl ValueWord {
    pub(super) const BYTES: usize = 2;
    /// The cell has a [`SpanRef`] in place of the value.
    const IN_SPAN: u16 = 0x8000;
    /// These two are the entry's [`Weight`].
    const DEAD: u16 = 0x4000;
    const SHADOWS: u16 = 0x2000;
    const LENGTH: u16 = 0x1fff;

    #[inline]
    pub(crate) fn inline(len: usize, weight: Weight) -> ValueWord {
        assert!(len <= usize::from(ValueWord::LENGTH), "inline values are short");
        ValueWord(len as u16).with_weight(weight)
    }

    #[inline]
    pub(crate) fn in_span(weight: Weight) -> ValueWord {
        ValueWord(ValueWord::IN_SPAN).with_weight(weight)
    }

    #[inline(always)]
    pub(super) fn at(part: &[u8], at: usize) -> ValueWord {
        ValueWord(u16_field(part, at))
    }

    #[inline]
    fn with_weight(self, weight: Weight) -> ValueWord {
        match weight {
            Weight::Live => self,
            Weight::Dead => ValueWord(self.0 | ValueWord::DEAD),
            Weight::Replacing => ValueWord(self.0 | ValueWord::SHADOWS),
            Weight::Hiding => ValueWord(self.0 | ValueWord::DEAD | ValueWord::SHADOWS),
        }
    }

    #[inline(always)]
    pub(crate) fn is_in_span(self) -> bool {
        self.0 & ValueWord::IN_SPAN != 0
    }

    #[inline(always)]
    pub(crate) fn weight(self) -> Weight {
        match self.0 & (ValueWord::DEAD | ValueWord::SHADOWS) {
            0 => Weight::Live,
            ValueWord::DEAD => Weight::Dead,
            ValueWord::SHADOWS => Weight::Replacing,
            _ => Weight::Hiding,
        }
    }

    /// The bytes of the cell after its suffix.
    #[inline(always)]
    pub(super) fn value_bytes(self) -> usize {
        if self.is_in_span() { SPAN_REF_BYTES } else { usize::from(self.0 & ValueWord::LENGTH) }
    }

    #[inline]
    pub(crate) fn encode(self) -> [u8; ValueWord::BYTES] {
        self.0.to_le_bytes()
    }
}

/// A value as its leaf stores it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    Inline(&'a [u8]),
    Span(SpanRef),
}

impl Value<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Value::Inline(bytes) => bytes.len(),
            Value::Span(span) => span.len(),
        }
    }
}

/// Different key prefixes are ordered like their suffixes. Equal ones do not decide the order.
#[inline]
pub(crate) fn key_prefix(suffix: &[u8]) -> u32 {
    match suffix.first_chunk::<4>() {
        Some(four) => u32::from_be_bytes(*four),
        None => {
            let byte = |at: usize| suffix.get(at).copied().unwrap_or(0);
            u32::from_be_bytes([byte(0), byte(1), byte(2), 0])
        }
    }
}

/// The key prefix in one of the [`Page::pointers`]; zero if there is no such pointer.
#[inline(always)]
pub(super) fn key_prefix_at(pointers: &[[u8; POINTER_BYTES]], index: usize) -> u32 {
    pointers.get(index).map_or(0, |pointer| u32::from_le_bytes(field(pointer, KEY_PREFIX_OFFSET)))
}

/// The length of the suffix of the cell with which the bytes begin.
#[inline(always)]
pub(super) fn suffix_len(cell: &[u8]) -> usize {
    u16_field(cell, SUFFIX_LEN_OFFSET).into()
}

/// The length of a cell whose parts have these lengths.
#[inline]
pub(super) fn cell_bytes(fixed: usize, suffix: usize, value: usize) -> usize {
    FIXED_OFFSET + fixed + suffix + value
}

/// The parts of a page that follow its header.
impl Page<'_> {
    #[inline(always)]
    pub(crate) fn common_prefix_start(self) -> usize {
        self.header().get() + HEADER_BYTES
    }

    #[inline(always)]
    pub(crate) fn pointers_start(self) -> usize {
        self.common_prefix_start() + self.common_prefix_len()
    }

    /// The offset of the pointer to the cell `index`.
    #[inline(always)]
    pub(crate) fn pointer_offset(self, index: usize) -> usize {
        self.pointers_start() + index * POINTER_BYTES
    }

    #[inline]
    pub(crate) fn pointers_end(self) -> usize {
        self.pointer_offset(self.len())
    }

    /// The free bytes between the pointers and the cells, in a page of the arena.
    #[inline]
    pub(super) fn gap_bytes(self) -> usize {
        self.cells_start() - self.pointers_end()
    }

    /// The bytes in use, including the header and the pointers, but no patches.
    pub(crate) fn used_bytes(self) -> usize {
        let before_gap = self.pointers_end() - self.header().get();
        before_gap + PAGE_BYTES - self.cells_start() - self.unused_bytes()
    }

    /// It is the end of the page if there is no such cell.
    #[inline(always)]
    pub(crate) fn cell_offset(self, index: usize) -> usize {
        self.pointer(index).map_or(PAGE_BYTES, |pointer| u16_field(pointer, CELL_OFFSET_OFFSET).into())
    }
}

/// The fields of the cell that begins at the offset `cell`. They ignore patches.
impl Page<'_> {
    /// The bytes of each cell before its suffix.
    #[inline(always)]
    pub(super) fn suffix_offset(self) -> usize {
        if self.is_leaf() { LEAF_SUFFIX_OFFSET } else { BRANCH_SUFFIX_OFFSET }
    }

    #[inline(always)]
    pub(super) fn suffix_len_at(self, cell: usize) -> usize {
        suffix_len(self.cells_from(cell))
    }

    /// The bytes of the cell after its suffix.
    #[inline(always)]
    pub(super) fn value_bytes_at(self, cell: usize) -> usize {
        if self.is_leaf() { ValueWord::at(self.cells_from(cell), FIXED_OFFSET).value_bytes() } else { 0 }
    }

    #[inline(always)]
    pub(super) fn cell_len_at(self, cell: usize) -> usize {
        self.suffix_offset() + self.suffix_len_at(cell) + self.value_bytes_at(cell)
    }
}

/// The contents of the cell `index`, or of its patch.
impl<'a> Page<'a> {
    /// The bytes from the start of the cell to the end of the page.
    #[inline(always)]
    pub(super) fn cell(self, index: usize) -> &'a [u8] {
        self.cells_from(self.cell_offset(index))
    }

    #[inline(always)]
    pub(crate) fn suffix(self, index: usize) -> &'a [u8] {
        let cell = self.cell(index);
        slice(cell, self.suffix_offset(), suffix_len(cell))
    }

    /// Replaces the contents of `into` with the whole key.
    pub(crate) fn key(self, index: usize, into: &mut Vec<u8>) {
        into.clear();
        into.extend_from_slice(self.common_prefix());
        into.extend_from_slice(self.suffix(index));
    }

    #[inline(always)]
    pub(crate) fn fixed_part(self, index: usize) -> &'a [u8] {
        match self.patch(index) {
            Some(patch) => patch.fixed_part(),
            None => slice(self.cell(index), FIXED_OFFSET, self.suffix_offset() - FIXED_OFFSET),
        }
    }

    /// In a leaf: the value word, and the inline value or the reference to a span.
    #[inline(always)]
    fn word_and_value(self, index: usize) -> (ValueWord, &'a [u8]) {
        if let Some(patch) = self.patch(index) {
            return patch.word_and_value();
        }
        let cell = self.cell(index);
        let word = ValueWord::at(cell, FIXED_OFFSET);
        (word, slice(cell, LEAF_SUFFIX_OFFSET + suffix_len(cell), word.value_bytes()))
    }

    /// The bytes after the suffix: an inline value, the reference to a span, or none in a branch.
    #[inline(always)]
    pub(super) fn value_part(self, index: usize) -> &'a [u8] {
        if !self.is_leaf() {
            return &[];
        }
        let (_word, value) = self.word_and_value(index);
        value
    }

    #[inline]
    pub(crate) fn cell_len(self, index: usize) -> usize {
        cell_bytes(self.fixed_part(index).len(), self.suffix(index).len(), self.value_part(index).len())
    }

    /// The value of an entry in a leaf.
    #[inline(always)]
    pub(crate) fn value(self, index: usize) -> Value<'a> {
        let (word, value) = self.word_and_value(index);
        if word.is_in_span() { Value::Span(SpanRef::decode(field(value, 0))) } else { Value::Inline(value) }
    }

    /// The span of an entry in a leaf; `None` for an inline value.
    pub(crate) fn span(self, index: usize) -> Option<SpanRef> {
        match self.value(index) {
            Value::Span(span) => Some(span),
            Value::Inline(_) => None,
        }
    }

    /// Like [`Page::span`], and also `None` for a span in the arena.
    pub(crate) fn file_span(self, index: usize) -> Option<FileSpan> {
        match self.span(index)? {
            SpanRef::File(span) => Some(span),
            SpanRef::Arena(_) => None,
        }
    }

    /// The weight of an entry in a leaf.
    #[inline(always)]
    pub(crate) fn weight(self, index: usize) -> Weight {
        let (word, _value) = self.word_and_value(index);
        word.weight()
    }

    /// The page of a child in a branch.
    #[inline]
    pub(crate) fn child_page(self, index: usize) -> PageRef {
        PageRef::decode(field(self.cell(index), FIXED_OFFSET))
    }

    /// The live entries below a child in a branch.
    #[inline]
    pub(crate) fn child_count(self, index: usize) -> u64 {
        u64::from_le_bytes(field(self.cell(index), FIXED_OFFSET + CHILD_COUNT_OFFSET))
    }

    pub(crate) fn child(self, index: usize) -> Child {
        Child { page: self.child_page(index), count: self.child_count(index) }
    }

    /// The number of live entries in or below the cells before `end`.
    pub(crate) fn count_before(self, end: usize) -> u64 {
        if self.is_leaf() {
            (0..end).map(|index| self.weight(index).count() as u64).sum()
        } else {
            // The counts of a forged page may overflow.
            (0..end).map(|index| self.child_count(index)).fold(0, u64::wrapping_add)
        }
    }
}

/// Sets the offset of the cell in the pointer that begins at `pointer`.
#[inline]
pub(crate) fn set_cell_offset(bytes: &mut [u8], pointer: usize, cell: usize) {
    put_u16(bytes, pointer + CELL_OFFSET_OFFSET, cell);
}

/// Lowers the offset of each cell that begins at or below `cell` by `distance`.
pub(super) fn lower_cell_offsets(pointers: &mut [u8], cell: usize, distance: usize) {
    for [low, high, ..] in pointers.as_chunks_mut::<POINTER_BYTES>().0 {
        let offset = u16::from_le_bytes([*low, *high]);
        let distance = select_unpredictable(usize::from(offset) <= cell, distance as u16, 0);
        [*low, *high] = (offset - distance).to_le_bytes();
    }
}

/// Sets the key prefix in the pointer that begins at `pointer`.
#[inline]
pub(crate) fn set_key_prefix(bytes: &mut [u8], pointer: usize, key_prefix: u32) {
    put_u32(bytes, pointer + KEY_PREFIX_OFFSET, key_prefix);
}

#[inline]
pub(super) fn set_suffix_len(cell: &mut [u8], len: usize) {
    put_u16(cell, SUFFIX_LEN_OFFSET, len);
}

#[inline]
pub(super) fn set_value_word(cell: &mut [u8], word: ValueWord) {
    cell[FIXED_OFFSET..LEAF_SUFFIX_OFFSET].copy_from_slice(&word.encode());
}

/// Writes a leaf cell into bytes of exactly its length.
#[inline]
pub(crate) fn write_leaf_cell(cell: &mut [u8], suffix: &[u8], word: ValueWord, value: &[u8]) {
    set_suffix_len(cell, suffix.len());
    set_value_word(cell, word);
    let (suffix_part, value_part) = cell[LEAF_SUFFIX_OFFSET..].split_at_mut(suffix.len());
    copy_short(suffix, suffix_part);
    copy_short(value, value_part);
}
