//! One transaction: its reads so far, and the encoding of its requests.

use std::io::Write;

use super::Isolation;
use crate::error::Result;
use crate::load::job::Source;
use crate::load::wire::{self, DIFFERENT_KEY, Kv, MISSING_RESPONSES, Txn, Violation, check_read, encode};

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
pub(super) enum Writes<'a> {
    /// The value that was read, plus one.
    Increments,
    Values(&'a mut Source),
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
        let is_linearizable = isolation.has_one_revision() && base.is_none();
        check_read(revision, if is_linearizable { self.max_revision } else { 0 })?;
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
    pub(super) fn decode_commit<'b>(&self, response: &'b [u8]) -> Result<(Txn, Vec<Kv<'b>>), Violation> {
        let mut reads = Vec::new();
        let txn = wire::txn(response, |index, read| {
            let key = self.keys.get(index).ok_or(MISSING_RESPONSES)?;
            decode_read(read, key).map(|(_, found)| reads.push(found))
        })?;
        Ok((txn, reads))
    }

    /// Handles a conflict. The next attempt uses the reads of the failure branch, or reads again if there are none.
    pub(super) fn conflict(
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

/// Decodes a single-key `RangeResponse` into its header revision and the key's state.
pub(super) fn decode_read<'b>(response: &'b [u8], key: &[u8]) -> Result<(i64, Kv<'b>), Violation> {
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
