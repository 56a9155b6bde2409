//! Executes a job's operations on a cluster, and fills its key space. A batch is a transaction.

use std::time::{Duration, Instant};

use super::{Action, Found, Job, Operation, ReadOptions, Scan, Source};
use crate::calls::{CallResult, Handled, call_each};
use crate::client::{Client, Method};
use crate::error::{Error, Result};
use crate::load::driver::{Log, OpResult, Reply, Scenario, Step, Turn};
use crate::load::wire::{
    self, DIFFERENT_KEY, Kv, MISSING_RESPONSES, NOT_SUCCEEDED, Violation, check_read, check_write, encode,
};
use crate::measure::Stop;

/// etcd's default for `--max-txn-ops`.
pub(in crate::load) const MAX_BATCH: usize = 128;
pub(in crate::load) const FILL_CLIENTS: usize = 256;
/// The fill fails if the server rejects all puts for this long.
const MAX_BACKPRESSURE: Duration = Duration::from_secs(120);

pub(in crate::load) struct JobCalls {
    source: Source,
    /// That of each client, and the highest revision that was received before its call was sent.
    operations: Vec<(Operation, i64)>,
    /// They are repeated first, because later keys count as inserted only after them.
    failed_inserts: Vec<Operation>,
    max_revision: i64,
    message: Vec<u8>,
    request: Vec<u8>,
    value: Vec<u8>,
}

impl JobCalls {
    pub(in crate::load) fn new(source: Source, clients: usize) -> JobCalls {
        let (operations, [message, request, value]) = (vec![Default::default(); clients], Default::default());
        JobCalls { source, operations, failed_inserts: Vec::new(), max_revision: 0, message, request, value }
    }

    fn choose(&mut self, client: usize) {
        match self.failed_inserts.pop() {
            Some(insert) => self.operations[client].0 = insert,
            None => _ = self.source.next(&mut self.operations[client].0),
        }
    }

    /// Replaces the message with the request of the operation's next call.
    fn encode(&mut self, client: usize) -> Method {
        let JobCalls { source, operations, message, request, value, .. } = self;
        operations[client].1 = self.max_revision;
        let operation = &operations[client].0;
        let (keys, is_read, is_txn) = (&operation.keys, operation.reads > 0, is_txn(&source.job, operation));
        let may_repeat_keys = !source.job.is_txn;
        let mut encode = |key: &[u8], out: &mut Vec<u8>| {
            out.clear();
            if is_read {
                let bounds = source.job.bounds(operation).unwrap_or((key, b""));
                source.job.options.encode(bounds, operation.limit, out);
            } else {
                source.value(key, value);
                encode::put(key, value, out);
            }
        };
        if !is_txn {
            encode(&keys[0], message);
            return if is_read { Method::Range } else { Method::Put };
        }
        message.clear();
        for (index, key) in keys.iter().enumerate() {
            // A transaction must not put a key twice.
            if is_read || !may_repeat_keys || !keys[..index].contains(key) {
                encode(key, request);
                encode::operation(
                    encode::SUCCESS,
                    if is_read { encode::RANGE } else { encode::PUT },
                    request,
                    message,
                );
            }
        }
        Method::Txn
    }

    fn send(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        let method = self.encode(client);
        grpc.call(connection, method, &self.message, client as u64);
    }

