//! The loads in which the leader is killed or frozen, while clients put at the other members.
//!
//! All clients may be waiting for a request that the old leader took with it. So additional probes, which are sent at a
//! fixed interval, show when the cluster accepts writes again. They do not count as requests of the clients.

use std::time::{Duration, Instant};

use api::etcdserverpb::PutRequest;
use prost::Message;
use rustix::process::Signal;

use super::arguments::{Workload, all_except};
use crate::client::{Client, Events, Method, Outcome};
use crate::compare::Failover;
use crate::error::{Error, Result};
use crate::measure::Stop;
use crate::server::Cluster;

const CLIENTS: u32 = 16;
/// A request without a response fails after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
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

/// Makes the leader fail once, and waits until it is a member again.
pub(super) fn run(cluster: &mut Cluster, workload: Workload, stop: &Stop) -> Result<Failover> {
    let leader = cluster.leader(stop)?;
    let survivors = all_except(leader, cluster.members.len());
    let mut client = Client::connect(&cluster.target(&survivors), survivors.len())?;
    let is_kill = workload == Workload::LeaderKilled;
    let member = &cluster.members[leader];
    let fail = || member.signal(if is_kill { Signal::KILL } else { Signal::STOP });
    let mut failover = Failover { name: workload.name(), clients: CLIENTS, ..Failover::default() };
    let measured = measure(&mut client, &mut failover, fail, stop);
    // Also after an error, because a frozen process does not react to SIGTERM.
    member.signal(Signal::CONT);
    measured.map_err(|error| match error {
        Error::Wrong(text) => Error::Wrong(format!("{}: {text}", member.name)),
        error => error,
    })?;
    if is_kill {
        cluster.members[leader].restart()?;
    }
    cluster.wait_until_caught_up(leader, stop)?;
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

fn measure(client: &mut Client, failover: &mut Failover, fail: impl Fn(), stop: &Stop) -> Result<()> {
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
                Writer::Waiting(_, sent) if now >= sent + REQUEST_TIMEOUT => {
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
