//! Reads of one key or of many.

use clap::Args;

use super::super::response;
use super::{
    Expected, MALFORMED, NO_REVISION, RequestInfo, RequestSource, STALE_REVISION, Success, Violation,
    Workload, encode,
};
use crate::client::Method;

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
    /// Put every key of the key space once before the measurement.
    #[arg(long)]
    pub(crate) fill: bool,
}

impl ReadOptions {
    /// Appends a `RangeRequest` to `message`, and its key to `name` for [`ReadOptions::check`].
    pub(super) fn encode(&self, source: &mut RequestSource, name: &mut Vec<u8>, message: &mut Vec<u8>) {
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

    pub(super) fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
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

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{RangeResponse, ResponseHeader};
    use api::mvccpb::KeyValue;
    use prost::Message;

    use super::*;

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
}
