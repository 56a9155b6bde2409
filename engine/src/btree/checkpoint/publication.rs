//! Publishing the working state to readers, starting checkpoints, and the sizes that drive maintenance.

use std::ops::Range;
use std::sync::{Arc, PoisonError};

use mutants::fault;

use crate::error::Error;
use crate::limits::PAGE_BYTES;

use super::{BorrowedSpace, Checkpoint, CheckpointDone};
use crate::btree::UserMeta;
use crate::btree::search::read::{ReadTxn, View};
use crate::btree::search::run_table::RunTables;
use crate::btree::space::allocator::Preference;
use crate::btree::space::defragment::Defragmenter;
use crate::btree::space::disk_state::DiskState;
use crate::btree::tail::OpenValue;
use crate::btree::tree::Tree;

impl Tree {
    /// Makes all changes visible to new readers and returns that state.
    pub(crate) fn publish(&mut self) -> ReadTxn {
        self.observe_map_growth();
        let newest = self.pages.newest();
        let outdated = newest.epoch < self.swapped_epoch;
        if outdated || !self.is_published() {
            let shared = Arc::clone(&self.shared);
            let epoch = self.pages.epoch();
            let open = self.open.as_ref().map(OpenValue::view);
            fault!(EngineFault::TailGrowsInView, let open = open.map(|mut open| {
                open.offsets[1] += 40;
                open.offsets[2] -= 8;
                open
            }));
            let run_tables = match std::mem::take(&mut self.retired_file_run) {
                true => RunTables::default(),
                false => newest.run_tables.successor(),
            };
            let view = View {
                shared,
                epoch,
                roots: self.roots,
                meta: self.meta,
                open,
                run_tables,
                is_expired: false.into(),
            };
            self.pages.publish(Arc::new(view));
        } else {
            self.pages.sweep();
        }
        self.pages.release_surplus();
        self.unmap_outgrown();
        ReadTxn { view: Arc::clone(self.pages.newest()) }
    }

    /// The epoch of the next view. Changes from now on are in no view of an earlier one.
    pub(crate) fn epoch(&self) -> u64 {
        self.pages.epoch()
    }

    /// Whether the working state has no unpublished changes.
    pub(crate) fn is_published(&self) -> bool {
        let newest = self.pages.newest();
        let open = self.open.as_ref().map(OpenValue::view);
        newest.roots == self.roots && newest.meta == self.meta && newest.open == open
    }

    /// Sets the user's bytes, which are published and checkpointed together with the data.
    pub(crate) fn set_meta(&mut self, meta: UserMeta) {
        self.meta = meta;
    }

    /// The user's bytes in the working state.
    pub(crate) fn meta(&self) -> &UserMeta {
        &self.meta
    }

    /// The epoch and the user's bytes of each older view that a reader still holds, oldest first.
    pub(crate) fn held_views(&self) -> impl Iterator<Item = (u64, &UserMeta)> {
        self.pages.held().map(|view| (view.epoch, &view.meta))
    }

    /// Stops all further writing.
    pub(crate) fn poison(&self) {
        self.shared.poison();
    }

    /// Makes reads verify each page again before they use it.
    pub(crate) fn expire_verifications(&self) {
        self.shared.verified.end_period();
        self.shared.expire_verifications();
    }

    /// Whether [`Tree::expire_verifications`] must be called on time.
    pub(crate) fn needs_expiry(&self) -> bool {
        self.shared.verified.needs_periods()
    }

    /// See [`Store::wake_on_verification`](crate::Store::wake_on_verification).
    pub(crate) fn wake_on_verification(&self, wake: &Arc<dyn Fn() + Send + Sync>) {
        self.shared.verified.wake.get_or_init(|| Arc::downgrade(wake));
    }

    /// Fails if the writer or any reader has found a corrupt page.
    pub(crate) fn check_corruption(&self) -> Result<(), Error> {
        self.shared.check_corruption()
    }

    /// Whether a checkpoint, its swap or an early write is in progress.
    pub(crate) fn has_background_write(&mut self) -> bool {
        self.take_back_borrowed();
        self.write_in_progress
    }

    /// Whether a checkpoint could start if there were published changes.
    pub(crate) fn may_checkpoint(&mut self) -> bool {
        self.take_back_borrowed();
        let outdated = self.pages.newest().epoch < self.swapped_epoch;
        !self.write_in_progress && !outdated && self.check_usable().is_ok()
    }

