//! A put into a published leaf in memory, without a copy. It writes to the leaf's gap, which no reader uses.
//!
//! The new value of an existing key becomes a *patch* (`page::patches`), which older views ignore. The reference to the
//! leaf stays the same, so no branch changes unless a count does.
//!
//! A new key *extends* the leaf: the gap gets the new cell and a changed copy of the header. Here the *header* includes
//! the common prefix and the cell pointers: about an eighth of a leaf. A reference to the arena says which header it
//! means (`HeaderOffset`). So old views keep the old header, and both headers share all other cells.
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
//!
//! Without the second header, commits of 64 new keys in random order take 28 % more CPU time through the library.
#![expect(unsafe_code, reason = "only the epochs know which headers the views use")]

use crate::mmap::ArenaSlot;
use crate::short_bytes::strip_prefix;

use super::Tree;
use super::page::cell::LEAF_SUFFIX_OFFSET;
use super::page::patches::{self, NewValue};
use super::page::{PageRef, ValueWord, extension};
use super::search::descent::Descent;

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
        let leaf = self.arena_page(slot);
        let header = leaf.header();
        if leaf.next_patch(value.len()).is_none() {
            return false;
        }
        // The first patch may overwrite the older header of an extended leaf.
        if !leaf.has_patches() && self.pages.is_older_header_used(slot) {
            return false;
        }
        // SAFETY: a patch keeps the header.
        let Some(arena) = (unsafe { self.pages.change_published(slot, header) }) else { return false };
        // SAFETY: `header` is the newest one. No view used an older one at the first patch (checked above), and a leaf
        // with patches gets no further header.
        unsafe { patches::add(arena, slot, header, NewValue { index, word, value }) };
        true
    }

    /// Inserts the key of `descent` with an inline value at `index` of the published leaf `slot`, in which the path
    /// ends. Returns false without a change if the leaf must be copied.
    pub(super) fn extend_leaf(
        &mut self,
        descent: &Descent<'_>,
        slot: ArenaSlot,
        index: usize,
        word: ValueWord,
        value: &[u8],
    ) -> bool {
        let leaf = self.arena_page(slot);
        let header = leaf.header();
        let Some(suffix) = strip_prefix(descent.key, leaf.common_prefix()) else { return false };
        let cell_bytes = LEAF_SUFFIX_OFFSET + suffix.len() + value.len();
        let Some(next) = extension::next_header(leaf, cell_bytes) else { return false };
        if self.pages.is_older_header_used(slot) {
            return false;
        }
        // SAFETY: the extension below writes the header `next`, and later views get it from the parent.
        let Some(arena) = (unsafe { self.pages.change_published(slot, next) }) else { return false };
        // SAFETY: `header` was the newest one, and no view uses an older one (checked above).
        unsafe { extension::add(arena, slot, header, suffix, NewValue { index, word, value }) };
        self.set_leaf(descent.bucket, PageRef::Arena { slot, header: next });
        true
    }
}
