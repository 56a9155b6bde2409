//! Reads a member's counters from its `/metrics` endpoint.

use std::net::SocketAddr;
use std::time::Instant;

use bench::StageTotals;
use bench::measure::{Error, Result};

/// Totals since the member started.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Counters {
    /// The time of the scrape.
    pub(super) at: Instant,
    pub(super) puts: f64,
    /// The number of durable writes of the log.
    pub(super) syncs: f64,
    /// Their total duration in seconds.
    pub(super) syncing: f64,
    pub(super) cpu: f64,
    pub(super) stages: Option<StageTotals>,
}

impl Counters {
    pub(super) fn read(address: SocketAddr) -> Result<Counters> {
        let page = bench::read_local_metrics(address.port())
            .map_err(|error| Error::Wrong(format!("the server's metrics cannot be read: {error}")))?;
        Counters::parse(&page)
            .ok_or_else(|| Error::Wrong("the server's metrics lack the put or sync counters".to_owned()))
    }

    fn parse(page: &str) -> Option<Counters> {
        let value = |name| base::text::metric_value(page, name);
        Some(Counters {
            at: Instant::now(),
            puts: value("etcd_mvcc_put_total")?,
            syncs: value("graven_wal_sync_duration_seconds_count")?,
            syncing: value("graven_wal_sync_duration_seconds_sum")?,
            cpu: value("process_cpu_seconds_total")?,
            stages: StageTotals::parse(page),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_metrics_by_their_full_name() {
        let text = "# TYPE etcd_mvcc_put_total counter\netcd_mvcc_put_total 12\n\
                    graven_wal_sync_duration_seconds_bucket{le=\"+Inf\"} 9\n\
                    graven_wal_sync_duration_seconds_sum 0.25\ngraven_wal_sync_duration_seconds_count 9\n\
                    process_cpu_seconds_total 1.5\n";
        let found = Counters::parse(text).unwrap();
        assert_eq!((found.puts, found.syncs, found.syncing, found.cpu), (12.0, 9.0, 0.25, 1.5));
        assert_eq!(Counters::parse(&text.replace("put_total", "put_totals")), None);
    }
}
