//! Changing the pages in the arena. A private page is edited in place. A published one gets its next version in one of
//! three ways:
//!
//! | the page | its next version |
//! |---|---|
//! | a branch, or a leaf that changes often | its previous copy, with the changed lines (`space::previous_copies`) |
//! | any other leaf, if the change allows it | the same slot, with a second header (`btree::extend`) |
//! | otherwise | a whole copy in a new slot |

use std::ops::Range;

use mutants::fault;

use super::Epochs;
use super::slots::SlotState;
use crate::btree::page::{HeaderOffset, Lines, Page, PageRef, edit};
use crate::btree::space::previous_copies::{KeptCopy, PreviousCopies};
use crate::error::Error;
use crate::mmap::{ArenaSlot, ArenaWriter, PageBytes, SlotRange};

/// A leaf changes *often* if at most this many pages were copied between its last two changes. It then keeps its
/// previous copy. Other leaves would only evict the entries of branches.
const MAX_COPIES_BETWEEN: u64 = 1024;
/// Tests need both kinds of leaves in small trees.
const MAX_COPIES_BETWEEN_IN_TESTS: u64 = 16;

#[inline]
fn max_copies_between() -> u64 {
    #[cfg(test)]
    let is_lowered = !crate::tests::USES_RELEASE_LIMIT.get();
    #[cfg(not(test))]
    let is_lowered = cfg!(debug_assertions);
    if is_lowered { MAX_COPIES_BETWEEN_IN_TESTS } else { MAX_COPIES_BETWEEN }
}

/// What the writer remembers about its recent copies and extensions.
#[derive(Default)]
pub(super) struct CopyHistory {
    previous: PreviousCopies,
    /// The number of arena pages that were copied or extended in the last published epoch, and in the one being built.
    in_last_epoch: u64,
    in_this_epoch: u64,
    /// The last epoch in which a leaf was extended.
    extended_epoch: u64,
}

impl CopyHistory {
    pub(super) fn on_publish(&mut self) {
        self.in_last_epoch = self.in_this_epoch;
        self.in_this_epoch = 0;
    }

    pub(super) fn has_extended_since(&self, epoch: u64) -> bool {
        self.extended_epoch > epoch
    }

    /// The number of slots that are kept as previous copies. They count as free.
    pub(super) fn kept_slots(&self) -> usize {
        self.previous.kept()
    }

    /// See [`PreviousCopies::keep`].
    #[inline]
    pub(super) fn keep_as_previous(&mut self, current: ArenaSlot, slot: ArenaSlot) -> bool {
        self.previous.keep(current, slot)
    }
}

/// Private pages.
impl Epochs {
    /// Whether the slot is unpublished, so that only the writer can see it.
    #[inline]
    pub(crate) fn is_private(&self, slot: ArenaSlot) -> bool {
        self.slots.arena.birth(slot) == self.epoch()
    }

    /// The bytes of a private leaf or branch.
    #[inline]
    pub(crate) fn page_mut(&mut self, slot: ArenaSlot) -> &mut PageBytes {
        self.copies.previous.record_change(slot, Lines::ALL);
        self.slots.arena.page_mut(slot)
    }

    /// Like [`Epochs::page_mut`], for a small change. `edit` returns the lines that it has changed, or `None` if it has
    /// changed nothing. Returns whether the page was changed.
    #[inline]
    pub(crate) fn edit(
        &mut self,
        slot: ArenaSlot,
        edit: impl FnOnce(&mut PageBytes) -> Option<Lines>,
    ) -> bool {
        let Some(lines) = edit(self.slots.arena.page_mut(slot)) else { return false };
        self.copies.previous.record_change(slot, lines);
        true
    }

    /// The bytes of a private run. Do not use it for leaves and branches, whose changes must be recorded.
    pub(crate) fn run_mut(&mut self, slots: SlotRange) -> &mut [u8] {
        self.slots.arena.run_mut(slots)
    }

    /// The writer of the arena, for the open value. It records no changes either.
    pub(crate) fn arena(&mut self) -> &mut ArenaWriter {
        &mut self.slots.arena
    }
}

/// The age of a page in the working state.
impl Epochs {
    /// The epoch of its last change.
    #[inline]
    fn changed_epoch(&self, slot: ArenaSlot) -> u64 {
        self.slots.arena.birth(slot) + u64::from(self.slots.state(slot).extended_after)
    }

    /// The opposite of changing often. It assumes that each epoch has copied as many pages as the last one.
    #[inline]
    fn changes_seldom(&self, slot: ArenaSlot) -> bool {
        let epochs = self.epoch() - self.changed_epoch(slot);
        epochs.saturating_mul(self.copies.in_last_epoch) > max_copies_between()
    }

    /// Whether the page has the same contents as in the view of `epoch`, if that has the page too.
    #[inline]
    pub(crate) fn is_unchanged_since(&self, page: PageRef, epoch: u64) -> bool {
        match page {
            PageRef::Arena { slot, .. } => self.changed_epoch(slot) <= epoch,
            // A leaf gets into the file only through a checkpoint or a spill.
            PageRef::File { .. } => self.file.newest_generation_epoch() <= epoch,
        }
    }
}

/// Extending a published leaf.
impl Epochs {
    /// The newest header of a page in the working state.
    #[inline]
    pub(crate) fn header(&self, slot: ArenaSlot) -> HeaderOffset {
        self.slots.state(slot).header
    }

