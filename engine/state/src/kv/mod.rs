//! Keys and values: request validation, the encoding of proposals, and range reads in one pass.

pub mod allowance;
mod canonical;
mod compare;
mod describe;
mod failure;
mod flat_txn;
pub mod go_sort;
mod hash;
mod known_fields;
mod overlap;
mod proposal;
mod quota;
pub mod range;
pub mod record;
mod secrets;
mod simple_write;
mod sizes;
pub mod sorted;
pub mod txn;
mod v2;
mod validate;
mod wrapped;
mod write_reads;

#[cfg(test)]
mod tests;

pub use allowance::{Allowance, max_message_bytes};
pub use canonical::Canonical;
#[doc(hidden)]
pub use compare::all_succeed;
pub use describe::{Describe, describe};
pub use failure::Failure;
pub use flat_txn::Op;
pub use flat_txn::Txn;
pub use hash::CompactionHashes;
pub use hash::{hash_after_compaction, hash_all, hash_kv};
pub use overlap::check_kept_keys;
pub use proposal::{Header, Operation, Proposal, ProposalDecodeError, RequestIds};
pub use quota::Quota;
pub use quota::QuotaCost;
pub use range::{
    append_one, append_response as append_range, append_within as append_range_within, effective_revision,
};
pub use record::{append_key, append_record};
#[doc(hidden)]
pub use secrets::entry_filter;
pub(crate) use simple_write::{Branch, SimpleOp, SimplePut, SimpleTxn, SimpleWrite};
pub use sizes::StoreSizes;
pub use sorted::limit_of;
pub use txn::{HEADER as TXN_HEADER, Path, RESPONSE_RANGE, RESPONSES, SUCCEEDED, Step, check_revision};
#[doc(hidden)]
pub use validate::has_revision_filters;
pub use validate::{check_delete, check_put, check_range, check_range_stream, check_txn};
pub use write_reads::WriteReads;
