//! The state of the database's disk, and every attempt to grow the file that changes it.
//!
//! The module `space` of `graven-state` introduces a full disk, and says what each state allows.
//!
//! | attempt | from | on success | on failure |
//! |---|---|---|---|
//! | a [`FileGrowth`], an early write or a spill ([`NeededPages::provide`]) | any | `Available` | `Low` or `Full` |
//! | after an early write, for the next one | any | no change | no change |
//! | between the chunks of any write ([`Growth::grow_as_requested`]) | `Available` | no change | `Low` |
//! | the writer ([`Tree::secure_reserve`]) | `Available`, `Low` | no change | `Low` or `Full` |
//! | before a large write is accepted ([`Tree::make_room_to_add`]) | any | no change | no change |
//! | the gaps for a large deletion ([`Tree::make_room_to_delete`]) | `Available`, `Low` | no change | `Full` |
//! | the gaps for a step of the sweep ([`Tree::secure_gaps`]) | `Available` | no change | `Low` |
//! | a page that is being written ([`Growth::allocation_failed`]) | any | no change | `Full` |
//!
//! The thread of the background writes makes most attempts. But it also compresses, and pauses between its chunks.
//! Until it tries, nobody knows that the disk is full, and changes are accepted. So once they have used a quarter of
//! the reserve, the writer grows the file itself.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use super::allocator::Preference;
use super::file_space::FileSpace;
use super::freelist::Freelist;
use super::reserve::PATH_PAGES;
use crate::btree::Tree;
use crate::btree::checkpoint::chunk_writer::WriteContext;
use crate::btree::checkpoint::state::BorrowedFreelist;
use crate::btree::locked_file::LockedFile;
use crate::error::Error;
use crate::limits::{EXTENT_MAX_BYTES, PAGE_BYTES};
use crate::thresholds::LARGE_FILE_BYTES;

/// The pages of the longest extent.
pub(crate) const EXTENT_PAGES: u32 = (EXTENT_MAX_BYTES / PAGE_BYTES) as u32;

/// Free pages for the next checkpoint, on top of the current dirty pages, because more will be dirty when it starts: 24
/// MiB, or a quarter of the file if that is less.
const FUTURE_DIRTY_PAGES: u64 = (24 << 20) / PAGE_BYTES as u64;

/// A number of pages that is not known. It is larger than any need.
pub(super) const UNKNOWN: u64 = u64::MAX;

/// The result of the last attempt to grow the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskState {
    Available,
    /// It failed, but the free pages hold the dirty ones and the reserve.
    Low,
    /// It failed, and they do not.
    Full,
}

impl DiskState {
    pub(crate) fn can_grow(self) -> bool {
        self == DiskState::Available
    }
}

/// Whether the file has room for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// It has.
    Found,
    /// It has not, and cannot grow.
    Lacking,
    /// Only the background write in progress knows the free pages. Ask again after it.
    Unknown,
}

impl Room {
    pub(super) fn found_if(is_found: bool) -> Room {
        if is_found { Room::Found } else { Room::Lacking }
    }
}

/// The state of the file's growth, shared by the writer, the background writes and the views. It changes rarely.
#[derive(Debug)]
pub(crate) struct Growth {
    /// The length in pages that the file should reach, or 0.
    wanted_pages: AtomicU64,
    state: AtomicU8,
    /// The deletion room, for the views. It is [`UNKNOWN`] if there is no reserve.
    deletion_room_pages: AtomicU64,
    /// The free space of the file system when it was last asked, which each background write does.
    disk_pages: AtomicU64,
    /// See [`LockedFile`].
    pub(in crate::btree) file_lock: Mutex<()>,
}

impl Default for Growth {
    fn default() -> Growth {
        Growth {
            wanted_pages: AtomicU64::new(0),
            state: AtomicU8::new(DiskState::Available as u8),
            deletion_room_pages: AtomicU64::new(UNKNOWN),
            disk_pages: AtomicU64::new(UNKNOWN),
            file_lock: Mutex::new(()),
        }
    }
}

impl Growth {
    pub(in crate::btree) fn set_disk_bytes(&self, bytes: Option<u64>) {
        let pages = bytes.map_or(UNKNOWN, |bytes| bytes / PAGE_BYTES as u64);
        self.disk_pages.store(pages, Ordering::Relaxed);
    }

