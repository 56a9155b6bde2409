//! Latencies, errors and rates that are harmful, or far from what the member had before.

use std::ops::RangeInclusive;

use server_base::admin_api::gravenpb::RecordedSeries;
use server_base::admin_api::gravenpb::finding::Severity::Warning;
use server_base::admin_api::gravenpb::recorded_series::Kind;

use super::Rank::{self, Change, Clients, Complaint, Context, Resource};
use super::levels::EXPIRY_REMEDY;
use super::timeline::{Failure, Point};
use super::{GAP_MS, MAX_SINCE, MILD, Symptom, Timeline};
use crate::diagnosis::words::{OWN_METHODS, amount, remedy_for_rejection};

/// A value departs from the past if it is this many times the median of the earlier ones.
const FACTOR: f64 = 5.0;
/// Harm is a warning once it has lasted this long, in at least half of the steps.
const SUSTAINED_MS: i64 = 20_000;
/// A period that ended less than this ago may still go on.
const ONGOING_MS: i64 = 20_000;
/// Fewer failed or slow requests, elections or lost connections are no finding by themselves.
const MIN_REPEATS: f64 = 4.0;
const SLOW_US: f64 = 2e4;
/// A member measures its delay every 100 ms, and a round trip takes about four wake-ups.
const ROUND_TRIP_WAKE_UPS_MS: f64 = 400.0;
const LOST: &str = "connections-lost";
const NEVER: f64 = f64::INFINITY;
const ANY: f64 = f64::MIN_POSITIVE;
/// For other codes the rules decide on a warning, because they see the present more exactly.
pub(super) const WARNINGS: [&str; 4] = ["slow-requests", "requests-failed", "slow-network", "audit-failing"];

struct Figure {
    series: &'static str,
    /// `{}` stands for the value, and `{label}` for the label.
    text: &'static str,
    /// A lower value is never a symptom.
    floor: f64,
    /// From this value on it is one whatever the past was.
    harm: f64,
    min_seconds: i64,
    rank: Rank,
    code: &'static str,
}

type Text = &'static str;

const fn harm(series: Text, text: Text, bounds: (f64, f64, i64), rank: Rank, code: Text) -> Figure {
    Figure { series, text, floor: bounds.0, harm: bounds.1, min_seconds: bounds.2, rank, code }
}

const fn rate(series: Text, text: Text, floor: f64, min_seconds: i64) -> Figure {
    harm(series, text, (floor, NEVER, min_seconds), Change, "load-changed")
}

const ERRORS: Figure = harm("errors", "", (ANY, ANY, 0), Clients, "requests-failed");
const REQUESTS: Figure = rate("requests", "{label} requests arrived at {}", 20.0, 10);
/// Each of these does much work, so a few in a row are unusual.
const MAINTENANCE_METHODS: [&str; 5] = ["Compact", "Defragment", "Hash", "MoveLeader", "Snapshot"];
const MAINTENANCE: Figure = rate("requests", "{} {label} requests arrived", 0.1, 15);
/// For all methods but the plain reads and writes, and those that `doctor` calls.
const RARE: Figure = rate("requests", "{label} requests arrived at {}", 3.0, 10);

