//! Series that exist from startup.
//!
//! A rate misses the first event of a new series, and an alert on an absent series never fires. So every series that is
//! known in advance starts at zero. Peer metrics start with etcd's placeholder peer `0`.

use super::Families;

/// etcd's placeholder peer.
const NO_PEER: &str = "0";

pub(super) fn begin(families: &Families) {
    for reason in ["Not ready", "Timeout"] {
        families.server_learner_promote_failures.with_label_values(&[reason]);
    }
    for kind in ["send", "receive"] {
        for api in ["watch", "lease-keepalive"] {
            families.network_server_stream_failures_total.with_label_values(&[kind, api]);
        }
    }
    for peers in [
        &families.network_peer_received_bytes_total,
        &families.network_peer_received_failures_total,
        &families.network_peer_sent_bytes_total,
        &families.network_peer_sent_failures_total,
        &families.network_snapshot_receive_failures,
        &families.network_snapshot_receive_success,
        &families.network_snapshot_send_failures,
        &families.network_snapshot_send_success,
    ] {
        peers.with_label_values(&[NO_PEER]);
    }
    for peers in
        [&families.network_snapshot_receive_inflights_total, &families.network_snapshot_send_inflights_total]
    {
        peers.with_label_values(&[NO_PEER]);
    }
    for peers in [
        &families.network_peer_round_trip_time_seconds,
        &families.network_snapshot_receive_total_duration_seconds,
        &families.network_snapshot_send_total_duration_seconds,
    ] {
        peers.with_label_values(&[NO_PEER]);
    }
}

pub(crate) fn init_for_member(families: &Families, id: &str) {
    for alarm in ["NOSPACE", "CORRUPT"] {
        families.debugging_server_alarms.with_label_values(&[id, alarm]);
    }
    families.network_active_peers.with_label_values(&[id, NO_PEER]);
    families.network_known_peers.with_label_values(&[id, NO_PEER]);
    // etcd lists a member as its own known peer.
    families.network_known_peers.with_label_values(&[id, id]).set(1);
    families.network_disconnected_peers_total.with_label_values(&[id, NO_PEER]);
}
