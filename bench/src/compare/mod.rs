//! Results side by side: those of `graven-compare`, which measures servers in turns, and those of several saved
//! [`runs`] of a load. This file has the JSON document, from which the [`table`]s and the [`page`] are rendered.

mod page;
#[cfg(feature = "compare")]
pub(crate) mod program;
pub(crate) mod runs;
mod table;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::activity::{Activity, Stages};
use crate::load::{self, Count, Ending, Limit};
use crate::measure::machine::{Counters, Machine};
use crate::measure::report::Page;
use crate::measure::{self, Latencies, Probe, Timeline, print_line};

pub(crate) const KIND: &str = "compare";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Document {
    format: String,
    version: u32,
    kind: String,
    program: String,
    /// The start, in seconds since the Unix epoch.
    started: f64,
    machine: Machine,
    settings: Settings,
    ending: Ending,
    /// The median latency of a durable 4 KiB write over all baseline probes, in microseconds. If the members have disks of
    /// their own, it is that of the slowest disk among the fastest majority.
    floor_us: f64,
    /// The same for each member, if the members have disks of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    member_sync_us: Vec<f64>,
    /// The same for the slow member, if a load has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slow_sync_us: Option<f64>,
    /// In command-line order. Ratios are relative to the first.
    servers: Vec<Server>,
    /// All turns, in chronological order.
    turns: Vec<RoundResult>,
    /// A warning about durability, if there is one.
    complaint: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Settings {
    /// Members per server, if more than one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<u8>,
    /// The value of `--clients-at`, unless it is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    clients_at: Option<String>,
    /// The value of `--sync-latency` for each member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sync_latency_us: Vec<f64>,
    /// The value of `--byte-rate`, in bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    byte_rate: Option<u64>,
    /// The value of `--round-trip`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    round_trip_us: Option<f64>,
    /// A description of the recording of `--replay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replay: Option<String>,
    /// The value of `--rate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rate: Option<f64>,
    rounds: u32,
    warm_up_seconds: f64,
    duration_seconds: f64,
    key_space: u64,
    value_bytes: String,
    clients_per_connection: u32,
    seed: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Server {
    name: String,
    command: String,
    /// With `--cores`: the number of CPUs of all members together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cores: Option<usize>,
    version: String,
    /// The program and its own version, if its metrics could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    program: Option<String>,
    durability: Durability,
    /// The number of rounds in which the disk baseline was stable. The medians cover these rounds.
    quiet_rounds: usize,
    /// No round was stable, so the medians cover all rounds.
    is_disturbed: bool,
    loads: Vec<Load>,
}

/// One load's medians over the rounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Load {
    name: String,
    clients: u32,
    connections: usize,
    /// Requests per second in an open loop. `clients` is then the limit on requests in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rate: Option<f64>,
    per_second: f64,
    least_per_second: f64,
    most_per_second: f64,
    /// Throughput relative to the first server.
    ratio: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    /// Reads and puts separately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    kinds: Vec<KindLatency>,
    /// The number of rounds that ended the load with another leader than they began it.
    #[serde(default)]
    leader_changes: usize,
    /// Context switches of all threads of all members per request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context_switches: Option<f64>,
    /// CPU seconds of the server's processes per million requests.
    cpu_per_million: Option<f64>,
    /// CPU seconds of the load generator per million requests.
    client_cpu_per_million: f64,
    /// Bytes that the server wrote to storage per put. `None` without puts, or if the kernel does not report it.
    written_bytes: Option<f64>,
    rss_anon_bytes: Option<f64>,
    rss_file_bytes: Option<f64>,
    /// The serial stages of a Graven's leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stages: Option<Stages>,
    /// These two are from the round with the median rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<Limit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member: Option<Activity>,
    /// The compactions during the load `sustained`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compactions: Option<f64>,
    /// Its puts in the worst ten seconds, as a fraction of those in the first ten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    worst_fraction: Option<f64>,
    /// The same, as a fraction of those in the median ten seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    worst_of_median: Option<f64>,
    failed: u64,
    latency: Latencies,
}

/// The latency of one kind of request in a load: medians over the rounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KindLatency {
    name: String,
    p50_us: f64,
    p99_us: f64,
    /// In multiples of the sync time that was measured around the same turn.
    p50_syncs: Option<f64>,
    p99_syncs: Option<f64>,
    /// Relative to the first server.
    p50_ratio: Option<f64>,
    p99_ratio: Option<f64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct RoundResult {
    round: u32,
    server: String,
    before: Probe,
    after: Probe,
    /// The probe of each member's disk before the turn, if the members have disks of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    member_probes: Vec<Probe>,
    /// The disk baseline changed by more than 30 % between the two probes, or `steal_share` is set.
    moved: bool,
    /// The share of the CPU time that the host took, if it is more than 5 %.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    steal_share: Option<f64>,
    /// The turn was repeated because of `moved`, and is excluded from the results.
    dropped: bool,
    parity: Vec<ParitySample>,
    samples: Vec<Sample>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    failovers: Vec<Failover>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes: Option<ReplayBytes>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sample {
    name: String,
    clients: u32,
    connections: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rate: Option<f64>,
    /// `None` with one member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    placement: Option<Placement>,
    per_second: f64,
    requests: u64,
    puts: u64,
    latency: Latencies,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    kinds: Vec<KindSample>,
    failures: Vec<Count>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context_switches: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stages: Option<Stages>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compactions: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<Limit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member: Option<Activity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    worst_fraction: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    worst_of_median: Option<f64>,
    /// The maintenance that followed this undisturbed load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    beside: Option<Beside>,
    cpu_seconds: Option<f64>,
    client_cpu_us: f64,
    written_bytes: Option<u64>,
    rss_anon_bytes: Option<u64>,
    rss_file_bytes: Option<u64>,
}

/// The roles of the members during a load. They are numbered from 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Placement {
    clients_at: Vec<usize>,
    slow_member: Option<usize>,
    /// The leader before the warm-up.
    leader: usize,
    leader_after: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KindSample {
    name: String,
    requests: u64,
    p50_us: f64,
    p99_us: f64,
}

/// What a replay costs in bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ReplayBytes {
    /// The keys and values of all writes.
    payload: u64,
    /// The keys and values that exist at the end.
    live: u64,
    /// By the average member, until it has stopped. `None` if the kernel does not count them.
    written: Option<u64>,
    /// How long the slowest member took to stop, which includes its last checkpoint.
    stop_seconds: f64,
    with_history: Size,
    /// After compaction and defragmentation.
    compacted: Size,
    /// By the leader to the average follower. `None` without `--round-trip`.
    sent: Option<u64>,
}

/// The size of the first member's database.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Size {
    /// The pages in use, by the member's status.
    in_use: u64,
    /// The blocks of all files but the WAL's, by the file system. They include free pages.
    files: u64,
}

