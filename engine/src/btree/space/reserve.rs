//! The size of the reserve, and the room that the free pages leave beside it.
//!
//! The module `space` of `graven-state` introduces a full disk and these terms. `disk_state` grows the file.

use crate::error::Error;
use crate::limits::PAGE_BYTES;

use super::disk_state::{DiskState, EXTENT_PAGES, Room, UNKNOWN};
use crate::btree::Tree;
use crate::btree::pager::Pager;

const MIB_PAGES: u64 = (1 << 20) / PAGE_BYTES as u64;

/// The published deletion room is a multiple of this, so that it changes rarely.
const ROOM_STEP_PAGES: u64 = 16;

/// The reserve of a closed file is enough for this many dirty pages, such as those with the time of the leases.
const MAX_DEFERRED_DIRTY_PAGES: u64 = 8;

/// The most that deletions leave for the compaction after them.
const MAX_COMPACTION_PAGES: u64 = MIB_PAGES / 2;

/// A disk with this much more than a write needs will still have the space when the file grows in the background.
const AMPLE_PAGES: u64 = 256 * MIB_PAGES;

/// What the manual asks for the log, which is usually on the same disk.
const LOG_PAGES: u64 = 1536 * MIB_PAGES;

/// The reserve of a tree with `used` pages: an eighth, up to 64 MiB. A small tree has half of its size, up to 3 MiB,
/// which is two requests of the default size limit. A very small one has none, because it has nothing to free.
fn reserve_for(used: u64) -> u64 {
    if used < MIB_PAGES / 2 {
        return 0;
    }
    let of_small_tree = (used / 2).min(3 * MIB_PAGES);
    let of_large_tree = (used / 8).min(64 * MIB_PAGES);
    of_small_tree.max(of_large_tree)
}

/// The pages that the deletion of one key changes besides its record: a path in each of a few buckets.
pub(super) const PATH_PAGES: u64 = 8;

/// The least reserve of a tree that must allow any deletion: that and its compaction, which may copy half of the data.
fn min_reserve_for(used: u64) -> u64 {
    used.clamp(2 * PATH_PAGES, MIB_PAGES / 4)
}

/// The record of a long key's deletion needs consecutive pages. A compaction keeps the previous such record, which may
/// lie in the middle of their span.
const RECORDS_IN_KEY_SPAN: u64 = 3;

/// The index of a span and the unused ends of its pages take about this fraction of its entries.
const SPAN_OVERHEAD_DIVISOR: u64 = 8;

/// The reserve of a closed file: a 64th, but at least 2 MiB. It needs no share for changes in flight, because the file
/// grows again before the first one is accepted.
fn closed_reserve_for(used: u64) -> u64 {
    let closed = (used / 64).max(2 * MIB_PAGES);
    closed.min(reserve_for(used))
}

/// Which reserve the file of a tree has.
#[derive(Default)]
pub(crate) struct Reserve {
    size: Size,
    /// The generation that was opened, if its free pages are mostly in small holes.
    fragmented_generation: Option<u64>,
    /// Set if the reserve holds the deletion of any one key: at least the consecutive pages for the record of the
    /// longest, or 0 if one page is enough.
    pub(crate) longest_key_pages: Option<u64>,
    /// Set if the tree has a sorted base: the size of its largest partition.
    pub(crate) partition_bytes: Option<u64>,
    /// What the long keys will take more when they are in the base.
    pub(crate) copied_key_bytes: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Size {
    /// A tree that only a tool writes needs no reserve.
    #[default]
    None,
    /// See [`closed_reserve_for`].
    OfClosedFile,
    /// See [`reserve_for`].
    Full,
}

impl Pager {
    /// See [`View::room_below`](crate::View::room_below).
    pub(crate) fn room_below(&self, bytes: u64) -> Option<u64> {
        let in_file = self.growth.deletion_room_pages().saturating_mul(PAGE_BYTES as u64);
        // This case needs no system call.
        if in_file >= bytes {
            return None;
        }
        let on_disk = if self.growth.state().can_grow() { self.available_bytes()? } else { 0 };
        let room = in_file.saturating_add(on_disk);
        (room < bytes).then_some(room)
    }
}

/// The size of the reserve.
impl Tree {
    /// From now on, the file has a reserve. A deferred one stays deferred while only a few pages are dirty.
    pub(crate) fn keep_reserve(&mut self) {
        let stays_deferred = self.is_reserve_deferred() && self.pages.dirty() <= MAX_DEFERRED_DIRTY_PAGES;
        if !stays_deferred {
            self.reserve.size = Size::Full;
        }
    }

