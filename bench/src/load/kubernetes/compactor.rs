//! The API server's compactor: it periodically marks the current revision and compacts to the previously marked one.

use std::time::{Duration, Instant};

use api::etcdserverpb::CompactionRequest;
use bytes::Bytes;
use prost::Message;

use super::resource::mark;
use crate::load::wire::{self, MALFORMED, Violation};

const NOT_MARKED: Violation = "wrong response: a transaction found an unexpected version of its key";

/// Decides when to compact, and to which revision.
#[derive(Debug)]
pub(super) struct Compactor {
    key: Bytes,
    every: Duration,
    next: Instant,
    /// The version of the marker key. It is unknown after a failed write.
    version: i64,
    is_unknown: bool,
    is_in_flight: bool,
    /// The previously marked revision.
    revision: i64,
}

impl Compactor {
    /// The first compaction is due one interval after `begin`, and compacts to `revision`.
    pub(super) fn new(root: &str, every: Duration, begin: Instant, revision: i64) -> Compactor {
        let key = format!("{root}/compact_rev_key").into();
        Compactor {
            key,
            every,
            next: begin + every,
            version: 0,
            is_unknown: false,
            is_in_flight: false,
            revision,
        }
    }

    /// Whether a compaction is due and none is in flight. If so, marks it as in flight and schedules the next.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next && !self.is_in_flight;
        if is_due {
            self.next = now + self.every;
            self.is_in_flight = true;
        }
        is_due
    }

    /// Records that the compaction has finished or failed.
    pub(super) fn ended(&mut self, result: Ended) {
        self.is_in_flight = false;
        self.is_unknown |= result == Ended::NotMarked;
    }

    pub(super) fn mark(&self) -> Vec<u8> {
        mark(&self.key, self.version, self.revision.to_string().into())
    }

    /// Handles the response to the marker write. Returns the compaction request, if one should be sent.
    pub(super) fn marked(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, Violation> {
        let (txn, found) = wire::txn_of_one(response)?;
        if !txn.succeeded && std::mem::take(&mut self.is_unknown) {
            self.version = found.ok_or(MALFORMED)?.version;
            return Ok(None);
        }
        self.is_unknown = false;
        if !txn.succeeded || txn.revision <= self.revision {
            return Err(NOT_MARKED);
        }
        self.version += 1;
        let revision = std::mem::replace(&mut self.revision, txn.revision);
        Ok(Some(CompactionRequest { revision, physical: false }.encode_to_vec()))
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Marked,
    /// The outcome of the marker write is unknown.
    NotMarked,
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::response_op::Response;
    use api::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse};
    use api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn compacts_to_the_previously_marked_revision() {
        let begin = Instant::now();
        let every = Duration::from_secs(300);
        let mut compactor = Compactor::new("/registry", every, begin, 40);
        let marked = |revision, succeeded| {
            let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
            TxnResponse { header, succeeded, responses: Vec::new() }.encode_to_vec()
        };
        assert!(!compactor.is_due(begin) && compactor.is_due(begin + every));
        assert!(!compactor.is_due(begin + 3 * every), "a compaction is in flight");
        let compacted = compactor.marked(&marked(90, true)).unwrap().unwrap();
        assert_eq!(CompactionRequest::decode(&compacted[..]).unwrap().revision, 40);
        compactor.ended(Ended::Marked);
        assert!(!compactor.is_due(begin + every + every / 2) && compactor.is_due(begin + 2 * every));
        assert_eq!((compactor.version, compactor.revision), (1, 90));
        assert_eq!(compactor.marked(&marked(120, false)), Err(NOT_MARKED));
        assert_eq!(compactor.marked(&marked(90, true)), Err(NOT_MARKED));
        // A marker write that failed was applied anyway.
        compactor.ended(Ended::NotMarked);
        let range = RangeResponse {
            kvs: vec![KeyValue { version: 2, ..KeyValue::default() }],
            ..RangeResponse::default()
        };
        let read = ResponseOp { response: Some(Response::ResponseRange(range)) };
        let response = TxnResponse { responses: vec![read], ..TxnResponse::default() }.encode_to_vec();
        assert_eq!((compactor.marked(&response), compactor.version), (Ok(None), 2));
        assert_eq!(compactor.marked(&response), Err(NOT_MARKED));
    }
}
