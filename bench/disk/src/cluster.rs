//! `graven-disk cluster`: predicts the latencies of a cluster from the reports of its disks and its round trips.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bench::measure::units::micros;
use bench::measure::{
    Error, Latencies, Result, Table, check_outputs_beside, parse_duration_or_zero, print_line, printable,
    write_json,
};
use clap::Args;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

use crate::Outcome;
use crate::document::{Document, FORMAT, Timeouts};
use crate::overtime::Finding;

/// The cost of a request beyond its sync on an ordinary machine, for reports that did not measure it.
const DEFAULT_REQUEST_US: f64 = 170.0;
/// A p99 needs several samples above it.
const MIN_SYNCS: u64 = 500;

/// Options of `graven-disk cluster`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Arguments {
    /// One report of `qualify --json` for each voter, up to 9. Members are numbered from 1 in this order.
    #[arg(value_name = "FILE", required = true, num_args = 1..=9)]
    files: Vec<PathBuf>,
    /// The round-trip time between all members (10ms) or between two (1-3=30ms). Add a p99 as in 10ms/14ms.
    #[arg(long, value_name = "[A-B=]TIME", value_delimiter = ',', allow_hyphen_values = true)]
    round_trip: Vec<RoundTripArgument>,
    /// Predict only for this leader. By default each member leads in turn.
    #[arg(long, value_name = "NUMBER")]
    leader: Option<usize>,
    /// Also write the prediction to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Serialize)]
struct Prediction<'a> {
    format: &'static str,
    version: u32,
    kind: &'static str,
    reports: Vec<String>,
    latencies: Vec<Row>,
    timeouts: Timeouts,
    doubts: &'a [String],
}

