//! Stops a tree whose file has moved on without it.
//!
//! A process that is restored from an image of its memory, as by CRIU, remembers old free pages and an old length of the
//! file. A checkpoint that was written after the image may use those pages. So the meta pages are compared with those
//! that this process knows: before each checkpoint, and before any other change of the file unless that was just done.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use super::meta::{META_PAGES, Meta};
use crate::btree::pager::{Pager, new_buffer};
use crate::error::Error;
use crate::limits::PAGE_BYTES;

const REASON: &str =
    "the file has changed since this process last wrote it, as after a restore of the process's memory";

/// Only the wall clock shows the time between an image and its restore.
pub(in crate::btree) fn wall_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Pager {
    /// Like [`Pager::compare_meta_pages`], at most once in two seconds.
    pub(in crate::btree) fn compare_meta_pages_if_due(&self) -> Result<(), Error> {
        let is_due = wall_seconds().abs_diff(self.compared_at.load(Ordering::Relaxed)) > 1;
        if is_due { self.compare_meta_pages() } else { Ok(()) }
    }

    /// Poisons the tree if a meta page on the device has a generation that this process has neither found nor written
    /// there. An unreadable or invalid page proves nothing, and a checkpoint replaces it.
    pub(super) fn compare_meta_pages(&self) -> Result<(), Error> {
        // Another thread may write a checkpoint meanwhile. So the lower bounds are taken first, and the upper one last.
        let lowest = META_PAGES.map(|page| self.meta_generations.get(page).unwrap_or(0));
        let mut buffer = new_buffer(META_PAGES.len() * PAGE_BYTES)?;
        if self.read_device(META_PAGES[0], buffer.fill(META_PAGES.len() * PAGE_BYTES)).is_err() {
            return Ok(());
        }
        let highest = self.meta_generations.highest();

        let (found, _) = buffer.filled().as_chunks();
        for ((page, bytes), lowest) in META_PAGES.into_iter().zip(found).zip(lowest) {
            if Meta::decode(bytes, page).is_ok_and(|meta| !(lowest..=highest).contains(&meta.generation)) {
                return Err(self.on_write_error(Error::io(
                    "compare",
                    page.offset(),
                    io::Error::other(REASON),
                )));
            }
        }
        self.compared_at.store(wall_seconds(), Ordering::Relaxed);
        Ok(())
    }
}
