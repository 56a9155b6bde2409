//! The size of the reserve, and the room that the free pages leave beside it.
//!
//! The module `space` of `graven-state` introduces a full disk and these terms. `disk_state` grows the file.

use std::sync::atomic::Ordering;

use crate::error::Error;
use crate::limits::{EXTENT_MAX_BYTES, PAGE_BYTES};

use super::disk_state::{DiskState, UNKNOWN, store_if_changed};
use super::freelist::Space;
use crate::btree::Tree;
use crate::btree::shared::Shared;

const MIB_PAGES: u64 = (1 << 20) / PAGE_BYTES as u64;

/// The published deletion room is a multiple of this, so that it changes rarely.
const ROOM_STEP_PAGES: u64 = 16;

/// The most that deletions leave for the compaction after them.
const MAX_COMPACTION_PAGES: u64 = MIB_PAGES / 2;

/// What the manual asks for the log, which is usually on the same disk.
const LOG_PAGES: u64 = 1536 * MIB_PAGES;

/// The reserve of a tree with `used` pages: an eighth, up to 64 MiB. A small tree has half of its size, up to 3 MiB,
/// which is two requests of the default size limit. A very small one has none, because it has nothing to free.
fn reserve_for(used: u64) -> u64 {
    if used < MIB_PAGES / 2 {
        return 0;
    }
    (used / 2).min(3 * MIB_PAGES).max((used / 8).min(64 * MIB_PAGES))
}

/// The reserve of a closed file: a 64th, but at least 2 MiB. It needs no share for changes in flight, because the file
/// grows again before the first one is accepted.
fn closed_reserve_for(used: u64) -> u64 {
    reserve_for(used).min((used / 64).max(2 * MIB_PAGES))
}

/// How many of `pages` pages do not fit into the free pages as runs of `hole` pages.
pub(in crate::btree) fn missing_in_holes(space: &Space, pages: u64, hole: u32) -> u64 {
    let mut missing = pages;
    let mut holes = space.runs(0);
    while missing > 0
        && let Some((_, length)) = holes.next()
    {
        missing = missing.saturating_sub((length / hole * hole).into());
    }
    missing
}

impl Shared {
    /// See [`View::room_below`](crate::View::room_below).
    pub(crate) fn room_below(&self, bytes: u64) -> Option<u64> {
        let in_file =
            self.growth.deletion_room_pages.load(Ordering::Relaxed).saturating_mul(PAGE_BYTES as u64);
        if in_file >= bytes {
            return None;
        }
        let on_disk = if self.growth.state().can_grow() { self.available_bytes()? } else { 0 };
        Some(in_file.saturating_add(on_disk)).filter(|room| *room < bytes)
    }
}

impl Tree {
    /// From now on, the file has a reserve. A tree that only a tool writes needs none.
    pub(crate) fn keep_reserve(&mut self) {
        self.keeps_reserve = true;
        self.defers_reserve &= self.pages.dirty() == 0;
    }

    /// Keeps only the reserve of a closed file, until [`Tree::restore_reserve`] or the first change.
    pub(crate) fn defer_reserve(&mut self) {
        self.keeps_reserve = true;
        self.defers_reserve = true;
        let pages = self.reserve_pages() / 2;
        let hole = (EXTENT_MAX_BYTES / PAGE_BYTES) as u32;
        let is_fragmented = self.pages.space().is_some_and(|space| missing_in_holes(space, pages, hole) > 0);
        self.fragmented_generation = is_fragmented.then_some(self.durable.generation);
    }

    /// Whether there may be no consecutive pages for an extent. A replay must know that before the file has failed to grow.
    pub(crate) fn is_short_of_runs(&self) -> bool {
        self.disk_state() == DiskState::Full || self.fragmented_generation == Some(self.durable.generation)
    }

