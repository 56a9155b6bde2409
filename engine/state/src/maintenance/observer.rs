//! What maintenance reports to its host.

use std::time::Duration;

use engine::{MaintenanceOutput, WriterEvent};

use super::Event;

/// Observes maintenance, for metrics and for callers that wait. The methods run on the thread of the work, and must not
/// block.
pub trait Observer: Send + Sync {
    /// Some work has finished.
    fn event(&self, _event: Event) {}

    /// The writer thread has begun or ended a write, or has finished a checkpoint.
    fn writer(&self, _event: WriterEvent) {}

    /// An iteration has run.
    fn stepped(&self, _output: &MaintenanceOutput) {}

    /// A slice of compaction has removed this many records. `total` is the time of the compaction, if it has ended.
    fn compacted(&self, _removed: u64, _took: Duration, _total: Option<Duration>) {}

    /// A checkpoint, or the growth of the file for the next one, has failed for lack of space.
    fn checkpoint_without_space(&self) {}

    /// Old views keep this many bytes from being reused.
    fn held_by_views(&self, _bytes: u64) {}

    /// Scrubbing has verified more bytes.
    fn scrubbed(&self, _bytes: u64) {}

    /// Scrubbing has found corruption.
    fn scrub_failed(&self) {}
}

/// Observes nothing.
impl Observer for () {}
