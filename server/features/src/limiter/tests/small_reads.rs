//! Small and large reads under one rate, and what a dry run predicts for them.

use std::task::Waker;

use server_base::admin_api::gravenpb::LoadFacts;

use super::*;
use crate::limiter::{Affected, LimitedRead, dry_run};

const LIMIT: &str = "prefix=/a/,read-bytes=100000";
const SECONDS: u64 = 60;
const STEPS_PER_SECOND: u64 = 50;

/// One program. All have the same identity.
#[derive(Clone, Copy, Debug)]
struct Load {
    bytes: u64,
    per_second: u64,
    timeout_seconds: u64,
    max_in_flight: usize,
}

fn load(bytes: u64, per_second: u64) -> Load {
    Load { bytes, per_second, timeout_seconds: 1, max_in_flight: usize::MAX }
}

#[derive(Default, Debug)]
struct Outcome {
    served: u64,
    rejected: u64,
    longest_wait: Duration,
}

fn run(members: u64, loads: &[Load]) -> Vec<Outcome> {
    let mut cluster = Cluster::new(members as usize, &[LIMIT]);
    let mut programs =
        Vec::from_iter(loads.iter().map(|_| (Outcome::default(), Vec::<(LimitedRead, Instant)>::new())));
    let get = RangeRequest { key: "/a/k".into(), ..Default::default() };
    for step in 0..SECONDS * STEPS_PER_SECOND {
        let now = cluster.now;
        for (load, (outcome, reads)) in loads.iter().zip(&mut programs) {
            let sent = |step: u64| step * load.per_second / STEPS_PER_SECOND;
            for number in (sent(step)..sent(step + 1)).take(load.max_in_flight - reads.len()) {
                let timeout = Some(Duration::from_secs(load.timeout_seconds));
                reads.push((cluster.read((number % members) as usize, &get, timeout).unwrap(), now));
            }
            reads.retain_mut(|(read, sent_at)| {
                let turn = match read.poll(now, Waker::noop()) {
                    Turn::Now => read.admit_response(load.bytes as usize, 0, now).unwrap(),
                    turn => turn,
                };
                outcome.longest_wait = outcome.longest_wait.max(now - *sent_at);
                outcome.served += u64::from(turn == Turn::Now);
                outcome.rejected += u64::from(matches!(turn, Turn::Rejected(_)));
                matches!(turn, Turn::Wait(_))
            });
        }
        cluster.now += Duration::from_millis(1000 / STEPS_PER_SECOND);
        cluster.tick();
    }
    programs.into_iter().map(|(outcome, _)| outcome).collect()
}

/// The row of each load, if it has one.
fn predict(loads: &[Load]) -> Vec<Option<Affected>> {
    let step = Vec::from_iter(loads.iter().map(|load| LoadFacts {
        prefix: format!("/a/{}", load.bytes).into(),
        reads: 2 * load.per_second,
        read_bytes: 2 * load.per_second * load.bytes,
        ..LoadFacts::default()
    }));
    let stored = StoredLimit::parse(&format!("graven-limit:{LIMIT},version=1")).unwrap();
    let rows = dry_run(&stored.limit, &vec![step.clone(); SECONDS as usize / 2], 2);
    step.iter().map(|load| rows.iter().find(|row| row.prefix == load.prefix).cloned()).collect()
}

#[test]
fn small_reads_pass_large_ones_and_floods_get_the_rate_as_a_dry_run_predicts() {
    for (loads, is_hit) in [
        (vec![load(200_000, 4), load(100, 10)], vec![true, false]),
        (vec![load(30_000, 10), load(4000, 10)], vec![true, false]),
        (vec![load(10_000, 30)], vec![true]),
        (vec![load(10_000, 9)], vec![false]),
        (vec![load(100_000, 4), load(10_000, 30)], vec![true, true]),
    ] {
        for members in [1, 3] {
            let (outcomes, rows) = (run(members, &loads), predict(&loads));
            let case = format!("{members} members: {loads:?} {outcomes:?} {rows:?}");
            assert_eq!(Vec::from_iter(rows.iter().map(Option::is_some)), is_hit, "{case}");
            for (outcome, row) in outcomes.iter().zip(rows) {
                match row.map(|row| row.requests - row.affected) {
                    Some(served) => assert!(outcome.served.abs_diff(served) <= served / 4, "{case}"),
                    None => {
                        assert_eq!((outcome.rejected, outcome.longest_wait), (0, Duration::ZERO), "{case}")
                    }
                }
            }
            let bytes: u64 = loads.iter().zip(outcomes).map(|(load, one)| load.bytes * one.served).sum();
            assert!(bytes <= (SECONDS + 2) * 100_000 + members * loads[0].bytes, "{case}");
        }
    }
}

#[test]
fn the_predicted_turn_tells_delays_from_rejections() {
    let readers = |timeout_seconds| [Load { timeout_seconds, max_in_flight: 4, ..load(200_000, 10) }];
    assert_eq!(predict(&readers(9))[0].as_ref().unwrap().turn, Some(Duration::from_secs(2)));
    let patient = &run(1, &readers(9))[0];
    assert_eq!((patient.rejected, patient.longest_wait.as_secs_f64().round() as u64), (0, 8));
    assert!(run(1, &readers(7))[0].rejected > 0);

    let huge = [Load { timeout_seconds: 60, ..load(20_000_000, 1) }];
    assert_eq!(predict(&huge)[0].as_ref().unwrap().turn, None);
    assert_eq!(run(1, &huge)[0].rejected, SECONDS - 1);
}