    fn check(&mut self, client: usize, response: &[u8]) -> Result<Step, Violation> {
        let (job, (operation, max_revision)) = (&self.source.job, &mut self.operations[client]);
        let (kind, is_read, mut found) = (operation.action as usize, operation.reads > 0, 0);
        let revision = if is_txn(job, operation) {
            let mut reads = 0;
            let txn = wire::txn(response, |index, read| {
                if !is_read || index >= operation.keys.len() {
                    return Err(MISSING_RESPONSES);
                }
                reads += 1;
                check_range(job, operation, index, read).map(|range| found |= range.count)
            })?;
            // A batch can have fewer puts than keys.
            let responses = if is_read { reads } else { txn.responses };
            match txn.succeeded {
                false => return Err(NOT_SUCCEEDED),
                true if (is_read || job.is_txn) && responses != operation.keys.len() => {
                    return Err(MISSING_RESPONSES);
                }
                true => txn.revision,
            }
        } else if is_read {
            let range = check_range(job, operation, 0, response)?;
            found = range.count;
            range.revision
        } else {
            wire::revision(response)?
        };
        if !is_read {
            job.acknowledge(operation, check_write(revision, *max_revision)?);
            self.max_revision = self.max_revision.max(revision);
            return Ok(Step::Success(kind));
        }
        // A serializable read may be served by a member that lags behind.
        check_read(revision, if job.options.serializable { 0 } else { *max_revision })?;
        self.max_revision = self.max_revision.max(revision);
        operation.reads -= 1;
        Ok(match found {
            _ if operation.writes() => Step::Pending,
            0 => Step::Empty(kind),
            _ => Step::Success(kind),
        })
    }

    fn on_failure(&mut self, client: usize) {
        if self.operations[client].0.action == Action::Insert {
            self.failed_inserts.push(std::mem::take(&mut self.operations[client].0));
        }
    }
}

fn is_txn(job: &Job, operation: &Operation) -> bool {
    job.is_txn || operation.keys.len() > 1
}

/// Checks the response to the operation's read at `index`, except for its revision.
fn check_range<'r>(
    job: &Job,
    operation: &Operation,
    index: usize,
    response: &'r [u8],
) -> Result<wire::Range<'r>, Violation> {
    let found = |kv: Kv<'r>| Found { key: kv.key, value: kv.value, revision: Some(kv.mod_revision) };
    let (bounds, mut scan) = (job.bounds(operation), Scan::default());
    let verifies_all = bounds.is_some() && !job.options.keys_only && !job.has_pods;
    let range = wire::range_with(response, |kv| match operation.action {
        Action::Scan => scan.add(job, operation, found(Kv::read(kv)?)),
        _ if verifies_all => job.verify_value(found(Kv::read(kv)?)),
        _ => Ok(()),
    })?;
    job.options.check(bounds.unwrap_or((&operation.keys[index], b"")), operation.limit, &range)?;
    match bounds {
        Some(_) => _ = scan.finish(job, operation)?,
        None => job.verify(operation, index, (range.kvs > 0).then(|| found(range.first)))?,
    }
    Ok(range)
}

impl ReadOptions {
    /// Appends a `RangeRequest`.
    fn encode(&self, (key, end): (&[u8], &[u8]), limit: u64, message: &mut Vec<u8>) {
        encode::bytes(1, key, message);
        if !end.is_empty() {
            encode::bytes(2, end, message);
        }
        encode::number(3, limit, message);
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

    fn check(
        &self,
        (key, end): (&[u8], &[u8]),
        limit: u64,
        range: &wire::Range<'_>,
    ) -> Result<(), Violation> {
        let kvs = range.kvs.cast_signed();
        if !range.is_sorted && !self.newest_first || kvs > 0 && range.first.key < key {
            return Err("wrong response: a range returned keys that are out of range or out of order");
        }
        if end.is_empty() && (kvs > 0 && range.first.key != key || range.count > 1) {
            return Err(DIFFERENT_KEY);
        }
        if limit > 0 && range.kvs > limit {
            return Err("wrong response: more keys than the limit");
        }
        let is_right = match () {
            () if self.count_only => kvs == 0 && !range.more,
            () if range.more => limit > 0 && range.kvs == limit && kvs < range.count,
            () => kvs == range.count,
        };
        if is_right { Ok(()) } else { Err("wrong response: keys, count and `more` contradict each other") }
    }
}

impl Scenario for JobCalls {
    fn kinds(&self) -> &'static [&'static str] {
        self.source.job.names
    }

    fn begin(&mut self, grpc: &mut Client, turn: Turn) {
        self.choose(turn.client);
        self.send(grpc, turn.connection, turn.client);
    }

