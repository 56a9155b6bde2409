//! Clusters of real processes for tests, on loopback: any mix of binaries that accept etcd's flags.
//!
//! A [`Plan`] becomes a [`Cluster`], whose [`Member`]s are `cluster[0]`, `cluster[1]` and so on. A member keeps its
//! number, ports and directory as long as the cluster exists, even while it is down or after its removal. Dropping the
//! cluster kills its processes and prints the end of each log, which `cargo test` shows if the test fails.
//! `GRAVEN_KEEP=1` keeps logs and data.
//!
//! On a busy machine the leader may change at any time, so retry every step that needs a leader with [`eventually`].
//! `tests/system/cluster/outages.rs` has examples.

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
