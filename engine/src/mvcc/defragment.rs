//! Online defragmentation of a store.

use super::Store;
use crate::btree;
use crate::error::Error;

/// The result of one slice of defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defragment {
    /// More work remains, and the next slice can run at any time.
    More,
    /// The caller must publish and complete a checkpoint, including its swap, before the next slice. That checkpoint
    /// starts even if nothing has changed. Several may be needed: they free the old pages, and one of them truncates
    /// the file.
    NeedsCheckpoint,
    /// The file cannot shrink further. Pages of long-lived views, and runs that fit no hole, stay in place.
    Done {
        /// The new length of the file.
        file_bytes: u64,
    },
}

impl Store {
    /// Starts a defragmentation, or restarts the one in progress.
    pub fn defragment_begin(&mut self) -> Result<(), Error> {
        self.assert_no_partial_write();
        self.tree.defragment_begin();
        Ok(())
    }

    /// Visits up to `max_pages` pages and 64 times as many holes, and marks pages near the end of the file dirty so
    /// that a checkpoint moves them. Moves at most 256 MiB between two checkpoints, and one value per slice if values
    /// are larger than a slice. Publish afterwards. Returns `Done` if no defragmentation is in progress.
    pub fn defragment_slice(&mut self, max_pages: usize) -> Result<Defragment, Error> {
        self.assert_no_partial_write();
        Ok(match self.tree.defragment_slice(max_pages)? {
            btree::Defragment::More => Defragment::More,
            btree::Defragment::NeedsCheckpoint => Defragment::NeedsCheckpoint,
            btree::Defragment::Done => Defragment::Done { file_bytes: self.tree.file_bytes() },
        })
    }
}
