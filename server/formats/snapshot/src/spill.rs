//! Brings a store to disk while it is being filled, so that its memory does not grow with the snapshot.
//!
//! History never changes: a thread writes one batch of it while the next is put together. The index of keys changes all over,
//! and stays in memory for as long as that is reasonable.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use engine::{Store, Writer, Writing, Written};

use crate::Error;

/// History that is written at once. After each batch the pages of the index are copied anew as they change.
const BATCH_BYTES: usize = 16 << 20;
/// Everything is written whenever so many bytes of changes are in memory.
const MOST_DIRTY_BYTES: usize = 256 << 20;

/// Dropped, it waits for what is being written.
pub(crate) struct Spill(Writer);

impl Spill {
    pub(crate) fn start() -> Result<Spill, Error> {
        let unpaced = Arc::new(AtomicU64::new(u64::MAX));
        Ok(Spill(Writer::start("graven-restore", unpaced, || (), |_| ())?))
    }

    /// To be called after each change.
    pub(crate) fn keep_up(&mut self, store: &mut Store) -> Result<(), Error> {
        let due = store.checkpoint_due();
        if due.whole_bytes < BATCH_BYTES && due.dirty_bytes < MOST_DIRTY_BYTES {
            return Ok(());
        }
        self.wait(store)?;
        keep_if_many(store)?;
        store.publish();
        if let Some(extents) = store.begin_extents(due.whole_bytes) {
            self.0.begin(Writing::Extents(extents.hurried()));
        }
        Ok(())
    }

    /// Until nothing is being written: only then can a checkpoint begin.
    pub(crate) fn wait(&mut self, store: &mut Store) -> Result<(), Error> {
        match self.0.wait().transpose()? {
            None => {}
            Some(Written::Extents(done)) => store.end_extents(done)?,
            Some(Written::Checkpoint(done)) => store.end_checkpoint(*done)?,
            // A checkpoint does with less room, or says how much is missing.
            Some(Written::NoRoom) => store.store_all()?,
        }
        Ok(())
    }
}

/// Writes everything if much has gathered.
pub fn keep_if_many(store: &mut Store) -> Result<(), Error> {
    if store.checkpoint_due().dirty_bytes >= MOST_DIRTY_BYTES {
        store.store_all()?;
    }
    Ok(())
}
