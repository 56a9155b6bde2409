//! What the owner of a store passes to a maintenance step, and what it gets back.

use std::time::{Duration, Instant};

use crate::error::Error;
use crate::maintenance::checkpoint_policy::MemoryPressure;
use crate::maintenance::defragmenter::{DefragmentFinished, DefragmentStarted};
use crate::maintenance::slices::SliceKind;
use crate::mvcc::{BackgroundWrite, BackgroundWriteDone, ReadAhead, Slice};

/// The input of [`Maintainer::step`](super::Maintainer::step).
#[derive(Default)]
pub struct MaintenanceInput {
    /// The result of [`MaintenanceOutput::write`], passed once.
    pub written: Option<Result<BackgroundWriteDone, Error>>,
    /// The completed [`MaintenanceOutput::read`].
    pub read: Option<ReadAhead>,
    /// Pauses compaction, because the obsolete records are still needed.
    pub holds_compaction: bool,
    /// Requests an immediate checkpoint.
    pub wants_checkpoint: bool,
}

/// The output of [`Maintainer::step`](super::Maintainer::step): what happened, and the work for background threads.
#[derive(Default)]
pub struct MaintenanceOutput {
    /// The outcome of the background write that was passed in.
    pub taken: Option<BackgroundWriteOutcome>,
    /// The memory pressure before the slices, from the dirty pages, and from pages that views pin beyond their own
    /// limit. It is at least [`MemoryPressure::Full`] while the early writes of extents, or a compaction, are too far
    /// behind the writes.
    pub memory: MemoryPressure,
    /// Set if a defragmentation started.
    pub defragmenting: Option<DefragmentStarted>,
    /// Set if a defragmentation ended.
    pub defragmented: Option<DefragmentFinished>,
    /// The slices that ran, in order; at most one of each kind, after those of a wait for the log.
    pub slices: Vec<TimedSlice>,
    /// The result of the compaction slice.
    pub compacted: Option<Slice>,
    /// Whether the next step has work immediately.
    pub again: bool,
    /// A read-ahead for a background thread, which calls [`ReadAhead::read`].
    pub read: Option<ReadAhead>,
    /// A write for the background writer thread.
    pub write: Option<BackgroundWrite>,
}

/// The outcome of a background write.
#[derive(Debug)]
pub enum BackgroundWriteOutcome {
    /// The checkpoint is durable: see [`Store::durable_applied`](crate::Store::durable_applied).
    Checkpoint {
        /// The previous attempt ran out of space.
        had_no_space: bool,
    },
    /// The extents were written, or the file has grown for later changes.
    Extents,
    /// The file could not grow. If extents were waiting for that, a checkpoint follows to free space.
    NoRoom,
    /// The checkpoint ran out of space and will be retried. Reads continue, and so do writes that free space.
    NoSpace {
        /// The cause.
        error: Error,
        /// The backoff before the retry.
        retry_in: Duration,
        /// Whether this is the first failure in a row.
        is_first: bool,
    },
}

/// The timing of one slice, by the clock passed to the step.
#[derive(Clone, Copy, Debug)]
pub struct TimedSlice {
    /// The kind of slice.
    pub work: SliceKind,
    /// When it began.
    pub began: Instant,
    /// When it ended.
    pub ended: Instant,
}
