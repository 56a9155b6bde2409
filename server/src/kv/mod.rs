//! Keys and values: request validation, the encoding of proposals, and range reads.
//!
//! Reads use the newest published view, on an event loop or a read thread, and never pass through the driver.
//! Writes are validated here and wrapped in a proposal; `apply` responds to them.

mod allowance;
mod canonical;
mod compare;
mod describe;
mod failure;
mod flat_txn;
pub(crate) mod go_sort;
mod hash;
mod known_fields;
mod long_range;
mod overlap;
mod piece_sender;
mod proposal;
mod quota;
mod range;
mod read;
mod record;
pub(crate) mod request_log;
mod sizes;
mod sorted;
mod txn;
mod v2;
mod validate;
mod write_reads;

#[cfg(test)]
mod tests;

pub use crate::deprecated::kv::*;
pub(crate) use allowance::{Allowance, MAX_MESSAGE_BYTES};
pub(crate) use canonical::Canonical;
pub(crate) use describe::describe;
pub(crate) use failure::Failure;
pub(crate) use flat_txn::Op;
pub use flat_txn::Txn;
pub use hash::CompactionHashes;
pub(crate) use hash::{hash_after_compaction, hash_all, hash_kv};
pub(crate) use long_range::{LongRange, SortedKeys};
pub(crate) use overlap::check_kept_keys;
pub(crate) use piece_sender::{PieceMemory, PieceSender, SENDER_BYTES};
pub use proposal::{Header, Operation, Proposal, ProposalDecodeError, RequestIds};
pub use quota::Quota;
pub(crate) use quota::QuotaCost;
pub(crate) use range::{
    append_one, append_response as append_range, append_within as append_range_within, effective_revision,
};
pub(crate) use read::{KeyRead, Layout, LongResponse};
pub(crate) use record::{append_key, append_record};
pub use sizes::StoreSizes;
pub(crate) use sorted::limit_of;
#[cfg(test)]
pub(crate) use tests::{check_message, delimited, nest};
pub(crate) use txn::{
    HEADER as TXN_HEADER, Path, RESPONSE_RANGE, RESPONSES, SUCCEEDED, Step, check_revision,
};
pub(crate) use validate::{check_delete, check_put, check_range, check_range_stream, check_txn};
pub(crate) use write_reads::WriteReads;
