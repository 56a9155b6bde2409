//! The room and the reserve (`btree::space::reserve`), for the module `space` of `graven-state`.

use super::layout::long_keys::MAX_SHORT_KEY_BYTES;
use super::{KeyRange, Store};
use crate::btree::Room;
use crate::error::Error;
use crate::limits::{MAX_VALUE_BYTES, PAGE_BYTES};

/// At least what the record of a deletion and its extent add to the key.
const RECORD_OVERHEAD_BYTES: u64 = 256;

/// The keys whose deletion needs the most consecutive pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LongestKeys {
    /// No key needs more.
    pub(crate) pages: u64,
    /// At least this many keys need as much.
    pub(crate) count: u64,
}

impl LongestKeys {
    pub(crate) fn new(pages: u64, count: u64) -> LongestKeys {
        LongestKeys { pages: pages.min(record_span_pages(MAX_VALUE_BYTES as u64)), count }
    }

    /// A key is in a record, so the longest extent of a store is a bound.
    pub(crate) fn within_extent(extent_bytes: u64) -> LongestKeys {
        LongestKeys::new(record_span_pages(extent_bytes.saturating_sub(RECORD_OVERHEAD_BYTES)), 0)
    }

    /// `change` is 1 for a new key, 0 for one that may have existed, and -1 for a deleted one.
    fn count(&mut self, key_bytes: u64, change: i64) {
        let pages = record_span_pages(key_bytes);
        if pages > self.pages {
            *self = LongestKeys { pages, count: 0 };
        }
        if pages == self.pages && pages > 0 {
            self.count = self.count.saturating_add_signed(change).max(u64::from(change >= 0));
        }
    }
}

/// The part of the reserve for the deletion of any one key.
impl Store {
    /// From now on, the reserve holds the deletion of any one key, however long that is and however small the store.
    pub fn reserve_for_any_key(&mut self) {
        self.working.tree.reserve_mut().longest_key_pages = Some(self.longest_keys().pages);
    }

    fn longest_keys(&self) -> LongestKeys {
        self.sweep.longest_keys.unwrap_or(self.working.state.base.longest_keys)
    }

    /// See [`LongestKeys::count`].
    #[cold]
    pub(super) fn count_long_key(&mut self, key_bytes: u64, change: i64) {
        let mut longest = self.longest_keys();
        longest.count(key_bytes, change);
        self.sweep.longest_keys = Some(longest);
        self.working.state.base.longest_keys = longest;
    }

    #[cold]
    pub(super) fn reserve_for_key(&mut self, key_bytes: u64) {
        if let Some(pages) = &mut self.working.tree.reserve_mut().longest_key_pages {
            *pages = record_span_pages(key_bytes).max(*pages);
        }
    }

    /// Call it when a write is refused. If all of the longest keys may be deleted by now, it visits the keys.
    pub fn reduce_reserve(&mut self) -> Result<(), Error> {
        if !self.reserves_for_long_keys() {
            return Ok(());
        }
        let mut longest = self.longest_keys();
        if longest.pages > 0 && longest.count == 0 {
            longest = LongestKeys::default();
            let all = KeyRange::all();
            let mut found = self.contents().range(&all, 0).heads_only();
            while let Some(item) = found.try_next()? {
                longest.count(item.key.len() as u64, 1);
            }
            drop(found);
            self.sweep.longest_keys = Some(longest);
        }
        self.working.tree.reserve_mut().longest_key_pages = Some(longest.pages);
        Ok(())
    }

    /// Whether the deletion of a stored key may need consecutive pages. Counting pages then proves no room.
    #[inline]
    pub fn reserves_for_long_keys(&self) -> bool {
        self.working.tree.key_span_pages() > 0
    }

    /// The consecutive pages for the deletion of a key, in bytes. It is 0 if one page is enough.
    #[inline]
    pub fn deletion_span_bytes(key_bytes: u64) -> u64 {
        bytes(record_span_pages(key_bytes))
    }

    /// Whether the file holds the next checkpoint, and also the deletion of any one key.
    pub fn can_delete_any_key(&self) -> bool {
        self.working.tree.can_delete_any_key()
    }

    /// Whether a put of one key may use the reserve, because the store has no keys. The last deletions keep their space
    /// until a later revision is compacted, and only a put can then make one. Its key and value have `bytes`.
    pub fn may_put_into_reserve(&self, bytes: u64) -> Result<bool, Error> {
        let all = KeyRange::all();
        Ok(bytes <= MAX_SHORT_KEY_BYTES as u64
            && self.working.tree.can_put_and_delete_key()
            && self.contents().range(&all, 0).heads_only().try_next()?.is_none())
    }

    /// Lets an exclusive write that only deletes use the reserve, until [`Store::resume_reserve`].
    pub fn suspend_reserve(&mut self) {
        self.working.tree.suspend_reserve();
    }

    /// Ends [`Store::suspend_reserve`].
    pub fn resume_reserve(&mut self) -> Result<(), Error> {
        self.working.tree.keep_reserve();
        self.working.tree.secure_reserve(0).map(drop)
    }
}

