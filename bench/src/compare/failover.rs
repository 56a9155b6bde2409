//! The loads in which the leader is killed or frozen, while clients put at the other members.
//!
//! All clients may be waiting for a request that the old leader took with it. So additional probes, which are sent at a
//! fixed interval, show when the cluster accepts writes again. They do not count as requests of the clients.

use std::time::{Duration, Instant};

use api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::arguments::{Arguments, Workload};
use super::document::Document;
use super::placement::all_except;
use crate::client::{Client, Events, Method, Outcome, call_unary};
use crate::error::{Error, Result};
use crate::measure::{Stop, Table, median, units};
use crate::server::Cluster;

const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const PROBE_TAG: u64 = 1 << 63;
/// How long the clients write before the failure, and after the recovery.
const STEADY_TIME: Duration = Duration::from_millis(200);
/// A client's pause after a failed request.
const BACKOFF: Duration = Duration::from_millis(20);
/// The time for the former leader's peers to reconnect to it.
const SETTLE_TIME: Duration = Duration::from_millis(500);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const KEY: &[u8] = b"graven-bench/failover";

/// One failure of a leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Failover {
    /// The name of the load.
    pub(super) name: String,
    pub(super) clients: u32,
    /// The longest time between two acknowledged writes, from the last one before the failure on.
    pub(super) gap_us: f64,
    /// Of the clients' requests, including failed ones.
    pub(super) longest_us: f64,
    pub(super) failed: u64,
}

/// Makes the leader fail once, and waits until it is a member again.
pub(super) fn run(
    cluster: &mut Cluster,
    workload: Workload,
    arguments: &Arguments,
    stop: &Stop,
) -> Result<Failover> {
    let leader = cluster.leader(stop)?;
    let survivors = all_except(leader, cluster.members.len());
    let mut client = Client::connect(&cluster.target(&survivors), survivors.len())?;
    let is_kill = workload == Workload::LeaderKilled;
    let member = &cluster.members[leader];
    let fail = || if is_kill { member.kill() } else { member.freeze() };
    let mut failover = Failover {
        name: workload.name(),
        clients: arguments.failover_clients,
        gap_us: 0.0,
        longest_us: 0.0,
        failed: 0,
    };
    let measured = measure(&mut client, &mut failover, arguments.request_timeout, fail, stop);
    // Also after an error, because a frozen process does not react to SIGTERM.
    member.resume();
    measured.map_err(|error| match error {
        Error::Wrong(text) => Error::Wrong(format!("{}: {text}", member.name)),
        error => error,
    })?;
    if is_kill {
        cluster.members[leader].restart()?;
    }
    wait_until_caught_up(cluster, leader, stop)?;
    stop.sleep(SETTLE_TIME)?;
    Ok(failover)
}

#[derive(Clone, Copy)]
enum Writer {
    /// It sends at this time.
    Idle(Instant),
    /// The tag of its request, and when it was sent.
    Waiting(u64, Instant),
}

