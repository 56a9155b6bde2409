//! One transaction: its reads so far, and the encoding of its requests.

use std::io::Write;

use super::super::response::{Field, Fields, Kv, Malformed, header_revision};
use super::super::workload::{MALFORMED, NO_REVISION, RequestSource, STALE_REVISION, Violation, encode};
use super::Isolation;

/// Counters are zero-padded to this width, so their size is constant.
const DIGITS: usize = 20;
/// Enum values of `Compare`.
const EQUAL: u64 = 0;
const LESS: u64 = 2;
const MOD: u64 = 2;

#[derive(Default)]
pub(super) struct Attempt {
    pub(super) keys: Vec<Vec<u8>>,
    /// The results for the first keys, in key order.
    reads: Vec<Read>,
    /// The commit is in flight. Without a response its outcome is unknown.
    pub(super) is_committing: bool,
    /// The highest revision that any client had received when the last call was sent.
    pub(super) max_revision: i64,
    scratch: Scratch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Read {
    revision: i64,
    mod_revision: i64,
    counter: u64,
}

/// Buffers for nested messages, whose length must be known before they are appended.
#[derive(Default)]
struct Scratch {
    outer: Vec<u8>,
    inner: Vec<u8>,
    value: Vec<u8>,
}

/// The values that a commit writes.
pub(super) enum Writes<'a> {
    /// The value that was read, plus one.
    Increments,
    Values(&'a mut RequestSource),
}

impl Attempt {
    /// Discards the reads and starts again.
    pub(super) fn begin(&mut self) {
        self.reads.clear();
        self.is_committing = false;
    }

    pub(super) fn has_read_all(&self) -> bool {
        self.reads.len() == self.keys.len()
    }

    /// The revision for all further reads, if the isolation level fixes one.
    fn base(&self, isolation: Isolation) -> Option<i64> {
        self.reads.first().filter(|_| isolation.has_one_revision()).map(|first| first.revision)
    }

    /// Appends the `RangeRequest` of the next key.
    pub(super) fn encode_read(&self, isolation: Isolation, message: &mut Vec<u8>) {
        let base = self.base(isolation);
        encode::bytes(1, &self.keys[self.reads.len()], message);
        encode::number(4, base.unwrap_or(0).cast_unsigned(), message);
        let serializable = base.is_some() || !isolation.has_one_revision();
        encode::number(7, serializable.into(), message);
    }

    /// Checks and stores the response to a read. Returns its header revision.
    pub(super) fn take_read(
        &mut self,
        isolation: Isolation,
        is_counter: bool,
        response: &[u8],
    ) -> Result<i64, Violation> {
        let base = self.base(isolation);
        let (revision, found) = decode_read(response, &self.keys[self.reads.len()])?;
        if isolation.has_one_revision() && base.is_none() && revision < self.max_revision {
            return Err(STALE_REVISION);
        }
        if found.mod_revision > base.unwrap_or(revision) {
            return Err("wrong response: a read returned data newer than its revision");
        }
        self.reads.push(Read::of(revision, found, is_counter)?);
        Ok(revision)
    }

    /// Appends the `TxnRequest` that writes all keys if the compares of the isolation level succeed.
    pub(super) fn encode_commit(
        &mut self,
        isolation: Isolation,
        mut writes: Writes<'_>,
        message: &mut Vec<u8>,
    ) {
        let Attempt { keys, reads, scratch, .. } = self;
        let first = reads.iter().map(|read| read.revision).min().unwrap_or(0);
        if isolation != Isolation::ReadCommitted {
            for (key, read) in keys.iter().zip(&*reads) {
                scratch.compare(key, EQUAL, read.mod_revision, message);
            }
        }
        if isolation == Isolation::SerializableSnapshots {
            for key in &*keys {
                scratch.compare(key, LESS, first + 1, message);
            }
        }
        for (key, read) in keys.iter().zip(&*reads) {
            scratch.inner.clear();
            match &mut writes {
                Writes::Increments => {
                    write_counter(read.counter + 1, &mut scratch.value);
                    encode::put(key, &scratch.value, &mut scratch.inner);
                }
                Writes::Values(RequestSource { random, values, .. }) => {
                    encode::put(key, values.next(random), &mut scratch.inner);
                }
            }
            scratch.operation(2, 2, message);
        }
        if isolation.has_one_revision() {
            for key in &*keys {
                scratch.inner.clear();
                encode::bytes(1, key, &mut scratch.inner);
                scratch.operation(3, 1, message);
            }
        }
    }

