//! Raft behind a sans-I/O node, with the log and apply as stages of their own.
//!
//! A proposal is opaque bytes plus a ticket. [`Proposer`] queues it. A step of raft takes everything queued, makes one
//! entry per proposal and sends them to the followers. It waits for nothing: writing the log and applying committed
//! entries are jobs, which run outside raft's lock while later steps go on.
//!
//! This crate is an add-on to the single-node store. `graven-entries` (in `engine/entries`) defines the entries, the
//! traits of the state machine and the configuration, and it replays the log. This crate re-exports those items.
//!
//! ```text
//!                                       .-> LogWrite, up to 8 at once -> wal
//! Proposer, Reads, PeerInbox -> Queue -> RaftCore { Node } -> Transport
//!                                       '-> ApplyStage, one at a time -> ReplicatedState -> callers
//! ```
//!
//! | topic | where |
//! |---|---|
//! | the routes of a write, and what selects them | `policy.rs` |
//! | which thread does what | `driver/`, `queue/handoff.rs` |
//! | what holds after every step | `raft_core/invariants.rs` |
//! | proposals | `queue/`, `raft_core/proposals.rs`, `raft_core/propose.rs`, `proposals.rs` |
//! | forwarding to the leader | `raft_core/forward.rs`, `raft_core/resend.rs` |
//! | writing entries | `raft_core/persist.rs`, `storage/` |
//! | committing at a follower | `node/announce.rs` |
//! | applying entries | `raft_core/apply.rs`, `apply_stage.rs` |
//! | what a member remembers after a kill, and after a power cut | `known_commit.rs`, `raft_core/apply.rs` |
//! | preparing entries beside apply | `preparation.rs` |
//! | linearizable reads (ReadIndex) | `read_index/` |
//! | replacing a lost leader | `node/election.rs` |
//! | two members and a witness | `witness.rs`, `node/witness.rs` |
//! | serving followers from the log on disk | `raft_core/catch_up.rs`, `node/stored.rs`, `storage/job.rs` |
//! | snapshots, leader transfer | `raft_core/snapshots.rs`, `raft_core/leader_transfer.rs` |
//! | full disks, members that cannot keep up | `storage/space.rs`, `raft_core/quorum_space.rs`, `raft_core/lag.rs` |
//! | an idle member | `raft_core/idle.rs` |
//! | what Graven adds to etcd's messages | `extension.rs` |
//! | bootstrap and replay | `engine/entries/src/startup/` |
//! | the start of raft, `--force-new-cluster` | `startup/` |
//!
//! Invariants, which make a crash at any point harmless:
//!
//! - A caller gets a success only after its entry is durable on a quorum, committed, applied and published. An earlier
//!   crash leaves the caller without a response, never with a wrong one.
//! - That quorum need not include this member, because raft counts a member only for durable entries. The state is
//!   stored only up to the durable end of the log, so after a crash the leader sends the missing entries again.
//! - Votes, terms and acknowledgments are sent only after they are durable. A leader may send appends before its own
//!   write completes, because they promise nothing about its disk.
//! - The commit index is written with the next batch, so it may lag after a power cut. The next leader commits the
//!   entries again, or the state's applied index shows that they were committed. After a kill it includes the log's
//!   entries that were published (`known_commit.rs`).
//! - Startup rejects a log that ends before the state, starts after it, or has another term at the applied index.
//!   It does so before the replay, so a rejection leaves the stored state and the entries untouched.
//! - A snapshot replaces the state and the log atomically (`raft_core/snapshots.rs`).
//! - A member that lost acknowledged data does not vote until it has that data again (`node/recovery.rs`). A member
//!   whose log was wiped does not start.
//! - A member whose committed entries are not its leader's stops, and does not start again (`raft_core/divergence.rs`).
//! - The first storage error stops the member. No response is sent after it.
//!
//! # Log contents
//!
//! An entry is one proposal or one membership change ([`EntryKind`]), byte for byte as in etcd's log, so that Graven
//! and etcd can lead each other. Log format 1 had many proposals per entry and its own membership changes
//! (`engine/entries/src/format_v1.rs`). Such entries are still applied but never sent: a peer that needs them gets a
//! snapshot. So does a peer with an empty log, because it may not understand the first entries, and a restored state is
//! in no log.
//!
//! This crate does not know keys, requests or sockets, and no peer protobuf except the membership change. raft-rs types
//! appear only in `node`. Only `driver` reads the clock.

mod apply_stage;
mod clock;
mod driver;
mod extension;
mod known_commit;
mod node;
mod policy;
mod preparation;
mod proposals;
mod queue;
mod raft_core;
mod read_index;
#[cfg(test)]
mod simulation;
mod startup;
mod stepper;
mod storage;
#[cfg(not(test))]
mod sync;
mod transport;
pub mod witness;

#[cfg(test)]
use driver::tests::scheduler as sync;
pub use driver::{Driver, start};
pub use entries::{
    Apply, Bootstrap, ConcurrentWork, Config, Detached, Entry, EntryKind, Error, FailStop, HardState,
    Identity, InitialMember, Inspect, LARGE_PROPOSAL_BYTES, Lag, Leadership, Limits, Log, LogOpener,
    LogRange, LoggedChange, Maintain, Maintenance, MarkerFile, Membership, MembershipChange, MembershipKind,
    PeerProgress, Position, Prepared, Progress, RejectReason, ReplicatedState, Snapshot, Snapshots,
    SpaceEffect, Status, check_entry, decode_identity, encode_identity,
};
pub use node::ready::{Output, Persist};
pub use node::validate::DropReason;
pub use node::{InitialState, Node, NodeConfig, Placement};
pub use policy::WritePolicy;
pub use preparation::ConcurrentJob;
pub use queue::buffer::ProposalBuffer;
pub use queue::peer_inbox::PeerInbox;
pub use queue::proposer::{Proposer, Rejected};
pub use read_index::{ReadGate, ReadIndexResult, ReadWaiter, Reads};
pub use stepper::Stepper;
pub use storage::job::LogWrite;
pub use transport::{DiskCatchUp, Flush, Message, MessageKind, NoPeers, SnapshotDelivery, Transport};