/// The latencies for a client of `member` while `leader` leads. Both are numbered from 1.
#[derive(Serialize)]
struct Row {
    leader: usize,
    member: usize,
    put: Percentiles,
    read: Percentiles,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Outcome> {
    let Arguments { files, round_trip, leader, json } = arguments;
    check_outputs_beside(files.iter().map(PathBuf::as_path), [("--json", json.as_deref())])?;
    let count = files.len();
    if let Some(leader) = leader.filter(|leader| !(1..=count).contains(leader)) {
        return Err(Error::Usage(format!("--leader {leader}: give a number from 1 to {count}")));
    }
    let mut doubts = Vec::new();
    let members = files.iter().map(|path| read_member(path, &mut doubts)).collect::<Result<_>>()?;
    let cluster = Cluster { members, round_trips: RoundTrips::new(count, round_trip)? };
    let leaders = leader.map_or(0..count, |leader| leader - 1..leader);
    let row = |(leader, member)| {
        let (put, read) = cluster.predict(leader, member);
        Row { leader: leader + 1, member: member + 1, put, read }
    };
    let prediction = Prediction {
        format: FORMAT.program,
        version: FORMAT.version,
        kind: "cluster",
        reports: files.iter().map(|path| path.display().to_string()).collect(),
        latencies: leaders
            .flat_map(|leader| (0..count).map(move |member| (leader, member)))
            .map(row)
            .collect(),
        timeouts: cluster.timeouts(),
        doubts: &doubts,
    };
    show(&prediction);
    json.iter().try_for_each(|path| write_json(&prediction, path))?;
    Ok(Outcome::Fit)
}

/// Reads a report, and adds the reasons to distrust it to `doubts`.
fn read_member(path: &Path, doubts: &mut Vec<String>) -> Result<Member> {
    let (document, name) = (Document::read(path)?, path.display());
    let time = document.over_time.as_ref();
    let one_writer =
        document.commit.iter().flat_map(|log| &log.closed).find(|point| point.writers == Some(1));
    let candidates = time.map(|time| &time.sync).into_iter().chain(one_writer.map(|point| &point.sync));
    let Some(sync) = candidates.into_iter().find(|sync| sync.count() > 0) else {
        return Err(Error::Usage(format!("{name} has no syncs of the log: run qualify with the phase time")));
    };
    let measured = document.prediction.as_ref().filter(|prediction| prediction.connections.is_some());
    // The scaled figures of a disk that slowed down do not separate the sync from the rest.
    let one_client = measured.filter(|measured| measured.level.is_none()).and_then(|measured| measured.at(1));
    let request_us = one_client.map(|puts| puts.mean_us - puts.sync_us).filter(|us| *us > 0.0);
    let findings = time.iter().flat_map(|time| &time.findings);
    let reasons = [
        document.check.as_ref().and_then(|check| check.lost_writes.clone()),
        document.missing_journal.as_deref().map(printable),
        document.quick.then(|| "a quick run is not reliable".to_owned()),
        (sync.count() < MIN_SYNCS).then(|| format!("{} syncs are too few for a p99", sync.count())),
        request_us
            .is_none()
            .then(|| format!("assuming {} of CPU time for a request", micros(DEFAULT_REQUEST_US))),
        time.and_then(|time| time.pause_warning()),
    ];
    let slowdowns = findings.filter(|finding| matches!(finding, Finding::Fall { .. })).map(Finding::text);
    for doubt in reasons.into_iter().flatten().chain(slowdowns).map(|reason| format!("{name}: {reason}")) {
        if !doubts.contains(&doubt) {
            doubts.push(doubt);
        }
    }
    let longest_ms = time.map_or(sync.micros(1.0) / 1e3, |time| time.longest_ms());
    Ok(Member::new(sync, longest_ms, request_us.unwrap_or(DEFAULT_REQUEST_US)))
}

fn show(prediction: &Prediction<'_>) {
    let mut table = Table::labeled(2, ["leader", "client at", "put p50", "put p99", "read p50", "read p99"]);
    for Row { leader, member, put, read } in &prediction.latencies {
        let names = [leader.to_string(), format!("{member} ({})", prediction.reports[member - 1])];
        table.row(names.into_iter().chain([put.p50_us, put.p99_us, read.p50_us, read.p99_us].map(micros)));
    }
    print_line("Puts and linearizable reads under a light load, for a client next to its member:");
    print_line(table);
    prediction.doubts.iter().for_each(|doubt| print_line(format_args!("  but: {doubt}")));
    let Timeouts { heartbeat_ms, election_ms } = prediction.timeouts;
    print_line(format_args!(
        "For this cluster: --heartbeat-interval {heartbeat_ms} --election-timeout {election_ms} (milliseconds)"
    ));
}

// The values of `--round-trip`.

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct RoundTrip {
    p50_us: f64,
    p99_us: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct RoundTripArgument {
    /// Member numbers, the lower one first. `None` stands for all pairs without a value of their own.
    pair: Option<(usize, usize)>,
    time: RoundTrip,
}

impl FromStr for RoundTripArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<RoundTripArgument, String> {
        let (pair, times) = match text.split_once('=') {
            Some((pair, times)) => {
                (Some(parse_pair(pair).ok_or("give two different member numbers, as in 1-3=30ms")?), times)
            }
            None => (None, text),
        };
        let micros = |text: &str| parse_duration_or_zero(text.trim()).map(|time| time.as_secs_f64() * 1e6);
        let (p50, p99) = times.split_once('/').unwrap_or((times, times));
        let time = RoundTrip { p50_us: micros(p50)?, p99_us: micros(p99)? };
        if time.p99_us < time.p50_us {
            return Err("give the median first and then the p99, as in 10ms/14ms".to_owned());
        }
        Ok(RoundTripArgument { pair, time })
    }
}

fn parse_pair(text: &str) -> Option<(usize, usize)> {
    let (one, other) = text.split_once('-')?;
    let (one, other): (usize, usize) = (one.trim().parse().ok()?, other.trim().parse().ok()?);
    (one != other).then_some((one.min(other), one.max(other)))
}

/// The round trips between all members, which are indexed from 0.
struct RoundTrips(BTreeMap<(usize, usize), RoundTrip>);

impl RoundTrips {
    fn new(members: usize, arguments: &[RoundTripArgument]) -> Result<RoundTrips> {
        let invalid = |why: String| Error::Usage(format!("--round-trip {why}"));
        let mut given = BTreeMap::new();
        for &RoundTripArgument { pair, time } in arguments {
            let name = pair.map_or("for all members".to_owned(), |(one, other)| format!("{one}-{other}"));
            if pair.is_some_and(|(one, other)| one == 0 || other > members) {
                return Err(invalid(format!("{name}: the members are numbered from 1 to {members}")));
            }
            if given.insert(pair, time).is_some_and(|earlier| earlier != time) {
                return Err(invalid(format!("{name} has two different values")));
            }
        }
        let pairs = (1..=members).flat_map(|one| (one + 1..=members).map(move |other| (one, other)));
        let entry = |(one, other)| match given.get(&Some((one, other))).or(given.get(&None)) {
            Some(time) => Ok(((one - 1, other - 1), *time)),
            None => Err(invalid(format!(
                "is missing for members {one} and {other}: give {one}-{other}=TIME, or one TIME for all members"
            ))),
        };
        pairs.map(entry).collect::<Result<_>>().map(RoundTrips)
    }