fn measure(
    client: &mut Client,
    failover: &mut Failover,
    timeout: Duration,
    fail: impl Fn(),
    stop: &Stop,
) -> Result<()> {
    let request = PutRequest { key: KEY.into(), value: vec![b'v'; 256].into(), ..PutRequest::default() };
    let (request, begun) = (request.encode_to_vec(), Instant::now());
    let mut writers = vec![Writer::Idle(begun); failover.clients as usize];
    let (mut events, mut next_probe, mut next_tag) = (Events::new(), begun, 0);
    // The time of the failure, and the first tag after it.
    let mut failure: Option<(Instant, u64)> = None;
    let (mut written_at, mut recovered_at) = (None::<Instant>, None::<Instant>);
    loop {
        stop.check()?;
        let now = Instant::now();
        if failure.is_none() && written_at.is_some() && now >= begun + STEADY_TIME {
            fail();
            failure = Some((now, next_tag));
        }
        if recovered_at.is_none() && now > begun + RECOVERY_TIMEOUT {
            return Err(Error::Wrong(format!("no write for {} s", RECOVERY_TIMEOUT.as_secs())));
        }
        let is_ending = recovered_at.is_some_and(|at| now >= at + STEADY_TIME);
        let mut send = |connection: usize, flag: u64| {
            client.call(connection % client.connections(), Method::Put, &request, next_tag | flag);
            next_tag += 1;
            next_tag - 1
        };
        for (number, writer) in writers.iter_mut().enumerate() {
            match *writer {
                Writer::Idle(due) if now >= due && !is_ending => {
                    *writer = Writer::Waiting(send(number, 0), now)
                }
                Writer::Waiting(_, sent) if now >= sent + timeout => {
                    failover.count(now - sent, false);
                    *writer = Writer::Idle(now);
                }
                _ => {}
            }
        }
        if now >= next_probe {
            next_probe = now + PROBE_INTERVAL;
            if recovered_at.is_none() {
                send((now - begun).div_duration_f64(PROBE_INTERVAL) as usize, PROBE_TAG);
            }
        }
        if is_ending && writers.iter().all(|writer| matches!(writer, Writer::Idle(_))) {
            return Ok(());
        }
        let polled = client.poll(next_probe, &mut events);
        polled.map_err(|error| Error::Wrong(format!("cannot wait for responses: {error}")))?;
        for event in events.iter() {
            let is_success = matches!(event.outcome, Outcome::Response(_));
            if let Outcome::Failed(why) = event.outcome
                && why.is_lost()
            {
                return Err(Error::Wrong(format!("a surviving member failed: {why}")));
            }
            if is_success && recovered_at.is_none() {
                let previous = written_at.replace(event.at);
                if let (Some((_, first_tag)), Some(previous)) = (failure, previous) {
                    failover.gap_us =
                        failover.gap_us.max(micros(event.at.saturating_duration_since(previous)));
                    // The old leader may have committed any earlier request.
                    recovered_at = (event.tag & !PROBE_TAG >= first_tag).then_some(event.at);
                }
            }
            for writer in &mut writers {
                if let Writer::Waiting(tag, sent) = *writer
                    && tag == event.tag
                {
                    if failure.is_some() {
                        failover.count(event.at.saturating_duration_since(sent), is_success);
                    }
                    *writer = Writer::Idle(if is_success { event.at } else { event.at + BACKOFF });
                }
            }
        }
    }
}

impl Failover {
    fn count(&mut self, latency: Duration, is_success: bool) {
        self.longest_us = self.longest_us.max(micros(latency));
        self.failed += u64::from(!is_success);
    }
}

fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

/// Waits until a member serves a linearizable read.
pub(super) fn wait_until_caught_up(cluster: &mut Cluster, member: usize, stop: &Stop) -> Result<()> {
    let (request, begun) = (RangeRequest { key: KEY.into(), ..RangeRequest::default() }, Instant::now());
    loop {
        if let Ok(mut client) = Client::connect(&cluster.target(&[member]), 1)
            && call_unary::<RangeResponse>(&mut client, 0, Method::Range, &request).is_ok()
        {
            return Ok(());
        }
        cluster.check()?;
        if begun.elapsed() > RECOVERY_TIMEOUT {
            let (name, seconds) = (&cluster.first().name, RECOVERY_TIMEOUT.as_secs());
            return Err(Error::Wrong(format!(
                "{name}: member {} serves no read after {seconds} s",
                member + 1
            )));
        }
        stop.sleep(BACKOFF)?;
    }
}

/// One row for each load and server, over all failures of all rounds. `None` without these loads.
pub(super) fn table(document: &Document) -> Option<Table> {
    let right = [
        "failures",
        "time without a write",
        "min",
        "max",
        "longest request",
        "max",
        "failed requests",
        "max",
    ];
    let mut table = Table::labeled(2, ["load", "server"].into_iter().chain(right));
    for name in [Workload::LeaderKilled, Workload::LeaderFrozen].map(Workload::name) {
        for server in &document.servers {
            let all = document.turns_of(server).flat_map(|turn| &turn.failovers);
            let all: Vec<&Failover> = all.filter(|failover| failover.name == name).collect();
            let Some(first) = all.first() else { continue };
            let spread = |of: fn(&Failover) -> f64| {
                let values: Vec<f64> = all.iter().map(|failover| of(failover)).collect();
                let extreme = |pick: fn(f64, f64) -> f64| values.iter().copied().reduce(pick);
                [median(&values), extreme(f64::min), extreme(f64::max)].map(Option::unwrap_or_default)
            };
            let mut cells = vec![
                format!("{name}, {} clients", first.clients),
                server.name.clone(),
                all.len().to_string(),
            ];
            cells.extend(spread(|failover| failover.gap_us).map(units::micros));
            let [longest, _, max_longest] = spread(|failover| failover.longest_us).map(units::micros);
            let [failed, _, max_failed] = spread(|failover| failover.failed as f64).map(units::number);
            cells.extend([longest, max_longest, failed, max_failed]);
            table.row(cells);
        }
    }
    (!table.is_empty()).then_some(table)
}
