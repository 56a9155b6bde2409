//! Workloads: they generate single requests and check the responses.

pub(super) mod encode;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use clap::Args;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::keys::Keys;
use super::plan::{Kind, Plan};
use super::response;
use super::schedule::{self, RngPurpose};
use super::values::Values;
use crate::client::Method;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub(crate) method: Method,
    pub(crate) kind: usize,
}

/// The data that a response is checked against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected<'a> {
    /// An index into [`Workload::kinds`].
    pub(crate) kind: usize,
    /// The key that [`Workload::next`] stored.
    pub(crate) key: &'a [u8],
    /// The highest revision received before the request was sent. A write must return a higher one.
    pub(crate) max_revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Success {
    pub(crate) revision: i64,
    /// A read found no key, which is cheaper for the server.
    pub(crate) is_empty: bool,
}

impl Success {
    /// For a write, or a response whose keys are not inspected.
    pub(crate) fn of(revision: i64) -> Success {
        Success { revision, is_empty: false }
    }
}

/// Why a response is wrong. Violations are counted by this text.
pub(crate) type Violation = &'static str;

pub(super) const MALFORMED: Violation = "wrong response: the message is malformed";
pub(super) const NO_REVISION: Violation = "wrong response: the header has no revision";
pub(super) const STALE_REVISION: Violation =
    "wrong response: stale revision, older than one that was received before the request was sent";

/// A source of requests. Each thread has its own.
pub(crate) trait Workload {
    fn kinds(&self) -> &'static [&'static str];

    /// Encodes the next request into `message`, and stores in `key` what the check needs. Both are empty on entry.
    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo;

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation>;
}

pub(crate) struct RequestSource {
    pub(crate) random: ChaCha8Rng,
    pub(crate) keys: Keys,
    pub(crate) values: Values,
}

impl RequestSource {
    /// For one thread of the plan. All threads share `counter`.
    pub(crate) fn new(plan: &Plan, thread: usize, counter: &Arc<AtomicU64>) -> RequestSource {
        let random = |purpose| schedule::random(plan.seed, plan.thread_position(thread), purpose);
        RequestSource {
            random: random(RngPurpose::Requests),
            keys: plan.keys(counter),
            values: Values::new(plan.value_sizes, random(RngPurpose::Values)),
        }
    }
}

pub(crate) fn make(plan: &Plan, thread: usize, counter: &Arc<AtomicU64>) -> Box<dyn Workload> {
    let source = RequestSource::new(plan, thread, counter);
    match &plan.kind {
        Kind::Put => Box::new(Put::new(source)),
        Kind::Range(options) => Box::new(Range::new(source, options.clone())),
        Kind::TxnPut { operations } => Box::new(Txns::new(source, *operations, None, ReadOptions::default())),
        Kind::TxnMixed { operations, reads, options } => {
            Box::new(Txns::new(source, *operations, Some(*reads), options.clone()))
        }
        Kind::Mixed { reads, options } => Box::new(Mixed::new(source, *reads, options.clone())),
        _ => unreachable!("the other loads have their own scenario"),
    }
}

/// Checks that a write's revision is higher than any that was received before the write was sent.
pub(super) fn check_write(revision: i64, max_revision: i64) -> Result<i64, Violation> {
    match revision {
        ..=0 => Err(NO_REVISION),
        revision if revision <= max_revision => Err(STALE_REVISION),
        revision => Ok(revision),
    }
}

/// Single puts.
pub(crate) struct Put {
    source: RequestSource,
    name: Vec<u8>,
}

impl Put {
    pub(crate) fn new(source: RequestSource) -> Put {
        Put { source, name: Vec::new() }
    }
}

impl Workload for Put {
    fn kinds(&self) -> &'static [&'static str] {
        &["put"]
    }

    fn next(&mut self, message: &mut Vec<u8>, _: &mut Vec<u8>) -> RequestInfo {
        let RequestSource { random, keys, values } = &mut self.source;
        keys.write(keys.number(random), &mut self.name);
        encode::put(&self.name, values.next(random), message);
        RequestInfo { method: Method::Put, kind: 0 }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        check_write(response::revision(response).map_err(|_| MALFORMED)?, expected.max_revision)
            .map(Success::of)
    }
}

/// A random mix of single puts and single reads.
pub(crate) struct Mixed {
    put: Put,
    /// The fraction of reads, from 0 to 1.
    reads: f64,
    options: ReadOptions,
}

