//! Keys and values: request validation, the encoding of proposals, and range reads.
//!
//! Reads run on the connection's event loop against the newest published view, and never pass through the driver.
//! Writes are validated here and wrapped in a proposal; `apply` responds to them.

mod canonical;
mod compare;
mod describe;
mod failure;
mod flat_txn;
pub(crate) mod go_sort;
mod hash;
mod known_fields;
mod overlap;
mod proposal;
mod quota;
mod range;
mod record;
pub(crate) mod request_log;
mod sizes;
mod txn;
mod v2;
mod validate;

#[cfg(test)]
mod tests;

pub use crate::deprecated::kv::*;
pub(crate) use canonical::Canonical;
pub(crate) use describe::describe;
pub(crate) use failure::Failure;
pub(crate) use flat_txn::Op;
pub use flat_txn::Txn;
pub use hash::CompactionHashes;
pub(crate) use hash::{hash_all, hash_kv};
pub(crate) use overlap::check_kept_keys;
pub use proposal::{Header, Operation, Proposal, ProposalDecodeError, RequestIds};
pub use quota::Quota;
pub(crate) use quota::QuotaCost;
pub(crate) use range::{
    MAX_MESSAGE_BYTES, SortedKeys, append_one, append_response as append_range, effective_revision,
};
pub(crate) use record::{append_key, append_record};
pub use sizes::StoreSizes;
#[cfg(test)]
pub(crate) use tests::{check_message, delimited, nest};
pub(crate) use txn::{
    HEADER as TXN_HEADER, Path, RESPONSE_RANGE, RESPONSES, SUCCEEDED, Step, append_read_only, check_revision,
};
pub(crate) use validate::{check_delete, check_put, check_range, check_range_stream, check_txn};