/// One failure of a leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Failover {
    /// The name of the load.
    name: String,
    clients: u32,
    /// The longest time between two acknowledged writes, from the last one before the failure on.
    gap_us: f64,
    /// Of the clients' requests, including failed ones.
    longest_us: f64,
    failed: u64,
}

/// An idle window and a put window of the same length, in the check of durability.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct ParitySample {
    puts: u64,
    /// The median put latency, in microseconds.
    p50_us: f64,
    /// The device's operations during the puts. `None` without a device.
    during: Option<Counters>,
    /// The device's operations during the idle window.
    rest: Option<Counters>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Verdict {
    /// Every put waited for the device.
    Syncs,
    /// Puts are acknowledged before they are durable.
    DoesNotSync,
    #[default]
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Durability {
    verdict: Verdict,
    /// The evidence, in one sentence.
    how: String,
    /// Device operations per put, with the background subtracted. `None` without a device.
    writes_each: Option<f64>,
    flushes_each: Option<f64>,
}

/// The requests that were due during a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Beside {
    /// The name of the load.
    name: String,
    seconds: f64,
    /// Of the client that has caused the task.
    client_cpu_seconds: f64,
    /// Older reports lack it, and use the kinds of their sample.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kinds_before: Option<Vec<KindSample>>,
    kinds: Vec<KindSample>,
    /// The p99 of the puts in each second.
    put_p99_us_before: Vec<f64>,
    put_p99_us: Vec<f64>,
}