const READ: usize = 0;
const WRITE: usize = 1;

impl Mixed {
    pub(crate) fn new(source: RequestSource, reads: f64, options: ReadOptions) -> Mixed {
        Mixed { put: Put::new(source), reads, options }
    }
}

impl Workload for Mixed {
    fn kinds(&self) -> &'static [&'static str] {
        &["range", "put"]
    }

    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo {
        if self.put.source.random.random::<f64>() < self.reads {
            self.options.encode(&mut self.put.source, key, message);
            return RequestInfo { method: Method::Range, kind: READ };
        }
        RequestInfo { kind: WRITE, ..self.put.next(message, key) }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        match expected.kind {
            READ => self.options.check(expected, response),
            _ => self.put.check(expected, response),
        }
    }
}

/// The read options.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ReadOptions {
    /// A fixed key and range end. If `None`, single keys from the key space are read.
    #[arg(skip)]
    pub(crate) fixed: Option<(Vec<u8>, Vec<u8>)>,
    /// The maximum number of keys per response, or 0 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub(crate) limit: u64,
    /// Use serializable reads, which the member serves from its local state.
    #[arg(long)]
    pub(crate) serializable: bool,
    /// Return only the number of keys.
    #[arg(long, conflicts_with = "keys_only")]
    pub(crate) count_only: bool,
    /// Return keys without values.
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Sort the keys by their last change, the newest first.
    #[arg(long)]
    pub(crate) newest_first: bool,
}

impl ReadOptions {
    /// Appends a `RangeRequest` to `message`, and its key to `name` for [`ReadOptions::check`].
    fn encode(&self, source: &mut RequestSource, name: &mut Vec<u8>, message: &mut Vec<u8>) {
        let (key, end) = match &self.fixed {
            Some((key, end)) => {
                name.extend_from_slice(key);
                (&key[..], &end[..])
            }
            None => {
                let number = source.keys.number(&mut source.random);
                source.keys.write(number, name);
                (&name[..], &[][..])
            }
        };
        encode::bytes(1, key, message);
        if !end.is_empty() {
            encode::bytes(2, end, message);
        }
        encode::number(3, self.limit, message);
        if self.newest_first {
            const DESCEND: u64 = 2;
            const BY_MOD_REVISION: u64 = 3;
            encode::number(5, DESCEND, message);
            encode::number(6, BY_MOD_REVISION, message);
        }
        encode::number(7, self.serializable.into(), message);
        encode::number(8, self.keys_only.into(), message);
        encode::number(9, self.count_only.into(), message);
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        let range = response::range(response).map_err(|_| MALFORMED)?;
        let many = self.fixed.as_ref().is_some_and(|(_, end)| !end.is_empty());
        let kvs = range.kvs.cast_signed();
        if range.revision <= 0 {
            return Err(NO_REVISION);
        }
        // A serializable read may be served by a member that lags behind.
        if !self.serializable && range.revision < expected.max_revision {
            return Err(STALE_REVISION);
        }
        if !range.is_sorted && !self.newest_first || kvs > 0 && range.first < expected.key {
            return Err("wrong response: a range returned keys that are out of range or out of order");
        }
        if !many && kvs > 0 && range.first != expected.key || !many && range.count > 1 {
            return Err("wrong response: a read returned a different key than requested");
        }
        if self.limit > 0 && range.kvs > self.limit {
            return Err("wrong response: more keys than the limit");
        }
        let right = match () {
            () if self.count_only => kvs == 0 && !range.more,
            () if range.more => self.limit > 0 && range.kvs == self.limit && kvs < range.count,
            () => kvs == range.count,
        };
        if right {
            Ok(Success { revision: range.revision, is_empty: range.count == 0 })
        } else {
            Err("wrong response: keys, count and `more` contradict each other")
        }
    }
}

/// Reads of one key or of many.
pub(crate) struct Range {
    source: RequestSource,
    options: ReadOptions,
}

impl Range {
    pub(crate) fn new(source: RequestSource, options: ReadOptions) -> Range {
        Range { source, options }
    }
}

impl Workload for Range {
    fn kinds(&self) -> &'static [&'static str] {
        &["range"]
    }

    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo {
        self.options.encode(&mut self.source, key, message);
        RequestInfo { method: Method::Range, kind: 0 }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        self.options.check(expected, response)
    }
}

