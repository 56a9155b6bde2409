//! `stm`: optimistic transactions, as in etcd's client (`client/v3/concurrency/stm.go`).
//!
//! A transaction reads each key with a separate call, like an application whose next read depends on the previous one.
//! One `Txn` then writes all keys if its compares succeed. Otherwise the conflict is counted and the transaction is
//! retried until it commits. The latency includes all retries.
//!
//! | isolation | first read | further reads | compares of the commit |
//! |---|---|---|---|
//! | serializable-snapshots | linearizable | serializable, at the revision of the first | read keys are unchanged, and written keys are not newer than the first read |
//! | serializable | the same | the same | read keys are unchanged |
//! | repeatable-reads | serializable | serializable | the same |
//! | read-committed | serializable | serializable | none |
//!
//! The first two levels also read the keys in the failure branch, so the next attempt needs no separate reads. The load
//! checks that response: a conflict without a changed key is wrong.
//!
//! With `--verify` the keys are counters. Their final sum must include every committed increment. An increment without
//! a response may or may not be included.
//!
//! `--verify`: sets the counters to zero before the load, and sums them afterwards.

mod attempt;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use super::document::Verified;
use super::plan::Plan;
use super::scenario::{FinishedOp, OpResult, Scenario};
use super::stats::Stats;
use super::workload::{RequestSource, STALE_REVISION, Violation, check_write, encode};
use crate::calls::{CallResult, CallSource, NextCall, drive};
use crate::client::{Client, Event, Method, Outcome};
use crate::error::{Error, Result};
use crate::measure::{Stop, units, value_name};
use attempt::{Attempt, Writes};

/// The names of this load's counters in the results.
const CONFLICTS: &str = "conflicts, each followed by a retry";
const COMMITTED: &str = "transactions committed, including the warm-up";
const UNKNOWN: &str = "transactions with an unknown outcome";

/// Optimistic transactions.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct StmLoad {
    /// The isolation level.
    #[arg(long, value_enum, default_value_t = Isolation::SerializableSnapshots)]
    pub(crate) isolation: Isolation,
    /// The number of keys that each transaction reads and writes.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=40))]
    pub(crate) keys_per_txn: u64,
    /// The number of keys. Fewer keys cause more conflicts.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1 << 40))]
    pub(crate) txn_keyspace: u64,
    /// Use the keys as counters: set them to zero, increment them in each transaction, and check at the end that no
    /// increment was lost.
    #[arg(long)]
    pub(crate) verify: bool,
}

impl StmLoad {
    pub(super) fn details(&self) -> Vec<String> {
        let keys = format!("{} each", units::counted_plain(self.keys_per_txn, "key"));
        let mut text = vec![value_name(self.isolation), keys];
        if self.verify {
            text.push("verified".to_owned());
        }
        text
    }
}

pub(super) struct Stm {
    load: StmLoad,
    source: RequestSource,
    /// The start of the measurement. Earlier conflicts are not counted.
    start: Instant,
    /// One per client.
    attempts: Vec<Attempt>,
    numbers: Vec<u64>,
    /// The highest revision received so far.
    max_revision: i64,
    message: Vec<u8>,
    conflicts: u64,
    committed: u64,
    unknown: u64,
}

enum Next {
    Call,
    Finished,
}

impl Stm {
    pub(super) fn new(load: StmLoad, source: RequestSource, clients: usize, start: Instant) -> Stm {
        Stm {
            load,
            source,
            start,
            attempts: (0..clients).map(|_| Attempt::default()).collect(),
            numbers: Vec::new(),
            max_revision: 0,
            message: Vec::new(),
            conflicts: 0,
            committed: 0,
            unknown: 0,
        }
    }

    /// Chooses distinct keys for a client's next transaction.
    fn choose(&mut self, client: usize) {
        self.numbers.clear();
        let RequestSource { random, keys, .. } = &mut self.source;
        for _ in 0..self.load.keys_per_txn {
            let mut number = keys.number(random);
            while self.numbers.contains(&number) {
                number = keys.after(number);
            }
            self.numbers.push(number);
        }
        let attempt = &mut self.attempts[client];
        attempt.keys.resize_with(self.numbers.len(), Vec::new);
        for (number, key) in self.numbers.iter().zip(&mut attempt.keys) {
            keys.write(*number, key);
        }
    }

