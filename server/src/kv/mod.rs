//! Keys and values: request validation, the encoding of proposals, and range reads.
//!
//! Reads use the newest published view, on an event loop or a read thread, and never pass through the driver.
//! Writes are validated here and wrapped in a proposal; `apply` responds to them.

mod long_range;
mod piece_sender;
mod read;
pub(crate) mod request_log;

pub use crate::deprecated::kv::*;
pub(crate) use long_range::{LongRange, SortedKeys};
pub(crate) use piece_sender::{PieceMemory, PieceSender, SENDER_BYTES};
pub(crate) use read::{KeyRead, Layout, LongResponse};
pub(crate) use state::kv::*;
pub use state::kv::{
    CompactionHashes, Header, Operation, Proposal, ProposalDecodeError, Quota, RequestIds, StoreSizes, Txn,
};
#[cfg(test)]
pub(crate) use state::testing::{check_message, delimited, nest};
