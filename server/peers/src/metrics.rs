//! etcd's `etcd_network_*` families, which the member has registered. Labels are member ids in hexadecimal.

use std::time::Instant;

use prometheus::{HistogramVec, IntCounterVec, IntGaugeVec};

/// What the transport counts.
#[derive(Clone, Debug)]
pub struct Meters {
    /// By `Local` and `Remote`: 1 while the peer's stream is open.
    pub active: IntGaugeVec,
    /// By `Local` and `Remote`: how often it was lost.
    pub disconnected: IntCounterVec,
    /// By `To`.
    pub sent_bytes: IntCounterVec,
    /// By `To`: messages that were dropped, and streams that broke.
    pub sent_failures: IntCounterVec,
    /// By `From`.
    pub received_bytes: IntCounterVec,
    /// By `From`, which is `0` for who is no member: requests and messages that were refused.
    pub received_failures: IntCounterVec,
    /// By `To`, in seconds.
    pub round_trip: HistogramVec,
    /// By `To`.
    pub snapshots_sent: SnapshotMeters,
    /// By `From`.
    pub snapshots_received: SnapshotMeters,
}

/// Snapshots in one direction.
#[derive(Clone, Debug)]
pub struct SnapshotMeters {
    /// On their way.
    pub in_flight: IntGaugeVec,
    /// Taken.
    pub successes: IntCounterVec,
    /// Not taken.
    pub failures: IntCounterVec,
    /// How long those took that were taken.
    pub seconds: HistogramVec,
}

impl SnapshotMeters {
    pub(crate) fn count<T, E>(&self, peer: &str, transfer: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let (began, in_flight) = (Instant::now(), self.in_flight.with_label_values(&[peer]));
        in_flight.inc();
        let outcome = transfer();
        in_flight.dec();
        if outcome.is_ok() {
            self.seconds.with_label_values(&[peer]).observe(began.elapsed().as_secs_f64());
            self.successes.with_label_values(&[peer]).inc();
        } else {
            self.failures.with_label_values(&[peer]).inc();
        }
        outcome
    }
}