    /// Handles a conflict. The next attempt uses the reads of the failure branch, or reads again if there are none.
    pub(super) fn conflict(
        &mut self,
        isolation: Isolation,
        is_counter: bool,
        commit: Commit<'_>,
    ) -> Result<(), Violation> {
        if !isolation.has_one_revision() {
            self.begin();
            return Ok(());
        }
        if commit.reads.len() != self.keys.len() || commit.responses != self.keys.len() {
            return Err("wrong response: a transaction did not return one response per operation");
        }
        let before = self.reads.iter().map(|read| read.mod_revision);
        if before.eq(commit.reads.iter().map(|found| found.mod_revision)) {
            return Err("wrong response: a transaction conflicted although none of its keys had changed");
        }
        self.reads.clear();
        for found in commit.reads {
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

impl Scratch {
    fn compare(&mut self, key: &[u8], result: u64, revision: i64, message: &mut Vec<u8>) {
        self.inner.clear();
        encode::number(1, result, &mut self.inner);
        encode::number(2, MOD, &mut self.inner);
        encode::bytes(3, key, &mut self.inner);
        encode::choice(6, revision.cast_unsigned(), &mut self.inner);
        encode::bytes(1, &self.inner, message);
    }

    /// Wraps `inner` as a `RequestOp` in `field`, and appends it to `branch` of the transaction.
    fn operation(&mut self, branch: u8, field: u8, message: &mut Vec<u8>) {
        self.outer.clear();
        encode::bytes(field, &self.inner, &mut self.outer);
        encode::bytes(branch, &self.outer, message);
    }
}

/// Replaces the contents of `into` with a counter's value.
pub(super) fn write_counter(counter: u64, into: &mut Vec<u8>) {
    into.clear();
    write!(into, "{counter:0DIGITS$}").expect("writing to a Vec cannot fail");
}

/// Parses a counter's value. A missing key counts as 0.
pub(super) fn counter(value: &[u8]) -> Result<u64, Violation> {
    if value.is_empty() {
        return Ok(0);
    }
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or("wrong response: a counter has a value that no transaction wrote")
}

// Decodes responses that contain values, without copying.

/// Decodes a single-key `RangeResponse` into its header revision and the key's state.
pub(super) fn decode_read<'b>(response: &'b [u8], key: &[u8]) -> Result<(i64, Kv<'b>), Violation> {
    let (revision, found) = range(response, key)?;
    if revision <= 0 { Err(NO_REVISION) } else { Ok((revision, found)) }
}

fn range<'b>(response: &'b [u8], key: &[u8]) -> Result<(i64, Kv<'b>), Violation> {
    let (mut revision, mut found, mut kvs) = (0, Kv::default(), 0);
    let mut fields = Fields(response);
    while let Some(field) = fields.next().map_err(malformed)? {
        match field {
            (1, Field::Bytes(header)) => revision = header_revision(header).map_err(malformed)?,
            (2, Field::Bytes(kv)) => {
                found = Kv::read(kv).map_err(malformed)?;
                kvs += 1;
                if found.key != key || kvs > 1 {
                    return Err("wrong response: a read returned a different key than requested");
                }
            }
            _ => {}
        }
    }
    Ok((revision, found))
}

fn malformed(Malformed: Malformed) -> Violation {
    MALFORMED
}

/// The `TxnResponse` of a commit.
pub(super) struct Commit<'b> {
    pub(super) revision: i64,
    pub(super) succeeded: bool,
    pub(super) responses: usize,
    /// After a conflict: the current state of the keys, from the failure branch.
    pub(super) reads: Vec<Kv<'b>>,
}

/// Decodes a commit's response. `keys` are the transaction's keys, in request order.
pub(super) fn decode_commit<'b>(response: &'b [u8], keys: &[Vec<u8>]) -> Result<Commit<'b>, Violation> {
    let mut commit = Commit { revision: 0, succeeded: false, responses: 0, reads: Vec::new() };
    let mut fields = Fields(response);
    while let Some(field) = fields.next().map_err(malformed)? {
        match field {
            (1, Field::Bytes(header)) => commit.revision = header_revision(header).map_err(malformed)?,
            (2, Field::Number(succeeded)) => commit.succeeded = succeeded != 0,
            (3, Field::Bytes(response)) => {
                let key = keys.get(commit.responses);
                commit.responses += 1;
                if let (Some((1, Field::Bytes(response))), Some(key)) =
                    (Fields(response).next().map_err(malformed)?, key)
                {
                    commit.reads.push(range(response, key)?.1);
                }
            }
            _ => {}
        }
    }
    if commit.revision <= 0 { Err(NO_REVISION) } else { Ok(commit) }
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
        assert_eq!(take(Isolation::Serializable, &read("a", 4, 1, "1")), STALE_REVISION);
        assert!(fresh().take_read(Isolation::RepeatableReads, true, &read("a", 4, 1, "1")).is_ok());
        let text = take(Isolation::Serializable, &read("a", 6, 7, "1"));
        assert!(text.contains("newer than its revision"), "{text}");
        let text = take(Isolation::Serializable, &read("b", 6, 6, "1"));
        assert!(text.contains("different key"), "{text}");
        let text = take(Isolation::Serializable, &read("a", 6, 6, "x"));
        assert!(text.contains("no transaction wrote"), "{text}");
    }
}