impl Store {
    /// After opening: the file stays as short as [`Store::shrink_file`] has left it, until the first change.
    pub fn defer_reserve(&mut self) {
        self.working.tree.defer_reserve();
        self.working.tree.publish_deletion_room();
    }

    /// Call it before a change is accepted. If the reserve was deferred, the file grows now, or
    /// [`Store::room_on_full_disk`] shows that it cannot.
    pub fn restore_reserve(&mut self) -> Result<(), Error> {
        if self.is_reserve_unknown() {
            self.sweep.reserve_for_fold(&mut self.working)?;
        }
        self.working.tree.restore_reserve()
    }

    /// Whether the reserve lacks its part for the sweep, because neither a change nor maintenance has followed the opening.
    #[inline]
    pub(super) fn is_reserve_unknown(&mut self) -> bool {
        self.working.tree.is_reserve_deferred() && self.working.tree.reserve_mut().partition_bytes.is_none()
    }

    /// While the file cannot grow: the bytes that writes may add without using the reserve. Only a store with
    /// [maintenance](crate::Schedules) has one.
    pub fn room_on_full_disk(&self) -> Option<u64> {
        self.working.tree.room_on_full_disk()
    }

    /// Whether the file holds `bytes` of further changes, and most of its reserve.
    #[inline]
    pub fn has_room_to_add(&self, bytes: u64) -> bool {
        self.working.tree.has_room_to_add(pages(bytes))
    }

    /// Like [`Store::has_room_to_add`], but may grow the file. A record of `longest_bytes` also gets consecutive pages,
    /// and the reserve grows for the deletion of a key of `key_bytes`.
    pub fn make_room_to_add(
        &mut self,
        bytes: u64,
        longest_bytes: u64,
        key_bytes: u64,
    ) -> Result<Room, Error> {
        let before = self.working.tree.reserve_mut().longest_key_pages;
        self.reserve_for_key(key_bytes);
        let room = self.working.tree.make_room_to_add(pages(bytes), pages(longest_bytes))?;
        if room != Room::Found {
            self.working.tree.reserve_mut().longest_key_pages = before;
        }
        Ok(room)
    }

    /// The bytes of the file that deletions may change, so that a checkpoint and a compaction still fit.
    pub fn room_to_delete(&self) -> u64 {
        bytes(self.working.tree.pages_for_deletions())
    }

    /// Whether [`Store::room_to_delete`] has `bytes`, and the reserve has consecutive pages for their records.
    pub fn has_room_to_delete(&self, bytes: u64) -> bool {
        self.working.tree.has_room_to_delete(pages(bytes))
    }

    /// Grows the file until [`Store::room_to_delete`] has `bytes`, and prepares it for their records. `run_bytes` is the
    /// sum of their [`Store::deletion_span_bytes`].
    pub fn make_room_to_delete(&mut self, bytes: u64, run_bytes: u64) -> Result<Room, Error> {
        self.working.tree.make_room_to_delete(pages(bytes), pages(run_bytes))
    }

    /// The same for a single key, which may use more of the reserve.
    pub fn make_room_to_delete_key(&mut self, run_bytes: u64) -> Result<Room, Error> {
        self.working.tree.make_room_to_delete_key(pages(run_bytes))
    }

    /// The bytes by which the file can grow, if its disk reports that.
    pub fn available_bytes(&self) -> Option<u64> {
        self.working.tree.available_pages().map(bytes)
    }

    /// The changes that need no room in the file yet, because its disk is far from full. This makes a system call.
    pub fn ample_bytes(&self) -> u64 {
        bytes(self.working.tree.ample_pages())
    }
}

#[inline]
fn record_span_pages(key_bytes: u64) -> u64 {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// A visit of the keys happens only while the count is 0, and an opening needs none.
    #[test]
    fn a_store_remembers_its_longest_keys() {
        let file = Arc::new(crate::tests::memory_file());
        let open = || Store::open(file.clone(), crate::Options::default()).unwrap();
        let change = |store: &mut Store, key: &[u8], is_put: bool| {
            let mut write = store.begin();
            if is_put {
                _ = write.put(key, &[0; 200_000], 0).unwrap()
            } else {
                _ = write.delete(key).unwrap()
            }
            write.finish().unwrap();
            (store.longest_keys().pages, store.longest_keys().count)
        };
        let mut store = open();
        assert_eq!(change(&mut store, &[1; 5000], true), (2, 1));
        assert_eq!([2, 3, 3].map(|byte| change(&mut store, &[byte; 10_000], true)), [(3, 1), (3, 2), (3, 2)]);
        assert_eq!(change(&mut store, &[2; 10_000], false), (3, 1));
        store.checkpoint_now().unwrap();
        drop(store);

        let mut store = open();
        store.reserve_for_any_key();
        assert_eq!(store.longest_keys(), LongestKeys::new(3, 1));
        assert_eq!(change(&mut store, &[3; 10_000], false), (3, 0));
        store.working.tree.keep_reserve();
        store.reduce_reserve().unwrap();
        assert_eq!(store.longest_keys(), LongestKeys::new(2, 1));
    }
}
