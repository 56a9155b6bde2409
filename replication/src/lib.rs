//! Raft behind a sans-I/O node and one driver thread.
//!
//! A proposal is opaque bytes plus a ticket. [`Proposer`] queues it. The driver takes everything queued, makes one
//! entry per proposal, and persists them with one write. Once they are committed, the [`ReplicatedState`] applies them
//! and responds to the tickets. The next batch accumulates during the write; there is no batching timer. The only voter
//! applies a large batch while it is being written, and makes it visible once it is durable.
//!
//! ```text
//! Proposer, Reads, PeerInbox -> Queue -> RaftCore { Node -> Storage (wal) -> ReplicatedState } -> callers, Transport
//!                                        \_ one thread, see Driver _/
//! ```
//!
//! | topic | where |
//! |---|---|
//! | proposals | `queue/`, `raft_core/propose.rs`, `proposals/` |
//! | forwarding to the leader | `raft_core/forward.rs` |
//! | writing and applying entries | `raft_core/persist.rs`, `storage/`, `raft_core/apply.rs` |
//! | linearizable reads (ReadIndex) | `read_index/` |
//! | snapshots, leader transfer | `raft_core/snapshots.rs`, `raft_core/leader_transfer.rs` |
//! | full disks, members that cannot keep up | `storage/space.rs`, `raft_core/quorum_space.rs`, `raft_core/lag.rs` |
//! | bootstrap and replay | `startup/` |
//!
//! Invariants, which make a crash at any point harmless:
//!
//! - A caller gets a success only after its entry is durable here and on a quorum, committed, applied and published. An
//!   earlier crash leaves the caller without a response, never with a wrong one.
//! - Votes, terms and acknowledgments are sent only after they are durable. A leader may send appends before its own
//!   write completes, because they promise nothing about its disk.
//! - The commit index is written with the next batch, so it may lag after a crash. The next leader commits the entries
//!   again, or the state's applied index shows that they were committed.
//! - Startup rejects a log that ends before the state, starts after it, or has another term at the applied index.
//!   Replay changes only memory, so a rejection leaves the stored state and the entries untouched.
//! - A snapshot replaces the state and the log atomically (`raft_core/snapshots.rs`).
//! - A member that lost acknowledged data does not vote until it has that data again (`node/recovery.rs`). A member
//!   whose log was wiped does not start.
//! - The first storage error stops the member. No response is sent after it.
//!
//! # Log contents
//!
//! An entry is one proposal or one membership change ([`EntryKind`]), byte for byte as in etcd's log, so that Graven
//! and etcd can lead each other. Log format 1 had many proposals per entry and its own membership changes
//! (`format_v1.rs`). Such entries are still applied but never sent: a peer that needs them gets a snapshot. So does a
//! peer with an empty log, because it may not understand the first entries, and a restored state is in no log.
//!
//! This crate does not know keys, requests or sockets, and no peer protobuf except the membership change. raft-rs types
//! appear only in `node` and `membership`. Only `driver` reads the clock.

mod config;
mod consistency;
#[rustfmt::skip]
mod deprecated;
mod driver;
mod entry;
mod error;
mod format_v1;
mod hints;
mod membership;
mod node;
mod proposals;
mod queue;
mod raft_core;
mod read_index;
#[cfg(test)]
mod simulation;
mod startup;
mod state_machine;
mod status;
mod stepper;
mod storage;
mod transport;

pub use config::{Bootstrap, Config, FailStop, Identity, InitialMember, Limits};
pub use consistency::{LogRange, check_entry};
#[doc(hidden)]
pub use deprecated::*;
pub use driver::{Driver, start, start_with};
pub use entry::{Entry, EntryKind, Position};
pub use error::Error;
pub use membership::{Membership, MembershipChange, MembershipKind};
pub use node::ready::{HardState, Output, Persist};
pub use node::validate::DropReason;
pub use node::{InitialState, Node, NodeConfig, Placement};
pub use queue::peer_inbox::PeerInbox;
pub use queue::proposer::{Proposer, Rejected};
pub use read_index::ReadIndexResult;
pub use read_index::gate::{ReadGate, ReadWaiter, Reads};
pub use startup::{Log, LogOpener, decode_identity};
pub use state_machine::{
    Apply, Inspect, Leadership, Maintain, Maintenance, Progress, RejectReason, ReplicatedState, Snapshot,
    Snapshots, SpaceEffect,
};
pub use status::{Lag, PeerProgress, Status};
pub use stepper::Stepper;
pub use storage::markers::Marker;
pub use transport::{Message, MessageKind, NoPeers, SnapshotDelivery, Transport};
