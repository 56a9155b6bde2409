//! The results of a comparison as JSON. The table and the HTML page are rendered from it.

use serde::{Deserialize, Serialize};

use super::bytes::ReplayBytes;
use super::failover::Failover;
use super::maintenance::Beside;
use super::parity::{Durability, ParitySample, Verdict};
use crate::activity::{Activity, Stages};
use crate::load::{Count, Ending, Limit, Results};
use crate::measure::machine::Machine;
use crate::measure::{Latencies, Probe, Timeline, median};

pub(crate) const KIND: &str = "compare";
/// The kinds of requests that the loads of a comparison send.
pub(super) const KINDS: [&str; 2] = ["range", "put"];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Document {
    pub(super) format: String,
    pub(super) version: u32,
    pub(super) kind: String,
    pub(super) program: String,
    /// The start, in seconds since the Unix epoch.
    pub(super) started: f64,
    pub(super) machine: Machine,
    pub(super) settings: Settings,
    pub(super) ending: Ending,
    /// The median latency of a durable 4 KiB write over all baseline probes, in microseconds. If the members have disks of
    /// their own, it is that of the slowest disk among the fastest majority.
    pub(super) floor_us: f64,
    /// The same for each member, if the members have disks of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) member_sync_us: Vec<f64>,
    /// The same for the slow member, if a load has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) slow_sync_us: Option<f64>,
    /// In command-line order. Ratios are relative to the first.
    pub(super) servers: Vec<Server>,
    /// All turns, in chronological order.
    pub(super) turns: Vec<RoundResult>,
    /// A warning about durability, if there is one.
    pub(super) complaint: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings {
    /// Members per server, if more than one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) members: Option<u8>,
    /// The value of `--clients-at`, unless it is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) clients_at: Option<String>,
    /// The value of `--sync-latency` for each member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) sync_latency_us: Vec<f64>,
    /// The value of `--byte-rate`, in bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) byte_rate: Option<u64>,
    /// The value of `--round-trip`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) round_trip_us: Option<f64>,
    /// A description of the recording of `--replay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replay: Option<String>,
    /// The value of `--rate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rate: Option<f64>,
    pub(super) rounds: u32,
    pub(super) warm_up_seconds: f64,
    pub(super) duration_seconds: f64,
    pub(super) key_space: u64,
    pub(super) value_bytes: String,
    pub(super) clients_per_connection: u32,
    pub(super) seed: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) command: String,
    /// With `--cores`: the number of CPUs of all members together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cores: Option<usize>,
    pub(super) version: String,
    /// The program and its own version, if its metrics could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) program: Option<String>,
    pub(super) durability: Durability,
    /// The number of rounds in which the disk baseline was stable. The medians cover these rounds.
    pub(super) quiet_rounds: usize,
    /// No round was stable, so the medians cover all rounds.
    pub(super) is_disturbed: bool,
    pub(super) loads: Vec<Load>,
}

/// One load's medians over the rounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) name: String,
    pub(super) clients: u32,
    pub(super) connections: usize,
    /// Requests per second in an open loop. `clients` is then the limit on requests in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rate: Option<f64>,
    pub(super) per_second: f64,
    pub(super) least_per_second: f64,
    pub(super) most_per_second: f64,
    /// Throughput relative to the first server.
    pub(super) ratio: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    pub(super) p999_us: f64,
    /// Reads and puts separately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) kinds: Vec<KindLatency>,
    /// The number of rounds that ended the load with another leader than they began it.
    #[serde(default)]
    pub(super) leader_changes: usize,
    /// Context switches of all threads of all members per request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) context_switches: Option<f64>,
    /// CPU seconds of the server's processes per million requests.
    pub(super) cpu_per_million: f64,
    /// CPU seconds of the load generator per million requests.
    pub(super) client_cpu_per_million: f64,
    /// Bytes that the server wrote to storage per put. `None` without puts, or if the kernel does not report it.
    pub(super) written_bytes: Option<f64>,
    pub(super) rss_anon_bytes: f64,
    pub(super) rss_file_bytes: f64,
    /// The serial stages of a Graven's leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stages: Option<Stages>,
    /// These two are from the round with the median rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) limit: Option<Limit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) member: Option<Activity>,
    /// The compactions during the load `sustained`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) compactions: Option<f64>,
    /// Its puts in the worst ten seconds, as a fraction of those in the first ten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) worst_fraction: Option<f64>,
    /// The same, as a fraction of those in the median ten seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) worst_of_median: Option<f64>,
    pub(super) failed: u64,
    pub(super) latency: Latencies,
}

