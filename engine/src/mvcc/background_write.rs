//! Background writes: checkpoints, spills, the compression and early writes of extents, growth and zeroing.
//!
//! An ordinary write may spill if its owner has it in a log and cannot reject it. It may then move all changes to the
//! file between any two of its keys, as an exclusive write does (`btree::checkpoint::spill`). But it begins at any
//! state, the observer sees its changes, and it is not durable before the next checkpoint. Readers keep their view until
//! [`Store::publish`], which also ends the spills.
//!
//! The list of deferred changes would grow with the write too, so a spill drops it. The changes are in the history.

use super::compression::{Job, JobDone};
use super::{Checkpoint, CheckpointDone, Store, Write};
use crate::error::Error;
use crate::schema::Bucket;
use crate::{btree, schema};

/// A job for a background thread, which calls [`BackgroundWrite::run`]. Dropping the job aborts it. The next job can
/// start only after the store has received the result of this one.
pub enum BackgroundWrite {
    /// A checkpoint of the whole store.
    Checkpoint(Box<Checkpoint>),
    /// An early write of closed extents.
    Extents(ExtentWrite),
    /// It grows the file to its reserve.
    Growth(Box<btree::FileGrowth>),
    /// It overwrites free pages that have deleted data.
    Zeroing(Box<btree::Zeroing>),
}

/// The result of a [`BackgroundWrite`], to be passed back to the store.
pub enum BackgroundWriteDone {
    /// For [`Store::swap_begin`].
    Checkpoint(Box<CheckpointDone>),
    /// For [`Store::end_extents`].
    Extents(ExtentWriteDone),
    /// The file has its reserve.
    Grown,
    /// The free pages are zeros.
    Zeroed(Box<btree::ZeroingDone>),
    /// The file cannot grow. No extents were written, because they would use space that the next checkpoint needs. A
    /// checkpoint that starts now still fits, and frees the replaced pages.
    NoRoom,
}

impl BackgroundWrite {
    /// The write rate in bytes per second, given the rate for checkpoints. Extents and zeros are written twice as fast,
    /// because they come in bursts of a few MiB with pauses between them.
    pub fn rate(&self, checkpoint: u64) -> u64 {
        match self {
            BackgroundWrite::Checkpoint(_) => checkpoint,
            _ => checkpoint.saturating_mul(2),
        }
    }

    /// Lets compression use [`Store::compression_threads`], instead of only the caller's thread.
    pub(crate) fn allow_threads(&mut self) {
        if let BackgroundWrite::Extents(ExtentWrite { compression: Some(job), .. }) = self {
            job.may_spawn = true;
        }
    }

    /// Performs the write. `pace` and the errors are as in [`Checkpoint::run`].
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<BackgroundWriteDone, Error> {
        let done = match self {
            BackgroundWrite::Checkpoint(checkpoint) => {
                return Ok(BackgroundWriteDone::Checkpoint(Box::new(checkpoint.run(pace)?)));
            }
            BackgroundWrite::Extents(extents) => extents.run(pace).map(BackgroundWriteDone::Extents),
            BackgroundWrite::Growth(growth) => growth.run().map(|()| BackgroundWriteDone::Grown),
            BackgroundWrite::Zeroing(zeroing) => {
                zeroing.run(pace).map(Box::new).map(BackgroundWriteDone::Zeroed)
            }
        };
        match done {
            Err(error) if error.is_lack_of_space() => Ok(BackgroundWriteDone::NoRoom),
            done => done,
        }
    }
}

/// An early write of closed extents. They never change, so they need not stay in memory until the next checkpoint.
///
/// With compression, it also compresses the next batch of extents, which a later write then stores.
pub struct ExtentWrite {
    early: Option<Box<btree::EarlyWrite>>,
    /// It takes the place of an early write for which the file is too short.
    growth: Option<Box<btree::FileGrowth>>,
    compression: Option<Box<Job>>,
}

/// The result of an [`ExtentWrite`], for [`Store::end_extents`].
pub struct ExtentWriteDone {
    early: Option<Box<btree::EarlyWriteDone>>,
    compression: Option<Box<JobDone>>,
}

impl ExtentWrite {
    pub(super) fn of(early: btree::EarlyWrite) -> ExtentWrite {
        ExtentWrite { early: Some(Box::new(early)), growth: None, compression: None }
    }

    /// Writes the extents in long chunks, and keeps those of a file that exceeds the memory out of the page cache. Only
    /// for a store that is not yet serving, because it would delay WAL syncs. Every write overlaps its read-back.
    pub fn with_overlapped_read_back(mut self) -> ExtentWrite {
        if let Some(early) = &mut self.early {
            early.is_bulk = true;
        }
        self
    }