    /// Keeps only the reserve of a closed file, until [`Tree::restore_reserve`] or until more pages are dirty.
    pub(crate) fn defer_reserve(&mut self) {
        self.reserve.size = Size::OfClosedFile;
        // Half of the reserve must be usable for extents.
        let for_extents = reserve_for(self.used_pages()).min(self.reserve_pages()) / 2;
        let is_fragmented = match self.pages.file.freelist() {
            Some(freelist) => freelist.missing_in_spans(for_extents, EXTENT_PAGES) > 0,
            None => false,
        };
        self.reserve.fragmented_generation = is_fragmented.then_some(self.generation());
    }

    /// If so, the file does not grow in the background.
    pub(crate) fn is_reserve_deferred(&self) -> bool {
        self.reserve.size == Size::OfClosedFile
    }

    /// Grows the file to its full reserve if that was deferred, or records that the disk is full.
    pub(crate) fn restore_reserve(&mut self) -> Result<(), Error> {
        if self.is_reserve_deferred() {
            self.reserve.size = Size::Full;
            self.secure_reserve(0)?;
        }
        Ok(())
    }

    pub(in crate::btree) fn reserve_pages(&self) -> u64 {
        self.reserve_pages_with(0)
    }

    /// The reserve after `more_pages` further dirty pages.
    pub(super) fn reserve_pages_with(&self, more_pages: u64) -> u64 {
        let used = self.used_pages() + more_pages;
        let for_data = match self.reserve.size {
            Size::None => return 0,
            Size::OfClosedFile => closed_reserve_for(used),
            Size::Full => reserve_for(used),
        };
        match self.reserve.longest_key_pages {
            Some(_) => for_data.max(min_reserve_for(used)) + self.dedicated_pages(),
            None if for_data > 0 => for_data + self.dedicated_pages(),
            None => 0,
        }
    }

    /// The part of the reserve that only the sweep may use: for the fold of any partition, and the records of one extent.
    #[inline]
    fn sweep_pages(&self) -> u64 {
        let Some(bytes) = self.reserve.partition_bytes else { return 0 };
        let bytes = bytes.saturating_add(self.reserve.copied_key_bytes);
        // The least reserve is already as large as a very small tree.
        let for_extent = self.pages.file.in_use().saturating_sub(2 * PATH_PAGES).min(EXTENT_PAGES.into());
        bytes.saturating_add(bytes / SPAN_OVERHEAD_DIVISOR) / PAGE_BYTES as u64 + for_extent
    }

    /// The parts of the reserve that neither puts nor the deletions of several keys may use.
    #[inline]
    pub(super) fn dedicated_pages(&self) -> u64 {
        self.key_span_pages() + self.sweep_pages()
    }

    /// The part of the reserve that is one span of pages, and that only the deletion of a single long key may use.
    #[inline]
    pub(crate) fn key_span_pages(&self) -> u64 {
        if self.reserve.size == Size::None {
            return 0;
        }
        RECORDS_IN_KEY_SPAN * self.reserve.longest_key_pages.unwrap_or(0)
    }

    pub(crate) fn reserves_for_any_key(&self) -> bool {
        self.reserve.longest_key_pages.is_some()
    }

    pub(crate) fn reserve_mut(&mut self) -> &mut Reserve {
        &mut self.reserve
    }

    /// Until [`Tree::keep_reserve`], spills may use the reserve.
    pub(crate) fn suspend_reserve(&mut self) {
        self.reserve.size = Size::None;
    }

