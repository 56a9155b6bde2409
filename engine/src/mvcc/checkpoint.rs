//! Checkpoints of a store, which make its published state durable.
//!
//! 1. [`Store::begin_checkpoint`] takes the newest view, on the writer's thread.
//! 2. [`Checkpoint::run`] writes and syncs the dirty pages of that view, and then a meta page. It runs on any thread,
//!    while writes continue. When it has returned, the view is durable.
//! 3. The *swap* points the working state at the written pages, so that their memory can be freed
//!    ([`Store::swap_begin`] and [`Store::swap_slice`], or [`Store::end_checkpoint`] for both).

use base::mutants::fault;

use super::append::Appended;
use super::{Applied, Store};
use crate::btree;
use crate::error::Error;

/// A process that has changed no key may still store a few pages, such as for the time of its leases. Up to this size
/// they bypass the page cache, where each would make a folio of up to 2 MiB dirty. Linux counts all of that as written.
const MAX_DIRECT_BYTES: usize = 64 << 10;

/// The changes that have accumulated since the last checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointBacklog {
    /// Bytes of changes in memory that the next checkpoint will write.
    pub dirty_bytes: usize,
    /// The part of `dirty_bytes` in closed extents, which [`Store::begin_extents`] can write early.
    pub whole_bytes: usize,
    /// Bytes of the file that the next checkpoint frees, unless views pin them.
    pub replaced_bytes: u64,
    /// Free bytes in the file. If the next checkpoint needs more, the file must grow. Unreliable during a checkpoint.
    pub room_bytes: u64,
    /// Log entries that a restart would replay.
    pub entries: u64,
    /// Bytes of the records of these entries, which a replay would hold in memory.
    pub record_bytes: u64,
}

/// A published state to be written to disk. Call [`Checkpoint::run`] on a background thread. Dropping it aborts it.
pub struct Checkpoint {
    tree: btree::Checkpoint,
    position: WritePosition,
}

/// The result of a checkpoint, for [`Store::swap_begin`].
pub struct CheckpointDone {
    tree: btree::CheckpointDone,
    position: WritePosition,
}

/// How far the writes had come in the state of a checkpoint.
#[derive(Clone, Copy)]
pub(super) struct WritePosition {
    applied: Applied,
    appended: Appended,
}

impl WritePosition {
    pub(super) fn new(applied: Applied, appended: Appended) -> WritePosition {
        WritePosition { applied, appended }
    }

    pub(super) fn appended(self) -> Appended {
        self.appended
    }
}

impl Checkpoint {
    /// Writes the state and makes it durable. `pace` is called with the size of each chunk of at most 256 KiB, and may
    /// sleep to limit the rate. After [`Error::NoSpace`], or [`Error::Limit`] on the file's size, the checkpoint has no
    /// effect and another one may be started. Any other error is fatal to the store.
    pub fn run(self, pace: &mut dyn FnMut(u64)) -> Result<CheckpointDone, Error> {
        let Checkpoint { tree, position } = self;
        Ok(CheckpointDone { tree: tree.run(pace)?, position })
    }
}

impl Store {
    /// How far the log had been applied in the last completed checkpoint.
    pub fn durable_applied(&self) -> Applied {
        self.durable.applied
    }

    /// The changes that a checkpoint would write now.
    pub fn checkpoint_backlog(&self) -> CheckpointBacklog {
        CheckpointBacklog {
            dirty_bytes: self.working.tree.dirty_bytes(),
            whole_bytes: self.working.tree.early_bytes(),
            replaced_bytes: self.working.tree.replaced_bytes(),
            room_bytes: self.working.tree.bytes_for_dirty_pages(),
            entries: self.working.state.applied.index.saturating_sub(self.durable.applied.index),
            record_bytes: self.appended_bytes() - self.durable.appended.bytes,
        }
    }

    /// The records that a restart would replay.
    pub(crate) fn records_to_replay(&self) -> u64 {
        self.working.appender.appended().records - self.durable.appended.records
    }

    /// Whether the last completed checkpoint contains every change. False after a failure, with unpublished changes,
    /// and during a checkpoint.
    pub fn is_checkpointed(&self) -> bool {
        self.working.appender.open_extent().is_none()
            && self.working.state == self.published
            && self.working.tree.is_checkpointed()
    }

    /// Starts a checkpoint of the published state. Returns `None` if one is in progress, nothing has changed, or a
    /// change is unpublished. In the last case, retry after [`Store::publish`].
    pub fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        self.assert_no_partial_write();
        if !self.working.tree.may_checkpoint() || !self.is_published() {
            return None;
        }

        // A checkpoint writes only the tree, so the open extent must enter the tree first.
        fault!(
            EngineFault::TailNotInCheckpoint,
            self.working.appender.roll_back(self.working.appender.appended())
        );
        if self.working.appender.open_extent().is_some() {
            if self.working.close_tail().is_err() {
                // The extent's records may now be missing from the tree, so no checkpoint may follow.
                self.working.tree.poison();
                return None;
            }
            self.publish();
        }

        let mut dictionary = None;
        fault!(EngineFault::DictionaryNotDurable, dictionary = self.truncate_newest_dictionary());
        let tree = self.working.tree.begin_checkpoint();
        fault!(EngineFault::DictionaryNotDurable, self.restore_dictionary(dictionary));
        let mut tree = tree?;
        if self.working.state.revision == self.opened_revision
            && self.working.tree.dirty_bytes() <= MAX_DIRECT_BYTES
        {
            tree.bypass_cache();
        }
        let position = WritePosition::new(self.published.applied, self.working.appender.appended());
        Some(Checkpoint { tree, position })
    }

    /// Completes a checkpoint with the whole swap in one call. The memory of the written pages is freed after the next
    /// [`Store::publish`], once older views are dropped.
    pub fn end_checkpoint(&mut self, done: CheckpointDone) -> Result<(), Error> {
        if !self.working.tree.has_begun(&done.tree) {
            // The checkpoint belongs to a store that `install` has replaced.
            return Ok(());
        }
        self.durable = done.position;
        self.working.tree.end_checkpoint(done.tree)
    }

    /// Completes a checkpoint, which advances [`Store::durable_applied`], and starts its swap. Call
    /// [`Store::swap_slice`] until it returns false, to free the memory of the written pages. A checkpoint of a
    /// replaced store is ignored.
    pub fn swap_begin(&mut self, done: CheckpointDone) {
        let is_own = self.working.tree.has_begun(&done.tree);
        fault!(Mutant::UpkeepOutlivesSnapshot, let is_own = true);
        if !is_own {
            return;
        }
        self.durable = done.position;
        self.working.tree.swap_begin(done.tree);
    }

    /// Swaps references to memory for references to the file, in up to `max_pages` pages. Returns whether work remains.
    /// Any operation is allowed between two slices, but the next checkpoint starts only after the last one. Publish
    /// afterwards, because older views pin the memory.
    pub fn swap_slice(&mut self, max_pages: usize) -> Result<bool, Error> {
        self.working.tree.swap_slice(max_pages)
    }

    /// Publishes, checkpoints and releases memory on this thread. For a caller with exclusive use of the store.
    pub fn checkpoint_now(&mut self) -> Result<(), Error> {
        self.publish();
        if let Some(checkpoint) = self.begin_checkpoint() {
            let done = checkpoint.run(&mut |_| ())?;
            self.end_checkpoint(done)?;
            self.publish();
            self.working.tree.reclaim_all_pages();
            while self.release_memory() {}
        }
        Ok(())
    }
}
