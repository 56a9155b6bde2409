//! Maintenance: the checkpoints, compaction and defragmentation that keep a store small and quick to open.
//!
//! The owner of the store provides the thread and the clock, and runs one step between two batches (`maintainer`). The
//! decisions are pure functions of sizes and times: when a checkpoint is due (`checkpoints`), its write rate (`pacer`),
//! the time budget of a step (`slices`), when to defragment (`auto_defragment`), how fast (`defragmenter`) and in which
//! stages (`defragmentation`), when the file grows (`disk_space`), when writes wait for a compaction
//! (`compaction_lag`), and when the next step is needed (`next_step`). Only the background writer thread (`writer`)
//! sleeps and reads the system clock. A tool runs the same steps (`offline`).

mod auto_defragment;
mod checkpoints;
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
pub use checkpoints::{CheckpointPolicy, MemoryPressure};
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
