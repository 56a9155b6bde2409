//! What the store brings to disk on another thread, while it goes on.

use super::store::{Checkpoint, CheckpointDone, Store};
use crate::btree;
use crate::error::Error;

/// On its way to disk; [`Writing::run`] belongs on a background thread. Dropped before, it never was. One at a time: the
/// next one begins when this one has been taken over.
pub enum Writing {
    /// A state of everything.
    Checkpoint(Box<Checkpoint>),
    /// Extents of history that are whole.
    Extents(Extents),
}

/// Written, and to be taken over by the store.
pub enum Written {
    /// For [`Store::swap_begin`].
    Checkpoint(Box<CheckpointDone>),
    /// For [`Store::end_extents`].
    Extents(ExtentsDone),
    /// Nothing: there was no room for extents beside what the next checkpoint needs. One that begins now finds it, and frees what
    /// was replaced.
    NoRoom,
}

impl Writing {
    /// Bytes a second to write it with, where a checkpoint is written with `checkpoint`. Extents are written twice as fast: in
    /// a few MiB at a time, with a pause until there are as many again.
    pub fn rate(&self, checkpoint: u64) -> u64 {
        match self {
            Writing::Checkpoint(_) => checkpoint,
            Writing::Extents(_) => checkpoint.saturating_mul(2),
        }
    }

    /// Writes it. After each piece of at most 256 KiB `pace` is called with its bytes: it waits as long as the device is
    /// wanted by others. Errors are those of [`Checkpoint::run`].
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<Written, Error> {
        match self {
            Writing::Checkpoint(checkpoint) => {
                checkpoint.run(pace).map(|done| Written::Checkpoint(Box::new(done)))
            }
            Writing::Extents(extents) => match extents.run(pace) {
                Err(Error::NoSpace { .. } | Error::Limit { .. }) => Ok(Written::NoRoom),
                done => done.map(Written::Extents),
            },
        }
    }
}

/// Extents that no checkpoint has yet. They never change, so there is no use in keeping them in memory until the next one.
pub struct Extents(Box<btree::Early>);

/// What writing them hands back to [`Store::end_extents`].
pub struct ExtentsDone(Box<btree::EarlyDone>);

impl Extents {
    /// For a store that nobody else uses yet: the device reads them back while it still writes, which would hold up a log.
    pub fn hurried(mut self) -> Extents {
        self.0.overlaps = true;
        self
    }

    /// Writes them and reads them back; the next checkpoint makes them durable. Errors are those of [`Checkpoint::run`].
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<ExtentsDone, Error> {
        self.0.run(pace).map(|done| ExtentsDone(Box::new(done)))
    }
}

impl Store {
    /// Has whole extents of about so many bytes written, the oldest first. `None` while a checkpoint or other extents are
    /// under way, when there are none, and while something is not published.
    pub fn begin_extents(&mut self, bytes: usize) -> Option<Extents> {
        self.assert_whole();
        self.tree.begin_early(bytes).map(|early| Extents(Box::new(early)))
    }

    /// Has the store find them in the file from now on. Their memory goes after the next [`Store::publish`].
    pub fn end_extents(&mut self, done: ExtentsDone) -> Result<(), Error> {
        self.tree.end_early(*done.0)
    }
}