    fn between(&self, one: usize, other: usize) -> RoundTrip {
        if one == other { RoundTrip::default() } else { self.0[&(one.min(other), one.max(other))] }
    }

    fn longest_us(&self) -> f64 {
        self.0.values().map(|time| time.p99_us).fold(0.0, f64::max)
    }
}

// Simulates single requests: draws each sync and each round trip from its distribution, and follows the protocol.
//
// | request | waits for |
// |---|---|
// | put at the leader | the fastest quorum among the leader's sync and each follower's round trip plus sync |
// | put at a follower | a round trip to the leader, plus the above |
// | the same, if the two are a quorum and distant | at most a round trip plus the slower of their two syncs |
// | read at the leader | the round trips to the nearest quorum |
// | read at a follower | a round trip to the leader, plus the above unless the two are a quorum |

const REQUESTS: usize = 10_000;
/// The number of quantiles that represent a disk's syncs.
const QUANTILES: usize = 1_000;
/// A nearer follower waits for the leader's commit index (rule announce-if-distant).
const MIN_ANNOUNCE_ROUND_TRIP_US: f64 = 1_000.0;
/// The assumed ratio of the p99 to the median for the CPU time and wake-ups of a request.
const REQUEST_TAIL_RATIO: f64 = 2.0;

#[derive(Clone, Copy, Debug, Serialize)]
struct Percentiles {
    p50_us: f64,
    p99_us: f64,
}

impl Percentiles {
    fn of(mut samples: Vec<f64>) -> Percentiles {
        samples.sort_by(f64::total_cmp);
        Percentiles { p50_us: samples[samples.len() / 2], p99_us: samples[samples.len() * 99 / 100] }
    }
}

struct Member {
    /// Equally likely sync times, in ascending order.
    syncs_us: Vec<f64>,
    longest_sync_ms: f64,
    /// What receiving a request and responding to it costs. A message from a peer is assumed to cost the same.
    request_us: f64,
}

impl Member {
    fn new(sync: &Latencies, longest_sync_ms: f64, request_us: f64) -> Member {
        let quantile = |number| sync.micros((number as f64 + 0.5) / QUANTILES as f64);
        Member { syncs_us: (0..QUANTILES).map(quantile).collect(), longest_sync_ms, request_us }
    }

    fn sync_us(&self, rng: &mut ChaCha8Rng) -> f64 {
        self.syncs_us[rng.random_range(0..QUANTILES)]
    }

    fn request_us(&self, rng: &mut ChaCha8Rng) -> f64 {
        draw(self.request_us, self.request_us * REQUEST_TAIL_RATIO, rng)
    }
}

/// Draws from a distribution with this median and p99, and an exponential tail.
fn draw(p50: f64, p99: f64, rng: &mut ChaCha8Rng) -> f64 {
    let share_above = 1.0 - rng.random::<f64>();
    p50 + (p99 - p50) * (0.5 / share_above).log(50.0).max(0.0)
}

struct Cluster {
    members: Vec<Member>,
    round_trips: RoundTrips,
}

impl Cluster {
    /// The latencies of puts and of linearizable reads at `member`.
    fn predict(&self, leader: usize, member: usize) -> (Percentiles, Percentiles) {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (puts, reads) = (0..REQUESTS).map(|_| self.put_and_read_us(leader, member, &mut rng)).unzip();
        (Percentiles::of(puts), Percentiles::of(reads))
    }

    fn put_and_read_us(&self, leader: usize, member: usize, rng: &mut ChaCha8Rng) -> (f64, f64) {
        let quorum = self.members.len() / 2 + 1;
        let at_quorum = |mut times: Vec<f64>| *times.select_nth_unstable_by(quorum - 1, f64::total_cmp).1;
        let trips: Vec<f64> = (0..self.members.len()).map(|to| self.round_trip_us(leader, to, rng)).collect();
        let syncs: Vec<f64> = self.members.iter().map(|member| member.sync_us(rng)).collect();
        let mut commit = at_quorum(trips.iter().zip(&syncs).map(|(trip, sync)| trip + sync).collect());
        let is_quorum_with_leader = member != leader && quorum == 2;
        if is_quorum_with_leader
            && self.round_trips.between(leader, member).p50_us >= MIN_ANNOUNCE_ROUND_TRIP_US
        {
            commit = commit.min(syncs[leader].max(syncs[member]));
        }
        let confirmation = if is_quorum_with_leader { 0.0 } else { at_quorum(trips) };
        let to_leader = self.members[member].request_us(rng) + self.round_trip_us(member, leader, rng);
        (to_leader + commit, to_leader + confirmation)
    }

