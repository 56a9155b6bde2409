//! The room and the reserve (`btree::space::reserve`), for the module `space` of `graven-state`.

use super::Store;
use super::layout::extent::Length;
use crate::error::Error;
use crate::limits::PAGE_BYTES;

impl Store {
    /// After opening: the file stays as short as [`Store::shrink_file`] has left it, until the first change.
    pub fn defer_reserve(&mut self) {
        self.tree.defer_reserve();
        self.tree.publish_deletion_room();
    }

    /// Call it before a change is accepted. If the reserve was deferred, the file grows now, or
    /// [`Store::room_on_full_disk`] shows that it cannot.
    pub fn restore_reserve(&mut self) -> Result<(), Error> {
        self.tree.restore_reserve()
    }

    /// While the file cannot grow: the bytes that writes may add without using the reserve. Only a store with
    /// [maintenance](crate::Schedules) has one.
    pub fn room_on_full_disk(&self) -> Option<u64> {
        self.tree.room_on_full_disk()
    }

    /// Whether the file holds `bytes` of further changes, and most of its reserve.
    #[inline]
    pub fn has_room_to_add(&self, bytes: u64) -> bool {
        self.tree.has_room_to_add(pages(bytes))
    }

    /// Like [`Store::has_room_to_add`], but may grow the file. A record of `longest_bytes` also gets consecutive pages,
    /// which fails during a background write.
    pub fn make_room_to_add(&mut self, bytes: u64, longest_bytes: u64) -> Result<bool, Error> {
        self.tree.make_room_to_add(pages(bytes), pages(longest_bytes))
    }

    /// The bytes of the file that deletions may change, so that a checkpoint and a compaction still fit.
    pub fn room_to_delete(&self) -> u64 {
        bytes(self.tree.pages_for_deletions())
    }

    /// Whether [`Store::room_to_delete`] has `bytes`, and the reserve has consecutive pages for their records.
    pub fn has_room_to_delete(&self, bytes: u64) -> bool {
        self.tree.has_room_to_delete(pages(bytes))
    }

    /// Grows the file until [`Store::room_to_delete`] has `bytes`, and prepares it for their records. Returns false if it
    /// cannot, which a background write may also cause.
    pub fn make_room_to_delete(&mut self, bytes: u64) -> Result<bool, Error> {
        self.tree.make_room_to_delete(pages(bytes))
    }

    /// The bytes by which the file can grow, if its disk reports that.
    pub fn available_bytes(&self) -> Option<u64> {
        self.tree.available_pages().map(bytes)
    }

    /// The changes that need no room in the file yet, because its disk is far from full. This makes a system call.
    pub fn ample_bytes(&self) -> u64 {
        bytes(self.tree.ample_pages())
    }

    /// For the extents that a compaction adds.
    pub(super) fn extent_length(&self) -> Length {
        if self.tree.is_short_of_runs() { Length::Short } else { self.usual_extent_length() }
    }
}

#[inline]
fn pages(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_BYTES as u64)
}

fn bytes(pages: u64) -> u64 {
    pages.saturating_mul(PAGE_BYTES as u64)
}
