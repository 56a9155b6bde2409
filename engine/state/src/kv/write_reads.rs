//! The keys that a write returns: its ranges, and the previous values of what it changes.

use api::etcdserverpb::{DeleteRangeRequest, RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;

use super::allowance::Allowance;
use super::flat_txn::{Op, Txn};
use super::range::append_within;
use super::txn::{Path, Step};

/// A write that returns at most this many single keys is proposed without a look at their sizes.
const MAX_UNCHECKED_KEYS: usize = 2;

/// A write whose response may contain stored keys.
pub trait WriteReads: Send + 'static {
    /// Those of all branches.
    fn possible_reads(&self) -> impl Iterator<Item = RangeRequest>;

    /// Those that it would make if it were applied to `view`.
    fn expected_reads(&self, view: Contents<'_>) -> Result<Vec<RangeRequest>, engine::Error>;

    /// Whether the response is no larger than a few values, whatever the store contains.
    fn reads_little(&self) -> bool {
        self.possible_reads()
            .enumerate()
            .all(|(at, read)| at < MAX_UNCHECKED_KEYS && read.range_end.is_empty())
    }

    /// Whether the response would be small in `view`. Short enough for an event loop.
    fn has_small_response(&self, view: Contents<'_>) -> bool {
        let mut allowance = Allowance::for_loop();
        let mut out = BytesMut::new();
        self.possible_reads().all(|read| {
            // Other errors are for apply to report.
            let _ = append_within(view, &read, &ResponseHeader::default(), &mut allowance, &mut out);
            !allowance.is_exceeded()
        })
    }
}

impl WriteReads for DeleteRangeRequest {
    fn possible_reads(&self) -> impl Iterator<Item = RangeRequest> {
        let read = || RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            ..Default::default()
        };
        self.prev_kv.then(read).into_iter()
    }

    fn expected_reads(&self, _: Contents<'_>) -> Result<Vec<RangeRequest>, engine::Error> {
        Ok(self.possible_reads().collect())
    }
}

impl WriteReads for Txn {
    fn possible_reads(&self) -> impl Iterator<Item = RangeRequest> {
        self.operations().filter_map(read_of)
    }

    fn expected_reads(&self, view: Contents<'_>) -> Result<Vec<RangeRequest>, engine::Error> {
        let read = |step| match step {
            Step::Run(op) => read_of(op),
            Step::Begin { .. } | Step::End => None,
        };
        Ok(Path::of(view, self)?.steps().filter_map(read).collect())
    }
}

fn read_of(op: &Op) -> Option<RangeRequest> {
    match op {
        Op::Range(range) => Some(range.clone()),
        Op::Put(put) => put.prev_kv.then(|| RangeRequest { key: put.key.clone(), ..RangeRequest::default() }),
        Op::DeleteRange(delete) => delete.possible_reads().next(),
        Op::Txn(_) | Op::Unknown => None,
    }
}
