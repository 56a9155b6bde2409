//! Tests that need several members, each in its own process.

mod abandoned_calls;
mod auto_join;
mod backups;
mod bootstrap;
mod corruption;
mod leader_transfer;
mod leases;
mod log_lines;
mod metrics;
mod offline_check;
mod outages;
mod peer_http;
mod peer_names;
mod proposals;
mod reconfiguration;
mod repair;
mod restore;
pub(crate) mod retry;
mod snapshots;
mod usage;
mod users_file;
mod versions;
