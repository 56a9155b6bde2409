//! The entries of the log: what they contain, whose log it is, and how they are replayed after a start.
//!
//! `graven-wal` stores bytes, and `graven-state` applies requests. This crate is between them. It opens or creates the
//! log ([`LogOpener`]), checks that the log continues the stored state, and applies the missing entries to a
//! [`ReplayedState`].
//!
//! A store without peers needs nothing more, because its entries are committed as soon as they are durable
//! (`startup/sole_member.rs`). Its log has the same format as that of a cluster's member, so the store can later grow
//! into a cluster. That is why terms and membership changes appear here, although raft does not.
//!
//! A cluster adds `graven-replication`, whose *driver* runs raft on the same log and the same state. The driver needs
//! the ticks in [`Config`], most of [`Limits`], [`Status`], and the methods of the state that concern leaders and
//! snapshots. A reader of the single-node store can skip those.
//!
//! | topic | where |
//! |---|---|
//! | what an entry contains | `entry.rs`, `membership.rs`, `format_v1.rs` |
//! | what a state must implement | `state_machine.rs` |
//! | opening the log, and why a crash during a start is harmless | `startup/mod.rs` |
//! | creating the log | `startup/bootstrap.rs` |
//! | replay | `startup/replay.rs` |
//! | whether a log and a state belong together | `consistency.rs` |
//! | the sizes that choose a path | `thresholds.rs` |
//! | facts that the next start must know | `markers.rs` |
//!
//! This crate is internal. Programs use its items through `graven-replication`, which re-exports them.

mod config;
mod consistency;
mod entry;
mod error;
pub mod format_v1;
mod markers;
mod membership;
mod startup;
mod state_machine;
mod status;
pub mod thresholds;
pub mod witness;

pub use config::{Bootstrap, Config, FailStop, Identity, InitialMember, LARGE_PROPOSAL_BYTES, Limits};
pub use consistency::{LogRange, check_entry};
pub use entry::{Entry, EntryKind, HardState, Position};
pub use error::Error;
pub use markers::MarkerFile;
pub use membership::{Membership, MembershipChange, MembershipKind};
pub use startup::logged_changes::{LoggedChange, decode_change_in};
pub use startup::metadata::{decode_identity, encode_identity};
pub use startup::sole_member::{SoleLog, apply_followed};
pub use startup::{Log, LogOpener};
pub use state_machine::{
    Apply, ConcurrentWork, Detached, Followers, Inspect, Leadership, MIN_EARLY_APPLY_BYTES, Maintain,
    Maintenance, Prepared, Progress, RejectReason, ReplayedState, ReplicatedState, Snapshot, Snapshots,
    SpaceEffect,
};
pub use status::{Lag, PeerProgress, Status};
// For the driver of `graven-replication`.
pub use entry::{ENTRY_OVERHEAD, from_wal, to_wal};
pub use markers::Markers;
pub use membership::ConfChange;
pub use startup::replay::{PREFETCH_ENTRIES, prefetch};
pub use status::{Cells, StageTime, set_flag, set_number};
// For its tests, which compare these with raft.
pub use {membership::after_change, startup::bootstrap::bootstrap_entries};
