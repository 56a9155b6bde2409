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

use std::time::Instant;

use clap::{Args, ValueEnum};

use super::document::Verified;
use super::driver::{Log, OpResult, Reply, Scenario, Step, Turn};
use super::job::Source;
use super::plan::Plan;
use super::stats::Stats;
use super::wire::{MISSING_RESPONSES, NOT_SUCCEEDED, Violation, check_read, check_write, encode};
use crate::calls::{CallResult, Handled, call_each};
use crate::client::{Client, Method};
use crate::error::{Error, Result};
use crate::measure::{Stop, units, value_name};
use attempt::{Attempt, Writes, counter, decode_read, write_counter};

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
    source: Source,
    /// One per client.
    attempts: Vec<Attempt>,
    numbers: Vec<u64>,
    /// The highest revision received so far.
    max_revision: i64,
    message: Vec<u8>,
    committed: u64,
    unknown: u64,
}

impl Stm {
    pub(super) fn new(load: StmLoad, source: Source, clients: usize) -> Stm {
        Stm {
            load,
            source,
            attempts: (0..clients).map(|_| Attempt::default()).collect(),
            numbers: Vec::new(),
            max_revision: 0,
            message: Vec::new(),
            committed: 0,
            unknown: 0,
        }
    }

    /// Chooses distinct keys for a client's next transaction.
    fn choose(&mut self, client: usize) {
        self.numbers.clear();
        for _ in 0..self.load.keys_per_txn {
            let mut number = self.source.number();
            while self.numbers.contains(&number) {
                number = (number + 1) % self.load.txn_keyspace;
            }
            self.numbers.push(number);
        }
        let attempt = &mut self.attempts[client];
        attempt.keys.resize_with(self.numbers.len(), Vec::new);
        for (number, key) in self.numbers.iter().zip(&mut attempt.keys) {
            self.source.job.keys.write(*number, key);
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

    fn on_response(
        &mut self,
        client: usize,
        response: &[u8],
        at: Instant,
        log: &mut Log,
    ) -> Result<Step, Violation> {
        let isolation = self.load.isolation;
        let attempt = &mut self.attempts[client];
        if !attempt.is_committing {
            let revision = attempt.take_read(isolation, self.load.verify, response)?;
            self.max_revision = self.max_revision.max(revision);
            return Ok(Step::Pending);
        }
        let (commit, reads) = attempt.decode_commit(response)?;
        check_read(commit.revision, 0)?;
        if commit.succeeded {
            if commit.responses != attempt.keys.len() {
                return Err(MISSING_RESPONSES);
            }
            self.max_revision = check_write(commit.revision, attempt.max_revision)?.max(self.max_revision);
            attempt.is_committing = false;
            self.committed += 1;
            return Ok(Step::Success(0));
        }
        attempt.is_committing = false;
        if isolation == Isolation::ReadCommitted {
            return Err(NOT_SUCCEEDED);
        }
        check_read(commit.revision, attempt.max_revision)?;
        attempt.conflict(isolation, self.load.verify, commit, &reads)?;
        log.stats.count(CONFLICTS, (at >= log.start).into());
        Ok(Step::Pending)
    }
}

impl Scenario for Stm {
    fn kinds(&self) -> &'static [&'static str] {
        &["transaction"]
    }

    fn begin(&mut self, grpc: &mut Client, Turn { client, connection, .. }: Turn) {
        self.choose(client);
        self.attempts[client].begin();
        self.call(grpc, connection, client);
    }

    fn on_reply(&mut self, grpc: &mut Client, reply: Reply<'_>, log: &mut Log) -> OpResult {
        let Reply { client, connection, at, response } = reply;
        let result = response
            .map_err(Into::into)
            .and_then(|response| Ok(self.on_response(client, response, at, log)?));
        match result {
            Ok(Step::Pending) => self.call(grpc, connection, client),
            _ => self.unknown += u64::from(std::mem::take(&mut self.attempts[client].is_committing)),
        }
        result
    }

    fn needs_drain(&self) -> bool {
        self.load.verify
    }

    fn close(&mut self, _: &mut Client, Log { stats, .. }: &mut Log) {
        let in_flight = self.attempts.iter().filter(|attempt| attempt.is_committing).count() as u64;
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

/// Sets all counters to zero. Fails if a counter cannot be set, and on Ctrl-C.
pub(super) fn fill(plan: &Plan, stop: &Stop) -> Result<()> {
    let mut zero = Vec::new();
    write_counter(0, &mut zero);
    for_each_counter(plan, stop, Method::Put, &zero, |_, _| Ok(()))
}

/// Reads the sum of the counters and pairs it with the committed increments. Fails if the counters cannot be read.
pub(super) fn verify(plan: &Plan, load: StmLoad, stats: &Stats) -> Result<Verified> {
    let mut found = 0;
    // This is quick, so it also runs after Ctrl-C.
    for_each_counter(plan, &Stop::default(), Method::Range, b"", |key, response| {
        let (revision, kv) = decode_read(response, key)?;
        check_read(revision, 0)?;
        counter(kv.value).map(|counter| found += counter)
    })?;
    let counted = |what| stats.counts.get(what).copied().unwrap_or(0) * load.keys_per_txn;
    Ok(Verified { committed: counted(COMMITTED), unknown: counted(UNKNOWN), found })
}

/// Without a `value`, a request has only the key, which is the first field of a put and of a range.
fn for_each_counter(
    plan: &Plan,
    stop: &Stop,
    method: Method,
    value: &[u8],
    mut check: impl FnMut(&[u8], &[u8]) -> Result<(), Violation>,
) -> Result<()> {
    let (keys, mut rejected) = (plan.keys(), 0);
    let requests = (0..plan.key_space).map(|number| {
        let (key, mut message) = (keys.key(number), Vec::new());
        encode::put(&key, value, &mut message);
        (key, message)
    });
    let failed =
        |what: &dyn std::fmt::Display| Error::Wrong(format!("--verify: cannot access a counter: {what}"));
    let done = |key: &Vec<u8>, done: CallResult<'_>| match done.response {
        Ok(response) => check(key, response).map(|()| Handled::Done).map_err(|why| failed(&why)),
        Err(failure) if rejected >= MAX_REJECTIONS || failure.is_lost() => Err(failed(failure)),
        Err(_) => {
            rejected += 1;
            Ok(Handled::Repeat)
        }
    };
    call_each(&mut Client::connect(&plan.target, 1)?, CLIENTS, stop, method, requests, done)
}
