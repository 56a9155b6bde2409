//! How much memory and file a tree uses, and the calls with which maintenance makes that less.

use super::Tree;
use crate::limits::PAGE_BYTES;
use crate::mmap::SlotRange;

/// A view with priority may pin any part of the file while the free space is this many times the reserve.
const MIN_FREE_RESERVES: u64 = 2;

fn bytes(pages: u64) -> u64 {
    pages * PAGE_BYTES as u64
}

/// The memory.
impl Tree {
    /// The address space that is reserved for pages in memory.
    pub(crate) fn arena_bytes(&self) -> usize {
        self.pager.arena().max_slots() as usize * PAGE_BYTES
    }

    /// Bytes of allocated arena pages: the dirty pages, and older ones that views still pin.
    pub(crate) fn memory_bytes(&self) -> u64 {
        bytes(self.pages.slots_in_use())
    }

    /// Bytes of changes in memory that no completed checkpoint contains.
    pub(crate) fn dirty_bytes(&self) -> usize {
        bytes(self.pages.dirty()) as usize
    }

    /// Bytes of the dirty pages, and of the changed ones that the checkpoint in progress still pins.
    pub(crate) fn checkpoint_memory_bytes(&self) -> u64 {
        bytes(self.pages.dirty() + self.pages.views.checkpoint_slots())
    }

    /// Bytes of memory that only the views of readers pin.
    pub(crate) fn reader_memory_bytes(&self) -> u64 {
        bytes(self.pages.views.reader_slots())
    }

    /// Returns one slice of unused arena memory to the OS. Returns whether more remains.
    pub(crate) fn release_memory(&mut self) -> bool {
        let is_reclaiming = self.pages.sweep();
        let has_released = self.pages.slots.release();
        is_reclaiming || has_released
    }

    /// Like [`Tree::release_memory`], and also the memory that is kept for later changes.
    pub(crate) fn release_idle_memory(&mut self) -> bool {
        let is_reclaiming = self.pages.sweep();
        self.pages.file.release_idle_memory();
        let has_released = self.pages.slots.release_idle();
        is_reclaiming || has_released
    }

    /// Free slots that another thread should back with memory, so that the writer causes no page fault in them.
    pub(crate) fn slots_to_populate(&mut self) -> Option<SlotRange> {
        let in_use = self.pages.slots_in_use();
        self.pages.slots.next_to_populate(in_use)
    }

    #[cfg(test)]
    pub(crate) fn resident_free_slots(&self) -> u64 {
        self.pages.slots.resident_free_slots()
    }
}

/// The file.
impl Tree {
    pub(crate) fn file_bytes(&self) -> u64 {
        bytes(self.pager.file_pages())
    }

    /// Bytes of the file that the working state refers to, without those that a running checkpoint allocates.
    pub(crate) fn in_use_bytes(&self) -> u64 {
        bytes(self.pages.file.in_use())
    }

    /// Bytes of the file that the last checkpoint contains and the next one will not.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        bytes(self.pages.file.awaiting_checkpoint())
    }

    /// [`Tree::free_bytes`], and the space that an early write is filling.
    pub(crate) fn bytes_for_dirty_pages(&self) -> u64 {
        bytes(self.free_pages() + self.pages.pinned_pages())
    }

    /// Bytes of the file that are free for [`Tree::bytes_to_write`].
    pub(crate) fn free_bytes(&self) -> u64 {
        bytes(self.free_pages())
    }

    /// [`Tree::free_bytes`] in pages.
    pub(super) fn free_pages(&self) -> u64 {
        self.pager.file_pages().saturating_sub(self.pages.file.allocated())
    }

    /// The pages that the file needs for all that is allocated in it, and for the dirty pages.
    pub(super) fn allocated_and_dirty_pages(&self) -> u64 {
        self.pages.file.allocated() + self.pages_to_write()
    }
}

/// The pages that views pin.
impl Tree {
    /// Bytes of memory and file that are pinned only by older views.
    pub(crate) fn held_bytes(&self) -> u64 {
        bytes(self.pages.views.held_pages())
    }

    /// The pages of the file that are neither free nor in the working state.
    pub(crate) fn retired_pages(&self) -> u64 {
        self.pages.file.allocated() - self.pages.file.in_use()
    }

    /// Expires the oldest views until the others pin at most `max_bytes` of memory, and no more of the file than its
    /// disk can spare.
    pub(crate) fn expire_views(&self, max_bytes: u64) {
        let retired_pages = self.retired_pages();
        let max_slots = max_bytes / PAGE_BYTES as u64;
        let max_file_pages = self.max_pinned_pages(retired_pages);
        if self.pages.slots_in_use() > max_slots || retired_pages > max_file_pages {
            // A compaction raises the pinned pages without taking any space. So a view with priority stays until little
            // more than the reserve is free.
            let max_priority_file_pages =
                if self.is_nearly_full(max_file_pages) { max_file_pages } else { u64::MAX };
            self.pages.views.expire(max_slots, max_file_pages, max_priority_file_pages);
        }
    }

    /// Whether a view with priority may need the free space of the disk. Copying data frees nothing that it pins.
    pub(crate) fn is_space_kept_for_view(&self) -> bool {
        let free_pages = self.max_pinned_pages(0);
        self.retired_pages() > free_pages / 2
            && !self.is_nearly_full(free_pages)
            && self.pages.views.has_priority()
    }

    /// Whether writes may soon be rejected with these free pages, so that no view has a claim to them.
    fn is_nearly_full(&self, free_pages: u64) -> bool {
        free_pages < MIN_FREE_RESERVES * self.reserve_pages()
    }

    /// Frees pages that no view needs any more. Returns whether work remains.
    pub(crate) fn reclaim_pages(&mut self) -> bool {
        self.pages.sweep()
    }

    /// Like [`Tree::reclaim_pages`], without a bound.
    pub(crate) fn reclaim_all_pages(&mut self) {
        self.pages.sweep_all();
    }

    /// Whether pages are about to become free, so that the file need not grow.
    pub(crate) fn is_reclaiming(&self) -> bool {
        self.pages.is_reclaiming()
    }
}
