//! Changing the pages in the arena. A private page is edited in place. A published one gets its next version in one of
//! three ways:
//!
//! | the page | its next version |
//! |---|---|
//! | a branch | its previous copy, with the changed lines (`space::previous_copies`) |
//! | a leaf, if the change allows it | the same slot, with a patch or a second header (`btree::published_leaf`) |
//! | otherwise | a whole copy in a new slot |

use base::mutants::fault;

use super::Epochs;
use super::slots::{Contents, SlotState};
use crate::btree::page::{HeaderOffset, Lines, Page, edit};
use crate::btree::space::previous_copies::{KeptCopy, PreviousCopies};
use crate::error::Error;
use crate::mmap::{ArenaSlot, ArenaWriter, PageBytes, SlotRange, WriterPage};

/// What the writer remembers about its recent changes of published pages.
#[derive(Default)]
pub(super) struct CopyHistory {
    previous: PreviousCopies,
    /// The last epoch in which a published leaf was changed in its slot.
    leaf_change_epoch: u64,
}

impl CopyHistory {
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

    /// Any page, private or not.
    #[inline]
    pub(crate) fn page(&self, slot: ArenaSlot) -> WriterPage<'_> {
        self.slots.arena.page(slot)
    }

    /// The bytes of a private leaf or branch.
    #[inline]
    pub(crate) fn page_mut(&mut self, slot: ArenaSlot) -> &mut PageBytes {
        self.copies.previous.record_change(slot, Lines::ALL);
        self.slots.arena.page_mut(slot)
    }

    /// Like [`Epochs::page_mut`], for a leaf, which has no previous copy.
    #[inline]
    pub(crate) fn leaf_mut(&mut self, slot: ArenaSlot) -> &mut PageBytes {
        self.slots.arena.page_mut(slot)
    }

    /// Like [`Epochs::page_mut`], for a small change of a branch. `edit` returns the lines that it has changed.
    #[inline]
    pub(crate) fn edit_branch(&mut self, slot: ArenaSlot, edit: impl FnOnce(&mut PageBytes) -> Lines) {
        let lines = edit(self.slots.arena.page_mut(slot));
        self.copies.previous.record_change(slot, lines);
    }

    /// The bytes of a private span. Do not use it for branches, whose changes must be recorded.
    pub(crate) fn span_mut(&mut self, slots: SlotRange) -> &mut [u8] {
        self.slots.arena.span_mut(slots)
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
        self.slots.arena.birth(slot) + u64::from(self.slots.state(slot).changed_after)
    }

    /// Whether the running checkpoint, or its swap, has the slot in its view.
    #[inline]
    fn is_in_checkpoint(&self, slot: ArenaSlot) -> bool {
        self.views.checkpoint_epoch().is_some_and(|epoch| self.slots.arena.birth(slot) <= epoch)
    }

    /// Whether the working state certainly has the page that it had in `slot` during `epoch`.
    #[inline]
    pub(crate) fn is_still_in_tree(&self, slot: ArenaSlot, epoch: u64) -> bool {
        let is_retired = self.is_retired(slot);
        fault!(ShortcutFault::UsesRetiredLeaf, let is_retired = false);
        // A swap replaces the references to a slot some time before it retires the slot.
        let may_be_swapped = self.is_in_checkpoint(slot);
        fault!(ShortcutFault::UsesSwappedLeaf, let may_be_swapped = false);
        self.slots.arena.birth(slot) <= epoch && !is_retired && !may_be_swapped
    }
}

/// Changing a published leaf in its slot.
impl Epochs {
    /// The newest header of a page in the working state.
    #[inline]
    pub(crate) fn header(&self, slot: ArenaSlot) -> HeaderOffset {
        self.slots.state(slot).header
    }

    /// Whether an extended leaf may be in a view with the header before its current one.
    #[inline]
    pub(crate) fn is_older_header_used(&self, slot: ArenaSlot) -> bool {
        fault!(ShortcutFault::OverwritesUsedHeader, return false);
        let birth = self.slots.arena.birth(slot);
        let changed = self.changed_epoch(slot);
        changed > birth && self.views.oldest_epoch_from(birth).is_none_or(|oldest| oldest < changed)
    }

