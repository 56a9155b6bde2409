//! The keys that a write returns: its ranges, and the previous values of what it changes.

use api::etcdserverpb::{DeleteRangeRequest, RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;
use state::kv::{Op, Path, Step, Txn};

use super::allowance::Allowance;
use super::range::append_within;

/// A write that returns at most this many single keys is proposed without a look at their sizes.
const MAX_UNCHECKED_KEYS: usize = 2;

/// A write whose response may contain stored keys.
pub(crate) trait WriteReads: Send + 'static {
    /// The reads of all branches.
    fn possible_reads(&self) -> impl Iterator<Item = RangeRequest>;

    /// The reads that the write would make if it were applied to `view`.
    fn expected_reads(&self, view: Contents<'_>) -> Result<Vec<RangeRequest>, engine::Error>;

    /// Whether the response is no larger than a few values, whatever the store contains.
    fn reads_little(&self) -> bool {
        for (index, read) in self.possible_reads().enumerate() {
            if index >= MAX_UNCHECKED_KEYS || !read.range_end.is_empty() {
                return false;
            }
        }
        true
    }

    /// Whether the response would be small in `view`. Short enough for an event loop.
    fn has_small_response(&self, view: Contents<'_>) -> bool {
        let mut allowance = Allowance::for_loop();
        let mut out = BytesMut::new();
        for read in self.possible_reads() {
            // Apply reports any other error.
            let _ = append_within(view, &read, &ResponseHeader::default(), &mut allowance, &mut out);
            if allowance.is_exceeded() {
                return false;
            }
        }
        true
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
        let path = Path::of(view, self)?;
        Ok(path.steps().filter_map(read).collect())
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
