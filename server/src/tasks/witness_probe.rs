//! Tests now and then what a failover needs and raft's reads do not show: a new connection, a login and a write.
//!
//! A probe follows a read that the store has served. So it needs no timer, and spares a store that is down.

use std::mem;
use std::time::{Duration, Instant};

use base::mutants::fault;
use features::witness::Problem;
use state::cluster::Witness;

use crate::Member;
use crate::member::WitnessHost;
use crate::witness_handle::MAX_LATENCY;

const INTERVAL: Duration = Duration::from_secs(20 * 60);
/// A store may be read-only after an outage. On a bad link, outages cause a probe at most this often.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// After failures, the wait doubles from two seconds up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A probe's write would delay an election, so it waits this long for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Never returns.
pub(super) async fn probe_store(member: &Member, host: &dyn WitnessHost, witness: &Witness) {
    let (handle, mut due, mut failures, mut probed) = (member.witness(), member.now(), 0, Ok(0));
    let mut due_after_outage = due;
    loop {
        handle.served.notified().await;
        let credentials = host.credentials_version(&witness.url, member.environment.unix_time());
        let has_failed_write = mem::take(&mut handle.report().access.has_failed_write);
        if handle.report().access.has_failed_read && member.now() >= due_after_outage {
            (due, due_after_outage) = (member.now(), member.now() + OUTAGE_INTERVAL);
        }
        if member.now() >= due || has_failed_write || credentials != probed {
            due = member.now();
            handle.report().access.has_failed_read = false;
            let result = match &credentials {
                Ok(_) => tokio::select! {
                    biased;
                    () = handle.failover.notified() => continue,
                    result = probe(member, witness) => result,
                },
                Err(problem) => Err(problem.clone()),
            };
            failures = if result.is_ok() { 0 } else { failures + 1 };
            (due, probed) = (next_probe(member.now(), failures), credentials);
            handle.report().access.probe = Some(result);
        }
    }
}

fn next_probe(now: Instant, failures: u32) -> Instant {
    now + if failures == 0 { INTERVAL } else { MAX_BACKOFF.min(Duration::from_secs(1 << failures.min(16))) }
}

async fn probe(member: &Member, witness: &Witness) -> Result<Duration, Problem> {
    fault!(TakeoverFault::NoWriteCheck, return Ok(Duration::ZERO));
    let started = member.now();
    while member.status.leader() == 0 && member.elapsed(started) < LEADER_TIMEOUT {
        member.sleep(LEADER_POLL_INTERVAL).await;
    }
    let store = member.open_witness(&witness.url)?;
    let time = features::witness::probe(&*store, member.witness_identity(witness), || member.now()).await?;
    if time > MAX_LATENCY { Err(Problem::TooSlow(MAX_LATENCY)) } else { Ok(time) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::witness_handle::StoreAccess;

    /// The simulator's test of an idle pair checks the interval of the reads.
    #[test]
    fn the_manual_has_the_requests_of_a_month() {
        let (now, month) = (Instant::now(), 30 * 24 * 3600);
        let probes = 2 * month / (next_probe(now, 0) - now).as_secs();
        let reads = 2 * month / 5 + probes;
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/WITNESS.md")).unwrap();
        let expected = format!("{reads} reads and {probes} writes");
        assert!(page.replace(',', "").contains(&expected), "{expected}");
    }

    #[test]
    fn a_failed_probe_is_repeated_within_a_minute() {
        let now = Instant::now();
        assert_eq!([1, 2, 6, u32::MAX].map(|n| (next_probe(now, n) - now).as_secs()), [2, 4, 60, 60]);
    }

    #[test]
    fn a_slow_read_is_a_problem_before_and_after_it_ends() {
        let now = Instant::now();
        for (millis, problem) in [(1900, None), (2600, Some(Problem::TooSlow(MAX_LATENCY)))] {
            let read_time = Duration::from_millis(millis);
            let pending = StoreAccess { reading_since: Some(now), ..StoreAccess::default() };
            assert_eq!(pending.problem(now + read_time), problem);
            assert_eq!(StoreAccess { read_time, ..StoreAccess::default() }.problem(now), problem);
        }
    }
}
