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

use std::io::Write;
use std::time::Instant;

use clap::{Args, ValueEnum};

use super::document::Verified;
use super::driver::{Log, OpResult, Reply, Scenario, Step, Turn};
use super::job::Source;
use super::plan::Plan;
use super::stats::Stats;
use super::wire::{
    self, DIFFERENT_KEY, Kv, MISSING_RESPONSES, NOT_SUCCEEDED, Txn, Violation, check_read, check_write,
    encode,
};
use crate::calls::{CallResult, Handled, call_each};
use crate::client::{Client, Method};
use crate::error::{Error, Result};
use crate::measure::{Stop, units, value_name};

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

// One transaction: its reads so far, and the encoding of its requests.

/// Counters are zero-padded to this width, so their size is constant.
const DIGITS: usize = 20;
/// Enum values of `Compare`.
const EQUAL: u64 = 0;
const LESS: u64 = 2;
const MOD: u64 = 2;

#[derive(Default)]
struct Attempt {
    keys: Vec<Vec<u8>>,
    /// The results for the first keys, in key order.
    reads: Vec<Read>,
    /// The commit is in flight. Without a response its outcome is unknown.
    is_committing: bool,
    /// The highest revision that any client had received when the last call was sent.
    max_revision: i64,
    /// A nested message, whose length must be known before it is appended.
    request: Vec<u8>,
    value: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Read {
    revision: i64,
    mod_revision: i64,
    counter: u64,
}

/// The values that a commit writes.
enum Writes<'a> {
    /// The value that was read, plus one.
    Increments,
    Values(&'a mut Source),
}

impl Attempt {
    /// Discards the reads and starts again.
    fn begin(&mut self) {
        self.reads.clear();
        self.is_committing = false;
    }

    fn has_read_all(&self) -> bool {
        self.reads.len() == self.keys.len()
    }

    /// The revision for all further reads, if the isolation level fixes one.
    fn base(&self, isolation: Isolation) -> Option<i64> {
        self.reads.first().filter(|_| isolation.has_one_revision()).map(|first| first.revision)
    }

    /// Appends the `RangeRequest` of the next key.
    fn encode_read(&self, isolation: Isolation, message: &mut Vec<u8>) {
        let base = self.base(isolation);
        encode::bytes(1, &self.keys[self.reads.len()], message);
        encode::number(4, base.unwrap_or(0).cast_unsigned(), message);
        let serializable = base.is_some() || !isolation.has_one_revision();
        encode::number(7, serializable.into(), message);
    }

    /// Checks and stores the response to a read. Returns its header revision.
    fn take_read(
        &mut self,
        isolation: Isolation,
        is_counter: bool,
        response: &[u8],
    ) -> Result<i64, Violation> {
        let base = self.base(isolation);
        let (revision, found) = decode_read(response, &self.keys[self.reads.len()])?;
        let is_linearizable = isolation.has_one_revision() && base.is_none();
        check_read(revision, if is_linearizable { self.max_revision } else { 0 })?;
        if found.mod_revision > base.unwrap_or(revision) {
            return Err("wrong response: a read returned data newer than its revision");
        }
        self.reads.push(Read::of(revision, found, is_counter)?);
        Ok(revision)
    }

    /// Appends the `TxnRequest` that writes all keys if the compares of the isolation level succeed.
    fn encode_commit(&mut self, isolation: Isolation, mut writes: Writes<'_>, message: &mut Vec<u8>) {
        let Attempt { keys, reads, request, value, .. } = self;
        let first = reads.iter().map(|read| read.revision).min().unwrap_or(0);
        let mut compare = |key: &[u8], result, revision: i64| {
            request.clear();
            encode::number(1, result, request);
            encode::number(2, MOD, request);
            encode::bytes(3, key, request);
            encode::choice(6, revision.cast_unsigned(), request);
            encode::bytes(1, request, message);
        };
        if isolation != Isolation::ReadCommitted {
            keys.iter().zip(&*reads).for_each(|(key, read)| compare(key, EQUAL, read.mod_revision));
        }
        if isolation == Isolation::SerializableSnapshots {
            keys.iter().for_each(|key| compare(key, LESS, first + 1));
        }
        for (key, read) in keys.iter().zip(&*reads) {
            match &mut writes {
                Writes::Increments => write_counter(read.counter + 1, value),
                Writes::Values(source) => source.value(key, value),
            }
            request.clear();
            encode::put(key, value, request);
            encode::operation(encode::SUCCESS, encode::PUT, request, message);
        }
        for key in keys.iter().filter(|_| isolation.has_one_revision()) {
            request.clear();
            encode::bytes(1, key, request);
            encode::operation(encode::FAILURE, encode::RANGE, request, message);
        }
    }

    /// Decodes a commit's response. After a conflict, it has the current state of the keys from the failure branch.
    fn decode_commit<'b>(&self, response: &'b [u8]) -> Result<(Txn, Vec<Kv<'b>>), Violation> {
        let mut reads = Vec::new();
        let txn = wire::txn(response, |index, read| {
            let key = self.keys.get(index).ok_or(MISSING_RESPONSES)?;
            decode_read(read, key).map(|(_, found)| reads.push(found))
        })?;
        Ok((txn, reads))
    }