    /// The dirty pages, without those for which an early write has its pages. The smallest reserves are no larger than
    /// the span of the open value, so with them only its used part counts.
    #[inline]
    pub(in crate::btree) fn pages_to_write(&self) -> u64 {
        let dirty = self.pages.dirty() - self.pages.pinned_pages();
        match (&self.open, self.reserve.longest_key_pages) {
            (Some(open), Some(_)) => dirty.saturating_sub(open.unused_pages()),
            _ => dirty,
        }
    }

    pub(crate) fn bytes_to_write(&self) -> u64 {
        self.pages_to_write() * PAGE_BYTES as u64
    }

    /// What the running checkpoint and the next one may allocate.
    fn checkpoint_pages(&self) -> u64 {
        self.pages_to_write() + self.pages.views.checkpoint_slots() + self.checkpoints.free_map_len()
    }

    fn used_pages(&self) -> u64 {
        // Removed pages count until a checkpoint frees them. Otherwise a large compaction would shrink the reserve at
        // once, and new changes could take the pages which that checkpoint needs.
        let changed =
            self.pages.file.awaiting_checkpoint().max(self.pages_to_write() + self.pages.pinned_pages());
        self.pages.file.in_use() + changed
    }

    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve_pages() * PAGE_BYTES as u64
    }
}

/// Whether the free pages are enough.
impl Tree {
    /// Whether there may be no consecutive pages for an extent. A replay must know that before the file has failed to
    /// grow.
    pub(crate) fn is_short_of_spans(&self) -> bool {
        self.disk_state() == DiskState::Full || self.reserve.fragmented_generation == Some(self.generation())
    }

    /// Whether the free pages are fewer than the dirty pages and the reserve. False while the freelist is borrowed,
    /// and for a very small tree, whose growth is not worth a thread.
    pub(crate) fn lacks_reserve(&self) -> bool {
        let Some(freelist) = self.pages.file.freelist() else { return false };
        let reserve = self.reserve_pages();
        let is_very_small = reserve_for(self.used_pages()) == 0;
        reserve > 0 && !is_very_small && freelist.free_pages() < self.pages_to_write() + reserve
    }

    /// Whether the reserve may consist of holes that are too small. Only a background write has the time to count them.
    pub(crate) fn may_lack_consecutive_pages(&self) -> bool {
        let Some(freelist) = self.pages.file.freelist() else { return false };
        let free_at_end = freelist.pages() - freelist.used_end();
        free_at_end < self.consecutive_reserve_pages()
    }

    /// Half of the reserve must be usable for extents, and the span for long keys whole.
    pub(super) fn consecutive_reserve_pages(&self) -> u64 {
        (self.reserve_pages() + self.key_span_pages()) / 2
    }

    /// The pages in gaps that [`Tree::has_room_to_delete`] relies on.
    pub(crate) fn gap_pages_for_deletions(&self) -> u64 {
        if self.is_short_of_spans() { 0 } else { self.reserve_pages() / 2 }
    }

    /// The invariant of the module `space`: the file holds the next checkpoint, and the deletion of any one key.
    pub(crate) fn can_delete_any_key(&self) -> bool {
        let key_pages = self.reserve.longest_key_pages.unwrap_or(0);
        let has_span = self.pages.file.freelist().is_none() || self.has_span(key_pages);
        has_span && self.allocated_and_dirty_pages() + key_pages + PATH_PAGES <= self.pager.file_pages()
    }

    /// Whether the file holds the next checkpoint with a put of less than a page, and then the deletion of its key.
    pub(crate) fn can_put_and_delete_key(&self) -> bool {
        self.deletion_room_pages() >= PATH_PAGES / 2 + PATH_PAGES
    }

    /// False while the freelist is borrowed.
    pub(super) fn has_span(&self, pages: u64) -> bool {
        let Some(freelist) = self.pages.file.freelist() else { return false };
        // The file may be longer than the freelist.
        self.pager.file_pages() - freelist.used_end() >= pages
            || freelist.spans().any(|span| u64::from(span.pages) >= pages)
    }

    /// Whether the free pages hold the dirty pages and `more_pages` twice, in spans of `longest_span` pages.
    pub(crate) fn fits_twice(&self, more_pages: u64, longest_span: u32) -> bool {
        let Some(freelist) = self.pages.file.freelist() else { return false };
        let pages = 2 * (self.pages_to_write() + more_pages);
        freelist.missing_in_spans(pages, longest_span) == 0
    }

