//! etcd's `etcd_network_*` metrics, registered by the member. Labels are hexadecimal member IDs.

use std::time::Instant;

use prometheus::{HistogramVec, IntCounterVec, IntGaugeVec};

/// The transport's metrics.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// By `Local` and `Remote`: 1 while the peer's stream is open.
    pub active: IntGaugeVec,
    /// By `Local` and `Remote`: how often that stream was lost.
    pub disconnected: IntCounterVec,
    /// By `To`.
    pub sent_bytes: IntCounterVec,
    /// By `To`: dropped messages and broken streams.
    pub sent_failures: IntCounterVec,
    /// By `From`.
    pub received_bytes: IntCounterVec,
    /// By `From`, which is `0` for non-members: rejected requests and messages.
    pub received_failures: IntCounterVec,
    /// By `To`, in seconds.
    pub round_trip: HistogramVec,
    /// By `To`.
    pub snapshots_sent: SnapshotMetrics,
    /// By `From`.
    pub snapshots_received: SnapshotMetrics,
}

/// Snapshot metrics for one direction.
#[derive(Clone, Debug)]
pub struct SnapshotMetrics {
    /// Transfers in flight.
    pub in_flight: IntGaugeVec,
    /// Successful transfers.
    pub successes: IntCounterVec,
    /// Failed transfers.
    pub failures: IntCounterVec,
    /// The duration of successful transfers.
    pub seconds: HistogramVec,
}

impl SnapshotMetrics {
    pub(crate) fn count<T, E>(&self, peer: &str, transfer: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let (started, in_flight) = (Instant::now(), self.in_flight.with_label_values(&[peer]));
        in_flight.inc();
        let result = transfer();
        in_flight.dec();
        if result.is_ok() {
            self.seconds.with_label_values(&[peer]).observe(started.elapsed().as_secs_f64());
            self.successes.with_label_values(&[peer]).inc();
        } else {
            self.failures.with_label_values(&[peer]).inc();
        }
        result
    }
}
