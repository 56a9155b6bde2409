//! What a server adds to `state::kv`: the responses to reads of any size, and the log of slow requests.
//!
//! Reads use the newest published view, on an event loop or a read thread, and never pass through the driver.
//! `range.rs` builds a response in one pass from the stored records (`record.rs`), within an allowance (`allowance.rs`).
//! A larger one is sent in pieces (`long_range.rs`). `sorted.rs` collects the keys for any order but that of the keys.

mod allowance;
mod long_range;
mod piece_sender;
mod range;
mod read;
mod record;
pub(crate) mod request_log;
mod sorted;

pub(crate) use allowance::Allowance;
use api::Rejection;
use api::etcdserverpb::{DeleteRangeRequest, RangeRequest, ResponseHeader};
use bytes::BytesMut;
use engine::Contents;
pub(crate) use long_range::{LongRange, SortedKeys};
use net::front::grpc::Status;
pub(crate) use piece_sender::{PieceMemory, PieceSender, READ_TOO_SLOWLY, SENDER_BYTES};
pub use range::append_range;
pub(crate) use range::{HEADER, KVS, RangeSummary, append_one, append_within, effective_revision};
pub(crate) use read::{KeyRead, Layout, LongResponse};
pub(crate) use record::{Projection, append_key};
pub(crate) use sorted::{limit_of, passes_filters};
use state::kv::{Op, Path, Step, Txn};

// Fields of TxnResponse, and of ResponseOp.
pub(crate) const TXN_HEADER: u32 = 1;
pub(crate) const SUCCEEDED: u32 = 2;
pub(crate) const RESPONSES: u32 = 3;
pub(crate) const RESPONSE_RANGE: u32 = 1;

/// Why a request has no response.
#[derive(Debug)]
pub enum Failure {
    /// The request was rejected, and has changed nothing.
    Rejected(Status),
    /// Storage is corrupt, and the member must stop.
    Storage(engine::Error),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::Rejected(status)
    }
}

impl From<engine::Error> for Failure {
    fn from(error: engine::Error) -> Failure {
        Failure::Storage(error)
    }
}

impl From<Rejection> for Failure {
    fn from(why: Rejection) -> Failure {
        Failure::Rejected(why.into())
    }
}

impl From<state::kv::Failure> for Failure {
    fn from(failure: state::kv::Failure) -> Failure {
        match failure {
            state::kv::Failure::Rejected(why) => why.into(),
            state::kv::Failure::Storage(error) => error.into(),
        }
    }
}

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
