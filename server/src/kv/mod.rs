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
mod write_reads;

pub(crate) use allowance::Allowance;
use api::Rejection;
use bytes::BytesMut;
pub(crate) use long_range::{LongRange, SortedKeys};
use net::front::grpc::{Frame, Status};
pub(crate) use piece_sender::{PieceMemory, PieceSender, READ_TOO_SLOWLY, SENDER_BYTES};
pub use range::append_range;
pub(crate) use range::{HEADER, KVS, RangeSummary, append_one, append_within, effective_revision};
pub(crate) use read::{KeyRead, Layout, LongResponse};
pub(crate) use record::{Projection, append_key};
pub(crate) use sorted::{limit_of, passes_filters};
pub(crate) use write_reads::WriteReads;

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

/// Frames the responses that are encoded by hand.
///
/// Frames the message that `body` appends. If `body` fails, the arena is cleared.
pub(crate) fn build_frame<E>(
    buffer: &mut BytesMut,
    body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) -> Result<Frame, E> {
    let mut frame = Frame::build(buffer);
    match body(frame.buffer()) {
        Ok(()) => Ok(frame.finish()),
        Err(failure) => {
            buffer.clear();
            Err(failure)
        }
    }
}