    /// Writes the extents and reads them back. The next checkpoint makes them durable. Errors are as in
    /// [`Checkpoint::run`].
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<ExtentWriteDone, Error> {
        let _stage = base::threads::Stage::Checkpoint.enter();
        let mut done = ExtentWriteDone { early: None, compression: None };
        // Compression is first, because its view should be short-lived, and its failure must return the lent pages.
        if let Some(job) = self.compression {
            done.compression = Some(Box::new(job.run(pace)?));
        }
        // The next early write reports a lack of space.
        if let Some(Err(error)) = self.growth.map(|growth| growth.run())
            && !error.is_lack_of_space()
        {
            return Err(error);
        }
        if let Some(early) = self.early {
            done.early = Some(Box::new(early.run(pace)?));
        }
        Ok(done)
    }
}

impl Store {
    /// The settings of the background writes that begin later.
    pub fn write_settings_mut(&mut self) -> &mut btree::WriteSettings {
        &mut self.working.tree.write_settings
    }

    /// Starts an early write of about `bytes` bytes of closed extents, oldest first. Returns `None` if a background
    /// write is in progress, no extent is waiting, or a change is unpublished.
    pub fn begin_extents(&mut self, bytes: usize) -> Option<ExtentWrite> {
        self.assert_no_partial_write();
        if self.working.tree.has_background_write() {
            return None;
        }

        let waiting_from = self.compressor.waiting_from().map(|from| from.to_key());
        let stays_in_memory = |bucket: Bucket, key: &[u8]| match bucket {
            // Compression is about to replace these extents, so writing them would be wasted.
            schema::REVISIONS => waiting_from.is_some_and(|from| *key >= from[..]),
            // A dictionary grows, so only checkpoints write it.
            schema::DICTIONARIES => true,
            _ => false,
        };
        let early = self.working.tree.begin_early_except(bytes, stays_in_memory).map(Box::new);
        let compression = self.begin_compression(bytes).map(Box::new);
        if early.is_none() && compression.is_none() {
            return None;
        }
        Some(ExtentWrite { early, growth: None, compression })
    }

    /// Like [`Store::begin_extents`], but grows the file instead of writing extents.
    pub(crate) fn begin_compression_with(&mut self, growth: btree::FileGrowth, bytes: usize) -> ExtentWrite {
        let compression = self.begin_compression(bytes).map(Box::new);
        ExtentWrite { early: None, growth: Some(Box::new(growth)), compression }
    }

    /// Like [`Store::begin_extents`], without waiting for compression.
    pub(crate) fn begin_extents_as_they_are(&mut self, bytes: usize) -> Option<ExtentWrite> {
        self.working.tree.begin_early_except(bytes, |_, _| false).map(ExtentWrite::of)
    }

    /// Points the store at the written extents. Their memory is freed after the next [`Store::publish`].
    pub fn end_extents(&mut self, done: ExtentWriteDone) -> Result<(), Error> {
        if let Some(early) = done.early {
            self.working.tree.end_early(*early)?;
        }
        if let Some(job) = done.compression {
            self.end_compression(*job)?;
        }
        Ok(())
    }
}

impl Store {
    /// The memory of the dirty pages, and the memory that the events of the deferred changes would take.
    #[inline]
    pub fn changed_bytes(&self) -> usize {
        self.working.tree.dirty_bytes() + self.reporter.deferred_bytes()
    }

    /// Call it when the changes are published.
    #[cold]
    pub(super) fn end_spills(&mut self) {
        self.has_spills = false;
        self.working.tree.end_spills();
        self.compressor.compress_stored_history(&self.working);
    }
}

impl Write<'_> {
    /// The store with the changes so far. Its revision is still the one before this write.
    #[inline]
    pub fn store(&self) -> &Store {
        self.store
    }

    /// The caller must neither publish nor change a key.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        self.store
    }

    /// Moves all changes from memory to the file. No background write may be in progress. `pace` and the errors are as
    /// in [`Checkpoint::run`](super::Checkpoint::run), and the reserve of the file counts as used. After any spill, the
    /// owner calls [`Store::discard_incomplete_changes`] when it has published.
    pub fn spill(&mut self, pace: &mut dyn FnMut(u64)) -> Result<(), Error> {
        let store = &mut *self.store;
        assert!(store.exclusive.is_none(), "an exclusive write has its own spills");
        if !store.has_spills {
            store.has_spills = true;
            store.working.tree.begin_spills();
        }
        store.reporter.drop_deferred();
        store.working.close_tail_or_poison()?;
        store.working.tree.spill(pace)
    }
}
