//! The room and the reserve (`btree::space::reserve`), for the module `space` of `graven-state`.

use super::Store;
use super::layout::extent::Length;
use crate::error::Error;
use crate::limits::PAGE_BYTES;

impl Store {
    /// After opening: the file stays as short as [`Store::shrink_file`] has left it, until the first change.
    #[doc(hidden)]
    pub fn defer_reserve(&mut self) {
        self.tree.defer_reserve();
        self.tree.publish_deletion_room();
    }

    /// Call it before a change is accepted. If the reserve was deferred, the file grows now, or
    /// [`Store::room_on_full_disk`] shows that it cannot.
    #[doc(hidden)]
    pub fn restore_reserve(&mut self) -> Result<(), Error> {
        self.tree.restore_reserve()
    }

    /// While the file cannot grow: the bytes that writes may add without using the reserve. Only a store with a
    /// [`Maintainer`](crate::Maintainer) has one.
    #[doc(hidden)]
    pub fn room_on_full_disk(&self) -> Option<u64> {
        self.tree.room_on_full_disk()
    }

    /// Whether a checkpoint and a compaction still fit after deletions that change `bytes` of pages.
    #[doc(hidden)]
    pub fn has_room_to_delete(&self, bytes: u64) -> bool {
        self.tree.has_room_to_delete(bytes.div_ceil(PAGE_BYTES as u64))
    }

    /// For the extents that deletions and a compaction add.
    pub(super) fn extent_length(&self) -> Length {
        if self.tree.is_short_of_runs() { Length::Short } else { self.usual_extent_length() }
    }

    /// Like [`Store::has_room_to_delete`], but may grow the file by that much.
    #[doc(hidden)]
    pub fn make_room_to_delete(&mut self, bytes: u64) -> Result<bool, Error> {
        self.tree.make_room_to_delete(bytes.div_ceil(PAGE_BYTES as u64))
    }
}
