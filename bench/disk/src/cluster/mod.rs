//! `graven-disk cluster`: predicts the latencies of a cluster from the reports of its disks and its round trips.

mod round_trips;
mod simulation;

use std::path::{Path, PathBuf};

use bench::measure::units::micros;
use bench::measure::{Error, Result, Table, check_outputs_beside, print_line, printable, write_json};
use clap::Args;
use serde::Serialize;

use crate::Outcome;
use crate::document::{Document, FORMAT, Timeouts};
use crate::overtime::Finding;
use round_trips::{RoundTripArgument, RoundTrips};
use simulation::{Cluster, Member, Percentiles};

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