/// Times are microseconds, and counts are per second.
#[rustfmt::skip]
const FIGURES: [Figure; 35] = [
    harm("disk_stall", "a write to the disk hung for {}", (1e6, 1e6, 0), Resource, "disk-stalled"),
    harm("sync_latency", "durable writes to the disk averaged {}", (5e3, 15e3, 15), Resource, "disk-slow"),
    harm("paused", "the process was frozen or got no CPU time for {}", (1e5, 1e5, 0), Resource, "member-paused"),
    harm("cpu_wait", "the process waited for CPU time for at least {}", (1e5, 1e5, 15), Resource, "member-paused"),
    harm("cpu_throttled", "a cgroup's quota of {label} CPUs throttled the process during {}", (1e5, 1e5, 10), Resource, "cpu-throttled"),
    harm("io_throttled", "a cgroup's I/O limit of {label} throttled the process during {}", (1e5, 1e5, 10), Resource, "io-throttled"),
    harm("peer_round_trip", "a round trip to the member {label} took {}", (SLOW_US, 2e5, 10), Resource, "slow-network"),
    harm("peer_disconnects", "the connection to the member {label} was lost {} times", (ANY, ANY, 0), Resource, LOST),
    harm("backup_failures", "the backup failed {} times", (ANY, ANY, 0), Resource, "backup-failing"),
    harm("audit_dropped", "{} lines of the audit log were dropped", (ANY, ANY, 0), Resource, "audit-failing"),
    harm("leader_changes", "the leader changed or was lost {} times", (ANY, ANY, 0), Resource, "leader-changes"),
    harm("write_latency", "writes took {}", (1e4, 1e5, 10), Clients, "slow-requests"),
    harm("read_latency", "reads took {}", (1e4, 1e5, 10), Clients, "slow-requests"),
    harm("limit_rejections", "limits rejected {} requests", (ANY, ANY, 0), Resource, "limit-rejects"),
    harm("failed_handshakes", "{} TLS handshakes failed", (ANY, ANY, 0), Clients, "handshakes-failed"),
    harm("rejected_logins", "{} logins were rejected after wrong passwords", (ANY, ANY, 0), Clients, "wrong-passwords"),
    harm("slow_watchers", "{} watchers were behind the store", (1.0, 1.0, 15), Clients, "stuck-watcher"),
    harm("unsent_bytes", "{} of responses waited for clients to read them", (2e7, NEVER, 10), Clients, "slow-clients"),
    harm("apply_lag", "the member was {} entries behind", (1e3, NEVER, 10), Clients, "member-lagging"),
    harm("no_leader", "the member had no leader", (1.0, 1.0, 0), Complaint, "leader-lost"),
    harm("compacted_revisions", "compactions discarded {} revisions", (ANY, ANY, 0), Context, "compaction"),
    harm("lock_waiters", "{} Lock calls waited", (3.0, NEVER, 10), Clients, "lock-contended"),
    harm("unsuccessful", "{label} at {}", (0.4, NEVER, 15), Clients, "requests-unsuccessful"),
    ERRORS,
    REQUESTS,
    rate("deletes", "deletions were applied at {}", 20.0, 0),
    rate("received_bytes", "clients sent {}", 3e5, 10),
    rate("sent_bytes", "clients received {}", 1e6, 10),
    rate("watch_events", "watchers received events at {}", 500.0, 10),
    rate("leases_granted", "leases were granted at {}", 5.0, 10),
    rate("leases_expired", "leases expired at {}", 1.0, 0),
    rate("leases_expired", "leases expired at {}", 0.2, 20),
    rate("puts", "keys were written at {}", 200.0, 10),
    rate("cpu", "the process used the CPU for {}", 4e5, 15),
    rate("device_read_bytes", "the process read from its disk at {}", 1e7, 10),
];

/// A few slow requests hardly change the mean, so these read the 99th percentile.
const TAILS: [Figure; 2] = [
    harm("write_latency", "the slowest writes took up to {}", (25e4, NEVER, 15), Clients, "slow-requests"),
    harm("read_latency", "the slowest reads took up to {}", (25e4, NEVER, 15), Clients, "slow-requests"),
];

/// A replica may be far away. Its round trips are no symptom, and its latencies are one only if they rise.
pub(super) fn symptoms(timeline: &Timeline<'_>, all: &[Timeline<'_>], replicas: &[u64]) -> Vec<Symptom> {
    let is_replica = replicas.contains(&timeline.record.id);
    let names_replica = |label: &str| u64::from_str_radix(label, 16).is_ok_and(|id| replicas.contains(&id));
    let pauses = timeline.series("paused").next().map_or(&[][..], |series| &series.values[..]);
    let paused_us = |step: usize| pauses.get(step).map_or(0.0, |us| *us as f64);
    let mut found = Vec::new();
    for figure in &FIGURES {
        for series in timeline.series(figure.series) {
            if ["slow-network", LOST].contains(&figure.code) && (is_replica || names_replica(&series.label)) {
                continue;
            }
            if !series.label.split_once(' ').is_some_and(|(method, _)| OWN_METHODS.contains(&method)) {
                let figure = match series.label.as_str() {
                    "Range" | "Put" | "Txn" | "Status" | "MemberList" | "HashKV" => figure,
                    method if MAINTENANCE_METHODS.contains(&method) => &MAINTENANCE,
                    _ if figure.series == REQUESTS.series => &RARE,
                    _ => figure,
                };
                let mut points = timeline.points(series);
                // A process that does not run measures its own pause instead of the disk.
                if ["disk-slow", "disk-stalled"].contains(&figure.code) {
                    points.retain(|point| paused_us(point.step) < point.value.max(1e6) / 2.0);
                }
                if figure.code == "slow-network" {
                    points.retain(|point| !is_from_pauses(timeline, &series.label, all, point));
                }
                clear_ordinary(timeline, series, &mut points);
                let harm = if is_replica && figure.code == "slow-requests" { NEVER } else { figure.harm };
                Reading { timeline, figure, series }.rises(&points, harm, &mut found);
            }
        }
    }
    for series in timeline.series("peer_unreachable") {
        let rank = if is_replica || names_replica(&series.label) { Context } else { Resource };
        found.extend(outages(timeline, series, all, rank));
    }
    found.retain(|one| !["leader-changes", LOST].contains(&one.code) || one.size >= MIN_REPEATS);
    for figure in &TAILS {
        for mean in timeline.series(figure.series) {
            let series = &RecordedSeries { values: mean.p99_us.clone(), label: "p99".into(), ..mean.clone() };
            Reading { timeline, figure, series }.rises(&timeline.points(series), NEVER, &mut found);
        }
    }
    for series in timeline.series(REQUESTS.series).filter(|series| !OWN_METHODS.contains(&&*series.label)) {
        found.extend(Reading { timeline, figure: &REQUESTS, series }.stops(&timeline.points(series)));
    }
    found
}

