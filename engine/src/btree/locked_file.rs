//! Exclusive use of the file, for one write, sync or change of its length.
//!
//! Two threads can grow the file (see `disk_state`). The lock also tells the writer that the other one is
//! waiting for the disk. A failed write, sync or change of length poisons the tree before the lock is released, unless
//! it is a lack of space. So the writer does not grow the file after such a failure.

use std::sync::MutexGuard;

use base::threads::{Stage, lock};

use crate::error::Error;
use crate::file::File;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageRange;

use super::address_space::grow_map;
use super::pager::Pager;

/// The file grows by this fraction of its length, up to [`MAX_GROWTH_PAGES`].
const GROWTH_DIVISOR: u64 = 16;
const MAX_GROWTH_PAGES: u64 = (64 << 20) / PAGE_BYTES as u64;

pub(super) struct LockedFile<'a> {
    file: &'a dyn File,
    pager: &'a Pager,
    _guard: MutexGuard<'a, ()>,
}

impl<'a> LockedFile<'a> {
    pub(super) fn new(file: &'a dyn File, pager: &'a Pager) -> LockedFile<'a> {
        // The thread that has the lock waits for the device.
        LockedFile::try_new(file, pager).unwrap_or_else(|| LockedFile {
            file,
            pager,
            _guard: Stage::call_device(|| lock(&pager.growth.file_lock)),
        })
    }

    /// `None` if another thread is using the file.
    pub(super) fn try_new(file: &'a dyn File, pager: &'a Pager) -> Option<LockedFile<'a>> {
        let _guard = pager.growth.file_lock.try_lock().ok()?;
        Some(LockedFile { file, pager, _guard })
    }

    /// A copy-on-write file system, or one without preallocation, may report a full disk only now.
    pub(super) fn write_at(&self, offset: u64, bytes: &[u8], bypasses_cache: bool) -> Result<(), Error> {
        let written = Stage::call_device(|| {
            if bypasses_cache {
                self.file.write_directly_at(offset, bytes)
            } else {
                self.file.write_at(offset, bytes)
            }
        });
        let to_error = |e| Error::writing(self.pager.name(), offset, bytes.len() as u64, e);
        written.map_err(|e| self.pager.on_write_error(to_error(e)))
    }

    /// Syncs the whole file. An error names `offset`.
    pub(super) fn sync(&self, offset: u64) -> Result<(), Error> {
        Stage::call_device(|| self.file.sync())
            .map_err(|e| self.pager.on_write_error(Error::io("sync", offset, e)))
    }

    /// See [`File::start_write_back`].
    pub(super) fn start_write_back(&self, range: PageRange) -> Result<(), Error> {
        let started = Stage::call_device(|| self.file.start_write_back(range.offset(), range.bytes() as u64));
        started.map_err(|e| self.pager.on_write_error(Error::io("write", range.offset(), e)))
    }

    /// See [`File::finish_write_back`]. Even a lack of space poisons the tree, as it does in a sync.
    pub(super) fn finish_write_back(&self, range: PageRange) -> Result<(), Error> {
        let finished =
            Stage::call_device(|| self.file.finish_write_back(range.offset(), range.bytes() as u64));
        finished.map_err(|e| self.pager.on_write_error(Error::io("write", range.offset(), e)))
    }

    /// Makes the file at least `pages` pages longer than `old`, and if possible `min_step` pages. Returns the end of
    /// the pages to use.
    pub(super) fn lengthen(&self, old: u64, pages: u64, min_step: u64) -> Result<u64, Error> {
        let limit = self.pager.max_pages();
        let min = old + pages;
        if min > limit {
            return Err(Error::Limit { what: "pages of the database", found: min, limit });
        }
        let proportional_step = (old / GROWTH_DIVISOR).min(MAX_GROWTH_PAGES);
        let step = pages.max(min_step).max(proportional_step);
        let wanted = (old + step).min(limit);

        // `old` may be the length of the free map, and the file may already be longer than that.
        if min <= self.pager.file_pages() {
            return Ok(wanted.min(self.pager.file_pages()));
        }
        match self.extend(wanted) {
            // A nearly full file system may still have space for the minimum.
            Err(Error::NoSpace { .. }) if wanted > min => self.extend(min),
            result => result,
        }
    }

    fn extend(&self, end: u64) -> Result<u64, Error> {
        // A file that another writer has lengthened would be truncated.
        self.pager.compare_meta_pages_if_due()?;
        let bytes = end * PAGE_BYTES as u64;
        let added_bytes = (end - self.pager.file_pages()) * PAGE_BYTES as u64;
        // The map and the file grow before other threads learn the new length, because they read up to it.
        grow_map(self.file, &self.pager.map, bytes, self.pager.max_pages() * PAGE_BYTES as u64)?;
        let to_error = |e| Error::growing(self.pager.name(), bytes, added_bytes, e);
        Stage::call_device(|| self.file.set_len(bytes))
            .map_err(|e| self.pager.on_write_error(to_error(e)))?;
        self.pager.set_file_pages(end);
        Ok(end)
    }

    /// No state or view may refer to the pages from `end` on.
    pub(super) fn truncate(&self, end: u64) -> Result<(), Error> {
        // Other threads learn the new length first, because reading a mapped page beyond the end raises SIGBUS.
        self.pager.set_file_pages(end);
        let bytes = end * PAGE_BYTES as u64;
        Stage::call_device(|| self.file.set_len(bytes))
            .map_err(|e| self.pager.on_write_error(Error::io("set length", bytes, e)))
    }
}
