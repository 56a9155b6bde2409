//! Continuous backup to a directory or an object store, as checkpoints plus a log, and point-in-time restore.
//!
//! ```text
//!   store -> buffer (memory, bounded) -> shipper      ->  <history>/log/<from>_<to>
//!     |                                                   <history>/heads/<term>-<index>-...
//!     +-> a view ----------------------> checkpointer ->  <history>/checkpoint/<at>_<part>
//! ```
//!
//! The log holds the *effects* of entries, not their requests: records, leases, users, compactions. A checkpoint is the
//! same effects for an empty store. So a restore streams both into a database and needs no state machine.
//!
//! A *history* is one cluster's sequence of entries. A restored cluster may have the same IDs, indexes and revisions as
//! its source. So a member appends only to a history that it can prove is its own (`descent.rs`), and otherwise starts
//! a new one. A history also has its own clock, which never jumps (`timeline.rs`).
//!
//! # Why a crash or a second writer is harmless
//!
//! - Only committed, durable entries leave the buffer. Two members that both believe they lead write objects that
//!   overlap and agree, and a restore skips duplicates. No lock or conditional write is needed.
//! - An object appears atomically and is never overwritten. A checkpoint counts only when all its parts exist.
//! - A head is written after the objects that it refers to. The next writer verifies any objects beyond it.
//! - Changes that the buffer lacks after a restart or a peer's snapshot are reconstructed from the store's revisions.
//!   If that fails, the history has a gap, and a new checkpoint is written.

mod archive;
mod aws_profile;
pub(crate) mod backoff;
mod buffer;
mod catalog;
mod changes;
mod checkpointer;
pub(crate) mod clock;
mod compress;
mod descent;
mod digest;
mod effects;
mod error;
mod head;
mod history;
mod history_file;
mod lineage;
pub(crate) mod location;
mod object;
#[cfg(feature = "testing")]
pub mod parsers;
mod point;
mod remote;
mod replay;
pub(crate) mod retrying_client;
mod schedule;
mod secrets;
mod service;
pub(crate) mod settings;
mod shared;
mod shipper;
mod target_time;
#[cfg(test)]
mod tests;
mod timeline;
pub(crate) mod transport;
mod upload_requests;
mod verify;

pub use archive::{Archive, Plan};
pub use buffer::{ChangeBuffer, MAX_BUFFER_BYTES};
pub use changes::ChangeLog;
pub use error::Error;
use error::Result;
pub use history::HistoryRange;
pub use location::{Location, Risk};
pub use object::Key;
pub use point::{Point, Target, Time};
pub use replay::Restored;
pub use service::{Backup, Prepared};
pub use shared::{Health, Member, Options, Role};
pub use upload_requests::{Upload, Uploader};
pub use verify::Verified;
