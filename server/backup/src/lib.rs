//! Checkpoints of a store and the log after them, kept in a folder or an object store; and any moment restored from them.
//!
//! ```text
//!   store -> tap (memory, bounded) -> shipper ->  <history>/log/<from>_<to>
//!     |                                           <history>/head
//!     +-> a view -------------------> keeper  ->  <history>/checkpoint/<at>_<part>
//! ```
//!
//! The log holds what entries *did*, not what they asked for: records, leases, users, compactions. A checkpoint is the
//! same for an empty store. So a restore streams both into a database, and needs no state machine.
//!
//! A *history* is one cluster's sequence of entries. A restored cluster may have the ids, indexes and revisions of the one
//! it came from, so a member adds to a history only where it can show that this is its own (`lineage.rs`), and otherwise
//! begins a new one.
//!
//! # Why a crash or a second writer is harmless
//!
//! - Only entries that are committed and durable leave the tap. Two members that both believe they lead write pieces that
//!   overlap and agree; a restore skips what it has already. No lock or conditional write is needed.
//! - A piece appears whole or not at all, and a checkpoint counts once all of its parts are there.
//! - The head is written after the pieces it speaks of. One that is behind makes the next writer repeat something.
//! - What the tap lacks after a restart or a peer's snapshot is recalled from the store's own revisions. Where that fails
//!   there is a gap, and the keeper writes a checkpoint.

mod archive;
mod catalog;
mod checkpoint;
mod effects;
mod error;
mod head;
mod keeper;
mod key;
mod lineage;
mod location;
mod mark;
#[cfg(feature = "testing")]
pub mod parsers;
mod piece;
mod remote;
mod replay;
mod service;
mod settings;
mod shipper;
mod tap;
#[cfg(test)]
mod tests;

pub use archive::{Archive, Plan, Stretch, Target};
pub use error::Error;
pub use key::Key;
pub use location::Location;
pub use mark::{Mark, Time};
pub use replay::Restored;
pub use service::{Backup, Health, Member, Options, Prepared, Role};
pub use tap::{MOST_BUFFER_BYTES, Tap};
