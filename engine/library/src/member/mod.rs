//! A store without peers, inside a program: it joins the log, the state machine and maintenance in one data directory.
//!
//! ```text
//!   callers --> Queue --> Committer: check, append and sync, apply, publish --> ChangeSink, then the callers
//!                 ^           |
//!   graven-store -'           '--> a step of maintenance: checkpoints, compaction, defragmentation
//! ```
//!
//! `Committer::commit` in `commit.rs` shows every step of a write. A caller that waits for its request runs that
//! function for all queued requests on its own thread, unless another caller is doing so (`queue.rs`). The thread
//! `graven-store` does the work that no caller brings, and sleeps while there is none (`tasks.rs`).
//!
//! # Guarantees
//!
//! - Requests are applied in the order of the queue. A write is acknowledged only when its entry is durable, applied
//!   and published.
//! - Without `Options::syncs_writes`, a write of keys or leases is acknowledged before it is durable. Its entry is
//!   appended to the log later, in order, and before any checkpoint that contains it. Until then the kernel has it in
//!   another file (`storage/unsynced.rs`), unless `Options::buffers_writes` is set.
//! - An exclusive transaction (`exclusive_handle.rs`) has no entry with its writes, and neither has a write that is too
//!   large for the memory (`commit/route.rs`). Each is durable with a checkpoint of its own.
//! - The first storage error *poisons* the member (`member_state.rs`): every waiting and later call returns it, and no
//!   last checkpoint is written. The next opening recovers as after a crash.
//! - The entries are those that the server writes, so each can open what the other has left.
//!
//! # Assumptions
//!
//! - The member has no peers. It is its own quorum, so an entry is committed as soon as it is durable, without raft. A
//!   directory with other members is rejected (`membership.rs`).
//! - Only the process that has opened the member uses it. The child of a `fork` has none of the member's threads, and
//!   its copies of their locks may be held forever. So every call fails there before it takes a lock, and dropping the
//!   member does nothing.
//!
//! # Why a crash at any point is harmless
//!
//! The database file holds the state after some entry, together with that entry's index. A checkpoint is written only
//! when the log has all its entries, and the log releases entries only when a checkpoint has them
//! (`commit/maintenance.rs`). So the log always continues the database, and opening applies the entries that the
//! database lacks (`open.rs`). A group is one atomic append, so the log has all of it or nothing.

mod alarms;
mod commit;
mod directory;
mod exclusive_handle;
mod expiry;
mod failures;
mod follower;
mod handle;
mod key_changes;
mod leases;
mod lock_wait;
mod log;
mod machine;
mod member_files;
mod member_state;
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
mod stack;
mod tasks;
#[cfg(test)]
mod tests;
mod ticket;
mod timer;

pub use commit::KeyWriter;
pub use exclusive_handle::Exclusive;
pub use handle::LocalMember;
pub use leases::LeaseTime;
pub use leases::{Expired, restore_deadlines};
pub use member_state::MaintenanceStatus;
pub use offline::erase_log;
pub use open::Recovery;
pub use options::{MaintenanceStep, Observer, OpenMode, Options};
pub use parker::Parker;
pub use platform::check_platform;
pub use propose::Pending;
pub use request::{Check, Request, Response};
pub use stack::on_own_stack;
pub use state::compaction::AutoCompaction;

pub use crate::Error;

/// Receives the applied changes, on whichever thread applies. It must not block, or call the member.
pub trait ChangeSink: Send + Sync {
    /// All changes of a batch, in revision order, never empty. Readers see them; their writers have
    /// no response yet. Also called during `open`, for replayed entries. Changes left in the list are dropped.
    fn publish(&self, changes: &mut Vec<engine::Change>);

    /// Called before [`ChangeSink::publish`], with the revision of the batch's last change. If it returns true, the changes
    /// are neither built nor published.
    fn skip(&self, _revision: i64) -> bool {
        false
    }

    /// Called in place of [`ChangeSink::publish`] for a revision whose changes are too many. Readers see them, and
    /// watchers must read them from the history.
    fn published_in_history(&self, _revision: i64) {}

    /// Called once, when the member is poisoned or closed ([`Error::Closed`]). Only after a failed read may a batch that
    /// was in flight still follow.
    fn ended(&self, error: &Error);
}

/// The compactions that deletions cause while no caller writes. The thread `graven-store` calls it.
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