/// Transactions of puts, optionally mixed with transactions of reads.
pub(crate) struct Txns {
    source: RequestSource,
    operations: u64,
    /// In a mix, the fraction of reads, from 0 to 1.
    reads: Option<f64>,
    options: ReadOptions,
    scratch: Scratch,
}

/// Buffers for nested messages, whose length must be known before they are appended.
#[derive(Default)]
struct Scratch {
    name: Vec<u8>,
    request: Vec<u8>,
    operation: Vec<u8>,
}

impl Txns {
    pub(crate) fn new(
        source: RequestSource,
        operations: u64,
        reads: Option<f64>,
        options: ReadOptions,
    ) -> Txns {
        Txns { source, operations, reads, options, scratch: Scratch::default() }
    }

    /// Encodes a `TxnRequest` of puts. The keys are consecutive, because a transaction must not put a key twice.
    fn puts(&mut self, message: &mut Vec<u8>) {
        let RequestSource { random, keys, values } = &mut self.source;
        let first = keys.first_of(self.operations, random);
        for number in first..first + self.operations {
            keys.write(number, &mut self.scratch.name);
            self.scratch.request.clear();
            encode::put(&self.scratch.name, values.next(random), &mut self.scratch.request);
            self.scratch.add(2, message);
        }
    }

    fn ranges(&mut self, message: &mut Vec<u8>) {
        for _ in 0..self.operations {
            self.scratch.name.clear();
            self.scratch.request.clear();
            self.options.encode(&mut self.source, &mut self.scratch.name, &mut self.scratch.request);
            self.scratch.add(1, message);
        }
    }
}

impl Workload for Txns {
    fn kinds(&self) -> &'static [&'static str] {
        if self.reads.is_some() { &["txn range", "txn put"] } else { &["txn put"] }
    }

    fn next(&mut self, message: &mut Vec<u8>, _: &mut Vec<u8>) -> RequestInfo {
        if self.reads.is_some_and(|reads| self.source.random.random::<f64>() < reads) {
            self.ranges(message);
            return RequestInfo { method: Method::Txn, kind: READ };
        }
        self.puts(message);
        RequestInfo { method: Method::Txn, kind: if self.reads.is_some() { WRITE } else { 0 } }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        let response::Txn { revision, has_found, .. } = complete(response, self.operations)?;
        match (self.reads, expected.kind) {
            (None, _) | (_, WRITE) => check_write(revision, expected.max_revision).map(Success::of),
            _ if !self.options.serializable && revision < expected.max_revision => Err(STALE_REVISION),
            _ => Ok(Success { revision, is_empty: !has_found }),
        }
    }
}

impl Scratch {
    /// Wraps `request` as a `RequestOp` in `field`, and appends it to the success branch.
    fn add(&mut self, field: u8, message: &mut Vec<u8>) {
        self.operation.clear();
        encode::bytes(field, &self.request, &mut self.operation);
        encode::bytes(2, &self.operation, message);
    }
}

