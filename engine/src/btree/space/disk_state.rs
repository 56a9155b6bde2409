//! The state of the database's disk, and every attempt to grow the file that changes it.
//!
//! The module `space` of `graven-state` introduces a full disk, and says what each state allows.
//!
//! | attempt | from | on success | on failure |
//! |---|---|---|---|
//! | an early write, which may have no values ([`NeededPages::provide`]) | any | `Available` | `Low` or `Full` |
//! | between the chunks of any write ([`Growth::grow_as_requested`]) | `Available` | no change | `Low` |
//! | the tree's own thread ([`Tree::secure_reserve`]) | `Available`, `Low` | no change | `Low` or `Full` |
//! | a page that is being written ([`Growth::allocation_failed`]) | any | no change | `Full` |
//!
//! The thread of the background writes makes most attempts. But it also compresses, and has a low priority. Until it
//! tries, nobody knows that the disk is full, and changes are accepted. So once they have used a quarter of the reserve,
//! the tree's own thread grows the file.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::btree::Tree;
use crate::btree::checkpoint::{PageWriter, run_poisoning};
use crate::btree::locked_file::LockedFile;
use crate::error::Error;
use crate::limits::{EXTENT_MAX_BYTES, PAGE_BYTES};

/// A number of pages that is not known.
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

/// The state of the file's growth, shared by the writer, the background writes and the views. It changes rarely.
#[derive(Debug)]
pub(crate) struct Growth {
    /// The length in pages that the file should reach, or 0.
    wanted_pages: AtomicU64,
    state: AtomicU8,
    /// For the views. Unknown if there is no reserve.
    pub(super) deletion_room_pages: AtomicU64,
    /// The free space of the file system when it was last asked, which each background write does.
    pub(super) disk_pages: AtomicU64,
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
        self.disk_pages.store(bytes.map_or(UNKNOWN, |bytes| bytes / PAGE_BYTES as u64), Ordering::Relaxed);
    }

    pub(super) fn state(&self) -> DiskState {
        [DiskState::Available, DiskState::Low, DiskState::Full]
            [usize::from(self.state.load(Ordering::Relaxed))]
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
        if missing > 0 && self.state().can_grow() {
            match lengthen(missing) {
                Err(error) if error.is_lack_of_space() => self.set_state(DiskState::Low),
                result => _ = result?,
            }
        }
        Ok(())
    }

    /// A write has found no free page, and the file could not grow.
    pub(in crate::btree) fn allocation_failed(&self) {
        self.set_state(DiskState::Full);
    }
}

/// The free pages that an early write provides before it writes.
#[derive(Clone, Copy, Debug)]
pub(in crate::btree) struct NeededPages {
    dirty: u64,
    reserve: u64,
    /// Replaces the reserve if it is larger, because more pages will be dirty when the next checkpoint starts.
    future: u64,
    /// The dirty pages of large values, each of which needs consecutive pages, and the length of the longest.
    run_pages: u64,
    longest_run: u32,
}

impl NeededPages {
    /// Grows the file as far as needed, and records the result.
    pub(in crate::btree) fn provide(self, writer: &mut PageWriter<'_>, growth: &Growth) -> Result<(), Error> {
        let with_future = match writer.ensure_free(self.dirty + self.reserve.max(self.future)) {
            Err(error) if !error.is_lack_of_space() => return Err(error),
            result => result,
        };
        let with_reserve =
            writer.ensure_free(self.dirty + self.reserve).and_then(|()| self.provide_consecutive(writer));
        growth.set_state(match (&with_reserve, &with_future) {
            (Err(_), _) => DiskState::Full,
            (Ok(()), Err(_)) => DiskState::Low,
            (Ok(()), Ok(())) => DiskState::Available,
        });
        with_reserve.and(with_future)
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

impl Tree {
    pub(crate) fn disk_state(&self) -> DiskState {
        self.shared.growth.state()
    }

    /// What an early write needs while `run_pages` of the dirty pages are large values.
    pub(in crate::btree) fn needed_pages(
        &self,
        future: u64,
        run_pages: u64,
        longest_run: u32,
    ) -> NeededPages {
        let reserve = self.reserve_pages();
        NeededPages { dirty: self.pages.dirty() as u64, reserve, future, run_pages, longest_run }
    }

    /// Whether three quarters of the reserve are free after `more_pages` further dirty pages. If not, grows the file on
    /// this thread, and records a failure. It does not wait for a background write that is using the file: that write
    /// grows the file next, and its disk may hang.
    pub(crate) fn secure_reserve(&self, more_pages: u64) -> Result<bool, Error> {
        let reserve = self.reserve_pages();
        let shared = &*self.shared;
        let used = self.pages.allocated_pages() + self.pages.dirty() as u64 + more_pages;
        if reserve == 0 || used + reserve - reserve / 4 <= shared.file_pages() {
            return Ok(true);
        }
        if self.disk_state() == DiskState::Full {
            return Ok(false);
        }
        let Some(file) = LockedFile::try_new(&*self.file, shared) else { return Ok(false) };
        let current = shared.file_pages();
        let grow = || file.lengthen(current, (used + reserve).saturating_sub(current), self.grow_pages());
        match run_poisoning(shared, grow) {
            Ok(_) => Ok(true),
            Err(error) if error.is_lack_of_space() => {
                // The caller does without the further pages.
                shared.growth.set_state(match used - more_pages + reserve <= current {
                    true => DiskState::Low,
                    false => DiskState::Full,
                });
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Tells the background write in progress how long the file should be.
    pub(crate) fn request_growth(&self) {
        let reserve = self.reserve_pages();
        let needed = self.pages.allocated_pages() + self.pages.dirty() as u64 + reserve;
        let is_needed = reserve > 0 && self.pages.space().is_none() && needed > self.shared.file_pages();
        store_if_changed(&self.shared.growth.wanted_pages, if is_needed { needed } else { 0 });
    }
}

/// Readers use the same cache line.
pub(super) fn store_if_changed(cell: &AtomicU64, value: u64) {
    if cell.load(Ordering::Relaxed) != value {
        cell.store(value, Ordering::Relaxed);
    }
}