    /// Starts a checkpoint of the published state. Returns `None` while a background write or a swap is in progress, if
    /// nothing new is published, or if the tree is poisoned.
    pub(crate) fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        self.take_back_borrowed();
        let view = self.pages.newest();
        if self.write_in_progress || self.has_nothing_new() || view.epoch < self.swapped_epoch {
            return None;
        }
        assert!(view.open.is_none(), "the open value is closed before a checkpoint");
        self.check_usable().ok()?;
        let view = Arc::clone(view);
        let (space, pending_free) = self.pages.lend_space()?;
        self.write_in_progress = true;
        self.clear_early_queue();
        let is_truncating = self.defragmenter.as_ref().is_some_and(Defragmenter::is_truncating);
        fault!(EngineFault::TruncatesTooEarly, self.durable.pages = 0);
        Some(Checkpoint {
            txn: ReadTxn { view },
            file: Arc::clone(&self.file),
            borrowed: BorrowedSpace::new(space, &self.return_slot),
            pending_free,
            old_map: self.durable_map.clone(),
            generation: self.durable.generation + 1,
            grow_pages: self.grow_pages(),
            preference: self.preference(),
            truncate_to_previous: is_truncating.then_some(self.durable.pages),
        })
    }

    pub(in crate::btree) fn preference(&self) -> Preference {
        match (&self.defragmenter, self.disk_state()) {
            (None, DiskState::Available) if !self.prefers_short_file => Preference::FewWrites,
            _ => Preference::ShortFile,
        }
    }

    /// The minimum growth step of the file, in pages.
    pub(in crate::btree) fn grow_pages(&self) -> u64 {
        (self.options.grow_bytes / PAGE_BYTES as u64).max(1)
    }

    /// Whether the last checkpoint contains every change, published or not.
    pub(crate) fn is_checkpointed(&self) -> bool {
        self.check_usable().is_ok()
            && self.is_published()
            && !self.write_in_progress
            && self.has_nothing_new()
    }

    /// Whether the last checkpoint contains the published state.
    fn has_nothing_new(&self) -> bool {
        let view = self.pages.newest();
        view.roots == self.durable.roots && view.meta == self.durable.user && !self.checkpoint_wanted
    }

    /// Takes back the free pages from a background write that was dropped or ran out of space.
    pub(crate) fn take_back_borrowed(&mut self) {
        let borrowed = self.return_slot.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(space) = borrowed {
            self.pages.take_back(space);
            self.abort_early_write();
            self.write_in_progress = false;
        }
    }

    /// Completes a checkpoint with the whole swap in one call.
    pub(crate) fn end_checkpoint(&mut self, done: CheckpointDone) -> Result<(), Error> {
        self.swap_begin(done);
        while self.swap_slice(usize::MAX)? {}
        Ok(())
    }

    /// Returns one slice of unused arena memory to the OS. Returns whether more remains.
    pub(crate) fn release_memory(&mut self) -> bool {
        self.pages.sweep() | self.pages.release()
    }

    /// Like [`Tree::release_memory`], and also the memory that is kept for later changes.
    pub(crate) fn release_idle_memory(&mut self) -> bool {
        self.pages.sweep() | self.pages.release_idle()
    }

    #[cfg(test)]
    pub(crate) fn resident_free_slots(&self) -> u64 {
        self.pages.resident_free_slots()
    }

    /// See [`Epochs::slots_to_populate`](crate::btree::space::epochs::Epochs::slots_to_populate).
    pub(crate) fn slots_to_populate(&mut self) -> Option<Range<u32>> {
        self.pages.slots_to_populate()
    }

    /// Bytes of changes in memory that no completed checkpoint contains.
    pub(crate) fn dirty_bytes(&self) -> usize {
        self.pages.dirty() * PAGE_BYTES
    }

    /// Bytes of the file that the last checkpoint contains and the next one will not.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.pages.awaiting_pages() * PAGE_BYTES as u64
    }

    /// Bytes of memory and file that are pinned only by older views.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.pages.held_pages() * PAGE_BYTES as u64
    }

    /// Bytes of the file that are free for the dirty pages, including the space that an early write is filling.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.shared.file_pages().saturating_sub(self.pages.allocated_pages()) * PAGE_BYTES as u64
    }

    /// Bytes of allocated arena pages: the dirty pages, and older ones that views still pin.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.pages.slots_in_use() * PAGE_BYTES as u64
    }

    /// Bytes of the dirty pages, and of the changed ones that the checkpoint in progress still pins.
    pub(crate) fn checkpoint_memory_bytes(&self) -> u64 {
        (self.pages.dirty() as u64 + self.pages.checkpoint_slots()) * PAGE_BYTES as u64
    }

    /// Expires the oldest views until the others pin at most `max_bytes` of memory, and no more of the file than its disk
    /// can spare.
    pub(crate) fn expire_views(&self, max_bytes: u64) {
        let retired_pages = self.pages.allocated_pages() - self.pages.pages_in_use();
        let max_slots = max_bytes / PAGE_BYTES as u64;
        let max_file_pages = self.max_pinned_pages(retired_pages);
        if self.pages.slots_in_use() > max_slots || retired_pages > max_file_pages {
            self.pages.expire_views(max_slots, max_file_pages);
        }
    }

    /// The address space that is reserved for pages in memory.
    pub(crate) fn arena_bytes(&self) -> usize {
        self.shared.arena().slots() as usize * PAGE_BYTES
    }

    /// Bytes of memory that only the views of readers pin.
    pub(crate) fn reader_memory_bytes(&self) -> u64 {
        self.pages.reader_slots() * PAGE_BYTES as u64
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.shared.file_pages() * PAGE_BYTES as u64
    }

    /// Bytes of the file that the working state refers to, without those that a running checkpoint allocates.
    pub(crate) fn in_use_bytes(&self) -> u64 {
        self.pages.pages_in_use() * PAGE_BYTES as u64
    }

    /// Why the other meta page was invalid when the tree was opened. Either a checkpoint was interrupted, which is
    /// harmless, or the newest meta page is corrupt and the previous state was opened. Only the WAL can distinguish the
    /// two.
    pub(crate) fn other_meta(&self) -> Option<&str> {
        self.other_meta.as_deref()
    }

    /// Counts completed checkpoints.
    pub(crate) fn generation(&self) -> u64 {
        self.durable.generation
    }

    /// Fails if the tree is poisoned or the file was found to be inconsistent.
    #[inline]
    pub(crate) fn check_usable(&self) -> Result<(), Error> {
        match self.pages.corrupt_page() {
            None => self.shared.check_poison(),
            Some(page) => Err(self.shared.corrupt(page.into(), "in use twice, or in use and free")),
        }
    }
}
