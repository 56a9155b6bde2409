//! Connects raft to the peers: its messages (`raft_messages.rs`), and snapshots for followers that are too far behind.
//!
//! ```text
//!   leader     view -> etcd's database format, generated while it is sent             snapshot_send.rs
//!   follower   -> a durable store in member/incoming/                                 snapshot_receive.rs
//!              -> compared with the state that it would replace                      snapshot_receive.rs
//!              -> if raft still needs it: renamed to member/db, then published        snapshot_staging.rs
//! ```
//!
//! Between members that store values alike, the database's own form replaces etcd's (`snapshot_stored.rs`).
//!
//! Until the rename the old state serves, and a restart finds it and removes `member/incoming`. After the rename a
//! restart finds the new state, with its applied index and membership. `replication` reconciles the log with either.

mod raft_messages;
mod snapshot_receive;
mod snapshot_send;
mod snapshot_staging;
mod snapshot_stored;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use peers::{Metrics, SnapshotMetrics};
pub(crate) use raft_messages::RaftTransport;
use replication::{DiskCatchUp, Limits};
#[cfg(test)]
pub(crate) use snapshot_receive::{deliver, receive};
#[cfg(test)]
pub(crate) use snapshot_send::prepare;
#[cfg(test)]
pub(crate) use snapshot_staging::{FAKE_DISK_OPTIONS, StagingDir};
pub(crate) use snapshot_stored::stored_form_name;
#[cfg(test)]
pub(crate) use snapshot_stored::{prepare_stored, receive_stored};

use crate::metrics::Families;

/// At 20 MB of writes a second, this covers a transfer of seven minutes. A restart verifies all of it.
const MAX_BYTES: u64 = 8 << 30;
/// A follower that is down may never return.
const MAX_BYTES_IF_DOWN: u64 = 512 << 20;
const MIN_FREE_BYTES: u64 = 1 << 30;

/// How much of its log a leader keeps on disk for followers that lag.
///
/// An operator who lowers `--snapshot-catchup-entries` expects a snapshot for a follower that has missed more.
pub(crate) fn disk_catch_up(wal_dir: PathBuf, catch_up_entries: u64) -> DiskCatchUp {
    DiskCatchUp {
        max_bytes: MAX_BYTES,
        max_bytes_if_down: MAX_BYTES_IF_DOWN,
        min_free_bytes: MIN_FREE_BYTES,
        serves_returning_followers: catch_up_entries >= Limits::default().catch_up_entries,
        free_bytes: Arc::new(move || {
            rustix::fs::statvfs(&wal_dir).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
        }),
    }
}

/// The metrics of the peer transport.
pub(crate) fn meters(families: &Families) -> Metrics {
    Metrics {
        active: families.network_active_peers.clone(),
        disconnected: families.network_disconnected_peers_total.clone(),
        sent_bytes: families.network_peer_sent_bytes_total.clone(),
        sent_failures: families.network_peer_sent_failures_total.clone(),
        received_bytes: families.network_peer_received_bytes_total.clone(),
        received_failures: families.network_peer_received_failures_total.clone(),
        round_trip: families.network_peer_round_trip_time_seconds.clone(),
        clock_drift: families.peer_clock_drift_seconds.clone(),
        snapshots_sent: SnapshotMetrics {
            in_flight: families.network_snapshot_send_inflights_total.clone(),
            successes: families.network_snapshot_send_success.clone(),
            failures: families.network_snapshot_send_failures.clone(),
            seconds: families.network_snapshot_send_total_duration_seconds.clone(),
        },
        snapshots_received: SnapshotMetrics {
            in_flight: families.network_snapshot_receive_inflights_total.clone(),
            successes: families.network_snapshot_receive_success.clone(),
            failures: families.network_snapshot_receive_failures.clone(),
            seconds: families.network_snapshot_receive_total_duration_seconds.clone(),
        },
    }
}
