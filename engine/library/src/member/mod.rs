//! A store without peers, inside a program: it joins the log, the state machine and maintenance in one data directory.
//!
//! ```text
//!   callers --> Queue --> Committer: check, append and sync, apply, publish --> the watchers, then the callers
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
//! - Without `Settings::syncs_writes`, a write of keys or leases is acknowledged before it is durable. Its entry is
//!   appended to the log later, in order, and before any checkpoint that contains it. Until then the kernel has it in
//!   another file (`storage/unsynced.rs`), unless `Settings::buffers_writes` is set.
//! - An exclusive transaction (`exclusive_handle.rs`) has no entry with its writes, and neither has a write that is too
//!   large for the memory (`commit/route.rs`). Each is durable with a checkpoint of its own.
//! - The first storage error *poisons* the member (`member_state.rs`): every waiting and later call returns it, and no
//!   last checkpoint is written. The next opening recovers as after a crash.
//! - The entries are those that the server writes, so each can open what the other has left.
//!
//! # Assumptions
//!
//! - The member has no peers. It is its own quorum, so an entry is committed as soon as it is durable, without raft. A
//!   directory with other members is rejected (`directory.rs`).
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

mod commit;
mod directory;
mod exclusive_handle;
mod failures;
mod follower;
mod handle;
mod hold;
mod leases;
mod log;
mod machine;
mod member_state;
mod offline;
mod open;
mod parker;
mod period;
mod progress;
mod propose;
mod queue;
mod read_only;
mod request;
mod retention;
mod settings;
mod stack;
mod stored_options;
mod tasks;
#[cfg(test)]
mod tests;
mod ticket;

pub(crate) use commit::KeyWriter;
pub(crate) use directory::check_platform;
pub(crate) use exclusive_handle::Exclusive;
pub(crate) use handle::Member;
pub(crate) use hold::Hold;
pub(crate) use leases::Expired;
pub(crate) use member_state::{MaintenanceStatus, MemberState};
pub use offline::{erase_log, read_to_end};
pub(crate) use open::open;
pub(crate) use parker::Parker;
pub(crate) use progress::MaintenanceStep;
pub(crate) use propose::Pending;
pub(crate) use request::{Request, Response, check_size};
pub use retention::Retention;
pub(crate) use retention::oldest_revision;
pub(crate) use settings::Settings;
pub(crate) use stack::on_own_stack;
pub(crate) use stored_options::{Provenance, StoredOptions};

use crate::Error;