/// The latency of one kind of request in a load: medians over the rounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct KindLatency {
    /// One of [`KINDS`].
    pub(super) name: String,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    /// In multiples of the sync time that was measured around the same turn.
    pub(super) p50_syncs: f64,
    pub(super) p99_syncs: f64,
    /// Relative to the first server.
    pub(super) p50_ratio: Option<f64>,
    pub(super) p99_ratio: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct RoundResult {
    pub(super) round: u32,
    pub(super) server: String,
    pub(super) before: Probe,
    pub(super) after: Probe,
    /// The probe of each member's disk before the turn, if the members have disks of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) member_probes: Vec<Probe>,
    /// The disk baseline changed by more than 30 % between the two probes, or `steal_share` is set.
    pub(super) moved: bool,
    /// The share of the CPU time that the host took, if it is more than 5 %.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) steal_share: Option<f64>,
    /// The turn was repeated because of `moved`, and is excluded from the results.
    pub(super) dropped: bool,
    pub(super) parity: Vec<ParitySample>,
    pub(super) samples: Vec<Sample>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) failovers: Vec<Failover>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) bytes: Option<ReplayBytes>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) name: String,
    pub(super) clients: u32,
    pub(super) connections: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rate: Option<f64>,
    /// `None` with one member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) placement: Option<Placement>,
    pub(super) per_second: f64,
    pub(super) requests: u64,
    pub(super) puts: u64,
    pub(super) latency: Latencies,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) kinds: Vec<KindSample>,
    pub(super) failures: Vec<Count>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) context_switches: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stages: Option<Stages>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) compactions: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) limit: Option<Limit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) member: Option<Activity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) worst_fraction: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) worst_of_median: Option<f64>,
    /// The maintenance that followed this undisturbed load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) beside: Option<Beside>,
    pub(super) cpu_seconds: f64,
    pub(super) client_cpu_us: f64,
    pub(super) written_bytes: Option<u64>,
    pub(super) rss_anon_bytes: u64,
    pub(super) rss_file_bytes: u64,
}

/// The roles of the members during a load. They are numbered from 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Placement {
    pub(super) clients_at: Vec<usize>,
    pub(super) slow_member: Option<usize>,
    /// The leader before the warm-up.
    pub(super) leader: usize,
    pub(super) leader_after: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct KindSample {
    pub(super) name: String,
    pub(super) requests: u64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
}

impl KindSample {
    pub(super) fn all_of(results: &Results) -> Vec<KindSample> {
        results.kinds.iter().filter_map(|kind| KindSample::of(&kind.name, &kind.timeline)).collect()
    }

    /// `None` if no request of this kind succeeded.
    pub(super) fn of(name: &str, timeline: &Timeline) -> Option<KindSample> {
        let total = timeline.total();
        (total.count() > 0).then(|| KindSample {
            name: name.to_owned(),
            requests: total.count(),
            p50_us: total.micros(0.5),
            p99_us: total.micros(0.99),
        })
    }
}

impl RoundResult {
    /// The time of one sync: the mean of the probes before and after the turn, in microseconds.
    pub(super) fn sync_us(&self) -> f64 {
        self.before.p50_us.midpoint(self.after.p50_us)
    }
}

impl Document {
    /// The indexes into the loads of each server.
    pub(super) fn load_positions(&self) -> std::ops::Range<usize> {
        0..self.servers.first().map_or(0, |server| server.loads.len())
    }

