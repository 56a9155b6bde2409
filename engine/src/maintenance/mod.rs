#![doc = include_str!("README.md")]

mod auto_defragment;
mod backpressure;
mod checkpoint_policy;
mod checkpoint_schedule;
mod compaction_lag;
mod defragmentation;
mod defragmenter;
mod disk_space;
mod maintainer;
mod next_step;
mod offline;
mod pacer;
mod slices;
mod writer;

pub use auto_defragment::AutoDefragment;
pub use checkpoint_policy::{CheckpointPolicy, MemoryPressure};
#[cfg(test)]
pub(crate) use defragmentation::Defragmentation;
pub use defragmentation::READ_AHEAD_BYTES;
pub use defragmenter::{DefragmentFinished, DefragmentStarted};
pub use maintainer::{
    BackgroundWriteOutcome, Maintainer, MaintenanceInput, MaintenanceOutput, TimedSlice,
    VERIFICATION_LIFETIME,
};
pub use pacer::Pacer;
pub use slices::SliceKind;
pub use writer::{BackgroundWriter, WriterEvent};
