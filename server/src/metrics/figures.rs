//! The metrics that the member's record keeps.

use features::usage::{Figure, Figures};
use prometheus::core::Collector;

use super::{Metrics, process, requests};

impl Metrics {
    /// Unlike a scrape, this reads no file outside `/proc`.
    pub(crate) fn figures(&self) -> Figures {
        let mut figures = Figures::default();
        let (by_method, [received_bytes, sent_bytes, connections, unsent_bytes]) = self.front.totals();
        by_method.into_iter().for_each(|(method, count)| figures.add(Figure::Requests, method, count));
        // Streams usually end by being canceled.
        for (method, code, count) in self.front.failed_calls().into_iter().filter(|call| call.1 != "Canceled")
        {
            figures.add(Figure::Errors, &format!("{method} {code}"), count);
        }
        for (figure, value) in [
            (Figure::ReceivedBytes, received_bytes),
            (Figure::SentBytes, sent_bytes),
            (Figure::Connections, connections),
            (Figure::UnsentBytes, unsent_bytes),
            (Figure::LockWaiters, self.front.open_calls(net::front::grpc::Method::Lock)),
            (Figure::Puts, self.mvcc_put_total.get()),
            (Figure::Deletes, self.mvcc_delete_total.get()),
            (Figure::LeasesGranted, self.debugging_lease_granted_total.get()),
            (Figure::LeasesExpired, self.debugging_server_lease_expired_total.get()),
            (Figure::BackupFailures, self.backup().map_or(0, |(health, _)| health.failures)),
            (Figure::AuditDropped, self.audit_dropped_lines_total.get()),
        ] {
            figures.add(figure, "", value);
        }
        for series in
            self.network_peer_sent_bytes_total.collect().iter().flat_map(|family| family.get_metric())
        {
            figures.add(Figure::PeerSentBytes, "", series.get_counter().get_value() as u64);
        }
        let disconnects = self.network_disconnected_peers_total.collect();
        for series in disconnects.iter().flat_map(|family| family.get_metric()) {
            let peer = series.get_label().last().map_or("", |label| label.value());
            figures.add(Figure::PeerDisconnects, peer, series.get_counter().get_value() as u64);
        }
        self.add_round_trips(&mut figures);
        requests::add_latencies(&self.used_times(), &mut figures);
        process::add_figures(&mut figures);
        figures
    }

    fn add_round_trips(&self, figures: &mut Figures) {
        let micros = |seconds: f64| (seconds * 1e6) as u64;
        let families = self.network_peer_round_trip_time_seconds.collect();
        for series in families.iter().flat_map(|family| family.get_metric()) {
            let (histogram, mut below) = (series.get_histogram(), 0);
            let bounded = histogram.get_bucket().iter();
            let bounded = bounded.map(|bucket| (micros(bucket.upper_bound()), bucket.cumulative_count()));
            let buckets = bounded.chain([(8_000_000, histogram.get_sample_count())]);
            let buckets = buckets
                .map(|(bound, total)| (bound, total.saturating_sub(std::mem::replace(&mut below, total))));
            let peer = series.get_label().first().map_or("", |label| label.value());
            figures.add_latencies(Figure::PeerRoundTrip, peer, micros(histogram.get_sample_sum()), buckets);
        }
    }
}
