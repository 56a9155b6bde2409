//! Clusters of real processes for tests: any mix of programs that take etcd's flags, on loopback.
//!
//! A [`Plan`] becomes a [`Cluster`], whose [`Member`]s are `cluster[0]`, `cluster[1]` and so on. A member keeps its
//! number, its ports and its folder for as long as the cluster exists, also when it is down or removed. Dropping the
//! cluster kills its processes and prints the end of each log, which `cargo test` shows for a test that failed. With
//! `GRAVEN_KEEP=1` logs and data stay.
//!
//! On a busy machine the leader may change at any time. So whatever needs a leader is tried until it works:
//! [`eventually`]. `tests/cluster/outages.rs` has examples.

mod client;
mod cluster;
mod member;
mod membership;
mod network;
mod plan;
mod reaper;
mod wait;

pub use client::{Client, Connection, Token};
pub use cluster::Cluster;
pub use member::Member;
pub use membership::Role;
pub use network::Network;
pub use plan::Plan;
pub use reaper::Reaper;
pub use wait::{eventually, within};
