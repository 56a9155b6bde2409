//! Runs one load against the member and combines client and server measurements.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use base::host;
use base::host::CpuTicks;
use bench::measure::{Error, Progress, Result, Stop, cpu};
use bench::{PutLoad, StageTotals};

use super::Puts;
use super::member::Member;

/// Returns the result and the number of connections.
pub(super) fn run(
    member: &mut Member,
    load: PutLoad,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Puts, usize)> {
    let cpu_usage = CpuUsage::read();
    let measured = Counters::read(load.endpoint).and_then(|before| {
        let figures = load.run(stop, progress)?;
        Ok((before, figures, Counters::read(load.endpoint)?))
    });
    let (before, figures, after) = measured.map_err(|error| member.explain(error))?;
    let (puts, syncs) = (after.puts - before.puts, after.syncs - before.syncs);
    let (syncing, wall) = (after.syncing - before.syncing, (after.at - before.at).as_secs_f64());
    let others = CpuUsage::read().zip(cpu_usage);
    let others = others.map_or(0.0, |(now, then)| now.others_since(&then, after.cpu - before.cpu));
    let puts = Puts {
        clients: load.clients,
        per_second: figures.per_second,
        mean_us: figures.latency.summary().mean_us,
        batch: puts / syncs.max(1.0),
        disk_idle: (1.0 - syncing / wall).clamp(0.0, 1.0),
        sync_us: syncing * 1e6 / syncs.max(1.0),
        latency: Some(figures.latency),
        by_second: figures.by_second,
        server_cpu_us: figures.server_cpu_us,
        client_cpu_us: figures.client_cpu_us,
        others_cpu: others,
        stages: after.stages.zip(before.stages).and_then(|(after, before)| after.since(&before)),
        cpus: std::thread::available_parallelism().ok().map(usize::from),
    };
    Ok((puts, figures.connections))
}

/// Reads a member's counters from its `/metrics` endpoint.
///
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

/// Measures the CPU use of processes other than the member and its clients.
///
/// CPU seconds of the machine since boot, and of this process since its start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CpuUsage {
    busy: f64,
    idle: f64,
    own: f64,
}

impl CpuUsage {
    /// `None` if /proc/stat is unavailable.
    pub(super) fn read() -> Option<CpuUsage> {
        let ticks = CpuTicks::read(Path::new("/"))?;
        // Steal time counts as busy, because it was not available.
        let [busy, idle] =
            [ticks.all - ticks.idle, ticks.idle].map(|ticks| host::duration_of(ticks).as_secs_f64());
        Some(CpuUsage { busy, idle, own: cpu::of_process().as_secs_f64() })
    }

    /// The share of all CPUs that other processes used since `before`. `member` is the member's CPU time in seconds.
    pub(super) fn others_since(&self, before: &CpuUsage, member: f64) -> f64 {
        let (busy, idle, own) = (self.busy - before.busy, self.idle - before.idle, self.own - before.own);
        ((busy - own - member) / (busy + idle).max(1e-9)).clamp(0.0, 1.0)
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

    #[test]
    fn subtracts_the_member_and_this_process() {
        let before = CpuUsage { busy: 10.0, idle: 10.0, own: 1.0 };
        let after = CpuUsage { busy: 15.0, idle: 15.0, own: 2.5 };
        assert!((after.others_since(&before, 2.5) - 0.1).abs() < 1e-9);
        assert_eq!(after.others_since(&before, 9.0), 0.0, "ticks are coarse");
    }
}
