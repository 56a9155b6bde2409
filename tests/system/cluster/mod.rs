//! Tests that need several members, each in its own process: their subject is a socket, a flag, a signal or a file.
//!
//! Each feature has one test here. Test its rules, and the logic of a cluster, as scenarios in
//! `server/src/simulation/tests`.

mod abandoned_calls;
mod admission;
mod audit_log;
mod auto_join;
mod backups;
mod bad_links;
mod bootstrap;
mod canceled_writes;
mod closed_peer_port;
mod copies;
mod corruption;
mod forwarding;
mod freezes;
mod idle;
mod leader_transfer;
mod limits;
mod log_lines;
mod metrics;
mod offline_check;
mod peer_names;
mod reconfiguration;
mod record;
mod recovery;
mod repair;
mod replica_flags;
mod replicas;
mod restore;
pub(crate) mod retry;
mod snapshot_save;
pub(crate) mod snapshots;
mod thread_limits;
mod usage;
mod users_file;
mod versions;
mod witness;