impl Sample {
    fn of(load::Document { load, results, .. }: &load::Document) -> Sample {
        let kinds = Vec::from_iter(
            results.kinds.iter().filter_map(|kind| KindSample::of(&kind.name, &kind.timeline)),
        );
        let (process, requests) = (results.process, results.requests);
        Sample {
            name: load.name.clone(),
            clients: load.clients as u32,
            connections: load.connections,
            rate: load.rate,
            per_second: results.per_second,
            requests,
            puts: kinds.iter().find(|kind| kind.name == "put").map_or(0, |kind| kind.requests),
            kinds,
            latency: results.latency.clone(),
            failures: results.failures.clone(),
            stages: results.stages.clone(),
            limit: results.limit.clone(),
            member: results.member,
            cpu_seconds: process.map(|process| process.cpu_seconds),
            client_cpu_us: results.client_cpu_us,
            written_bytes: process
                .and_then(|process| Some((process.written_bytes? * requests as f64) as u64)),
            rss_anon_bytes: process.map(|process| process.rss_anon_bytes),
            rss_file_bytes: process.map(|process| process.rss_file_bytes),
            ..Sample::default()
        }
    }
}

impl KindSample {
    /// `None` if no request of this kind succeeded.
    fn of(name: &str, timeline: &Timeline) -> Option<KindSample> {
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
    fn sync_us(&self) -> f64 {
        self.before.p50_us.midpoint(self.after.p50_us)
    }
}

impl Document {
    /// The turns of a server that were not repeated.
    fn turns_of(&self, server: &Server) -> impl Iterator<Item = &RoundResult> {
        self.turns.iter().filter(|turn| turn.server == server.name && !turn.dropped)
    }

    /// The servers that had no round with a stable disk baseline.
    fn disturbed(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.is_disturbed)
    }

    /// Whether a server acknowledges puts before they are durable, which invalidates the comparison.
    fn has_non_durable_server(&self) -> bool {
        self.servers.iter().any(|server| server.durability.verdict == Verdict::DoesNotSync)
    }
}

impl crate::document::Document for Document {
    fn print(&self) {
        print_line(format_args!("{}\n{}", self.machine.line(), table::baseline(self)));
        let tables = table::all(self).into_iter().map(|(_, table)| table).chain([table::durability(self)]);
        tables.for_each(|table| print_line(format_args!("{table}\n")));
        table::warnings(self).iter().for_each(|text| print_line(format_args!("CAUTION: {text}")));
        if !self.has_non_durable_server() {
            print_line(page::headline(self));
        }
    }

    fn page(&self) -> Page {
        page::page(self)
    }
}

impl Load {
    /// The medians of the samples, each of which comes with the sync time of its turn. Ratios are relative to `first`.
    fn of(turns: &[(&Sample, Option<f64>)], first: Option<&Load>) -> Load {
        let samples = || turns.iter().map(|(sample, _)| *sample);
        let some = |of: fn(&Sample) -> Option<f64>| median(samples().filter_map(of));
        let all = |of: fn(&Sample) -> f64| median(samples().map(of)).unwrap_or_default();
        let per_second = all(|sample| sample.per_second);
        let distance = |sample: &Sample| (sample.per_second - per_second).abs();
        let typical =
            samples().min_by(|a, b| distance(a).total_cmp(&distance(b))).expect("there is a sample");
        let mut latency = Latencies::new();
        samples().for_each(|sample| latency.merge(&sample.latency));
        let kinds = distinct(samples().flat_map(|sample| &sample.kinds).map(|kind| kind.name.as_str()));
        let placements = samples().filter_map(|sample| sample.placement.as_ref());
        Load {
            name: typical.name.clone(),
            clients: typical.clients,
            connections: typical.connections,
            rate: typical.rate,
            per_second,
            least_per_second: samples().map(|sample| sample.per_second).fold(f64::MAX, f64::min),
            most_per_second: samples().map(|sample| sample.per_second).fold(0.0, f64::max),
            ratio: first.map_or(1.0, |first| per_second / first.per_second),
            p50_us: all(|sample| sample.latency.micros(0.5)),
            p99_us: all(|sample| sample.latency.micros(0.99)),
            p999_us: all(|sample| sample.latency.micros(0.999)),
            kinds: kinds.into_iter().filter_map(|name| KindLatency::of(name, turns, first)).collect(),
            leader_changes: placements.filter(|placement| placement.leader != placement.leader_after).count(),
            context_switches: some(|sample| {
                Some(sample.context_switches? as f64 / sample.requests.max(1) as f64)
            }),
            cpu_per_million: some(|sample| Some(sample.cpu_seconds? * 1e6 / sample.requests.max(1) as f64)),
            client_cpu_per_million: all(|sample| sample.client_cpu_us),
            written_bytes: some(|sample| Some(sample.written_bytes?.checked_div(sample.puts)? as f64)),
            rss_anon_bytes: some(|sample| Some(sample.rss_anon_bytes? as f64)),
            rss_file_bytes: some(|sample| Some(sample.rss_file_bytes? as f64)),
            stages: Stages::median(&Vec::from_iter(samples().filter_map(|sample| sample.stages.as_ref()))),
            limit: typical.limit.clone(),
            member: typical.member,
            compactions: some(|sample| sample.compactions.map(f64::from)),
            worst_fraction: some(|sample| sample.worst_fraction),
            worst_of_median: some(|sample| sample.worst_of_median),
            failed: samples().flat_map(|sample| &sample.failures).map(|failure| failure.count).sum(),
            latency,
        }
    }

