//! What keeps a member small, quick to start and sure of its data, without anybody noticing.
//!
//! ```text
//!  driver's thread, between batches      graven-writer             graven-background
//!  keeper: slices of about 1 ms          checkpoints, paced        hashes at compactions
//!    swap, compact, defragment      -->  begin ... done            reads what slices will look at
//!    checkpoints begin and end      <--                            scrubbing
//! ```
//!
//! What is decided is decided from numbers and times alone and tested that way. What a turn does, and when a checkpoint or
//! a defragmentation is due, is the engine's to say (`engine::Keeper`); here it is counted and told (`keeper`), callers get
//! their answers (`defragment`), and it is said how fast everything is read again (`scrub_plan`), when a disk stalls
//! (`watchdog`), and which views are held for too long (`long_views`).
//!
//! Slices of compaction and defragmentation look at nothing that the background thread has not read and verified before
//! (`engine::ReadAhead`): a page that comes from the device now would hold the next request up.
//!
//! Nothing here changes what clients see. A crash at any point is harmless because every step is the engine's own: a
//! checkpoint that did not end was never there, a slice is part of the next checkpoint or did not happen.

mod background;
mod defragment;
mod disk_watchdog;
mod error;
mod events;
#[cfg(test)]
mod inline;
mod long_views;
mod maintainer;
mod memory_pressure;
pub(crate) mod priority;
mod scrub;
mod scrub_rate;

pub use defragment::DefragmentRequests;
pub use disk_watchdog::{OnStall, Stall, Watchdog, WatchedDisk, Writes};
pub use engine::CheckpointPolicy;
pub(crate) use error::Error;
pub use events::{Event, Events};
pub use long_views::LONG_VIEW_THRESHOLD;
pub use maintainer::{Maintainer, Parts as MaintainerParts};
pub(crate) use memory_pressure::MemoryEffect;
pub use memory_pressure::MemoryPressure;
pub use scrub::ScrubParts;