    /// Handles a conflict. The next attempt uses the reads of the failure branch, or reads again if there are none.
    fn conflict(
        &mut self,
        isolation: Isolation,
        is_counter: bool,
        commit: Txn,
        reads: &[Kv<'_>],
    ) -> Result<(), Violation> {
        if !isolation.has_one_revision() {
            self.begin();
            return Ok(());
        }
        if reads.len() != self.keys.len() || commit.responses != self.keys.len() {
            return Err(MISSING_RESPONSES);
        }
        let before = self.reads.iter().map(|read| read.mod_revision);
        if before.eq(reads.iter().map(|found| found.mod_revision)) {
            return Err("wrong response: a transaction conflicted although none of its keys had changed");
        }
        self.reads.clear();
        for &found in reads {
            self.reads.push(Read::of(commit.revision, found, is_counter)?);
        }
        Ok(())
    }
}

impl Read {
    fn of(revision: i64, found: Kv<'_>, is_counter: bool) -> Result<Read, Violation> {
        let counter = if is_counter { counter(found.value)? } else { 0 };
        Ok(Read { revision, mod_revision: found.mod_revision, counter })
    }
}

/// Replaces the contents of `into` with a counter's value.
fn write_counter(counter: u64, into: &mut Vec<u8>) {
    into.clear();
    write!(into, "{counter:0DIGITS$}").expect("writing to a Vec cannot fail");
}

/// Parses a counter's value. A missing key counts as 0.
fn counter(value: &[u8]) -> Result<u64, Violation> {
    if value.is_empty() {
        return Ok(0);
    }
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or("wrong response: a counter has a value that no transaction wrote")
}

/// Decodes a single-key `RangeResponse` into its header revision and the key's state.
fn decode_read<'b>(response: &'b [u8], key: &[u8]) -> Result<(i64, Kv<'b>), Violation> {
    let range = wire::range(response)?;
    if range.kvs > u64::from(range.first.key == key) {
        Err(DIFFERENT_KEY)
    } else {
        Ok((range.revision, range.first))
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, TxnRequest};
    use api::mvccpb::KeyValue;
    use prost::Message;

    use super::*;

    fn read(key: &'static str, header: i64, mod_revision: i64, value: &'static str) -> Vec<u8> {
        let header = Some(ResponseHeader { revision: header, ..ResponseHeader::default() });
        let kv = KeyValue { key: key.into(), mod_revision, value: value.into(), ..KeyValue::default() };
        RangeResponse { header, kvs: vec![kv], more: false, count: 1 }.encode_to_vec()
    }

    fn attempt(isolation: Isolation) -> Attempt {
        let mut attempt = Attempt { keys: vec![b"a".to_vec(), b"b".to_vec()], ..Attempt::default() };
        let responses = [("a", 7, 3, "41"), ("b", 9, 5, "")];
        for (key, header, mod_revision, value) in responses {
            let mut message = Vec::new();
            attempt.encode_read(isolation, &mut message);
            let request = RangeRequest::decode(&message[..]).unwrap();
            let is_first = key == "a";
            assert_eq!(request.key, key);
            let base = if isolation.has_one_revision() && !is_first { 7 } else { 0 };
            assert_eq!(request.revision, base, "{isolation:?}");
            assert_eq!(request.serializable, !(isolation.has_one_revision() && is_first));
            let response = read(key, header, mod_revision, value);
            assert_eq!(attempt.take_read(isolation, true, &response), Ok(header));
        }
        assert!(attempt.has_read_all());
        attempt
    }

    #[test]
    fn commits_use_the_compares_of_etcds_client() {
        let mod_is = |revision| Some(TargetUnion::ModRevision(revision));
        for isolation in [
            Isolation::SerializableSnapshots,
            Isolation::Serializable,
            Isolation::RepeatableReads,
            Isolation::ReadCommitted,
        ] {
            let mut message = Vec::new();
            attempt(isolation).encode_commit(isolation, Writes::Increments, &mut message);
            let TxnRequest { compare, success, failure } = TxnRequest::decode(&message[..]).unwrap();
            let found: Vec<_> = compare
                .iter()
                .map(|one| {
                    assert_eq!(one.target(), CompareTarget::Mod);
                    (&one.key[..], one.result(), one.target_union.clone())
                })
                .collect();
            let mut expected = Vec::new();
            if isolation != Isolation::ReadCommitted {
                expected.push((&b"a"[..], CompareResult::Equal, mod_is(3)));
                expected.push((&b"b"[..], CompareResult::Equal, mod_is(5)));
            }
            if isolation == Isolation::SerializableSnapshots {
                // The lowest revision of the reads, plus one.
                expected.push((&b"a"[..], CompareResult::Less, mod_is(8)));
                expected.push((&b"b"[..], CompareResult::Less, mod_is(8)));
            }
            assert_eq!(found, expected, "{isolation:?}");
            let puts: Vec<_> = success
                .iter()
                .map(|operation| match &operation.request {
                    Some(Request::RequestPut(put)) => (&put.key[..], counter(&put.value).unwrap()),
                    other => panic!("{other:?}"),
                })
                .collect();
            assert_eq!(puts, [(&b"a"[..], 42), (&b"b"[..], 1)]);
            assert_eq!(failure.len(), if isolation.has_one_revision() { 2 } else { 0 });
        }
    }

    #[test]
    fn rejects_impossible_reads() {
        let fresh = || Attempt { keys: vec![b"a".to_vec()], max_revision: 5, ..Attempt::default() };
        let take = |isolation, response: &[u8]| fresh().take_read(isolation, true, response).unwrap_err();
        assert_eq!(take(Isolation::Serializable, &read("a", 4, 1, "1")), wire::STALE_REVISION);
        assert!(fresh().take_read(Isolation::RepeatableReads, true, &read("a", 4, 1, "1")).is_ok());
        let text = take(Isolation::Serializable, &read("a", 6, 7, "1"));
        assert!(text.contains("newer than its revision"), "{text}");
        let text = take(Isolation::Serializable, &read("b", 6, 6, "1"));
        assert!(text.contains("different key"), "{text}");
        let text = take(Isolation::Serializable, &read("a", 6, 6, "x"));
        assert!(text.contains("no transaction wrote"), "{text}");
    }
}
