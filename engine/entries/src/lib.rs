//! The entries of the log: what they contain, whose log it is, and how they are replayed after a start.
//!
//! `graven-wal` stores bytes, and `graven-state` applies requests. This crate is between them. It opens or creates the
//! log ([`LogOpener`]), checks that the log continues the stored state, and applies the missing entries to a
//! [`ReplicatedState`].
//!
//! A store without peers needs nothing more, because its entries are committed as soon as they are durable
//! (`startup/sole_member.rs`). Its log has the same format as that of a cluster's member, so the store can later grow
//! into a cluster. That is why terms and membership changes appear here, although raft does not.
//!
//! This crate is internal. Programs use its items through `graven-replication`, which re-exports them.

mod config;
mod consistency;
mod deprecated;
mod entry;
mod error;
#[doc(hidden)]
pub mod format_v1;
mod markers;
mod membership;
mod startup;
mod state_machine;
mod status;
#[doc(hidden)]
pub mod witness;

pub use config::{Bootstrap, Config, FailStop, Identity, InitialMember, LARGE_PROPOSAL_BYTES, Limits};
pub use consistency::{LogRange, check_entry};
#[doc(hidden)]
pub use deprecated::*;
pub use entry::{Entry, EntryKind, HardState, Position};
pub use error::Error;
pub use markers::MarkerFile;
pub use membership::{Membership, MembershipChange, MembershipKind};
pub use startup::logged_changes::LoggedChange;
#[doc(hidden)]
pub use startup::sole_member::SoleLog;
pub use startup::{Log, LogOpener, decode_identity, encode_identity};
pub use state_machine::{
    Apply, Detached, Inspect, Leadership, Maintain, Maintenance, Progress, RejectReason, ReplicatedState,
    Snapshot, Snapshots, SpaceEffect,
};
#[doc(hidden)]
pub use state_machine::{ConcurrentWork, Prepared};
pub use status::{Lag, PeerProgress, Status};

// For the raft driver.
#[doc(hidden)]
pub use {
    entry::{ENTRY_OVERHEAD, from_wal, hard_state_to_wal, to_wal},
    markers::Markers,
    membership::ConfChange,
    startup::logged_changes::decode_change_in,
    startup::long_log::after_change,
    startup::replay::{PREFETCH_ENTRIES, PUBLISH_INTERVAL_BYTES, Replay, prefetch},
    startup::{LogParts, bootstrap_entries},
    status::{Cells, StageTime, set_flag, set_number},
};