    /// Whether a published leaf should be extended instead of copied, if that is possible.
    #[inline]
    pub(crate) fn prefers_extension(&self, slot: ArenaSlot) -> bool {
        self.changes_seldom(slot) && self.previous_copy(slot).is_none()
    }

    /// The bytes for the next header and a new cell of a published leaf, which lie outside its current header and
    /// cells. `None` if a view or a checkpoint rules that out. Otherwise the caller must write them.
    #[inline]
    pub(crate) fn extend(
        &mut self,
        slot: ArenaSlot,
        header: HeaderOffset,
        header_bytes: usize,
        cell: Range<usize>,
    ) -> Option<(&mut [u8], &mut [u8])> {
        // The next header overwrites the one before the current, which the views from before the last change use.
        let birth = self.slots.arena.birth(slot);
        let changed = self.changed_epoch(slot);
        let is_older_header_used = self.views.oldest_epoch_from(birth).is_none_or(|oldest| oldest < changed);
        fault!(ShortcutFault::OverwritesUsedHeader, let is_older_header_used = false);
        // The swap would replace the leaf by its copy in the file, which lacks the new cell.
        let is_in_checkpoint = self.views.checkpoint_epoch().is_some_and(|epoch| birth <= epoch);
        fault!(ShortcutFault::ExtendsDuringCheckpoint, let is_in_checkpoint = false);
        if is_older_header_used || is_in_checkpoint {
            return None;
        }
        let extended_after = u32::try_from(self.epoch() - birth).ok()?;

        *self.slots.state_mut(slot) = SlotState { is_retired: false, header, extended_after };
        self.copies.extended_epoch = self.epoch();
        self.copies.in_this_epoch += 1;
        // An extension does not record its lines, so the previous copy can no longer be brought up to date.
        self.drop_previous_copy(slot);
        Some(self.slots.arena.unused_bytes(slot, header.get()..header.get() + header_bytes, cell))
    }
}

/// Copying a published page.
impl Epochs {
    /// Copies the published page in `slot` to a private slot, and retires it. `from` is that page.
    #[inline]
    pub(crate) fn replace(&mut self, slot: ArenaSlot, from: Page<'_>) -> Result<ArenaSlot, Error> {
        let (copy, outdated_lines) = match self.copies.previous.remove(slot) {
            Some(previous) => {
                self.slots.arena.reuse(previous.slot);
                self.slots.state_mut(previous.slot).is_retired = false;
                self.dirty += 1;
                (previous.slot, previous.changed)
            }
            // The copy of an extended leaf has its header elsewhere, so the leaf cannot be its previous copy.
            None if from.is_leaf() && (from.header() != HeaderOffset::START || self.changes_seldom(slot)) => {
                return self.replace_without_previous(slot, from);
            }
            None => (self.alloc(1)?, Lines::ALL),
        };

        outdated_lines.copy(from.bytes(), self.slots.arena.page_mut(copy));
        debug_assert!(
            self.slots.arena.page_mut(copy) == from.bytes(),
            "all changed lines of slot {slot} were recorded"
        );
        self.retire_as_previous(slot, copy);
        Ok(copy)
    }

    /// Like [`Epochs::replace`], and does not keep `slot` as the previous copy. So the copy may rearrange the page.
    #[inline]
    fn replace_without_previous(&mut self, slot: ArenaSlot, from: Page<'_>) -> Result<ArenaSlot, Error> {
        let copy = self.alloc(1)?;
        #[cfg(test)]
        crate::tests::on_copy(crate::limits::PAGE_BYTES);
        edit::copy(from, self.slots.arena.page_mut(copy));
        self.retire_copied(slot);
        Ok(copy)
    }

    /// Retires a published slot that was copied.
    #[inline]
    pub(crate) fn retire_copied(&mut self, slot: ArenaSlot) {
        self.copies.in_this_epoch += 1;
        self.retire_slot(slot);
    }

    /// Retires a published slot of which the private slot `copy` is an exact copy.
    #[inline]
    fn retire_as_previous(&mut self, slot: ArenaSlot, copy: ArenaSlot) {
        if self.copies.previous.kept() >= self.slots.max_spare() {
            return self.retire_copied(slot);
        }
        let garbage = self.mark_retired(SlotRange::single(slot), Some(copy));
        self.copies.in_this_epoch += 1;
        // The entry comes before the parking, which offers the slot to the table at once if no view contains it.
        if let Some(evicted) = self.copies.previous.insert(copy, slot) {
            self.slots.free(SlotRange::single(evicted));
        }
        self.park(garbage);
    }

    /// The slot to which [`Epochs::replace`] would copy only some lines of `slot`.
    #[inline]
    pub(crate) fn previous_copy(&self, slot: ArenaSlot) -> Option<KeptCopy> {
        self.copies.previous.get(slot)
    }

    #[inline]
    pub(super) fn drop_previous_copy(&mut self, slot: ArenaSlot) {
        if let Some(previous) = self.copies.previous.remove(slot) {
            self.slots.free(SlotRange::single(previous.slot));
        }
    }

    /// Prefetches the table entries that a copy from or to the slot changes.
    #[inline]
    pub(crate) fn prefetch_slot_state(&self, slot: ArenaSlot) {
        self.slots.prefetch_state(slot);
        self.copies.previous.prefetch(slot);
    }
}
