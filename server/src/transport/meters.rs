//! The metrics of the peer transport.

use peers::{Metrics, SnapshotMetrics};

use crate::metrics::Families;

pub(crate) fn meters(families: &Families) -> Metrics {
    Metrics {
        active: families.network_active_peers.clone(),
        disconnected: families.network_disconnected_peers_total.clone(),
        sent_bytes: families.network_peer_sent_bytes_total.clone(),
        sent_failures: families.network_peer_sent_failures_total.clone(),
        received_bytes: families.network_peer_received_bytes_total.clone(),
        received_failures: families.network_peer_received_failures_total.clone(),
        round_trip: families.network_peer_round_trip_time_seconds.clone(),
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
