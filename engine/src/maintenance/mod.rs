//! When checkpoints, the sweep and defragmentation run. `engine/DESIGN.md` says what a step of maintenance guarantees.
//!
//! This module has the slices, and the `Schedules` that say what is due. The `Maintainer` of `graven-state` has the
//! threads and the clock.
//!
//! ```text
//!  the owner's thread                            background threads
//!
//!  batch of writes, publish
//!  step: complete_{read,write,sweep}    <------  their results
//!        run_slices
//!        begin_sweep                    ------>  Sweepers: steps of the sweep
//!        begin_read                     ------>  ReadAhead::read: the pages that a defragmentation moves
//!        begin_write                    ------>  BackgroundWriter: a checkpoint, or extents
//!  batch of writes, publish
//! ```
//!
//! At most one background write and one read-ahead are in progress, beside a few steps of the sweep. If the background
//! writer has fallen behind with the reserve for a full disk, a step grows the file itself.

mod auto_defragment;
mod backpressure;
mod checkpoint_policy;
mod checkpoint_schedule;
mod defragmentation;
mod defragmenter;
mod disk_space;
mod pacer;
mod schedules;
mod slices;
mod sweep_schedule;
mod sweepers;
mod writer;

pub use backpressure::Backpressure;
pub use checkpoint_policy::{CheckpointPolicy, MemoryPressure};
pub use checkpoint_schedule::Schedule;
#[cfg(test)]
pub(crate) use defragmentation::Defragmentation;
pub use defragmentation::READ_AHEAD_BYTES;
pub use defragmenter::{DefragmentFinished, DefragmentStarted, Defragmenter, Goal};
pub use pacer::Pacer;
pub use schedules::{Schedules, Slices, TimedSlice, VERIFICATION_LIFETIME, WriteOutcome};
pub use slices::SliceKind;
pub use sweepers::Sweepers;
pub use writer::{BackgroundWriter, WriterEvent};