    fn round_trip_us(&self, from: usize, to: usize, rng: &mut ChaCha8Rng) -> f64 {
        if from == to {
            return 0.0;
        }
        let network = self.round_trips.between(from, to);
        draw(network.p50_us, network.p99_us, rng) + self.members[to].request_us(rng)
    }

    /// The timeouts for the slowest disk, with the longest round trip added to each.
    fn timeouts(&self) -> Timeouts {
        // `Timeouts::of` doubles its arguments.
        let one_way_ms = self.round_trips.longest_us() / 2e3;
        let worst = |of: fn(&Member) -> f64| self.members.iter().map(of).fold(0.0, f64::max) + one_way_ms;
        Timeouts::of(
            worst(|member| member.syncs_us[QUANTILES - 2] / 1e3),
            worst(|member| member.longest_sync_ms),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each disk has a sync time in ms. One sync in 25 takes `tail_ms` longer.
    fn cluster(syncs_ms: &[u64], tail_ms: u64, round_trips: &str) -> Cluster {
        let member = |&ms: &u64| {
            let mut sync = Latencies::new();
            sync.record_many(Duration::from_millis(ms), 24);
            sync.record(Duration::from_millis(ms + tail_ms));
            Member::new(&sync, (ms + tail_ms) as f64, 0.0)
        };
        let arguments: Vec<_> = round_trips.split(',').map(|text| text.parse().unwrap()).collect();
        let round_trips = RoundTrips::new(syncs_ms.len(), &arguments).unwrap();
        Cluster { members: syncs_ms.iter().map(member).collect(), round_trips }
    }

    /// The medians in ms of a put and a read at each member, while the first leads.
    fn medians(syncs_ms: &[u64], round_trips: &str) -> Vec<(u64, u64)> {
        let cluster = cluster(syncs_ms, 0, round_trips);
        let ms = |of: Percentiles| (of.p50_us / 1e3).round() as u64;
        (0..syncs_ms.len())
            .map(|member| cluster.predict(0, member))
            .map(|(put, read)| (ms(put), ms(read)))
            .collect()
    }

    #[test]
    fn a_quorum_hides_the_tail_of_a_disk_but_a_round_trip_keeps_its_own() {
        let put_p99_ms = |syncs| (cluster(syncs, 30, "0").predict(0, 0).0.p99_us / 1e3).round();
        assert_eq!([put_p99_ms(&[2]), put_p99_ms(&[2, 2, 2])], [32.0, 2.0]);
        let (_, read) = cluster(&[2, 2, 2], 0, "10ms/14ms").predict(0, 1);
        assert!(read.p50_us < 10_100.0 && (13_700.0..14_300.0).contains(&read.p99_us), "{read:?}");
    }

    mod long {
        use super::*;

        #[test]
        #[ignore = "long: run by .ci/run long"]
        fn follows_the_path_of_each_request() {
            assert_eq!(medians(&[2], "0"), [(2, 0)]);
            assert_eq!(medians(&[2, 2, 2], "10ms"), [(12, 10); 3]);
            // A member with a slow disk waits for the other two instead.
            assert_eq!(medians(&[2, 2, 50], "10ms"), [(12, 10), (12, 10), (22, 10)]);
            assert_eq!(medians(&[50, 2, 2], "10ms"), [(12, 10), (22, 10), (22, 10)]);
            assert_eq!(medians(&[2, 2, 2], "40ms,1-2=4ms"), [(6, 4), (6, 4), (42, 40)]);
            assert_eq!(medians(&[2; 5], "10ms")[..2], [(12, 10), (22, 20)]);
        }

        #[test]
        #[ignore = "long: run by .ci/run long"]
        fn timeouts_cover_the_longest_round_trip_and_the_slowest_disk() {
            let of = |heartbeat_ms, election_ms| Timeouts { heartbeat_ms, election_ms };
            assert_eq!(cluster(&[2, 2, 2], 0, "10ms").timeouts(), of(100, 1_000));
            assert_eq!(cluster(&[2, 2, 2], 0, "10ms,1-3=180ms").timeouts(), of(200, 2_000));
            assert_eq!(cluster(&[2, 2, 60], 0, "10ms").timeouts(), of(150, 1_500));
        }
    }
}