/// Whether the two members ran late enough to explain a slow round trip. What one has lost beyond the others may be a
/// single pause. What all lose on a busy host is spread over many wake-ups, of which a round trip needs few.
fn is_from_pauses(own: &Timeline<'_>, peer: &str, all: &[Timeline<'_>], point: &Point) -> bool {
    let period = (own.start_of(point.step), own.start_of(point.step + 1));
    let lost_us = |one: &Timeline<'_>| one.sum("paused", "", period) + one.sum("cpu_wait", "", period);
    let peers = all.iter().filter(|other| u64::from_str_radix(peer, 16) == Ok(other.record.id));
    let most = peers.map(lost_us).fold(lost_us(own), f64::max);
    let common = all.iter().map(lost_us).fold(most, f64::min);
    let spread = most * ROUND_TRIP_WAKE_UPS_MS / (3 * own.step_ms()) as f64;
    (SLOW_US..=spread.max(most - 2.0 * common)).contains(&point.value)
}

/// It is normal that up to a quarter of the comparisons fail, and that a lock's queue takes a few seconds.
fn clear_ordinary(timeline: &Timeline<'_>, series: &RecordedSeries, points: &mut [Point]) {
    let (method, factor) = match (series.name.as_str(), series.label.as_str()) {
        ("unsuccessful", "Txn CompareFailed") => ("Txn", 0.25),
        ("lock_waiters", _) => ("Unlock", 5.0),
        _ => return,
    };
    let requests = timeline.series(REQUESTS.series).filter(|requests| requests.label == method);
    let pairs = points.iter_mut().zip(requests.flat_map(|requests| timeline.points(requests)));
    pairs.filter(|(own, rate)| own.value <= rate.value * factor).for_each(|(own, _)| own.value = 0.0);
}

/// The periods without a connection to a peer. Only the peer's own record can show that it was a partition.
fn outages(own: &Timeline<'_>, series: &RecordedSeries, all: &[Timeline<'_>], rank: Rank) -> Vec<Symptom> {
    let (peer, points) = (u64::from_str_radix(&series.label, 16).ok(), own.points(series));
    let of_peer = all.iter().find(|other| Some(other.record.id) == peer);
    let did_run = |point: &&Point| of_peer.is_some_and(|peer| peer.ran_at(own.start_of(point.step)));
    let outage = |within: &[Point]| {
        let (code, text) = match within.iter().filter(did_run).count() * 2 > within.len() {
            true => ("network-partition", format!("the link to the member {} failed", series.label)),
            false => ("peer-unreachable", format!("the member {} was unreachable", series.label)),
        };
        let last = within[within.len() - 1].step;
        let times = (own.start_of(within[0].step), own.start_of(last + 1));
        let symptom = own.symptom(if within.len() > 1 { rank } else { Context }, code, text, times);
        // A pause that is long enough to end a connection has more weight.
        Symptom { weight: 8.0, peer, is_ongoing: last == points[points.len() - 1].step, ..symptom }
    };
    points.split(|point| point.value <= 0.0).filter(|within| !within.is_empty()).map(outage).collect()
}

/// Unusual points that follow each other closely.
struct Period {
    indexes: RangeInclusive<usize>,
    unusual: Vec<f64>,
    /// The median of the ordinary points before it.
    usual: Option<f64>,
}

