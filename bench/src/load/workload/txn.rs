//! Transactions of puts, optionally mixed with transactions of reads.

use rand::RngExt;

use super::super::response;
use super::range::ReadOptions;
use super::{
    Expected, MALFORMED, NO_REVISION, RequestInfo, RequestSource, STALE_REVISION, Success, Violation,
    Workload, check_write, encode,
};
use crate::client::Method;

pub(crate) struct Txns {
    source: RequestSource,
    operations: u64,
    /// In a mix, the fraction of reads, from 0 to 1.
    reads: Option<f64>,
    options: ReadOptions,
    scratch: Scratch,
}

/// The kinds of a mix.
const READ: usize = 0;
const WRITE: usize = 1;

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
    use std::sync::Arc;

    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{RequestOp, TxnRequest};
    use prost::Message;
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::super::super::{
        keys::{Distribution, KeyFormat, Keys},
        values::Values,
    };
    use super::*;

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