    /// The turns of a server that were not repeated.
    pub(super) fn turns_of(&self, server: &Server) -> impl Iterator<Item = &RoundResult> {
        self.turns.iter().filter(|turn| turn.server == server.name && !turn.dropped)
    }

    /// The servers that had no round with a stable disk baseline.
    pub(super) fn disturbed(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.is_disturbed)
    }

    /// Whether a server acknowledges puts before they are durable, which invalidates the comparison.
    pub(super) fn has_non_durable_server(&self) -> bool {
        self.servers.iter().any(|server| server.durability.verdict == Verdict::DoesNotSync)
    }
}

/// The medians of one load over its samples. Each sample comes with the sync time of its turn.
pub(super) fn load_of(samples: &[(&Sample, f64)], first: Option<&Load>) -> Load {
    let kinds = KINDS.into_iter().filter_map(|name| kind_of(name, samples, first)).collect();
    let samples: Vec<&Sample> = samples.iter().map(|(sample, _)| *sample).collect();
    let placements = samples.iter().filter_map(|sample| sample.placement.as_ref());
    let median = |of: &dyn Fn(&Sample) -> f64| {
        let values: Vec<f64> = samples.iter().map(|sample| of(sample)).collect();
        median(&values).unwrap_or_default()
    };
    let median_of_some = |of: fn(&Sample) -> Option<f64>| {
        crate::measure::median(&Vec::from_iter(samples.iter().filter_map(|sample| of(sample))))
    };
    let per_second = median(&|sample| sample.per_second);
    let distance = |sample: &Sample| (sample.per_second - per_second).abs();
    let typical =
        samples.iter().min_by(|a, b| distance(a).total_cmp(&distance(b))).expect("there is a sample");
    let rates = || samples.iter().map(|sample| sample.per_second);
    let mut latency = Latencies::new();
    samples.iter().for_each(|sample| latency.merge(&sample.latency));
    let has_puts = samples.iter().all(|sample| sample.puts > 0 && sample.written_bytes.is_some());
    Load {
        name: samples[0].name.clone(),
        clients: samples[0].clients,
        connections: samples[0].connections,
        rate: samples[0].rate,
        per_second,
        least_per_second: rates().fold(f64::MAX, f64::min),
        most_per_second: rates().fold(0.0, f64::max),
        ratio: first.map_or(1.0, |first| per_second / first.per_second),
        p50_us: median(&|sample| sample.latency.micros(0.5)),
        p99_us: median(&|sample| sample.latency.micros(0.99)),
        p999_us: median(&|sample| sample.latency.micros(0.999)),
        kinds,
        leader_changes: placements.filter(|placement| placement.leader != placement.leader_after).count(),
        context_switches: samples.iter().all(|sample| sample.context_switches.is_some()).then(|| {
            median(&|sample| sample.context_switches.unwrap_or(0) as f64 / sample.requests.max(1) as f64)
        }),
        cpu_per_million: median(&|sample| sample.cpu_seconds * 1e6 / sample.requests.max(1) as f64),
        client_cpu_per_million: median(&|sample| sample.client_cpu_us),
        written_bytes: has_puts
            .then(|| median(&|sample| sample.written_bytes.unwrap_or(0) as f64 / sample.puts as f64)),
        rss_anon_bytes: median(&|sample| sample.rss_anon_bytes as f64),
        rss_file_bytes: median(&|sample| sample.rss_file_bytes as f64),
        stages: Stages::median(&Vec::from_iter(samples.iter().filter_map(|sample| sample.stages.as_ref()))),
        limit: typical.limit.clone(),
        member: typical.member,
        compactions: median_of_some(|sample| sample.compactions.map(f64::from)),
        worst_fraction: median_of_some(|sample| sample.worst_fraction),
        worst_of_median: median_of_some(|sample| sample.worst_of_median),
        failed: samples.iter().flat_map(|sample| &sample.failures).map(|failure| failure.count).sum(),
        latency,
    }
}

