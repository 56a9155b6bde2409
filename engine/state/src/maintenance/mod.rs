//! Background maintenance of a member's storage: checkpoints, compaction, defragmentation and scrubbing.
//!
//! ```text
//!  apply stage, between batches          graven-writer             graven-background
//!  Maintainer: slices of about 1 ms      paced checkpoint writes   hashes at compactions
//!    swap, compact, defragment      -->  begin ... done            prefetches pages for slices
//!    begins and ends checkpoints    <--                            scrubbing
//! ```
//!
//! The owner of the store calls `Maintainer::step` between two batches (`maintainer/step.rs`), and gets a [`Report`].
//! The server makes metrics of it, and the library wakes its callers. What is due, and when, is decided by
//! [`engine::Schedules`] from numbers and times alone. This module has the threads, the limits and the log output.
//!
//! The owner tells the maintainer how far the log is durable. A checkpoint is held back until the log has all its entries
//! (`maintainer/checkpoints.rs`). A report then says which part of the log a finished checkpoint has made obsolete.
//!
//! A slice that moves pages touches only those that the background thread has already read (`engine::ReadAhead`), because
//! a read from the device would delay the next request.
//!
//! Maintenance never changes what clients see. A crash at any point is harmless: an unfinished checkpoint is ignored,
//! and a slice is either part of the next checkpoint or lost entirely.

mod background;
mod maintainer;
mod scrub;
#[cfg(test)]
mod tests;

#[cfg(feature = "testing")]
pub use background::HAS_FIXED_PRIORITIES;
pub use background::{Worked, Worker, enable_low_priorities, urgent_cpu_time};
pub use engine::CheckpointPolicy;
pub use maintainer::{
    Compacted, ErasureFailure, LONG_VIEW_THRESHOLD, Maintainer, MemoryEffect, MemoryPressure, Options,
    Report, ThreadStats,
};
pub use scrub::ScrubParts;
