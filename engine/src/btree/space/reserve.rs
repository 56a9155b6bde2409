//! The reserve: free pages in the file that let a store free space on a full disk.
//!
//! Only a checkpoint frees pages, and it must first write every dirty page. So the file grows ahead of the changes,
//! until its free pages hold the dirty pages and the reserve. When the file cannot grow, the owner of the store rejects
//! changes that add data. The reserve is then left for the pages that deletions and a compaction change. It is part of
//! the file, so no other program can take it.
//!
//! The thread of the background writes grows the file in an early write, which may have no values, and between the
//! chunks of any write, because changes keep arriving during a long checkpoint. But that thread also compresses, and has
//! a low priority. Until it tries, nobody knows that the disk is full, and changes are accepted. So once they have used
//! a quarter of the reserve, the tree's own thread grows the file ([`Tree::secure_reserve`]).

use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::error::Error;
use crate::limits::{EXTENT_MAX_BYTES, PAGE_BYTES};

use super::freelist::Space;
use crate::btree::Tree;
use crate::btree::checkpoint::{PageWriter, run_poisoning};
use crate::btree::locked_file::LockedFile;
use crate::btree::shared::Shared;

const MIB_PAGES: u64 = (1 << 20) / PAGE_BYTES as u64;

/// [`Growth::spare_pages`] is a multiple of this, so that it changes rarely.
const SPARE_STEP_PAGES: u64 = 16;

/// The most that deletions leave for the compaction after them.
const MAX_COMPACTION_PAGES: u64 = MIB_PAGES / 2;

/// A number of pages that is not known.
const UNKNOWN: u64 = u64::MAX;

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

/// What the file lacked when it last failed to grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    None,
    /// Only pages for future changes.
    Margin,
    /// Pages for the dirty pages or the reserve.
    Reserve,
}

/// The state of the file's growth, shared by the writer, the background writes and the views. It changes rarely.
#[derive(Debug)]
pub(crate) struct Growth {
    /// The length in pages that the file should reach, or 0.
    wanted_pages: AtomicU64,
    shortage: AtomicU8,
    /// The free pages beyond the dirty ones, including the reserve. Unknown if there is no reserve.
    spare_pages: AtomicU64,
    /// The free space of the file system when it was last asked, which each background write does.
    disk_pages: AtomicU64,
    /// See [`LockedFile`].
    pub(in crate::btree) file_lock: Mutex<()>,
}

impl Default for Growth {
    fn default() -> Growth {
        Growth {
            wanted_pages: AtomicU64::new(0),
            shortage: AtomicU8::new(Shortage::None as u8),
            spare_pages: AtomicU64::new(UNKNOWN),
            disk_pages: AtomicU64::new(UNKNOWN),
            file_lock: Mutex::new(()),
        }
    }
}

impl Growth {
    pub(in crate::btree) fn set_disk_bytes(&self, bytes: Option<u64>) {
        self.disk_pages.store(bytes.map_or(UNKNOWN, |bytes| bytes / PAGE_BYTES as u64), Ordering::Relaxed);
    }

    pub(in crate::btree) fn wanted_pages(&self) -> u64 {
        self.wanted_pages.load(Ordering::Relaxed)
    }

    pub(in crate::btree) fn shortage(&self) -> Shortage {
        [Shortage::None, Shortage::Margin, Shortage::Reserve]
            [usize::from(self.shortage.load(Ordering::Relaxed))]
    }

    pub(in crate::btree) fn set_shortage(&self, shortage: Shortage) {
        self.shortage.store(shortage as u8, Ordering::Relaxed);
    }
}

/// The free pages that an early write provides before it writes.
#[derive(Clone, Copy, Debug)]
pub(in crate::btree) struct NeededPages {
    dirty: u64,
    reserve: u64,
    /// Replaces the reserve if it is larger, because more pages will be dirty when the next checkpoint starts.
    margin: u64,
    /// The dirty pages of large values, each of which needs consecutive pages, and the length of the longest.
    run_pages: u64,
    longest_run: u32,
}

impl NeededPages {
    /// Grows the file as far as needed, and records what is missing if that fails.
    pub(in crate::btree) fn provide(self, writer: &mut PageWriter<'_>, growth: &Growth) -> Result<(), Error> {
        let with_margin = match writer.ensure_free(self.dirty + self.reserve.max(self.margin)) {
            Err(error) if !error.is_lack_of_space() => return Err(error),
            result => result,
        };
        let with_reserve =
            writer.ensure_free(self.dirty + self.reserve).and_then(|()| self.provide_consecutive(writer));
        growth.set_shortage(match (&with_reserve, &with_margin) {
            (Err(_), _) => Shortage::Reserve,
            (Ok(()), Err(_)) => Shortage::Margin,
            (Ok(()), Ok(())) => Shortage::None,
        });
        with_reserve.and(with_margin)
    }