    fn on_reply(&mut self, grpc: &mut Client, reply: Reply<'_>, _: &mut Log) -> OpResult {
        let response = reply.response.inspect_err(|_| self.on_failure(reply.client))?;
        let step = self.check(reply.client, response)?;
        if step == Step::Pending {
            self.send(grpc, reply.connection, reply.client);
        }
        Ok(step)
    }
}

/// `--fill`: puts each of the keys once, as fast as the server accepts them.
pub(in crate::load) fn fill(
    client: &mut Client,
    mut source: Source,
    numbers: impl Iterator<Item = u64>,
    stop: &Stop,
) -> Result<()> {
    let (job, mut value) = (source.job.clone(), Vec::new());
    let puts = numbers.map(|number| {
        let (key, mut message) = (job.keys.key(number), Vec::new());
        job.records.add_preloaded_key(&key);
        source.value(&key, &mut value);
        encode::put(&key, &value, &mut message);
        ((), message)
    });
    let mut fill = Fill { job: &job, accepted_at: Instant::now(), first_revision: i64::MAX };
    call_each(client, FILL_CLIENTS, stop, Method::Put, puts, |(), done| fill.done(&done))?;
    fill.finish();
    Ok(())
}

struct Fill<'j> {
    job: &'j Job,
    accepted_at: Instant,
    /// The lowest of all puts.
    first_revision: i64,
}

