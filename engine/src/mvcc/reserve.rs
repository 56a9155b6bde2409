//! The reserve (`btree::space::reserve`), for an owner that decides on each change before it is logged.

use super::Store;
use super::layout::extent::Length;
use crate::error::Error;
use crate::limits::PAGE_BYTES;

impl Store {
    /// After opening: the file stays as short as [`Store::shrink_file`] has left it, until the first change.
    #[doc(hidden)]
    pub fn defer_reserve(&mut self) {
        self.tree.defer_reserve();
        self.tree.publish_spare_pages();
    }

    /// Call it before a change is accepted. If the reserve was deferred, the file grows now, or
    /// [`Store::room_on_full_disk`] shows that it cannot.
    #[doc(hidden)]
    pub fn restore_reserve(&mut self) -> Result<(), Error> {
        self.tree.restore_reserve()
    }

    /// Whether a checkpoint and a compaction still fit after deletions that change `bytes` of pages.
    #[doc(hidden)]
    pub fn has_room_to_delete(&self, bytes: u64) -> bool {
        self.tree.has_room_to_delete(bytes.div_ceil(PAGE_BYTES as u64))
    }

    /// For the extents that deletions and a compaction add.
    pub(super) fn extent_length(&self) -> Length {
        if self.tree.is_short_of_runs() { Length::Short } else { Length::Normal }
    }

    /// Like [`Store::has_room_to_delete`], but may grow the file by that much.
    #[doc(hidden)]
    pub fn make_room_to_delete(&mut self, bytes: u64) -> Result<bool, Error> {
        self.tree.make_room_to_delete(bytes.div_ceil(PAGE_BYTES as u64))
    }
}
