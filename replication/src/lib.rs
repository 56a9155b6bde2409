//! Raft behind a sans-I/O node and one driver thread.
//!
//! A proposal is opaque bytes with a ticket. [`Proposer`] queues it; the driver takes whatever has queued up, makes a log
//! entry of each and all of them durable with one write, has them applied by the [`StateMachine`] once they are
//! committed, and has the tickets answered. While one write is under way the next batch
//! gathers; nobody waits for a timer. A member that alone has a vote applies a batch of some length while it is written: as
//! soon as that is durable it is committed, and before that nobody sees anything of it.
//!
//! ```text
//! Proposer, Reads, Peers -> Queue -> Turns { Node -> Storage (wal) -> StateMachine } -> callers, Transport
//!                                    \_ one thread, see Driver _/
//! ```
//!
//! What holds at any moment, and why a crash then is harmless:
//!
//! - A ticket is answered as applied only after its entry is durable here (and on a quorum), committed, applied and
//!   published. A crash before that leaves the caller without an answer, never with a wrong one.
//! - Votes, terms and acknowledgments to the leader leave only after what they promise is durable. A leader's own
//!   appends may leave before: they promise nothing about its disk.
//! - The commit index is written along with the next batch. After a crash it may be behind; what is missing is found
//!   committed again by the next leader, or known from the applied index of the state.
//! - State and log are compared at start. A log that ends before the state, begins after it, or has another entry
//!   where the state says it was, is refused. What the log calls committed is applied while it is being read, in memory
//!   only: a refusal after that leaves the stored state and the entries as they were.
//! - A state from the leader replaces state and log together or not at all (`turn/snapshots.rs`).
//! - A member that has lost what it promised does not vote before it has it back (`recovery.rs`); one whose log was
//!   wiped is refused.
//! - The first storage error is the last thing that happens: nothing is answered after it.
//!
//! # What the log holds
//!
//! Of [`EntryKind`]s, an entry is one proposal, as it was made, or one change of the membership. They are what etcd's
//! members have in their logs, byte for byte, so that either can lead the other. Logs of the first format had many
//! proposals in one entry, and changes in a form of their own (`former.rs`). Such entries are read and applied as long as
//! a log has them, and never leave it: a peer that would need them gets a snapshot instead. So does every peer that
//! has nothing yet: the first entries may be ones that it does not understand, and a restored state is in no log.
//!
//! What this crate does not know: keys, requests, sockets, and of peers' protobuf more than a membership change. raft's own types appear in `node`,
//! `ready`, `log` and `membership` (and `raft_logger`) only. The clock is read in `driver` only.

mod config;
mod consistency;
#[rustfmt::skip]
mod deprecated;
mod driver;
mod entry;
mod error;
mod format_v1;
#[cfg(test)]
#[path = "../../wal/tests/support/hooked.rs"]
mod hooked;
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
pub use status::{PeerProgress, Status};
pub use stepper::Stepper;
pub use storage::markers::Marker;
pub use transport::{Message, MessageKind, NoPeers, SnapshotDelivery, Transport};