    fn kind(&self, name: &str) -> Option<&KindLatency> {
        self.kinds.iter().find(|kind| kind.name == name)
    }
}

impl KindLatency {
    /// `None` if no sample has requests of this kind.
    fn of(name: &str, turns: &[(&Sample, Option<f64>)], first: Option<&Load>) -> Option<KindLatency> {
        let median = |of: fn(&KindSample, Option<f64>) -> Option<f64>| {
            median(turns.iter().filter_map(|(sample, sync_us)| {
                of(sample.kinds.iter().find(|kind| kind.name == name)?, *sync_us)
            }))
        };
        let (p50_us, p99_us) = (median(|kind, _| Some(kind.p50_us))?, median(|kind, _| Some(kind.p99_us))?);
        let first = first.and_then(|first| first.kind(name));
        Some(KindLatency {
            name: name.to_owned(),
            p50_us,
            p99_us,
            p50_syncs: median(|kind, sync_us| Some(kind.p50_us / sync_us?)),
            p99_syncs: median(|kind, sync_us| Some(kind.p99_us / sync_us?)),
            p50_ratio: first.map(|first| p50_us / first.p50_us),
            p99_ratio: first.map(|first| p99_us / first.p99_us),
        })
    }
}

fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    measure::median(&Vec::from_iter(values))
}

/// Each name once, in the order of its first appearance.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(*name)).collect()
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
            cpu_seconds: Some(cpu_seconds),
            written_bytes: Some(5_000),
            ..Sample::default()
        }
    }

    #[test]
    fn a_load_is_the_median_of_its_rounds() {
        let rounds = [sample(300.0, 1, 0.001), sample(100.0, 3, 0.003), sample(200.0, 2, 0.002)];
        let one = Load::of(&rounds.each_ref().map(|sample| (sample, Some(500.0))), None);
        assert_eq!((one.per_second, one.least_per_second, one.most_per_second), (200.0, 100.0, 300.0));
        assert!((one.p50_us / 2_000.0 - 1.0).abs() < 0.01, "{}", one.p50_us);
        assert!((one.cpu_per_million.unwrap() - 20.0).abs() < 1e-6, "{}", one.cpu_per_million.unwrap());
        assert_eq!((one.written_bytes, one.failed, one.ratio), (Some(50.0), 6, 1.0));
        assert_eq!(one.latency.count(), 300);
        let twice = Load::of(&[(&sample(400.0, 1, 0.001), Some(500.0))], Some(&one));
        assert_eq!(twice.ratio, 2.0);

        assert_eq!((one.context_switches, one.leader_changes), (Some(20.0), 2));
        let kinds: Vec<_> = one
            .kinds
            .iter()
            .map(|kind| (kind.name.as_str(), kind.p50_us, kind.p50_syncs.unwrap(), kind.p99_syncs.unwrap()))
            .collect();
        assert_eq!(kinds, [("range", 200.0, 0.4, 1.2), ("put", 2_000.0, 4.0, 12.0)]);
        assert_eq!((one.kinds[1].p50_ratio, twice.kinds[1].p50_ratio), (None, Some(0.5)));
    }
}
