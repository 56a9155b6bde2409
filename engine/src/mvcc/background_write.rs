//! Background writes: checkpoints and early writes of extents.

use super::store::{Checkpoint, CheckpointDone, Store};
use crate::btree;
use crate::error::Error;

/// A job for a background thread, which calls [`BackgroundWrite::run`]. Dropping the job aborts it. The next job can
/// start only after the store has received the result of this one.
pub enum BackgroundWrite {
    /// A checkpoint of the whole store.
    Checkpoint(Box<Checkpoint>),
    /// An early write of closed extents.
    Extents(ExtentWrite),
}

/// The result of a [`BackgroundWrite`], to be passed back to the store.
pub enum BackgroundWriteDone {
    /// For [`Store::swap_begin`].
    Checkpoint(Box<CheckpointDone>),
    /// For [`Store::end_extents`].
    Extents(ExtentWriteDone),
    /// Nothing was written, because the extents would use space that the next checkpoint needs. A checkpoint that
    /// starts now still fits, and frees the replaced pages.
    NoRoom,
}

impl BackgroundWrite {
    /// The write rate in bytes per second, given the rate for checkpoints. Extents are written twice as fast, because
    /// they come in bursts of a few MiB with pauses between them.
    pub fn rate(&self, checkpoint: u64) -> u64 {
        match self {
            BackgroundWrite::Checkpoint(_) => checkpoint,
            BackgroundWrite::Extents(_) => checkpoint.saturating_mul(2),
        }
    }

    /// Performs the write. `pace` and the errors are as in [`Checkpoint::run`].
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<BackgroundWriteDone, Error> {
        match self {
            BackgroundWrite::Checkpoint(checkpoint) => {
                checkpoint.run(pace).map(|done| BackgroundWriteDone::Checkpoint(Box::new(done)))
            }
            BackgroundWrite::Extents(extents) => match extents.run(pace) {
                Err(error) if error.is_lack_of_space() => Ok(BackgroundWriteDone::NoRoom),
                done => done.map(BackgroundWriteDone::Extents),
            },
        }
    }
}

/// An early write of closed extents. They never change, so they need not stay in memory until the next checkpoint.
pub struct ExtentWrite(Box<btree::EarlyWrite>);

/// The result of an [`ExtentWrite`], for [`Store::end_extents`].
pub struct ExtentWriteDone(Box<btree::EarlyWriteDone>);

impl ExtentWrite {
    /// Reads the extents back while they are still being written. Only for a store that is not yet serving, because it
    /// would delay WAL syncs.
    pub fn with_overlapped_read_back(mut self) -> ExtentWrite {
        self.0.overlap_read_back = true;
        self
    }

    /// Writes the extents and reads them back. The next checkpoint makes them durable. Errors are as in
    /// [`Checkpoint::run`].
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<ExtentWriteDone, Error> {
        self.0.run(pace).map(|done| ExtentWriteDone(Box::new(done)))
    }
}

impl Store {
    /// Starts an early write of about `bytes` bytes of closed extents, oldest first. Returns `None` if a background
    /// write is in progress, no extent is waiting, or a change is unpublished.
    pub fn begin_extents(&mut self, bytes: usize) -> Option<ExtentWrite> {
        self.assert_no_partial_write();
        self.tree.begin_early(bytes).map(|early| ExtentWrite(Box::new(early)))
    }

    /// Starts a write without extents, which only grows the file to its reserve.
    pub(crate) fn begin_growth(&mut self) -> Option<ExtentWrite> {
        self.tree.begin_growth().map(|early| ExtentWrite(Box::new(early)))
    }

    /// While the file cannot grow: the bytes that writes may add. The remaining free pages are reserved for deletions
    /// and compaction. Only a store with a [`Maintainer`](crate::Maintainer) has that reserve.
    #[doc(hidden)]
    pub fn room_on_full_disk(&self) -> Option<u64> {
        self.tree.room_on_full_disk()
    }

    /// Points the store at the written extents. Their memory is freed after the next [`Store::publish`].
    pub fn end_extents(&mut self, done: ExtentWriteDone) -> Result<(), Error> {
        self.tree.end_early(*done.0)
    }
}