    pub(super) fn disk_pages(&self) -> u64 {
        self.disk_pages.load(Ordering::Relaxed)
    }

    pub(super) fn deletion_room_pages(&self) -> u64 {
        self.deletion_room_pages.load(Ordering::Relaxed)
    }

    pub(super) fn set_deletion_room_pages(&self, pages: u64) {
        store_if_changed(&self.deletion_room_pages, pages);
    }

    pub(super) fn state(&self) -> DiskState {
        const BY_NUMBER: [DiskState; 3] = [DiskState::Available, DiskState::Low, DiskState::Full];
        BY_NUMBER[usize::from(self.state.load(Ordering::Relaxed))]
    }

    fn set_state(&self, state: DiskState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    /// Follows [`Tree::request_growth`] for a file of `file_pages`. `lengthen` gets the number of missing pages.
    pub(in crate::btree) fn grow_as_requested(
        &self,
        file_pages: u64,
        lengthen: impl FnOnce(u64) -> Result<u64, Error>,
    ) -> Result<(), Error> {
        let missing = self.wanted_pages.load(Ordering::Relaxed).saturating_sub(file_pages);
        if missing == 0 || !self.state().can_grow() {
            return Ok(());
        }
        match lengthen(missing) {
            Ok(_) => {}
            // The write in progress does not need these pages, so it goes on.
            Err(error) if error.is_lack_of_space() => self.set_state(DiskState::Low),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Records that a write has found no free page, and the file could not grow.
    pub(in crate::btree) fn allocation_failed(&self) {
        self.set_state(DiskState::Full);
    }
}

/// The free pages that the file must have for the next checkpoint and the reserve.
#[derive(Clone, Copy, Debug)]
pub(in crate::btree) struct NeededPages {
    pub(in crate::btree) dirty: u64,
    pub(in crate::btree) reserve: u64,
    /// See [`Tree::key_span_pages`].
    pub(in crate::btree) key_span: u64,
    /// It replaces the reserve if it is larger, because more pages will be dirty when the next checkpoint starts.
    pub(in crate::btree) future: u64,
    /// The dirty pages of large values, each of which needs consecutive pages, and the length of the longest.
    pub(in crate::btree) span_pages: u64,
    pub(in crate::btree) longest_span: u32,
}

impl NeededPages {
    /// Grows the file as far as needed, and records the result.
    pub(in crate::btree) fn provide(self, space: &mut FileSpace<'_>) -> Result<(), Error> {
        let growth = &space.pager.growth;
        // The larger need comes first, so that the file usually grows in one step.
        let no_space_for_future = match space.ensure_free(self.dirty + self.reserve.max(self.future)) {
            Ok(()) => None,
            Err(error) if error.is_lack_of_space() => Some(error),
            Err(error) => return Err(error),
        };
        if let Err(error) = self.provide_reserve(space) {
            growth.set_state(DiskState::Full);
            return Err(error);
        }
        if let Some(error) = no_space_for_future {
            growth.set_state(DiskState::Low);
            return Err(error);
        }
        growth.set_state(DiskState::Available);
        Ok(())
    }

    fn provide_reserve(self, space: &mut FileSpace<'_>) -> Result<(), Error> {
        space.ensure_free(self.dirty + self.reserve)?;
        if self.reserve == 0 {
            return Ok(());
        }
        for (pages, span_pages) in self.gaps() {
            space.ensure_consecutive(pages, span_pages)?;
        }
        if self.key_span == 0 {
            return Ok(());
        }
        space.ensure_span(self.dirty + self.key_span)
    }

    /// The pages that must be in gaps, and the length of those.
    fn gaps(self) -> [(u64, u32); 2] {
        // Half of the reserve must be usable for extents, which hold the records of deletions.
        let half = (self.reserve - self.key_span) / 2;
        let extent_pages = half.clamp(1, EXTENT_PAGES.into()) as u32;
        [(self.span_pages, self.longest_span.max(1)), (self.span_pages + half, extent_pages)]
    }

    /// Whether [`NeededPages::provide`] would not grow the file.
    fn is_provided(self, freelist: &Freelist) -> bool {
        let has_gaps = || {
            self.gaps()
                .into_iter()
                .all(|(pages, span_pages)| freelist.missing_in_spans(pages, span_pages) == 0)
                && (self.key_span == 0
                    || freelist.used_end() + self.dirty + self.key_span <= freelist.pages())
        };
        freelist.free_pages() >= self.dirty + self.reserve.max(self.future)
            && (self.reserve == 0 || has_gaps())
    }
}

/// A background write that only grows the file. Call `Tree::take_back_borrowed` after it.
#[must_use]
pub struct FileGrowth {
    context: WriteContext,
    freelist: BorrowedFreelist,
    needed: NeededPages,
}

impl FileGrowth {
    /// Any error other than a lack of space poisons the tree.
    pub(crate) fn run(self) -> Result<(), Error> {
        let FileGrowth { context, mut freelist, needed } = self;
        let _stage = base::threads::Stage::Checkpoint.enter();
        context.pager.run_write(|| needed.provide(&mut context.file_space(freelist.get_mut())))
    }
}

/// What the file must hold.
impl Tree {
    /// Returns `None` if a background write is in progress or the tree is poisoned.
    pub(crate) fn begin_growth(&mut self) -> Option<FileGrowth> {
        if self.has_background_write() || self.check_usable().is_err() {
            return None;
        }
        // A disk that has failed to grow counts as available again only when values can be written early again.
        let future = if self.disk_state().can_grow() { 0 } else { self.future_dirty_pages() };
        let needed = NeededPages { future, ..self.needed_pages() };
        Some(FileGrowth { context: WriteContext::new(self), freelist: self.borrow_freelist(), needed })
    }

    /// The growth that the next early write would otherwise make on the writer's thread, if it needs one.
    pub(crate) fn begin_growth_for_values(&mut self) -> Option<FileGrowth> {
        if self.has_background_write() || self.early_bytes() == 0 || self.check_usable().is_err() {
            return None;
        }
        self.list_new_pages();
        let needed = NeededPages { future: self.future_dirty_pages(), ..self.needed_pages() };
        if needed.is_provided(self.pages.file.freelist()?) {
            return None;
        }
        // These pages must also be a quarter of the file that has grown. But they are not worth a failure.
        let spare = self.available_pages().map_or(u64::MAX, |_| self.ample_pages());
        let future = FUTURE_DIRTY_PAGES.min(self.allocated_and_dirty_pages() / 3).min(spare);
        let needed = NeededPages { future: future.max(needed.future), ..needed };
        Some(FileGrowth { context: WriteContext::new(self), freelist: self.borrow_freelist(), needed })
    }

    /// Adds the pages by which the file has grown to the freelist, unless the file should become shorter.
    pub(super) fn list_new_pages(&mut self) {
        if self.preference() == Preference::FewWrites {
            self.pages.file.lengthen(self.pager.file_pages());
        }
    }

    /// For the dirty pages and the reserve.
    pub(in crate::btree) fn needed_pages(&self) -> NeededPages {
        self.needed_pages_with(0)
    }

    /// Like [`Tree::needed_pages`], if values of `taken_pages` are dirty and no longer count as waiting.
    pub(in crate::btree) fn needed_pages_with(&self, taken_pages: u64) -> NeededPages {
        let dirty = self.pages_to_write();
        NeededPages {
            dirty,
            reserve: self.reserve_pages(),
            key_span: self.key_span_pages(),
            future: 0,
            // Removed values may still count as waiting, so the dirty pages limit the sum.
            span_pages: dirty.min(self.waiting.pages + taken_pages),
            longest_span: self.waiting.longest_span,
        }
    }

    /// See [`NeededPages::future`]. No other changes join those of an exclusive write.
    pub(in crate::btree) fn future_dirty_pages(&self) -> u64 {
        if self.pages.is_exclusive() { 0 } else { FUTURE_DIRTY_PAGES.min(self.pager.file_pages() / 4) }
    }

    /// The length with which the file can lend `pages` more to an early write without growing. It is 0 if the file
    /// should stay short.
    pub(in crate::btree) fn file_pages_to_lend(&self, pages: u64) -> u64 {
        if self.preference() == Preference::ShortFile || self.ample_pages() < pages {
            return 0;
        }
        let for_count =
            self.allocated_and_dirty_pages() + self.reserve_pages().max(self.future_dirty_pages());
        // With enough free pages at the end, the writer need not count the gaps among the many holes of a large file.
        let for_gaps = match self.pages.file.freelist() {
            Some(freelist) if self.file_bytes() >= LARGE_FILE_BYTES.get() => {
                freelist.used_end() + self.consecutive_reserve_pages()
            }
            _ => 0,
        };
        for_count.max(for_gaps) + pages
    }
}

impl Tree {
    pub(crate) fn disk_state(&self) -> DiskState {
        self.pager.growth.state()
    }

    /// Whether three quarters of the reserve are free after `more_pages` further dirty pages. If not, grows the file on
    /// this thread, and records a failure.
    pub(crate) fn secure_reserve(&self, more_pages: u64) -> Result<bool, Error> {
        let pager = &*self.pager;
        let reserve = self.reserve_pages();
        let needed_now = self.allocated_and_dirty_pages() + reserve;
        let needed = needed_now + more_pages;
        if reserve == 0 || needed - (reserve - self.dedicated_pages()) / 4 <= pager.file_pages() {
            return Ok(true);
        }
        if self.disk_state() == DiskState::Full {
            return Ok(false);
        }

        // This does not wait for a background write that is using the file. That write grows the file next, and its
        // disk may hang.
        let Some(file) = LockedFile::try_new(&*self.file, pager) else { return Ok(false) };
        let current = pager.file_pages();
        let missing = needed.saturating_sub(current);
        match pager.run_write(|| file.lengthen(current, missing, self.grow_pages)) {
            Ok(_) => Ok(true),
            Err(error) if error.is_lack_of_space() => {
                // The caller does without the further pages, so they do not count for the state.
                let state = if needed_now <= current { DiskState::Low } else { DiskState::Full };
                pager.growth.set_state(state);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the gaps hold `pages` of further values, of up to `longest_span` pages, beside the dirty pages and the
    /// records of deletions. If not, grows the file on this thread, and records a failure. True if the disk does not
    /// report its space.
    pub(crate) fn secure_gaps(&mut self, pages: u64, longest_span: u64) -> Result<bool, Error> {
        let Some(available) = self.available_pages().filter(|_| self.reserve_pages() > 0) else {
            return Ok(true);
        };
        let needed = self.pages_to_write() + pages + self.gap_pages_for_deletions();
        if self.pages.file.freelist().is_none() || self.pages.has_pinned_spans() {
            return Ok(needed <= available);
        }
        let has_gaps = self.make_gaps(needed, (EXTENT_PAGES / 2).into())?
            && (longest_span <= EXTENT_PAGES.into()
                || self.make_gaps(self.pages_to_write() + pages, longest_span)?);
        if !has_gaps {
            self.pager.growth.set_state(DiskState::Low);
        }
        Ok(has_gaps)
    }

    /// Grows the file until it has room for `pages` further dirty pages beside the reserve, and for values of
    /// `longest_span` consecutive pages among them.
    pub(crate) fn make_room_to_add(&mut self, pages: u64, longest_span: u64) -> Result<Room, Error> {
        self.pages.sweep_all();
        let needed = self.allocated_and_dirty_pages() + pages + self.reserve_pages_with(pages);
        if !self.has_room_to_add(pages) && !self.grow_to(needed)? {
            return Ok(Room::Lacking);
        }
        // A disk that does not report its space never counts as ample, so each large value would wait for the freelist.
        let needs_gaps = longest_span > EXTENT_PAGES.into()
            && self.reserve_pages_with(pages) > 0
            && self.available_pages().is_some();
        let key_span = self.key_span_pages();
        if (needs_gaps || key_span > 0) && self.pages.file.freelist().is_none() {
            return Ok(Room::Unknown);
        }
        let dirty = self.pages_to_write() + pages;
        let is_found = (!needs_gaps || self.make_gaps(dirty, longest_span)?)
            && (key_span == 0 || self.make_span(dirty + key_span)?);
        Ok(Room::found_if(is_found))
    }

    /// Provides one span of free pages. It is at the end if the file can grow, because pages are allocated from the
    /// start.
    pub(crate) fn make_span(&mut self, pages: u64) -> Result<bool, Error> {
        let Some(freelist) = self.pages.file.freelist() else { return Ok(false) };
        let (end, listed) = (freelist.used_end() + pages, freelist.pages());
        if !self.grow_to(end)? {
            return Ok(self.has_span(pages));
        }
        self.pages.file.lengthen(end.max(listed));
        Ok(true)
    }

    /// Single pages may be allocated first and in the same gaps, so these are longer than the values.
    fn make_gaps(&mut self, pages: u64, longest_span: u64) -> Result<bool, Error> {
        let gap = pages.clamp(longest_span, 2 * longest_span);
        let Some(freelist) = self.pages.file.freelist() else { return Ok(false) };
        let missing = freelist.missing_in_spans(pages, u32::try_from(gap).unwrap_or(u32::MAX));
        if missing == 0 {
            return Ok(true);
        }

        let unused_at_end = (freelist.pages() - freelist.used_end()) % gap;
        let end = freelist.pages() + missing.next_multiple_of(gap) - unused_at_end;
        if !self.grow_to(end)? {
            return Ok(false);
        }
        // A background write would add the new pages in steps, and ask for a whole gap after each.
        self.pages.file.lengthen(end);
        Ok(true)
    }

    /// Grows the file until it holds the deletion of one key, whose record takes `key_pages` consecutive pages or is short.
    pub(crate) fn make_room_to_delete_key(&mut self, key_pages: u64) -> Result<Room, Error> {
        self.pages.sweep_all();
        if !self.grow_to(self.pages_needed_to_delete_key(key_pages))? {
            return Ok(Room::Lacking);
        }
        if key_pages == 0 {
            return Ok(Room::Found);
        }
        if self.pages.file.freelist().is_none() {
            return Ok(Room::Unknown);
        }
        self.make_span(self.pages_to_write() + PATH_PAGES + key_pages).map(Room::found_if)
    }

    /// Grows the file until [`Tree::pages_for_deletions`] has `pages`. The records of long keys take `span_pages` of
    /// them.
    pub(crate) fn make_room_to_delete(&mut self, pages: u64, span_pages: u64) -> Result<Room, Error> {
        self.pages.sweep_all();
        let key_span = self.key_span_pages();
        if pages > self.pages_for_deletions()
            && !self.grow_to(self.pages_needed_before_deletions() + key_span + pages)?
        {
            return Ok(Room::Lacking);
        }
        let needs_gaps = !self.has_room_to_delete(pages) && self.available_pages().is_some();
        if (needs_gaps || span_pages > 0) && self.pages.file.freelist().is_none() {
            return Ok(Room::Unknown);
        }
        if span_pages > 0 && !self.make_span(self.pages_to_write() + span_pages + key_span)? {
            return Ok(Room::Lacking);
        }
        // At most half of the pages have records. In the state `Full`, those need no gaps.
        if needs_gaps && !self.make_gaps(pages / 2, (EXTENT_PAGES / 2).into())? {
            self.pager.growth.set_state(DiskState::Full);
        }
        Ok(Room::Found)
    }

    /// Waits for a background write that is using the file. A failure says nothing about the room for smaller writes.
    fn grow_to(&self, end: u64) -> Result<bool, Error> {
        let pager = &*self.pager;
        if end <= pager.file_pages() {
            return Ok(true);
        }
        let file = LockedFile::new(&*self.file, pager);
        let current = pager.file_pages();
        if end <= current {
            return Ok(true);
        }
        match pager.run_write(|| file.lengthen(current, end - current, self.grow_pages)) {
            Ok(_) => Ok(true),
            Err(error) if error.is_lack_of_space() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Tells the background write in progress how long the file should be.
    pub(crate) fn request_growth(&self) {
        let reserve = self.reserve_pages();
        let needed = self.allocated_and_dirty_pages() + reserve;
        let is_freelist_borrowed = self.pages.file.freelist().is_none();
        let has_reserve = reserve > 0 && !self.is_reserve_deferred();
        let should_grow = has_reserve && is_freelist_borrowed && needed > self.pager.file_pages();
        store_if_changed(&self.pager.growth.wanted_pages, if should_grow { needed } else { 0 });
    }
}

/// Avoids a needless store, because readers use the same cache line.
fn store_if_changed(cell: &AtomicU64, value: u64) {
    if cell.load(Ordering::Relaxed) != value {
        cell.store(value, Ordering::Relaxed);
    }
}