    /// Whether the free pages hold the dirty pages and `more_pages` in spans of `span_pages`. False while they are
    /// borrowed.
    pub(crate) fn fits_in_spans(&self, more_pages: u64, span_pages: u32) -> bool {
        let pages = self.pages.dirty() - self.pages.pinned_pages() + more_pages;
        self.pages.file.freelist().is_some_and(|freelist| freelist.missing_in_spans(pages, span_pages) == 0)
    }

    /// Whether the next checkpoint fits with `single_pages` more pages, and with new `values` of these lengths in pages.
    pub(crate) fn room_for_values(&mut self, single_pages: u64, values: &[u64]) -> Room {
        self.pages.sweep_all();
        let pages = single_pages + values.iter().sum::<u64>();
        if pages > self.deletion_room_pages() {
            return Room::Lacking;
        }
        let longest = values.iter().copied().max().unwrap_or(0);
        let has_earlier_values = self.early_bytes() > 0;
        if longest <= 1 && !has_earlier_values {
            return Room::Found;
        }
        let Some(freelist) = self.pages.file.freelist() else { return Room::Unknown };
        let mut holes: Vec<u64> = freelist.spans().map(|span| span.pages.into()).collect();
        // The file may be longer than the freelist.
        let unlisted = self.pager.file_pages().saturating_sub(freelist.pages());
        match holes.last_mut() {
            Some(last) if freelist.used_end() < freelist.pages() => *last += unlisted,
            _ => holes.push(unlisted),
        }

        // A checkpoint takes the lowest pages that fit, in any order. So the single pages may come first.
        let long_values = values.iter().copied().filter(|pages| *pages > 1);
        let all_pages = self.checkpoint_pages() + pages;
        if has_earlier_values {
            // Their lengths are not known.
            return Room::found_if(holes.iter().any(|hole| *hole >= all_pages));
        }
        let mut singles = all_pages - long_values.clone().sum::<u64>();
        holes.retain_mut(|hole| {
            let taken = singles.min(*hole);
            (singles, *hole) = (singles - taken, *hole - taken);
            *hole > 1
        });
        let mut take = |pages| holes.iter_mut().find(|hole| **hole >= pages).map(|hole| *hole -= pages);
        Room::found_if({ long_values }.all(|pages| take(pages).is_some()))
    }

    /// Whether the disk could hold the file once more, and a log. It is as of the last background write, and true if
    /// the file system does not report its space.
    pub(crate) fn has_ample_disk_space(&self) -> bool {
        let needed = self.pager.file_pages() + LOG_PAGES;
        self.disk_state().can_grow() && self.pager.growth.disk_pages() >= needed
    }
}

/// The room.
impl Tree {
    /// The room in bytes, while the file cannot grow.
    pub(crate) fn room_on_full_disk(&self) -> Option<u64> {
        match self.disk_state() {
            DiskState::Available => None,
            DiskState::Low => {
                let needed = self.bytes_to_write() + self.reserve_bytes();
                Some(self.free_bytes().saturating_sub(needed))
            }
            DiskState::Full => Some(0),
        }
    }

    /// The deletion room: the free pages beyond those that the next checkpoint needs, with its free map.
    pub(crate) fn deletion_room_pages(&self) -> u64 {
        let needed = self.checkpoint_pages();
        self.free_pages().saturating_sub(needed)
    }

    /// The part of the deletion room that leaves room for a compaction. It is unlimited without a reserve.
    pub(crate) fn pages_for_deletions(&self) -> u64 {
        if self.reserve_pages() == 0 {
            return u64::MAX;
        }
        self.pager.file_pages().saturating_sub(self.pages_needed_before_deletions() + self.key_span_pages())
    }

    /// The length of a file that holds the deletion of one key, whose record takes `key_pages`.
    pub(super) fn pages_needed_to_delete_key(&self, key_pages: u64) -> u64 {
        let for_record = if key_pages == 0 { self.key_span_pages() } else { key_pages };
        self.pages_needed_before_deletions() + for_record + PATH_PAGES
    }

