#![doc = include_str!("README.md")]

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
