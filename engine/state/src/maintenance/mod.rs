//! Background maintenance of a member's storage: checkpoints, compaction, defragmentation and scrubbing.
//!
//! ```text
//!  apply stage, between batches          graven-writer             graven-background
//!  Maintainer: slices of about 1 ms      paced checkpoint writes   hashes at compactions
//!    swap, compact, defragment      -->  begin ... done            prefetches pages for slices
//!    begins and ends checkpoints    <--                            scrubbing
//! ```
//!
//! All decisions depend only on numbers and times, and are tested that way. The engine (`engine::Maintainer`) decides what
//! an iteration does, and when a checkpoint or defragmentation is due. This module adds the threads and logging
//! (`maintainer/step.rs` has one iteration), paces scrubbing (`scrub_rate.rs`), and detects long-lived views
//! (`long_views.rs`).
//!
//! The owner of the store runs the iterations between two batches, and tells the maintainer how far the log is durable.
//! A checkpoint is held back until the log has all its entries (`maintainer/checkpoints.rs`). An iteration then tells
//! the owner which part of the log a finished checkpoint has made obsolete.
//!
//! A compaction or defragmentation slice touches only pages that the background thread has already read
//! (`engine::ReadAhead`), because a read from the device would delay the next request. The exception is a compaction at
//! full speed (`requests.rs`), which reads the leaves of a file that fits into the memory itself.
//!
//! Maintenance never changes what clients see. A crash at any point is harmless: an unfinished checkpoint is ignored,
//! and a slice is either part of the next checkpoint or lost entirely.

mod background;
mod erasure;
mod error;
mod events;
#[cfg(feature = "testing")]
mod inline;
mod long_views;
mod maintainer;
mod memory_pressure;
mod observer;
pub mod priority;
mod replay_size;
mod requests;
mod scrub;
mod scrub_rate;
#[cfg(test)]
mod tests;

pub use background::urgent_cpu_time;
pub use background::{Worked, Worker};
pub use engine::CheckpointPolicy;
pub use erasure::ErasureFailure;
pub use error::Error;
pub use events::{Event, Events};
pub use long_views::LONG_VIEW_THRESHOLD;
pub use maintainer::{Maintainer, Options};
pub use memory_pressure::{MemoryEffect, MemoryPressure};
pub use observer::Observer;
pub use scrub::ScrubParts;
