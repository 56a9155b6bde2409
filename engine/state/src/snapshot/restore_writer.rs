//! Writes a store to disk during a restore, so that its memory does not grow with the snapshot.
//!
//! History is immutable, so a thread writes one batch while the next is built. The key index changes everywhere, and
//! stays in memory up to a limit.

use base::thresholds::crossed;
use engine::{BackgroundWrite, BackgroundWriteDone, BackgroundWriter, Store};

use crate::thresholds::{MAX_RESTORED_DIRTY_BYTES, RESTORED_BATCH_BYTES};

use crate::snapshot::Error;

/// The most bytes that one background write compresses. With more, the writes of values that do not compress would
/// overtake compression.
const COMPRESSED_BATCH_BYTES: usize = 4 << 20;
/// [`checkpoint_if_needed`] writes a checkpoint at this many dirty bytes.
const MAX_DIRTY_BYTES: usize = 256 << 20;
/// Keys that arrive in any order change most leaves between two checkpoints, so they get this fraction of the memory.
const MEMORY_DIVISOR: u64 = 4;
/// The limit for keys that arrive in order, whose leaves are written once.
const SORTED_DIRTY_BYTES: usize = 64 << 20;

/// Writes and compresses a store in the background. Dropping it waits for the write in progress.
pub struct RestoreWriter {
    writer: BackgroundWriter,
    max_dirty_bytes: usize,
    /// The store has had values to compress.
    compresses: bool,
    /// The values that only a checkpoint writes, such as dictionaries. They do not count toward a batch.
    held_bytes: usize,
}

impl RestoreWriter {
    /// For records in the order of their revisions.
    pub fn start() -> RestoreWriter {
        RestoreWriter {
            writer: BackgroundWriter::new(|_| ()),
            max_dirty_bytes: usize::try_from(engine::process_memory() / MEMORY_DIVISOR).unwrap_or(usize::MAX),
            compresses: false,
            held_bytes: 0,
        }
    }

    pub(crate) fn for_sorted_keys() -> RestoreWriter {
        let writer = RestoreWriter::start();
        RestoreWriter { max_dirty_bytes: writer.max_dirty_bytes.min(SORTED_DIRTY_BYTES), ..writer }
    }

    /// Starts the next write if one is due.
    pub fn after_change(&mut self, store: &mut Store) -> Result<(), Error> {
        let due = store.checkpoint_backlog();
        let max_dirty_bytes =
            self.max_dirty_bytes.min(store.max_dirty_bytes()).min(MAX_RESTORED_DIRTY_BYTES.get());
        self.held_bytes = self.held_bytes.min(due.whole_bytes);
        let has_full_batch = due.whole_bytes - self.held_bytes >= RESTORED_BATCH_BYTES.get();
        if !has_full_batch && due.dirty_bytes < max_dirty_bytes {
            return Ok(());
        }

        self.wait(store)?;
        if store.checkpoint_backlog().dirty_bytes >= max_dirty_bytes {
            crossed!(MAX_RESTORED_DIRTY_BYTES);
            store.checkpoint_now()?;
        }
        if has_full_batch {
            crossed!(RESTORED_BATCH_BYTES);
        }
        let has_begun = self.begin(store);
        if !has_begun {
            self.held_bytes = store.checkpoint_backlog().whole_bytes;
        }
        Ok(())
    }

    fn compresses(&mut self, store: &Store) -> bool {
        self.compresses = self.compresses || store.has_values_to_compress();
        self.compresses
    }

    /// Returns whether there was something to write or to compress.
    fn begin(&mut self, store: &mut Store) -> bool {
        store.publish();
        let bytes = if self.compresses(store) {
            COMPRESSED_BATCH_BYTES
        } else {
            store.checkpoint_backlog().whole_bytes
        };
        let Some(extents) = store.begin_extents(bytes) else { return false };
        self.writer.begin(BackgroundWrite::Extents(extents.with_overlapped_read_back()));
        true
    }

    /// Like [`RestoreWriter::wait`], and compresses the last values.
    pub fn finish(&mut self, store: &mut Store) -> Result<(), Error> {
        self.wait(store)?;
        while self.compresses(store) && self.begin(store) {
            self.wait(store)?;
        }
        Ok(())
    }

    /// Waits for the write in progress. A checkpoint can begin only after that.
    pub fn wait(&mut self, store: &mut Store) -> Result<(), Error> {
        match self.writer.wait().transpose()? {
            None => {}
            Some(BackgroundWriteDone::Extents(done)) => store.end_extents(done)?,
            // A checkpoint needs less space, or reports how much is missing.
            Some(BackgroundWriteDone::NoRoom) => store.checkpoint_now()?,
            Some(_) => unreachable!("only extents are written in the background"),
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