    /// Records a change of a published leaf, after which it has this `header`. The caller must make the change with the
    /// returned writer. `None` if the leaf must be copied instead.
    ///
    /// # Safety
    ///
    /// `header` must be the leaf's newest header after the change, and later views must use it, because the next change
    /// writes beside it.
    #[inline]
    pub(crate) unsafe fn change_published(
        &mut self,
        slot: ArenaSlot,
        header: HeaderOffset,
    ) -> Option<&mut ArenaWriter> {
        // The state of a retired slot no longer says which headers the views use.
        assert!(!self.is_retired(slot), "slot {slot} is in the working state");
        // The readers of a span have a slice of all of it.
        assert!(self.slots.state(slot).contents == Contents::Page, "slot {slot} is a page");
        // The swap would replace the leaf by its copy in the file, which lacks the change.
        let is_in_checkpoint = self.is_in_checkpoint(slot);
        fault!(ShortcutFault::ChangesDuringCheckpoint, let is_in_checkpoint = false);
        if is_in_checkpoint {
            return None;
        }
        let changed_after = u32::try_from(self.epoch() - self.slots.arena.birth(slot)).ok()?;

        *self.slots.state_mut(slot) = SlotState { header, changed_after, ..SlotState::PAGE };
        self.copies.leaf_change_epoch = self.epoch();
        Some(&mut self.slots.arena)
    }

    /// Whether [`Epochs::change_published`] has allowed a change in the epoch being built.
    #[inline]
    pub(crate) fn has_changed_published_leaf(&self) -> bool {
        self.copies.leaf_change_epoch == self.epoch()
    }
}

/// Copying a published page.
impl Epochs {
    /// Copies the published page in `slot` to a private slot, and retires it.
    #[inline]
    pub(crate) fn replace(&mut self, slot: ArenaSlot) -> Result<ArenaSlot, Error> {
        if Page::of_writer(self.page(slot), self.header(slot)).is_leaf() {
            return self.replace_leaf(slot);
        }
        let (copy, outdated_lines) = match self.copies.previous.remove(slot) {
            Some(previous) => {
                // SAFETY: only `Epochs::free` keeps a slot as a previous copy, so no view contains it.
                unsafe { self.slots.arena.reuse(previous.slot) };
                self.slots.state_mut(previous.slot).is_retired = false;
                self.dirty += 1;
                (previous.slot, previous.changed)
            }
            None => (self.alloc_page()?, Lines::ALL),
        };

        let (from, into) = self.slots.arena.pages_for_copy(slot, copy);
        outdated_lines.copy(from.bytes(), into);
        debug_assert!(into == from.bytes(), "all changed lines of slot {slot} were recorded");
        self.retire_as_previous(slot, copy);
        Ok(copy)
    }

    /// A leaf keeps no previous copy, so its copy may rearrange the page.
    #[inline]
    fn replace_leaf(&mut self, slot: ArenaSlot) -> Result<ArenaSlot, Error> {
        let copy = self.alloc_page()?;
        #[cfg(test)]
        crate::tests::on_copy(crate::limits::PAGE_BYTES);
        let header = self.header(slot);
        let (from, into) = self.slots.arena.pages_for_copy(slot, copy);
        edit::copy(Page::of_writer(from, header), into);
        self.retire_slot(slot);
        Ok(copy)
    }

    /// Retires a published slot of which the private slot `copy` is an exact copy.
    #[inline]
    fn retire_as_previous(&mut self, slot: ArenaSlot, copy: ArenaSlot) {
        if self.copies.previous.kept() >= self.slots.max_spare() {
            return self.retire_slot(slot);
        }
        let garbage = self.mark_retired(SlotRange::single(slot), Some(copy));
        // The entry comes before the parking, which offers the slot to the table at once if no view contains it.
        if let Some(evicted) = self.copies.previous.insert(copy, slot) {
            // SAFETY: only `Epochs::free` keeps a slot as a previous copy, so no view contains it.
            unsafe { self.slots.free(SlotRange::single(evicted)) };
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
            // SAFETY: only `Epochs::free` keeps a slot as a previous copy, so no view contains it.
            unsafe { self.slots.free(SlotRange::single(previous.slot)) };
        }
    }

    /// Prefetches the table entries that a copy from or to the slot changes.
    #[inline]
    pub(crate) fn prefetch_slot_state(&self, slot: ArenaSlot) {
        self.slots.prefetch_state(slot);
        self.copies.previous.prefetch(slot);
    }
}