/// `None` if no sample has requests of this kind.
fn kind_of(name: &str, samples: &[(&Sample, f64)], first: Option<&Load>) -> Option<KindLatency> {
    let median = |of: fn(&KindSample, f64) -> f64| {
        let value = |(sample, sync_us): &(&Sample, f64)| {
            Some(of(sample.kinds.iter().find(|kind| kind.name == name)?, *sync_us))
        };
        median(&samples.iter().filter_map(value).collect::<Vec<f64>>())
    };
    let (p50_us, p99_us) = (median(|kind, _| kind.p50_us)?, median(|kind, _| kind.p99_us)?);
    let first = first.and_then(|first| first.kinds.iter().find(|kind| kind.name == name));
    Some(KindLatency {
        name: name.to_owned(),
        p50_us,
        p99_us,
        p50_syncs: median(|kind, sync_us| kind.p50_us / sync_us)?,
        p99_syncs: median(|kind, sync_us| kind.p99_us / sync_us)?,
        p50_ratio: first.map(|first| p50_us / first.p50_us),
        p99_ratio: first.map(|first| p99_us / first.p99_us),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample(per_second: f64, ms: u64, cpu_seconds: f64) -> Sample {
        let mut latency = Latencies::new();
        latency.record_many(Duration::from_millis(ms), 100);
        let kind = |name: &str, us: u64| KindSample {
            name: name.to_owned(),
            requests: 50,
            p50_us: us as f64,
            p99_us: 3.0 * us as f64,
        };
        Sample {
            name: "put".to_owned(),
            clients: 4,
            connections: 1,
            rate: None,
            placement: Some(Placement {
                clients_at: vec![1],
                slow_member: None,
                leader: 1,
                leader_after: ms as usize,
            }),
            kinds: vec![kind("range", ms * 100), kind("put", ms * 1_000)],
            context_switches: Some(ms * 1_000),
            per_second,
            requests: 100,
            puts: 100,
            latency,
            failures: vec![Count { what: "late".to_owned(), count: 2 }],
            stages: None,
            limit: None,
            member: None,
            compactions: None,
            worst_fraction: None,
            worst_of_median: None,
            beside: None,
            cpu_seconds,
            client_cpu_us: 2.0,
            written_bytes: Some(5_000),
            rss_anon_bytes: 10,
            rss_file_bytes: 20,
        }
    }

    #[test]
    fn a_load_is_the_median_of_its_rounds() {
        let rounds = [sample(300.0, 1, 0.001), sample(100.0, 3, 0.003), sample(200.0, 2, 0.002)];
        let one = load_of(&rounds.each_ref().map(|sample| (sample, 500.0)), None);
        assert_eq!((one.per_second, one.least_per_second, one.most_per_second), (200.0, 100.0, 300.0));
        assert!((one.p50_us / 2_000.0 - 1.0).abs() < 0.01, "{}", one.p50_us);
        assert!((one.cpu_per_million - 20.0).abs() < 1e-6, "{}", one.cpu_per_million);
        assert_eq!((one.written_bytes, one.failed, one.ratio), (Some(50.0), 6, 1.0));
        assert_eq!(one.latency.count(), 300);
        let twice = load_of(&[(&sample(400.0, 1, 0.001), 500.0)], Some(&one));
        assert_eq!(twice.ratio, 2.0);

        assert_eq!((one.context_switches, one.leader_changes), (Some(20.0), 2));
        let kinds: Vec<_> = one
            .kinds
            .iter()
            .map(|kind| (kind.name.as_str(), kind.p50_us, kind.p50_syncs, kind.p99_syncs))
            .collect();
        assert_eq!(kinds, [("range", 200.0, 0.4, 1.2), ("put", 2_000.0, 4.0, 12.0)]);
        assert_eq!((one.kinds[1].p50_ratio, twice.kinds[1].p50_ratio), (None, Some(0.5)));
    }
}
