//! Clusters of real processes for tests, on loopback: any mix of binaries that accept etcd's flags.
//!
//! A [`Plan`] becomes a [`Cluster`], whose [`Member`]s are `cluster[0]`, `cluster[1]` and so on. A member keeps its
//! number, ports and directory as long as the cluster exists, even while it is down or after its removal. Dropping the
//! cluster kills its processes and prints the end of each log, which `cargo test` shows if the test fails.
//! `GRAVEN_KEEP=1` keeps logs and data.
//!
//! Members have their data in memory and an election timeout of 5 s, unless the plan or a flag says otherwise. The first
//! election still takes about a second, because members advance their election timers at the start. A leader that is
//! terminated transfers leadership, but one that is killed, paused or isolated is replaced only after the timeout. A
//! test that waits for this asks for [`Plan::real_timers`]. Its leader may then change at any time on a busy machine,
//! so it retries every step that needs a leader with [`eventually`].

mod client;
mod cluster;
mod member;
mod membership;
mod network;
mod plan;
mod reaper;

pub use client::{Client, Connection, Token};
pub use cluster::Cluster;
pub use harness::test_support::{eventually, within};
pub use member::Member;
pub use membership::Role;
pub use network::{CLIENTS, Network, WITNESS};
pub use plan::Plan;
pub use reaper::Reaper;