struct Reading<'a> {
    timeline: &'a Timeline<'a>,
    figure: &'a Figure,
    series: &'a RecordedSeries,
}

impl Reading<'_> {
    fn periods(&self, points: &[Point], is_unusual: impl Fn(f64, f64) -> bool) -> Vec<Period> {
        // A member that has just started has no past, so it is compared with its best moment.
        let is_young = self.timeline.record.recorded_ms.first() == Some(&0);
        let lowest = points.iter().map(|point| point.value).reduce(f64::min).filter(|_| is_young);
        let max_gap = (GAP_MS / self.timeline.step_ms()).max(1) as usize;
        let (mut ordinary, mut periods) = (Vec::<f64>::new(), Vec::<Period>::new());
        for (index, point) in points.iter().enumerate() {
            let usual = ordinary.get(ordinary.len() / 2).copied().filter(|_| ordinary.len() >= 3);
            if !is_unusual(point.value, usual.or(lowest).unwrap_or(point.value)) {
                ordinary.insert(ordinary.partition_point(|value| *value < point.value), point.value);
                continue;
            }
            match periods.last_mut().filter(|last| point.step - points[*last.indexes.end()].step <= max_gap) {
                Some(last) => {
                    last.indexes = *last.indexes.start()..=index;
                    last.unusual.push(point.value);
                }
                None => periods.push(Period { indexes: index..=index, unusual: vec![point.value], usual }),
            }
        }
        periods
    }

    fn rises(&self, points: &[Point], harm: f64, found: &mut Vec<Symptom>) {
        let Figure { floor, min_seconds, rank, .. } = *self.figure;
        for period in self.periods(points, |value, usual| value >= harm || value >= floor.max(FACTOR * usual))
        {
            let within = &points[period.indexes.clone()];
            if self.length_ms(period.unusual.len()) >= min_seconds * 1000 {
                // A load that dips just below its floor has not ended.
                let (first, last) = period.indexes.clone().into_inner();
                let goes_on = |next: &&Point| rank == Change && next.value >= points[last].value / 2.0;
                let more =
                    points[last + 1..].iter().take_while(goes_on).take_while(|next| next.value < floor);
                found.push(self.rise(&points[first..=last + more.count()], period));
            }
            // A trouble can be a rise within a milder one, such as a young cluster's ordinary load.
            if !self.is_total() && within.len() < points.len() {
                self.rises(within, NEVER, found);
            }
        }
    }

    fn rise(&self, points: &[Point], Period { mut unusual, usual, .. }: Period) -> Symptom {
        let Reading { figure, series, .. } = *self;
        unusual.sort_by(f64::total_cmp);
        let is_total = self.is_total();
        let size = match is_total {
            true => (unusual.iter().sum::<f64>() * self.length_ms(1) as f64 / 1000.0).round(),
            false => unusual[unusual.len() / 2],
        };
        let per = if series.kind() == Kind::Count && !is_total { "/s" } else { "" };
        let show = |value| format!("{}{per}", amount(value, &series.unit));
        let label = match series.label.as_str() {
            "Txn CompareFailed" => "transactions failed their comparison",
            "Watch Compacted" => "watches were canceled for a compacted revision",
            "Watch Rejected" => "watches were rejected",
            "LeaseKeepAlive LeaseNotFound" => "keep-alives arrived for missing leases",
            label => label,
        };
        let mut text = figure.text.replace("{}", &show(size)).replace("{label}", label);
        text += if !is_total && unusual.len() * 3 < points.len() * 2 { " at times" } else { "" };
        if let Some(usual) = usual.filter(|was| !is_total && figure.floor < figure.harm && *was < size / 2.0)
        {
            text += &format!(" (before: {})", show(usual));
        }
        // The period is that of the stated figure.
        let is_near = |point: &Point| is_total || point.value >= size / 4.0;
        let points = &points
            [points.iter().position(is_near).unwrap_or(0)..=points.iter().rposition(is_near).unwrap_or(0)];
        let mut symptom = self.symptom(points, text, size);
        symptom.remedy = if figure.series == "leases_expired" { EXPIRY_REMEDY } else { "" };
        symptom.weight = match (figure.rank, series.unit.as_str()) {
            (Resource, "us") if is_total => size / 5e5,
            (Resource, "us") => size / 5e4,
            // The percentile is rounded up, and concerns few requests.
            (Clients, "us") if figure.harm == NEVER => size / 2e6,
            (Clients, "us") => size / 1e5,
            // These say more about the cause than the rates that rise with them, and the CPU time says less.
            (Change, _) if figure.floor <= 5.0 => 1.5,
            (Change, unit) if unit == "us" || figure.series == "puts" => MILD,
            _ => 1.0,
        };
        if figure.code == LOST {
            // It says more than each single outage.
            (symptom.weight, symptom.peer) = (9.0, u64::from_str_radix(&series.label, 16).ok());
        }
        if figure.code == "slow-network" {
            symptom.far_end = u64::from_str_radix(&series.label, 16).ok();
        }
        if figure.series == "paused" {
            let first_ms = (points[0].value * self.length_ms(1) as f64 / 1e6) as i64;
            symptom.since_ms -= (first_ms - self.length_ms(1) / 2).clamp(0, MAX_SINCE.as_millis() as i64);
        }
        if figure.series == ERRORS.series {
            let (method, code) = series.label.split_once(' ').unwrap_or(("other", "various errors"));
            symptom.text = format!("{} {method} requests failed with {code}", amount(size, ""));
            if !["Unavailable", "DeadlineExceeded", "Internal", "DataLoss"].contains(&code) {
                symptom.code = "requests-rejected";
                symptom.remedy = remedy_for_rejection(method, code).unwrap_or_default();
            }
        }
        symptom.failure = match series.label.split_once(' ') {
            Some((_, "Compacted")) => Some(Failure::Compacted),
            Some((_, "LeaseNotFound")) => Some(Failure::LeaseNotFound),
            Some((_, "Unavailable")) => Some(Failure::Unavailable),
            _ => None,
        };
        symptom.calls = match figure.series {
            "errors" | "unsuccessful" => series.label.clone(),
            "requests" => format!("{} OK", series.label),
            "read_latency" => "Range Slow".to_owned(),
            name => name.to_owned(),
        };
        let counts = points.iter().filter_map(|point| series.counts.get(point.step));
        let count = if is_total { size } else { counts.map(|count| *count as f64).sum() };
        if ["slow-requests", ERRORS.code].contains(&figure.code) && count < MIN_REPEATS {
            symptom.rank = Context;
        }
        let harmful = unusual.iter().filter(|value| **value >= figure.harm).count();
        let is_sustained = self.length_ms(harmful) >= SUSTAINED_MS && harmful * 2 >= points.len();
        if symptom.is_ongoing && is_sustained && symptom.rank != Context && WARNINGS.contains(&symptom.code) {
            symptom.severity = Warning;
        }
        symptom
    }

    /// Steady requests that have ceased.
    fn stops(&self, points: &[Point]) -> Vec<Symptom> {
        let periods = self.periods(points, |value, usual| usual >= 1.0 && value * 10.0 <= usual);
        // A short burst at the start is no steady load.
        let long = periods.into_iter().filter(|period| {
            self.length_ms(period.unusual.len()) >= SUSTAINED_MS
                && self.length_ms(*period.indexes.start()) >= SUSTAINED_MS
        });
        let symptom = |period: Period| {
            let (usual, method) = (period.usual?, &self.series.label);
            let text = format!("{method} requests nearly stopped (before: {}/s)", amount(usual, ""));
            let symptom = self.symptom(&points[period.indexes], text, usual);
            Some(Symptom { subject: format!("no {method}"), ..symptom })
        };
        long.filter_map(symptom).collect()
    }

    /// Rare events have no rate, and a long pause is recorded in the step in which it ends.
    fn is_total(&self) -> bool {
        [ANY, MAINTENANCE.floor].contains(&self.figure.floor) || self.figure.series == "paused"
    }

    fn length_ms(&self, steps: usize) -> i64 {
        steps as i64 * self.timeline.step_ms()
    }

    /// `points` is not empty.
    fn symptom(&self, points: &[Point], text: String, size: f64) -> Symptom {
        let Reading { timeline, figure, series } = *self;
        let times = (timeline.start_of(points[0].step), timeline.start_of(points[points.len() - 1].step + 1));
        // A rise within a rise must stay apart from it.
        let order = if figure.rank == Change { size.log(FACTOR) as i32 } else { 0 };
        // Of the round trips, the slowest is shown.
        let label = if figure.rank == Resource && figure.code != LOST { "" } else { &series.label };
        Symptom {
            subject: format!("{} {label} {order}", figure.series),
            series: figure.series,
            size,
            is_ongoing: timeline.now_ms - times.1 <= ONGOING_MS,
            ..timeline.symptom(figure.rank, figure.code, text, times)
        }
    }
}
