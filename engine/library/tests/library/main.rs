//! Tests of the library, through its public API.
#![expect(clippy::unwrap_used, reason = "tests")]

mod batches;
mod beyond_memory;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod btrfs;
mod clearing;
mod closing;
mod cores;
mod disk_faults;
mod errors;
mod examples;
mod expiry;
mod files;
mod fork;
mod held_log;
mod host_process;
mod keys;
mod keyspaces;
mod kills;
mod large_values;
mod leases;
mod limits;
mod loads;
mod manual;
mod model;
mod moved_directory;
mod opening;
mod other_processes;
mod power_cuts;
mod replays;
mod restores;
mod retention;
mod room;
mod setup;
mod short_runs;
mod snapshots;
mod sorted_loads;
mod stored_options;
mod syncs;
mod tables;
mod threads;
mod transactions;
mod views;
mod watches;
mod workload;
