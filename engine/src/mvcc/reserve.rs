//! The room and the reserve (`btree::space::reserve`), for the module `space` of `graven-state`.

use super::layout::extent::Length;
use super::{KeyRange, Store};
use crate::btree::Room;
use crate::error::Error;
use crate::limits::{MAX_VALUE_BYTES, PAGE_BYTES};
use crate::schema;

/// At least what the record of a deletion and its extent add to the key.
const RECORD_OVERHEAD_BYTES: u64 = 256;
/// A larger store with long keys reserves space for the longest possible one, instead of visiting its extents.
const MAX_VISITED_BYTES: u64 = 4 << 30;

/// The part of the reserve for the deletion of any one key.
impl Store {
    /// From now on, the reserve holds the deletion of any one key, however long that is and however small the store.
    pub fn reserve_for_any_key(&mut self) -> Result<(), Error> {
        let longest_bytes = if self.state.long_keys { self.longest_extent_bytes()? } else { 0 };
        self.tree.reserve_mut().longest_key_pages = Some(record_run_pages(longest_bytes));
        Ok(())
    }

    /// A long key is in a record, so this is a bound for its length.
    fn longest_extent_bytes(&self) -> Result<u64, Error> {
        if self.tree.in_use_bytes() > MAX_VISITED_BYTES {
            return Ok(MAX_VALUE_BYTES as u64);
        }
        let mut longest = 0;
        let mut cursor = self.contents().cursor(schema::REVISIONS);
        let mut found = cursor.first()?;
        while found {
            longest = longest.max(cursor.value_len());
            found = cursor.next()?;
        }
        Ok((longest as u64).saturating_sub(RECORD_OVERHEAD_BYTES))
    }

    #[cold]
    pub(super) fn reserve_for_key(&mut self, key_bytes: u64) {
        let reserve = self.tree.reserve_mut();
        if let Some(pages) = &mut reserve.longest_key_pages
            && record_run_pages(key_bytes) > *pages
        {
            *pages = record_run_pages(key_bytes);
            reserve.exact_at = None;
        }
    }

    /// Call it when a write is refused. The longest key may be deleted by now, which only a visit of all keys shows.
    pub fn reduce_reserve(&mut self) -> Result<(), Error> {
        let revision = Some(self.revision());
        if !self.reserves_for_long_keys() || self.tree.reserve_mut().exact_at == revision {
            return Ok(());
        }
        let all = KeyRange::all();
        let mut longest = 0;
        let mut found = self.contents().range(&all, 0).heads_only();
        while let Some(item) = found.try_next()? {
            longest = longest.max(item.key.len());
        }
        drop(found);
        let reserve = self.tree.reserve_mut();
        reserve.longest_key_pages = Some(record_run_pages(longest as u64));
        reserve.exact_at = revision;
        Ok(())
    }

    /// Like [`Store::reduce_reserve`], but only if the length of the longest key is an estimate.
    pub fn reduce_estimated_reserve(&mut self) -> Result<(), Error> {
        if self.tree.reserve_mut().exact_at.is_none() { self.reduce_reserve() } else { Ok(()) }
    }

    /// Whether the deletion of a stored key may need consecutive pages. Counting pages then proves no room.
    #[inline]
    pub fn reserves_for_long_keys(&self) -> bool {
        self.tree.key_run_pages() > 0
    }

    /// The consecutive pages for the deletion of a key, in bytes. It is 0 if one page is enough.
    #[inline]
    pub fn deletion_run_bytes(key_bytes: u64) -> u64 {
        bytes(record_run_pages(key_bytes))
    }

    /// Whether the file holds the next checkpoint, and also the deletion of any one key.
    pub fn can_delete_any_key(&self) -> bool {
        self.tree.can_delete_any_key()
    }

    /// Lets an exclusive write that only deletes use the reserve, until [`Store::resume_reserve`].
    pub fn suspend_reserve(&mut self) {
        self.tree.suspend_reserve();
    }

    /// Ends [`Store::suspend_reserve`].
    pub fn resume_reserve(&mut self) -> Result<(), Error> {
        self.tree.keep_reserve();
        self.tree.secure_reserve(0).map(drop)
    }
}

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
    /// and the reserve grows for the deletion of a key of `key_bytes`.
    pub fn make_room_to_add(
        &mut self,
        bytes: u64,
        longest_bytes: u64,
        key_bytes: u64,
    ) -> Result<Room, Error> {
        let before = self.tree.reserve_mut().longest_key_pages;
        self.reserve_for_key(key_bytes);
        let room = self.tree.make_room_to_add(pages(bytes), pages(longest_bytes))?;
        if room != Room::Found {
            self.tree.reserve_mut().longest_key_pages = before;
        }
        Ok(room)
    }

    /// The bytes of the file that deletions may change, so that a checkpoint and a compaction still fit.
    pub fn room_to_delete(&self) -> u64 {
        bytes(self.tree.pages_for_deletions())
    }

    /// Whether [`Store::room_to_delete`] has `bytes`, and the reserve has consecutive pages for their records.
    pub fn has_room_to_delete(&self, bytes: u64) -> bool {
        self.tree.has_room_to_delete(pages(bytes))
    }

    /// Grows the file until [`Store::room_to_delete`] has `bytes`, and prepares it for their records. `run_bytes` is the
    /// sum of their [`Store::deletion_run_bytes`].
    pub fn make_room_to_delete(&mut self, bytes: u64, run_bytes: u64) -> Result<Room, Error> {
        self.tree.make_room_to_delete(pages(bytes), pages(run_bytes))
    }

    /// The same for a single key, which may use more of the reserve.
    pub fn make_room_to_delete_key(&mut self, run_bytes: u64) -> Result<Room, Error> {
        self.tree.make_room_to_delete_key(pages(run_bytes))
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
        if self.tree.is_short_of_runs() { Length::Short } else { Length::Normal }
    }
}

#[inline]
fn record_run_pages(key_bytes: u64) -> u64 {
    match pages(key_bytes + RECORD_OVERHEAD_BYTES) {
        1 => 0,
        pages => pages,
    }
}

#[inline]
fn pages(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_BYTES as u64)
}

fn bytes(pages: u64) -> u64 {
    pages.saturating_mul(PAGE_BYTES as u64)
}