impl Fill<'_> {
    fn done(&mut self, done: &CallResult<'_>) -> Result<Handled> {
        match done.response {
            Ok(response) => {
                let revision = wire::revision(response).unwrap_or(0);
                self.job.records.add_own(revision);
                (self.accepted_at, self.first_revision) = (done.at, self.first_revision.min(revision));
                Ok(Handled::Done)
            }
            Err(_) if done.is_backpressure() && done.at < self.accepted_at + MAX_BACKPRESSURE => {
                Ok(Handled::Repeat)
            }
            Err(failure) => Err(Error::Wrong(format!("--fill: cannot write the keys: {failure}"))),
        }
    }

    fn finish(self) {
        self.job.records.add_preload(self.job.keys.space, self.first_revision);
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{PutRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest};
    use api::mvccpb::KeyValue;
    use prost::Message;
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::client::Failure;
    use crate::load::job::tests::job;

    fn response(revision: i64, keys: &[&'static str], count: i64, more: bool) -> Vec<u8> {
        let kvs = keys.iter().map(|key| KeyValue { key: (*key).into(), ..KeyValue::default() }).collect();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        RangeResponse { header, kvs, more, count }.encode_to_vec()
    }

    /// The calls of one client, after its first request. It has received revision 5.
    fn calls(job: &Job) -> JobCalls {
        let mut calls = JobCalls::new(Source::new(job, ChaCha8Rng::seed_from_u64(3)), 1);
        calls.max_revision = 5;
        calls.choose(0);
        calls.encode(0);
        calls
    }

    fn reads(options: &ReadOptions) -> Job {
        Job { shares: Job::only(Action::Read), options: options.clone(), ..job(0, 0) }
    }

    #[test]
    fn detects_every_violation() {
        let one = ReadOptions { fixed: Some((b"b".to_vec(), Vec::new())), ..ReadOptions::default() };
        let many =
            ReadOptions { fixed: Some((b"b".to_vec(), b"z".to_vec())), limit: 2, ..ReadOptions::default() };
        let count = ReadOptions { count_only: true, ..many.clone() };
        let check = |options: &ReadOptions, response: &[u8]| calls(&reads(options)).check(0, response);
        assert_eq!(check(&one, &response(5, &["b"], 1, false)), Ok(Step::Success(0)));
        assert_eq!(check(&one, &response(5, &[], 0, false)), Ok(Step::Empty(0)));
        assert_eq!(check(&many, &response(6, &["b", "c"], 3, true)), Ok(Step::Success(0)));
        assert_eq!(check(&count, &response(6, &[], 3, false)), Ok(Step::Success(0)));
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
            let found = check(options, violation);
            assert!(found.is_err_and(|text| text.contains(why)), "{why}: {found:?}");
        }
        let lagging = ReadOptions { serializable: true, ..one };
        assert_eq!(check(&lagging, &response(4, &["b"], 1, false)), Ok(Step::Success(0)));
    }

    fn decoded(job: &Job) -> Vec<Request> {
        let TxnRequest { compare, success, failure } = TxnRequest::decode(&calls(job).message[..]).unwrap();
        assert!(compare.is_empty() && failure.is_empty());
        success.into_iter().map(|RequestOp { request }| request.unwrap()).collect()
    }

    #[test]
    fn prost_decodes_the_encoded_txns() {
        let put = |request| match request {
            Request::RequestPut(put) => (put.value.len(), String::from_utf8(put.key.to_vec()).unwrap()),
            other => panic!("{other:?}"),
        };
        let puts = decoded(&Job { batch: 5, is_txn: true, ..job(300, 300) }).into_iter().map(put);
        assert!(puts.eq((0..5).map(|number| (300, format!("{number:08}")))), "five different keys");
        let options = ReadOptions { limit: 7, serializable: true, keys_only: true, ..ReadOptions::default() };
        let requests = decoded(&Job { batch: 2, is_txn: true, ..reads(&options) });
        assert_eq!(requests.len(), 2);
        for request in requests {
            let Request::RequestRange(range) = request else { panic!("{request:?}") };
            assert_eq!(
                (range.limit, range.serializable, range.keys_only, range.count_only),
                (7, true, true, false)
            );
            assert!(range.key.len() == 8 && range.range_end.is_empty());
        }
    }

    #[test]
    fn a_failed_insert_is_repeated_before_later_keys_count_as_inserted() {
        let job = Job { shares: Job::only(Action::Insert), ..job(3, 3) };
        let mut calls = calls(&job);
        calls.on_failure(0);
        for (revision, key) in [(6, "00000000"), (7, "00000001")] {
            calls.choose(0);
            calls.encode(0);
            assert_eq!(PutRequest::decode(&calls.message[..]).unwrap().key, key);
            calls.check(0, &response(revision, &[], 0, false)).unwrap();
        }
        assert_eq!(job.records.inserted(), 2);
    }

    #[test]
    fn a_value_from_before_the_fill_is_stale() {
        let (job, at) = (reads(&ReadOptions::default()), Instant::now());
        let mut fill = Fill { job: &job, accepted_at: at, first_revision: i64::MAX };
        for put in [12, 10, 11].map(|revision| response(revision, &[], 0, false)) {
            fill.done(&CallResult { client: 0, sent: at, at, response: Ok(&put) }).unwrap();
        }
        fill.finish();
        for (mod_revision, key, is_right) in [(10, "00000000", true), (9, "00000001", false)] {
            let kvs = vec![KeyValue { key: key.into(), mod_revision, ..KeyValue::default() }];
            let header = Some(ResponseHeader { revision: 12, ..ResponseHeader::default() });
            let found =
                calls(&job).check(0, &RangeResponse { header, kvs, more: false, count: 1 }.encode_to_vec());
            assert_eq!(found.is_ok(), is_right, "{found:?}");
            assert!(found.err().is_none_or(|why| why.contains("older than a write")), "{found:?}");
        }
    }

    #[test]
    fn the_fill_repeats_a_rejected_put_but_not_forever() {
        let failure = Failure::Status { code: 8, message: "etcdserver: too many requests".into() };
        let (job, start) = (job(3, 3), Instant::now());
        let rejection = |at| CallResult { client: 0, sent: at, at, response: Err(&failure) };
        let mut fill = Fill { job: &job, accepted_at: start, first_revision: i64::MAX };
        assert!(matches!(fill.done(&rejection(start)), Ok(Handled::Repeat)));
        assert!(fill.done(&rejection(start + MAX_BACKPRESSURE)).is_err());
    }
}