/// Checks that a transaction succeeded and has a response for each operation.
fn complete(response: &[u8], operations: u64) -> Result<response::Txn, Violation> {
    let txn = response::txn(response).map_err(|_| MALFORMED)?;
    match txn {
        response::Txn { succeeded: false, .. } => {
            Err("wrong response: a transaction without conditions did not succeed")
        }
        response::Txn { responses, .. } if responses != operations => {
            Err("wrong response: a transaction did not return one response per operation")
        }
        response::Txn { revision: ..=0, .. } => Err(NO_REVISION),
        txn => Ok(txn),
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{RangeResponse, RequestOp, ResponseHeader, TxnRequest};
    use api::mvccpb::KeyValue;
    use prost::Message;
    use rand::SeedableRng;

    use super::*;
    use crate::load::distribution::Distribution;
    use crate::load::keys::KeyFormat;

    fn response(revision: i64, keys: &[&'static str], count: i64, more: bool) -> Vec<u8> {
        let kvs = keys.iter().map(|key| KeyValue { key: (*key).into(), ..KeyValue::default() }).collect();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        RangeResponse { header, kvs, more, count }.encode_to_vec()
    }

    #[test]
    fn detects_every_violation() {
        let one = ReadOptions::default();
        let many =
            ReadOptions { fixed: Some((b"b".to_vec(), b"z".to_vec())), limit: 2, ..ReadOptions::default() };
        let count = ReadOptions { count_only: true, ..many.clone() };
        let check = |options: &ReadOptions, response: &[u8]| {
            options.check(Expected { kind: 0, key: b"b", max_revision: 5 }, response)
        };
        let revision_of =
            |options: &ReadOptions, response: &[u8]| check(options, response).map(|right| right.revision);
        let is_empty = |response: &[u8]| check(&one, response).unwrap().is_empty;
        assert!(is_empty(&response(5, &[], 0, false)) && !is_empty(&response(5, &["b"], 1, false)));
        assert_eq!(revision_of(&one, &response(5, &["b"], 1, false)), Ok(5));
        assert_eq!(revision_of(&one, &response(5, &[], 0, false)), Ok(5));
        assert_eq!(revision_of(&many, &response(6, &["b", "c"], 3, true)), Ok(6));
        assert_eq!(revision_of(&count, &response(6, &[], 3, false)), Ok(6));
        let violations: &[(&ReadOptions, Vec<u8>, &str)] = &[
            (&one, response(0, &["b"], 1, false), "no revision"),
            (&one, response(4, &["b"], 1, false), "older"),
            (&one, response(5, &["c"], 1, false), "different key"),
            (&one, response(5, &["b"], 2, false), "different key"),
            (&one, response(5, &[], 1, false), "contradict"),
            (&many, response(5, &["a"], 1, false), "out of range"),
            (&many, response(5, &["d", "c"], 2, false), "out of range"),
            (&many, response(5, &["b", "c", "d"], 3, false), "limit"),
            (&many, response(5, &["b"], 3, true), "contradict"),
            (&many, response(5, &["b", "c"], 2, true), "contradict"),
            (&count, response(5, &["b"], 1, false), "contradict"),
            (&one, vec![0xff], "malformed"),
        ];
        for (options, violation, why) in violations {
            assert!(
                revision_of(options, violation).is_err_and(|text| text.contains(why)),
                "{why}: {:?}",
                revision_of(options, violation)
            );
        }
        let lagging = ReadOptions { serializable: true, ..ReadOptions::default() };
        assert_eq!(revision_of(&lagging, &response(4, &["b"], 1, false)), Ok(4));
    }

    fn source() -> RequestSource {
        RequestSource {
            random: ChaCha8Rng::seed_from_u64(3),
            keys: Keys::new(KeyFormat::Plain, 8, 5, Distribution::Sequential, &Arc::default()),
            values: Values::new("3".parse().unwrap(), ChaCha8Rng::seed_from_u64(4)),
        }
    }

    fn decoded(message: &[u8]) -> Vec<Request> {
        let TxnRequest { compare, success, failure } = TxnRequest::decode(message).unwrap();
        assert!(compare.is_empty() && failure.is_empty());
        success.into_iter().map(|RequestOp { request }| request.unwrap()).collect()
    }

    #[test]
    fn prost_decodes_the_encoded_txns() {
        let mut message = Vec::new();
        Txns::new(source(), 5, None, ReadOptions::default()).next(&mut message, &mut Vec::new());
        let keys: Vec<_> = decoded(&message)
            .into_iter()
            .map(|request| match request {
                Request::RequestPut(put) => (put.value.len(), String::from_utf8(put.key.to_vec()).unwrap()),
                other => panic!("{other:?}"),
            })
            .collect();
        let expected: Vec<_> = (0..5).map(|number| (3, format!("{number:08}"))).collect();
        assert_eq!(keys, expected, "five different keys");
        let options = ReadOptions { limit: 7, serializable: true, keys_only: true, ..ReadOptions::default() };
        let mut mixed = Txns::new(source(), 2, Some(1.0), options);
        message.clear();
        assert_eq!(mixed.next(&mut message, &mut Vec::new()).kind, READ);
        for request in decoded(&message) {
            let Request::RequestRange(range) = request else { panic!("{request:?}") };
            assert_eq!(
                (range.limit, range.serializable, range.keys_only, range.count_only),
                (7, true, true, false)
            );
            assert!(range.key.len() == 8 && range.range_end.is_empty());
        }
        mixed.reads = Some(0.0);
        message.clear();
        assert_eq!(mixed.next(&mut message, &mut Vec::new()).kind, WRITE);
        assert!(matches!(decoded(&message)[..], [Request::RequestPut(_), Request::RequestPut(_)]));
    }
}