    /// Half of the reserve must be usable for extents, which hold the records of deletions.
    fn provide_consecutive(self, writer: &mut PageWriter<'_>) -> Result<(), Error> {
        if self.reserve == 0 {
            return Ok(());
        }
        writer.ensure_consecutive(self.run_pages, self.longest_run.max(1))?;
        writer.ensure_consecutive(self.run_pages + self.reserve / 2, (EXTENT_MAX_BYTES / PAGE_BYTES) as u32)
    }
}

/// How many of `pages` pages do not fit into the free pages as runs of `hole` pages.
pub(in crate::btree) fn missing_in_holes(space: &Space, pages: u64, hole: u32) -> u64 {
    let (mut missing, mut holes) = (pages, space.runs(0));
    while missing > 0
        && let Some((_, length)) = holes.next()
    {
        missing = missing.saturating_sub((length / hole * hole).into());
    }
    missing
}

/// Readers use the same cache line.
fn store_if_changed(cell: &AtomicU64, value: u64) {
    if cell.load(Ordering::Relaxed) != value {
        cell.store(value, Ordering::Relaxed);
    }
}

impl Shared {
    /// See [`View::room_below`](crate::View::room_below).
    pub(crate) fn room_below(&self, bytes: u64) -> Option<u64> {
        let spare = self.growth.spare_pages.load(Ordering::Relaxed).saturating_mul(PAGE_BYTES as u64);
        if spare >= bytes {
            return None;
        }
        let on_disk = if self.growth.shortage() == Shortage::None { self.available_bytes()? } else { 0 };
        Some(spare.saturating_add(on_disk)).filter(|room| *room < bytes)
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
        (self.keeps_reserve, self.defers_reserve) = (true, true);
        let (pages, hole) = (self.reserve_pages() / 2, (EXTENT_MAX_BYTES / PAGE_BYTES) as u32);
        let is_fragmented = self.pages.space().is_some_and(|space| missing_in_holes(space, pages, hole) > 0);
        self.fragmented_generation = is_fragmented.then_some(self.durable.generation);
    }

