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

mod carrier;
mod meters;
mod receive;
mod send;
mod staged;
#[cfg(test)]
mod tests;

pub(crate) use carrier::Carrier;
pub(crate) use meters::meters;
#[cfg(test)]
pub(crate) use {receive::complete, send::prepare};
