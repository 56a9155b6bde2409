//! Series that exist from startup.
//!
//! A rate misses the first event of a new series, and an alert on an absent series never fires. So every series that is
//! known in advance starts at zero. While a member has no peers, its counters for peers have the placeholder peer `0`.
//! The gauges of connections have no placeholder, because a zero there means that a peer is down.

use std::fmt::Write as _;

use prometheus::core::{Collector as _, MetricVec, MetricVecBuilder};

use super::Families;

/// etcd's placeholder peer.
const NO_PEER: &str = "0";

pub(super) fn init_at_start(families: &Families) {
    for reason in ["Not ready", "Timeout"] {
        families.server_learner_promote_failures.with_label_values(&[reason]);
    }
    for kind in ["send", "receive"] {
        for api in ["watch", "lease-keepalive"] {
            families.network_server_stream_failures_total.with_label_values(&[kind, api]);
        }
    }
    init_for_peer(families, NO_PEER);
}

pub(crate) fn init_for_member(families: &Families, id: &str) {
    for alarm in ["NOSPACE", "CORRUPT"] {
        families.debugging_server_alarms.with_label_values(&[id, alarm]);
    }
    // etcd lists a member as its own known peer.
    families.network_known_peers.with_label_values(&[id, id]).set(1);
}

/// Creates the series of a peer, in place of the placeholder's.
pub(crate) fn init_for_peer(families: &Families, peer: &str) {
    fn replace<T: MetricVecBuilder>(family: &MetricVec<T>, peer: &str) {
        // The first peer has removed it already.
        let _ = family.remove_label_values(&[NO_PEER]);
        family.with_label_values(&[peer]);
    }
    // In these two, `0` stays and counts callers that are not members.
    for family in
        [&families.network_peer_received_bytes_total, &families.network_peer_received_failures_total]
    {
        family.with_label_values(&[peer]);
    }
    for family in [
        &families.network_peer_sent_bytes_total,
        &families.network_peer_sent_failures_total,
        &families.network_snapshot_receive_failures,
        &families.network_snapshot_receive_success,
        &families.network_snapshot_send_failures,
        &families.network_snapshot_send_success,
    ] {
        replace(family, peer);
    }
    for family in
        [&families.network_snapshot_receive_inflights_total, &families.network_snapshot_send_inflights_total]
    {
        replace(family, peer);
    }
    for family in [
        &families.network_peer_round_trip_time_seconds,
        &families.network_snapshot_receive_total_duration_seconds,
        &families.network_snapshot_send_total_duration_seconds,
    ] {
        replace(family, peer);
    }
}

/// Declares the families of connections if `text` lacks them: the registry omits a family without series.
pub(super) fn declare_empty(families: &Families, text: &mut String) {
    let (active, disconnected) = (&families.network_active_peers, &families.network_disconnected_peers_total);
    for (family, kind) in [(active.desc()[0], "gauge"), (disconnected.desc()[0], "counter")] {
        let (name, help) = (&family.fq_name, &family.help);
        if !text.contains(&format!("# TYPE {name} ")) {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        }
    }
}
