//! Connects raft to the peers: its messages (`raft_messages.rs`), and snapshots for followers that are too far behind.
//!
//! ```text
//!   leader     view -> etcd's database format, generated while it is sent             snapshot_send.rs
//!   follower   -> a durable store in member/incoming/                                 snapshot_receive.rs
//!              -> compared with the state that it would replace                      snapshot_history.rs
//!              -> if raft still needs it: renamed to member/db, then published        snapshot_staging.rs
//! ```
//!
//! Between members that store values alike, the database's own form replaces etcd's (`snapshot_stored.rs`).
//!
//! Until the rename the old state serves, and a restart finds it and removes `member/incoming`. After the rename a
//! restart finds the new state, with its applied index and membership. `replication` reconciles the log with either.

mod catch_up;
mod meters;
mod raft_messages;
mod snapshot_history;
mod snapshot_receive;
mod snapshot_send;
mod snapshot_staging;
mod snapshot_stored;
#[cfg(test)]
mod tests;

pub(crate) use catch_up::disk_catch_up;
pub(crate) use meters::meters;
pub(crate) use raft_messages::RaftTransport;
pub(crate) use snapshot_stored::stored_form_name;
#[cfg(test)]
pub(crate) use {
    snapshot_history::deliver,
    snapshot_receive::receive,
    snapshot_send::prepare,
    snapshot_staging::{FAKE_DISK_OPTIONS, StagingDir},
    snapshot_stored::{prepare_stored, receive_stored},
};