    /// Sends the next read, or the commit after the last read.
    fn call(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        self.message.clear();
        let attempt = &mut self.attempts[client];
        attempt.max_revision = self.max_revision;
        let method = if attempt.has_read_all() {
            let writes = if self.load.verify { Writes::Increments } else { Writes::Values(&mut self.source) };
            attempt.encode_commit(self.load.isolation, writes, &mut self.message);
            attempt.is_committing = true;
            Method::Txn
        } else {
            attempt.encode_read(self.load.isolation, &mut self.message);
            Method::Range
        };
        grpc.call(connection, method, &self.message, client as u64);
    }

    fn on_response(&mut self, client: usize, response: &[u8], at: Instant) -> Result<Next, Violation> {
        let isolation = self.load.isolation;
        let attempt = &mut self.attempts[client];
        if !attempt.is_committing {
            let revision = attempt.take_read(isolation, self.load.verify, response)?;
            self.max_revision = self.max_revision.max(revision);
            return Ok(Next::Call);
        }
        let commit = attempt::decode_commit(response, &attempt.keys)?;
        if commit.succeeded {
            if commit.responses != attempt.keys.len() {
                return Err("wrong response: a transaction did not return one response per operation");
            }
            self.max_revision = check_write(commit.revision, attempt.max_revision)?.max(self.max_revision);
            attempt.is_committing = false;
            self.committed += 1;
            return Ok(Next::Finished);
        }
        attempt.is_committing = false;
        if isolation == Isolation::ReadCommitted {
            return Err("wrong response: a transaction without conditions did not succeed");
        }
        if commit.revision < attempt.max_revision {
            return Err(STALE_REVISION);
        }
        attempt.conflict(isolation, self.load.verify, commit)?;
        self.conflicts += u64::from(at >= self.start);
        Ok(Next::Call)
    }
}

impl Scenario for Stm {
    fn kinds(&self) -> &'static [&'static str] {
        &["transaction"]
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        self.choose(client);
        self.attempts[client].begin();
        self.call(grpc, connection, client);
    }

    fn on_event(&mut self, grpc: &mut Client, event: &Event<'_>, finished: &mut Vec<FinishedOp>) {
        let client = event.tag as usize;
        let result = match event.outcome {
            Outcome::Response(response) => match self.on_response(client, response, event.at) {
                Ok(Next::Call) => return self.call(grpc, event.connection, client),
                Ok(Next::Finished) => OpResult::Success(0),
                Err(why) => OpResult::Wrong(why),
            },
            Outcome::Failed(failure) => OpResult::Failed(failure.clone()),
            Outcome::Message(_) | Outcome::Ended => unreachable!("only unary calls are made"),
        };
        self.unknown += u64::from(std::mem::take(&mut self.attempts[client].is_committing));
        finished.push(FinishedOp { client, result });
    }

    fn needs_drain(&self) -> bool {
        self.load.verify
    }

    fn close(&mut self, _: &mut Client, stats: &mut Stats) {
        let in_flight = self.attempts.iter().filter(|attempt| attempt.is_committing).count() as u64;
        stats.count(CONFLICTS, self.conflicts);
        stats.count(COMMITTED, self.committed);
        stats.count(UNKNOWN, self.unknown + in_flight);
    }
}

/// The isolation levels of etcd's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    /// All reads use one revision, and the commit fails if a read or written key has changed since.
    #[value(alias = "ss")]
    SerializableSnapshots,
    /// All reads use one revision, and the commit fails if a read key has changed since.
    #[value(alias = "s")]
    Serializable,
    /// Reads may use different revisions, and the commit fails if a read key has changed since.
    #[value(alias = "r")]
    RepeatableReads,
    /// No compares: transactions never conflict, and updates may be lost.
    #[value(alias = "c")]
    ReadCommitted,
}

impl Isolation {
    /// Whether all reads of a transaction use the revision of its first read.
    fn has_one_revision(self) -> bool {
        matches!(self, Isolation::SerializableSnapshots | Isolation::Serializable)
    }
}

/// The number of requests in flight.
const CLIENTS: usize = 64;
/// Verification fails after this many rejected requests.
const MAX_REJECTIONS: u32 = 1_000;
/// How often an idle client checks for a request to retry.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sets all counters to zero. Fails if a counter cannot be set, and on Ctrl-C.
pub(super) fn fill(plan: &Plan, stop: &Stop) -> Result<()> {
    Counters::drive(plan, stop, Kind::Fill)?;
    Ok(())
}

/// Reads the sum of the counters and pairs it with the committed increments. Fails if the counters cannot be read.
pub(super) fn verify(plan: &Plan, load: StmLoad, stats: &Stats) -> Result<Verified> {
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
