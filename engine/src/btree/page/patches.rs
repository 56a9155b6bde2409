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
//!
//! Without patches, commits of 64 updates through the library take 45 % more CPU time among 10,000 keys, and 4 % more
//! among 600,000.
#![expect(unsafe_code, reason = "readers share the leaf; each block has its safety argument")]

use std::ops::Range;

use base::mutants::fault;

use super::parts::{field, slice, u16_field};
use super::{CHECKSUM_OFFSET, Checksum, HeaderOffset, Page, ValueWord, put_u16, put_u64};
use crate::limits::PAGE_BYTES;
use crate::mmap::{ArenaSlot, ArenaWriter, PageBytes, SharedPage};
use crate::short_bytes::copy_short;

/// The epoch of a reader that uses all patches: the writer, or a thread that reads no values that patches may replace.
pub(crate) const NEWEST_EPOCH: u64 = u64::MAX;

const LOWEST_PATCH_OFFSET: usize = CHECKSUM_OFFSET;
pub(crate) const TABLE_ENTRY_BYTES: usize = size_of::<u16>();
const NO_PATCH: usize = 0;

const PREVIOUS_OFFSET: usize = 0;
const EPOCH_OFFSET: usize = 2;
const WORD_OFFSET: usize = 10;
const VALUE_OFFSET: usize = WORD_OFFSET + ValueWord::BYTES;

/// The offset of the lowest patch of a page in the arena; `None` if it has no patches.
///
/// # Safety
///
/// As for [`Page::in_arena`].
#[inline(always)]
pub(super) unsafe fn lowest_patch(bytes: SharedPage<'_>, header: HeaderOffset) -> Option<usize> {
    // SAFETY: while a view uses the header, the writer changes this field only atomically.
    let offset = unsafe { bytes.load(header.get() + LOWEST_PATCH_OFFSET) };
    (offset != NO_PATCH).then_some(offset)
}

/// Marks a new copy of a page as having no patches.
#[inline]
pub(crate) fn clear(bytes: &mut PageBytes) {
    Checksum::default().store_in(bytes);
}

/// The bytes from the start of a patch to the end of its page.
#[derive(Clone, Copy)]
pub(crate) struct Patch<'a>(&'a [u8]);

impl<'a> Patch<'a> {
    #[inline]
    pub(crate) fn offset(self) -> usize {
        PAGE_BYTES - self.0.len()
    }

    #[inline(always)]
    pub(super) fn fixed_part(self) -> &'a [u8] {
        slice(self.0, WORD_OFFSET, ValueWord::BYTES)
    }

    #[inline(always)]
    pub(super) fn word_and_value(self) -> (ValueWord, &'a [u8]) {
        let word = ValueWord::at(self.0, WORD_OFFSET);
        (word, slice(self.0, VALUE_OFFSET, word.value_bytes()))
    }
}

impl<'a> Page<'a> {
    /// The patch that has the value of the entry `index`; `None` if the cell has the value.
    #[inline(always)]
    pub(crate) fn patch(self, index: usize) -> Option<Patch<'a>> {
        if self.has_patches() { self.find_patch(index) } else { None }
    }

    /// The offset of the newest patch of the entry `index`, of any epoch.
    #[inline(always)]
    fn newest_patch(self, index: usize) -> usize {
        if !self.has_patches() || index >= self.len() {
            return NO_PATCH;
        }
        // SAFETY: a page with patches is in the arena, and the writer changes its table only atomically.
        unsafe { self.shared().load(self.table_entry(index)) }
    }

    fn find_patch(self, index: usize) -> Option<Patch<'a>> {
        #[cfg(test)]
        crate::tests::on_page_visit();
        let epoch = self.epoch();
        fault!(ShortcutFault::IgnoresPatchEpoch, let epoch = NEWEST_EPOCH);

        // Older patches have higher offsets, so the loop ends.
        let mut newer = NO_PATCH;
        let mut patch = self.newest_patch(index);
        while patch > newer {
            // SAFETY: the bytes from a linked patch on are patches and cells, which were written before the link.
            let bytes = unsafe { self.shared().get(patch, PAGE_BYTES.checked_sub(patch)?) }?;
            if u64::from_le_bytes(field(bytes, EPOCH_OFFSET)) <= epoch {
                return Some(Patch(bytes));
            }
            newer = patch;
            patch = usize::from(u16_field(bytes, PREVIOUS_OFFSET));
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
        // SAFETY: only `Page::in_arena` makes a page with patches.
        let lowest =
            if self.has_patches() { unsafe { lowest_patch(self.shared(), self.header()) } } else { None };
        let end = lowest.unwrap_or(PAGE_BYTES).min(self.cells_start());
        let start = end.checked_sub(VALUE_OFFSET + value_bytes)?;
        (start >= self.table().end).then_some(start..end)
    }
}

/// A new inline value at `index` of a leaf.
pub(crate) struct NewValue<'v> {
    pub(crate) index: usize,
    pub(crate) word: ValueWord,
    pub(crate) value: &'v [u8],
}

/// Adds a patch of the epoch being built to the published leaf in `slot`. Panics if it does not fit.
///
/// # Safety
///
/// Every view that contains the slot must use it as a leaf with this `header`.
#[inline]
pub(crate) unsafe fn add(arena: &mut ArenaWriter, slot: ArenaSlot, header: HeaderOffset, new: NewValue<'_>) {
    let NewValue { index, word, value } = new;
    let leaf = Page::of_writer(arena.page(slot), header);
    assert!(index < leaf.len(), "the patched entry exists");
    let place = leaf.next_patch(value.len()).expect("the patch fits");
    let start = place.start;
    let table = leaf.table();
    let link = leaf.table_entry(index);
    let previous = leaf.newest_patch(index);
    let epoch = arena.epoch();
    if !leaf.has_patches() {
        // SAFETY: the table is in the gap, and readers use it only after the last store below.
        unsafe { arena.unused_bytes(slot, table) }.fill(0);
    }
    fault!(ShortcutFault::LinksUnwrittenPatch, unsafe { arena.store(slot, link, start) });
    #[cfg(test)]
    crate::tests::on_page_visit();

    // SAFETY: the place lies between the table and the lowest patch, and nothing links to it yet.
    let bytes = unsafe { arena.unused_bytes(slot, place) };
    put_u16(bytes, PREVIOUS_OFFSET, previous);
    put_u64(bytes, EPOCH_OFFSET, epoch);
    bytes[WORD_OFFSET..VALUE_OFFSET].copy_from_slice(&word.encode());
    copy_short(value, &mut bytes[VALUE_OFFSET..]);

    // SAFETY: no slice of a `Page` covers the table or the checksum field.
    unsafe {
        arena.store(slot, link, start);
        arena.store(slot, header.get() + LOWEST_PATCH_OFFSET, start);
    }
}
