//! etcd's `etcd_network_*` metrics, registered by the member. Labels are hexadecimal member IDs.

use std::time::Instant;

use prometheus::{GaugeVec, HistogramVec, IntCounterVec, IntGaugeVec};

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
    /// By `To`: by how many seconds the peer's clock is ahead.
    pub clock_drift: GaugeVec,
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
    pub(crate) fn begin(&self, peer: &str) -> CountedTransfer {
        self.in_flight.with_label_values(&[peer]).inc();
        CountedTransfer { metrics: self.clone(), peer: peer.to_owned(), began: Instant::now(), is_ok: false }
    }
}

/// A transfer in flight. It counts as a failure if it is dropped without a result.
pub(crate) struct CountedTransfer {
    metrics: SnapshotMetrics,
    peer: String,
    began: Instant,
    is_ok: bool,
}

impl CountedTransfer {
    pub(crate) fn end<E>(mut self, result: Result<(), E>) -> Result<(), E> {
        self.is_ok = result.is_ok();
        result
    }
}

impl Drop for CountedTransfer {
    fn drop(&mut self) {
        let (metrics, peer) = (&self.metrics, [&self.peer]);
        metrics.in_flight.with_label_values(&peer).dec();
        if self.is_ok {
            metrics.seconds.with_label_values(&peer).observe(self.began.elapsed().as_secs_f64());
            metrics.successes.with_label_values(&peer).inc();
        } else {
            metrics.failures.with_label_values(&peer).inc();
        }
    }
}