    /// Whether there may be no consecutive pages for an extent. A replay must know that before the file has failed to grow.
    pub(crate) fn is_short_of_runs(&self) -> bool {
        self.shortage() == Shortage::Reserve || self.fragmented_generation == Some(self.durable.generation)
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

    pub(crate) fn shortage(&self) -> Shortage {
        self.shared.growth.shortage()
    }

    /// What an early write needs while `run_pages` of the dirty pages are large values.
    pub(in crate::btree) fn needed_pages(
        &self,
        margin: u64,
        run_pages: u64,
        longest_run: u32,
    ) -> NeededPages {
        let reserve = self.reserve_pages();
        NeededPages { dirty: self.pages.dirty() as u64, reserve, margin, run_pages, longest_run }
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

    /// The free pages beyond those that the next checkpoint needs, with its free map.
    pub(crate) fn spare_pages(&self) -> u64 {
        let needed = self.checkpoint_memory_bytes() / PAGE_BYTES as u64 + self.durable_map.len() as u64;
        (self.room_bytes() / PAGE_BYTES as u64).saturating_sub(needed)
    }

    /// Whether deletions may change `pages` more pages, and still leave room for a compaction. The free space of the disk
    /// counts if it is known.
    pub(crate) fn has_room_to_delete(&self, pages: u64) -> bool {
        let reserve = self.reserve_pages();
        let needed = pages + (reserve / 4).min(MAX_COMPACTION_PAGES);
        let on_disk = || self.shared.available_bytes().unwrap_or(0) / PAGE_BYTES as u64;
        reserve == 0
            || needed <= self.spare_pages()
            || (self.shortage() == Shortage::None && needed + self.pages.dirty() as u64 <= on_disk())
    }

    /// Like [`Tree::has_room_to_delete`], but first frees what no view needs any more, and tries to grow the file.
    pub(crate) fn make_room_to_delete(&mut self, pages: u64) -> Result<bool, Error> {
        while self.pages.sweep() {}
        Ok(self.has_room_to_delete(pages) || self.secure_reserve(pages)?)
    }

    /// Whether pages are about to become free, so that the file need not grow.
    pub(crate) fn is_reclaiming(&self) -> bool {
        self.pages.is_reclaiming()
    }

    /// Whether three quarters of the reserve are free after `more_pages` further dirty pages. If not, grows the file on
    /// this thread, and records a failure. It does not wait for a background write that is using the file: that write
    /// grows the file next, and its disk may hang.
    pub(crate) fn secure_reserve(&self, more_pages: u64) -> Result<bool, Error> {
        let (reserve, shared) = (self.reserve_pages(), &*self.shared);
        let used = self.pages.allocated_pages() + self.pages.dirty() as u64 + more_pages;
        if reserve == 0 || used + reserve - reserve / 4 <= shared.file_pages() {
            return Ok(true);
        }
        if self.shortage() == Shortage::Reserve {
            return Ok(false);
        }
        let Some(file) = LockedFile::try_new(&*self.file, shared) else { return Ok(false) };
        let current = shared.file_pages();
        let grow = || file.lengthen(current, (used + reserve).saturating_sub(current), self.grow_pages());
        match run_poisoning(shared, grow) {
            Ok(_) => Ok(true),
            Err(error) if error.is_lack_of_space() => {
                // The caller does without the further pages.
                shared.growth.set_shortage(match used - more_pages + reserve <= current {
                    true => Shortage::Margin,
                    false => Shortage::Reserve,
                });
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Tells the views how many pages further changes may take. Not during a swap, in which pages count twice.
    ///
    /// Once the dirty pages exceed a file that cannot grow, only deleting and compacting makes them fewer. Such a deletion
    /// must still fit by itself, because a compaction keeps the deletions of its own revision.
    pub(crate) fn publish_spare_pages(&self) {
        let free = self.room_bytes() / PAGE_BYTES as u64;
        let spare = match free.checked_sub(self.pages.dirty() as u64) {
            None if self.shortage() != Shortage::None => free,
            spare => spare.unwrap_or(0),
        };
        let spare = if self.reserve_pages() == 0 { UNKNOWN } else { spare - spare % SPARE_STEP_PAGES };
        store_if_changed(&self.shared.growth.spare_pages, spare);
    }

    /// How many pages of the file older views may pin: as many as are still free in the file and on its disk. So they
    /// end before writes are rejected. Asks the file system again before it returns fewer than `pinned`.
    pub(in crate::btree) fn max_pinned_pages(&self, pinned: u64) -> u64 {
        let (reserve, growth) = (self.reserve_pages(), &self.shared.growth);
        match self.shortage() {
            _ if reserve == 0 => u64::MAX,
            Shortage::None => {
                let spare = growth.spare_pages.load(Ordering::Relaxed);
                let limit = || spare.saturating_add(growth.disk_pages.load(Ordering::Relaxed)).max(reserve);
                if pinned > limit()
                    && let Some(bytes) = self.shared.available_bytes()
                {
                    growth.set_disk_bytes(Some(bytes));
                }
                limit()
            }
            Shortage::Margin | Shortage::Reserve => {
                reserve.max(self.room_on_full_disk().unwrap_or(0) / PAGE_BYTES as u64)
            }
        }
    }

    /// Tells the background write in progress how long the file should be.
    pub(crate) fn request_growth(&self) {
        let reserve = self.reserve_pages();
        let needed = self.pages.allocated_pages() + self.pages.dirty() as u64 + reserve;
        let is_needed = reserve > 0 && self.pages.space().is_none() && needed > self.shared.file_pages();
        store_if_changed(&self.shared.growth.wanted_pages, if is_needed { needed } else { 0 });
    }

    /// While the file cannot grow: the bytes that changes may add without using the reserve.
    pub(crate) fn room_on_full_disk(&self) -> Option<u64> {
        match self.shortage() {
            Shortage::None => None,
            Shortage::Margin => {
                Some(self.room_bytes().saturating_sub(self.dirty_bytes() as u64 + self.reserve_bytes()))
            }
            Shortage::Reserve => Some(0),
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
    fn small_holes_do_not_count_for_large_values() {
        let mut space = Space::new(1000);
        (0..100).for_each(|hole| space.free(hole * 8, 7));
        assert_eq!(missing_in_holes(&space, 64, 16), 64);
        space.free(900, 40);
        assert_eq!([16, 32, 64].map(|pages| missing_in_holes(&space, pages, 16)), [0, 0, 32]);
    }
}
