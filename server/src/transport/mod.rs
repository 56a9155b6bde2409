//! Joins replication to the transport, and carries whole states between members.
//!
//! ```text
//!   leader     view -> etcd's database, made while it is sent                                  send.rs
//!   follower   -> a store in member/incoming/, durable                                         receive.rs
//!              -> the driver, if raft still needs it: renamed to member/db, then published     staged.rs
//! ```
//!
//! Until the rename the old state serves, and is what a start finds; `member/incoming` is removed then. After it the new
//! one is, with its place in the log and its membership. `replication` brings the log in line with either.

mod meters;
mod raft_messages;
mod snapshot_receive;
mod snapshot_send;
mod snapshot_staging;
#[cfg(test)]
mod tests;

pub(crate) use meters::meters;
pub(crate) use raft_messages::RaftTransport;
#[cfg(test)]
pub(crate) use {snapshot_receive::complete, snapshot_send::prepare};
