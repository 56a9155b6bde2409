//! The state and operations that all services share. `running.rs` has the struct, which is imported as `crate::Member`,
//! and `assembly.rs` builds it.
//!
//! | folder | subject | start with |
//! |---|---|---|
//! | `writes/` | proposals, their bounds, and the quota | `propose.rs` |
//! | `reads/` | ranges, ReadIndex requests, and the threads for long reads | `key_reads.rs` |
//! | `cluster/` | leadership, membership, lease renewals, replicas and the witness | `peer_requests.rs` |
//! | `health/` | availability, metrics, and the facts for `gravenctl doctor` | `availability.rs` |
//!
//! Each folder has one struct for its state. An operation that needs several parts is a
//! method of `Member`, in the folder of its subject. The other files say where and when work runs: on an event loop
//! (`continuation.rs`), as a task (`task_queue.rs`, `idle.rs`), and with which clock and peers (`environment.rs`).
//! `continuation.rs` ends the work of a call whose client has left.

mod assembly;
mod cluster;
mod continuation;
mod environment;
mod health;
mod idle;
#[cfg(test)]
mod install_tests;
mod reads;
pub(crate) mod running;
mod task_queue;
mod writes;

pub(crate) use assembly::{AssembledMember, Options, assemble};
pub(crate) use cluster::{
    CHECK_FAILED, EXPIRING, PROMOTION_ERRORS, RENEWALS_PATH, REPLICA_STATUS_PATH, RenewResult, WAITS_HEADER,
    WITNESS_CARRY_ON_PATH, WITNESS_FAILOVER_PATH, WITNESS_STORE_PATH, WITNESS_VIEW_PATH,
};
pub(crate) use continuation::{Continuations, SavedCall};
#[cfg(test)]
pub(crate) use environment::{BoxFuture, Environment};
pub(crate) use environment::{ServerEnvironment, WitnessHost};
pub(crate) use health::{LEARNER_NOT_READY, LogDisk, NOT_PROPOSED, StartPhase, Unavailable, WAITS_FOR_PEER};
pub(crate) use idle::IDLE_INTERVAL;
pub(crate) use reads::{
    AdmittedRead, Consistency, LimitedCall, ReadCaller, ReadLimits, SnapshotSlots, Start, read_rejection,
};
pub(crate) use running::{RaftHandles, RequestLimits};
pub(crate) use writes::Puts;
