//! A sole member without a network: the server's data directory, log, state machine and maintenance, inside a program.
//!
//! ```text
//!   callers --> Queue --> Committer: check, one durable write for the group, apply --> ChangeSink, then the callers
//!                 ^           |
//!   graven-store -'           '--> a step of maintenance: checkpoints, compaction, defragmentation
//! ```
//!
//! There is no raft: a sole member is its own quorum, so an entry is committed as soon as it is durable.
//!
//! The entries are those that the server writes, so each can open what the other has left. A directory with other
//! members is rejected (`membership.rs`).
//!
//! A caller that waits for its request commits all queued ones on its own thread, unless another is doing so
//! (`queue.rs`, `commit.rs`). A write is acknowledged only when its entry is durable, applied and published. Without
//! [`Options::syncs_writes`], the entry is appended to the log later, in order, and before any checkpoint that contains
//! it. Until then the kernel has it in another file (`storage::unsynced`).
//!
//! The thread `graven-store` does the work that no caller brings, and sleeps while there is none (`tasks.rs`).
//!
//! The server exits after a storage error. Here the first one poisons the member (`shared.rs`): every waiting and later
//! call returns it, and no last checkpoint is written. The next open recovers as after a crash.
//!
//! The child of a `fork` has none of the member's threads, and its copies of their locks may be held forever. So every
//! call fails there before it takes a lock, and dropping the member does nothing.
//!
//! The package `graven` is built on this module, which cannot move there: its paths are released, and that package
//! depends on this one. [`Error`] is released with a fixed list of variants, so `graven` converts it to its own type.

mod alarms;
mod commit;
mod directory;
mod error;
mod expiry;
mod failures;
mod leases;
mod log;
mod machine;
mod member;
mod membership;
mod offline;
mod open;
mod options;
mod parker;
mod platform;
mod progress;
mod propose;
mod queue;
mod read_only;
mod request;
mod shared;
mod stack;
mod tasks;
#[cfg(test)]
mod tests;
mod ticket;
mod timer;

pub use crate::compaction::AutoCompaction;
pub use error::{AccessError, Cause, Error};
pub use leases::LeaseTime;
pub use member::LocalMember;
#[doc(hidden)]
pub use offline::erase_log;
pub use open::Recovery;
pub use options::{MaintenanceStep, Observer, OpenMode, Options};
#[doc(hidden)]
pub use parker::Parker;
#[doc(hidden)]
pub use platform::check_platform;
pub use propose::Pending;
pub use request::{Check, Request, Response};
pub use shared::MaintenanceStatus;

/// Receives the applied changes, on whichever thread applies. It must not block, or call the member.
pub trait ChangeSink: Send + Sync {
    /// All changes of a batch, in revision order, never empty. Readers see them; their writers have
    /// no response yet. Also called during `open`, for replayed entries. Changes left in the list are dropped.
    fn publish(&self, changes: &mut Vec<engine::Change>);

    /// Called before [`ChangeSink::publish`], with the revision of the batch's last change. If it returns true, the changes
    /// are neither built nor published.
    #[doc(hidden)]
    fn skip(&self, _revision: i64) -> bool {
        false
    }

    /// Called once, when the member is poisoned or closed ([`Error::Closed`]). Only after a failed read may a batch that
    /// was in flight still follow.
    fn ended(&self, error: &Error);
}

/// The compactions that deletions cause while no caller writes. The thread `graven-store` calls it.
#[doc(hidden)]
pub trait DeletionPolicy: Send + Sync {
    /// `expired` has the revisions at which leases have expired since the last call. Calls `compact` if that is due, and
    /// returns the time until it may be due again.
    fn run(
        &self,
        reader: &engine::Reader,
        expired: &[i64],
        compact: &dyn Fn(i64),
    ) -> Result<Option<std::time::Duration>, engine::Error>;
}

/// For a member without watches.
impl ChangeSink for () {
    fn publish(&self, _changes: &mut Vec<engine::Change>) {}

    fn skip(&self, _revision: i64) -> bool {
        true
    }

    fn ended(&self, _error: &Error) {}
}
#[doc(hidden)]
pub use stack::on_own_stack;
