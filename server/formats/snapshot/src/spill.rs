//! Writes a store to disk during a restore, so that its memory does not grow with the snapshot.
//!
//! History is immutable, so a thread writes one batch while the next is built. The key index changes everywhere, and
//! stays in memory up to a limit.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use engine::{BackgroundWrite, BackgroundWriteDone, BackgroundWriter, Store};

use crate::Error;

/// The size of a history batch. After each batch, index pages are copied again when they change.
const BATCH_BYTES: usize = 16 << 20;
/// A full checkpoint is written at this many dirty bytes.
const MAX_DIRTY_BYTES: usize = 256 << 20;

/// Dropping it waits for the write in progress.
pub(crate) struct Spill(BackgroundWriter);

impl Spill {
    pub(crate) fn start() -> Result<Spill, Error> {
        let unpaced = Arc::new(AtomicU64::new(u64::MAX));
        Ok(Spill(BackgroundWriter::start("graven-restore", unpaced, || (), |_| ())?))
    }

    pub(crate) fn after_change(&mut self, store: &mut Store) -> Result<(), Error> {
        let due = store.checkpoint_backlog();
        if due.whole_bytes < BATCH_BYTES && due.dirty_bytes < MAX_DIRTY_BYTES {
            return Ok(());
        }
        self.wait(store)?;
        checkpoint_if_needed(store)?;
        store.publish();
        if let Some(extents) = store.begin_extents(due.whole_bytes) {
            self.0.begin(BackgroundWrite::Extents(extents.with_overlapped_read_back()));
        }
        Ok(())
    }

    /// Waits for the write in progress. A checkpoint can begin only after that.
    pub(crate) fn wait(&mut self, store: &mut Store) -> Result<(), Error> {
        match self.0.wait().transpose()? {
            None => {}
            Some(BackgroundWriteDone::Extents(done)) => store.end_extents(done)?,
            Some(BackgroundWriteDone::Checkpoint(done)) => store.end_checkpoint(*done)?,
            // A checkpoint needs less space, or reports how much is missing.
            Some(BackgroundWriteDone::NoRoom) => store.checkpoint_now()?,
        }
        Ok(())
    }
}

/// Writes a checkpoint if the store has too many dirty bytes.
pub fn checkpoint_if_needed(store: &mut Store) -> Result<(), Error> {
    if store.checkpoint_backlog().dirty_bytes >= MAX_DIRTY_BYTES {
        store.checkpoint_now()?;
    }
    Ok(())
}