    /// Grows the file to its full reserve if that was deferred, or records that the disk is full.
    pub(crate) fn restore_reserve(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.defers_reserve) {
            self.secure_reserve(0)?;
        }
        Ok(())
    }

    /// Removed pages count until a checkpoint frees them. Otherwise a large compaction would shrink the reserve at once,
    /// and new changes could take the pages which that checkpoint needs.
    pub(in crate::btree) fn reserve_pages(&self) -> u64 {
        if self.keeps_reserve {
            let replaced = self.replaced_bytes() / PAGE_BYTES as u64;
            let used = self.pages.pages_in_use() + replaced.max(self.pages.dirty() as u64);
            if self.defers_reserve { closed_reserve_for(used) } else { reserve_for(used) }
        } else {
            0
        }
    }

    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve_pages() * PAGE_BYTES as u64
    }

    /// Whether the free pages are fewer than the dirty pages and the reserve. False while they are borrowed.
    pub(crate) fn lacks_reserve(&self) -> bool {
        let reserve = self.reserve_pages();
        let is_too_small = |space: &Space| space.free_pages() < self.pages.dirty() as u64 + reserve;
        reserve > 0 && self.pages.space().is_some_and(is_too_small)
    }

    /// Whether the reserve may consist of holes that are too small. Only a background write has the time to count them.
    pub(crate) fn may_lack_consecutive_pages(&self) -> bool {
        self.pages.space().is_some_and(|space| space.pages() - space.used_end() < self.reserve_pages() / 2)
    }

    /// Whether the free pages hold the dirty pages and `more_pages` twice, in runs of `longest_run` pages.
    pub(crate) fn fits_twice(&self, more_pages: u64, longest_run: u32) -> bool {
        let pages = 2 * (self.pages.dirty() as u64 + more_pages);
        self.pages.space().is_some_and(|space| missing_in_holes(space, pages, longest_run) == 0)
    }

    /// The deletion room: the free pages beyond those that the next checkpoint needs, with its free map.
    pub(crate) fn deletion_room_pages(&self) -> u64 {
        let needed = self.checkpoint_memory_bytes() / PAGE_BYTES as u64 + self.durable_map.len() as u64;
        (self.free_bytes() / PAGE_BYTES as u64).saturating_sub(needed)
    }

    /// Whether deletions may change `pages` more pages, and still leave room for a compaction. The free space of the disk
    /// counts if it is known.
    pub(crate) fn has_room_to_delete(&self, pages: u64) -> bool {
        let reserve = self.reserve_pages();
        let needed = pages + (reserve / 4).min(MAX_COMPACTION_PAGES);
        let on_disk = || self.shared.available_bytes().unwrap_or(0) / PAGE_BYTES as u64;
        reserve == 0
            || needed <= self.deletion_room_pages()
            || (self.disk_state().can_grow() && needed + self.pages.dirty() as u64 <= on_disk())
    }

    /// Like [`Tree::has_room_to_delete`], but first frees what no view needs any more, and tries to grow the file.
    pub(crate) fn make_room_to_delete(&mut self, pages: u64) -> Result<bool, Error> {
        while self.pages.sweep() {}
        Ok(self.has_room_to_delete(pages) || self.secure_reserve(pages)?)
    }

    /// Whether the disk could hold the file once more, and a log. It is as of the last background write, and true if the
    /// file system does not report its space.
    pub(crate) fn has_ample_disk_space(&self) -> bool {
        let needed = self.shared.file_pages() + LOG_PAGES;
        self.disk_state().can_grow() && self.shared.growth.disk_pages.load(Ordering::Relaxed) >= needed
    }

    /// Whether pages are about to become free, so that the file need not grow.
    pub(crate) fn is_reclaiming(&self) -> bool {
        self.pages.is_reclaiming()
    }

    /// Tells the views the deletion room. Not during a swap, in which pages count twice.
    ///
    /// Once the dirty pages exceed a file that cannot grow, only deleting and compacting makes them fewer. Such a deletion
    /// must still fit by itself, because a compaction keeps the deletions of its own revision.
    pub(crate) fn publish_deletion_room(&self) {
        let free = self.free_bytes() / PAGE_BYTES as u64;
        let room = match free.checked_sub(self.pages.dirty() as u64) {
            None if !self.disk_state().can_grow() => free,
            room => room.unwrap_or(0),
        };
        let room = if self.reserve_pages() == 0 { UNKNOWN } else { room - room % ROOM_STEP_PAGES };
        store_if_changed(&self.shared.growth.deletion_room_pages, room);
    }

    /// How many pages of the file older views may pin: as many as are still free in the file and on its disk. So they
    /// end before writes are rejected. Asks the file system again before it returns fewer than `pinned`.
    pub(in crate::btree) fn max_pinned_pages(&self, pinned: u64) -> u64 {
        let reserve = self.reserve_pages();
        let growth = &self.shared.growth;
        match self.disk_state() {
            _ if reserve == 0 => u64::MAX,
            DiskState::Available => {
                let room = growth.deletion_room_pages.load(Ordering::Relaxed);
                let limit = || room.saturating_add(growth.disk_pages.load(Ordering::Relaxed)).max(reserve);
                if pinned > limit()
                    && let Some(bytes) = self.shared.available_bytes()
                {
                    growth.set_disk_bytes(Some(bytes));
                }
                limit()
            }
            DiskState::Low | DiskState::Full => {
                reserve.max(self.room_on_full_disk().unwrap_or(0) / PAGE_BYTES as u64)
            }
        }
    }

    /// The room in bytes, while the file cannot grow.
    pub(crate) fn room_on_full_disk(&self) -> Option<u64> {
        match self.disk_state() {
            DiskState::Available => None,
            DiskState::Low => {
                Some(self.free_bytes().saturating_sub(self.dirty_bytes() as u64 + self.reserve_bytes()))
            }
            DiskState::Full => Some(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_size_of_the_tree() {
        for (used_kib, reserve_kib) in
            [(256, 0), (1024, 512), (16 << 10, 3 << 10), (128 << 10, 16 << 10), (8 << 20, 64 << 10)]
        {
            assert_eq!(reserve_for(used_kib / 4) * 4, reserve_kib, "{used_kib} KiB");
        }
    }

    #[test]
    fn a_closed_file_has_a_smaller_reserve() {
        for (used_kib, reserve_kib) in
            [(256, 0), (1024, 512), (16 << 10, 2 << 10), (1 << 20, 16 << 10), (8 << 20, 64 << 10)]
        {
            assert_eq!(closed_reserve_for(used_kib / 4) * 4, reserve_kib, "{used_kib} KiB");
        }
    }

    #[test]
    fn ample_disk_space_holds_a_second_file_and_a_log() {
        let file = std::sync::Arc::new(crate::tests::memory_file());
        let store = crate::Store::open(file, crate::Options::default()).unwrap();
        let needed = (store.tree.shared.file_pages() + LOG_PAGES) * PAGE_BYTES as u64;
        for (available, expected) in [(None, true), (Some(needed), true), (Some(needed - 1), false)] {
            store.tree.shared.growth.set_disk_bytes(available);
            assert_eq!(store.tree.has_ample_disk_space(), expected, "{available:?}");
        }
    }

    #[test]
    fn small_holes_do_not_count_for_large_values() {
        let mut space = Space::new(1000);
        (0..100).for_each(|hole| space.free(hole * 8, 7));
        assert_eq!(missing_in_holes(&space, 64, 16), 64);
        space.free(900, 40);
        assert_eq!([16, 32, 64].map(|pages| missing_in_holes(&space, pages, 16)), [0, 0, 32]);
    }
}