    /// Half of the reserve is in gaps that hold an extent, unless the records of deletions take single pages anyway.
    pub(crate) fn has_room_to_delete(&self, pages: u64) -> bool {
        let reserve = self.reserve_pages();
        let needs_no_further_gaps = reserve == 0 || pages <= reserve / 2 || self.is_short_of_spans();
        needs_no_further_gaps && pages <= self.pages_for_deletions()
    }

    pub(super) fn pages_needed_before_deletions(&self) -> u64 {
        let for_checkpoint = self.checkpoint_pages();
        let divisor = if self.reserves_for_any_key() { 2 } else { 4 };
        let reserve = self.reserve_pages();
        let for_compaction =
            (reserve.saturating_sub(self.dedicated_pages()) / divisor).min(MAX_COMPACTION_PAGES);
        self.pages.file.allocated() + for_checkpoint + for_compaction + self.sweep_pages().min(reserve)
    }

    /// Whether about three quarters of the reserve are free after `pages` further dirty pages.
    #[inline]
    pub(crate) fn has_room_to_add(&self, pages: u64) -> bool {
        let reserve = self.reserve_pages_with(pages);
        // The least reserve has nothing to spare.
        let usable = reserve.saturating_sub(self.dedicated_pages() + 2 * PATH_PAGES) / 4;
        let needed = self.allocated_and_dirty_pages() + pages + reserve - usable;
        reserve == 0 || needed <= self.pager.file_pages()
    }

    /// The pages by which the file can grow, if its disk reports that. This makes a system call.
    pub(crate) fn available_pages(&self) -> Option<u64> {
        let on_disk = self.pager.available_bytes()? / PAGE_BYTES as u64;
        Some(on_disk.min(self.pager.max_pages().saturating_sub(self.pager.file_pages())))
    }

    /// The dirty pages that may be added before the file has grown, because its disk is far from full.
    pub(crate) fn ample_pages(&self) -> u64 {
        if !self.disk_state().can_grow() {
            return 0;
        }
        let needed = self.pages_to_write() + self.reserve_pages() + AMPLE_PAGES;
        self.available_pages().map_or(0, |available| available.saturating_sub(needed))
    }

    /// Tells the views the deletion room. Do not call it during a swap, in which pages count twice.
    pub(crate) fn publish_deletion_room(&self) {
        let free = self.free_pages();
        let dirty = self.pages_to_write();
        // Once the dirty pages exceed a file that cannot grow, only deleting and compacting makes them fewer. Such a
        // deletion must still fit by itself, because a compaction keeps the deletions of its own revision.
        let exceeds_full_file = dirty > free && !self.disk_state().can_grow();
        let room = if exceeds_full_file { free } else { free.saturating_sub(dirty) };

        let published = if self.reserve_pages() == 0 { UNKNOWN } else { room - room % ROOM_STEP_PAGES };
        self.pager.growth.set_deletion_room_pages(published);
    }

    /// How many pages of the file older views may pin: as many as are still free in the file and on its disk. So they
    /// end before writes are rejected.
    pub(in crate::btree) fn max_pinned_pages(&self, pinned: u64) -> u64 {
        let reserve = self.reserve_pages();
        if reserve == 0 {
            return u64::MAX;
        }
        if let Some(room_bytes) = self.room_on_full_disk() {
            return reserve.max(room_bytes / PAGE_BYTES as u64);
        }

        let growth = &self.pager.growth;
        let in_file = growth.deletion_room_pages();
        let limit = || reserve.max(in_file.saturating_add(growth.disk_pages()));
        // The space of the disk is from the last background write, so it is read again before a view expires for it.
        if pinned > limit()
            && let Some(bytes) = self.pager.available_bytes()
        {
            growth.set_disk_bytes(Some(bytes));
        }
        limit()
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
        let needed = (store.working.tree.pager.file_pages() + LOG_PAGES) * PAGE_BYTES as u64;
        for (available, expected) in [(None, true), (Some(needed), true), (Some(needed - 1), false)] {
            store.working.tree.pager.growth.set_disk_bytes(available);
            assert_eq!(store.working.tree.has_ample_disk_space(), expected, "{available:?}");
        }
    }
}
