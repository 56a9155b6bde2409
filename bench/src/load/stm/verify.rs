//! `--verify`: sets the counters to zero before the load, and sums them afterwards.

use std::time::{Duration, Instant};

use super::super::plan::Plan;
use super::super::stats::Stats;
use super::super::workload::encode;
use super::{COMMITTED, StmLoad, UNKNOWN, attempt};
use crate::calls::{CallResult, CallSource, NextCall, drive};
use crate::client::{Client, Method};
use crate::error::{Error, Result};
use crate::load::document::Verified;
use crate::measure::Stop;

/// The number of requests in flight.
const CLIENTS: usize = 64;
/// Verification fails after this many rejected requests.
const MAX_REJECTIONS: u32 = 1_000;
/// How often an idle client checks for a request to retry.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sets all counters to zero. Fails if a counter cannot be set, and on Ctrl-C.
pub(in crate::load) fn fill(plan: &Plan, stop: &Stop) -> Result<()> {
    Counters::drive(plan, stop, Kind::Fill)?;
    Ok(())
}

/// Reads the sum of the counters and pairs it with the committed increments. Fails if the counters cannot be read.
pub(in crate::load) fn verify(plan: &Plan, load: StmLoad, stats: &Stats) -> Result<Verified> {
    // This is quick, so it also runs after Ctrl-C.
    let found = Counters::drive(plan, &Stop::default(), Kind::Sum)?;
    let counted = |what| stats.counts.get(what).copied().unwrap_or(0) * load.keys_per_txn;
    Ok(Verified { committed: counted(COMMITTED), unknown: counted(UNKNOWN), found })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Fill,
    Sum,
}

struct Counters<'a> {
    plan: &'a Plan,
    kind: Kind,
    /// The next counter that has not been requested.
    next: u64,
    retries: Vec<u64>,
    rejected: u32,
    /// The number and key of each client's current counter.
    request_kind: Vec<(u64, Vec<u8>)>,
    outstanding: usize,
    sum: u64,
}

impl Counters<'_> {
    fn drive(plan: &Plan, stop: &Stop, kind: Kind) -> Result<u64> {
        let request_kind = vec![(0, Vec::new()); CLIENTS];
        let mut counters = Counters {
            plan,
            kind,
            next: 0,
            retries: Vec::new(),
            rejected: 0,
            request_kind,
            outstanding: 0,
            sum: 0,
        };
        drive(&mut Client::connect(&plan.target, 1)?, CLIENTS, stop, None, &mut counters)?;
        Ok(counters.sum)
    }
}

impl CallSource for Counters<'_> {
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        let number = match self.retries.pop() {
            Some(number) => number,
            None if self.next < self.plan.key_space => {
                self.next += 1;
                self.next - 1
            }
            None if self.outstanding > 0 => return Ok(NextCall::At(now + POLL_INTERVAL)),
            None => return Ok(NextCall::End),
        };
        self.outstanding += 1;
        let (request_kind, key) = &mut self.request_kind[client];
        *request_kind = number;
        self.plan.key_format.write(number, self.plan.key_size, key);
        Ok(NextCall::Call(match self.kind {
            Kind::Fill => {
                let mut zero = Vec::new();
                attempt::write_counter(0, &mut zero);
                encode::put(key, &zero, message);
                Method::Put
            }
            Kind::Sum => {
                encode::bytes(1, key, message);
                Method::Range
            }
        }))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let failed =
            |what: &dyn std::fmt::Display| Error::Wrong(format!("--verify: cannot access a counter: {what}"));
        self.outstanding -= 1;
        let (number, key) = &self.request_kind[done.client];
        match (done.response, self.kind) {
            (Err(failure), _) => {
                self.rejected += 1;
                if self.rejected > MAX_REJECTIONS || failure.is_lost() {
                    return Err(failed(failure));
                }
                self.retries.push(*number);
            }
            (Ok(_), Kind::Fill) => {}
            (Ok(response), Kind::Sum) => {
                let counter =
                    attempt::decode_read(response, key).and_then(|(_, found)| attempt::counter(found.value));
                self.sum += counter.map_err(|why| failed(&why))?;
            }
        }
        Ok(())
    }
}
